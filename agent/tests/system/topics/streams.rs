//! Tests that the commands say so when a user may have confused a stream with a topic.

use crate::harness::output::CommandOutput;
use crate::topics::fixture::{cluster_of, create_topic};
use quorate_certs::Role;

#[test]
fn commands_on_the_main_log_mention_the_topics_that_they_leave_out() {
    let cluster = cluster_of(1);
    let run = |line: &str| {
        let mut command = cluster.command_via("n1", &cluster.client_certs("admin", Role::Admin), &["--timeout", "60s"]);
        CommandOutput::run(command.args(line.split(' ')).current_dir(cluster.path("")))
    };
    let warns = |line: &str, code: &str| {
        let output = run(&format!("{line} --format json"));
        assert!(!output.ok().contains(code), "{}", output.out);
        output.err.contains(&format!(r#""code":"{code}""#))
    };
    let leaving_out = ["export -", "log keep", "log keep --records 100 --yes", "consumer list"];
    assert!(!leaving_out.iter().any(|line| warns(line, "topics_left_out")));
    create_topic(&cluster, "orders", 2);
    for line in leaving_out {
        assert!(warns(line, "topics_left_out"), "{line}");
        assert!(!warns(&format!("{line} --shard 0"), "topics_left_out"), "{line}");
    }

    for line in [
        "append x --stream NAME",
        "tail --stream NAME",
        "consume of-NAME -o start --until-end --stream NAME",
        "export NAME.ndjson --stream NAME",
        "import NAME.ndjson --stream NAME",
        "view sqlite --url NAME.db --name v --until-end --stream NAME",
        "stream keep NAME --records 9 --yes",
    ] {
        assert!(warns(&line.replace("NAME", "orders"), "stream_not_topic"), "{line}");
        assert!(!warns(&line.replace("NAME", "audit"), "stream_not_topic"), "{line}");
    }
    for flags in ["--shard 0", "--topic orders"] {
        assert!(!warns(&format!("tail --stream orders {flags}"), "stream_not_topic"));
    }
    create_topic(&cluster, "default", 1);
    assert!(!warns("append x", "stream_not_topic"));
    assert!(run("tail --topic audit").one_error(8).ends_with("use --stream audit"));

    run("consume mailer --topic orders -o start --until-end").ok();
    ["append x --shard 1", "append y --shard 2"].iter().for_each(|line| drop(run(line).ok().to_owned()));
    let words = |line: &str| run(line).ok().split_whitespace().collect::<Vec<_>>().join(" ");
    let listed = words("consumer list");
    let (listed, _idle) = listed.rsplit_once(' ').unwrap();
    assert!(listed.ends_with("GROUP TOPIC LAG SHARDS OWNED IDLE mailer orders 2 2 0"));
    assert!(!run("consumer list --format json").ok().contains("mailer"));
}
