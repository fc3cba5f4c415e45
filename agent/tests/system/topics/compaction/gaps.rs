//! Limits and trims that fall into the gap before the oldest record of a base.

use super::{offsets, run, single_agent, update};

#[test]
fn limit_or_trim_that_deletes_nothing_keeps_the_first_offset() {
    let cluster = single_agent();
    update(&cluster, "a=one b=one a=two b=two c=one");
    run(&cluster, "topic compact t --wait").ok();
    let first = || run(&cluster, "log keep --shard 1 --format json").json()["first"].take();
    assert_eq!((offsets(&cluster, "-o start"), first()), (vec![2, 3, 4], 0.into()));
    for line in ["keep --age 30d", "trim --before 2", "trim --before 1", "trim --before -3", "trim --before=@-1h"] {
        let preview = run(&cluster, &format!("log {line} --shard 1 --dry-run"));
        assert!(preview.ok().contains("would delete 0 records"), "{line}: {}", preview.out);
        run(&cluster, &format!("log {line} --topic t --yes")).ok();
        assert_eq!(first(), 0, "{line}");
        assert_eq!(offsets(&cluster, "-o 1"), [2, 3, 4], "{line}");
    }
    run(&cluster, "log trim --before 3 --topic t --yes").ok();
    assert_eq!((offsets(&cluster, "-o start"), first()), (vec![3, 4], 3.into()));
}
