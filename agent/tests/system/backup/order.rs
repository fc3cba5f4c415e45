//! Restores of several backups: in which order, from which offset, and which files they use.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::topics::fixture::{cluster_of, shard_client, values};
use quorate_certs::Role;
use std::fs;

/// Runs `line` in the directory of the cluster, through `n1` if that runs.
#[track_caller]
fn run(cluster: &Cluster, line: &str) -> CommandOutput {
    let mut command = match cluster.running().is_empty() {
        true => cluster.command(&[]),
        false => cluster.command_via("n1", &cluster.client_certs("admin", Role::Admin), &["--timeout", "60s"]),
    };
    CommandOutput::run(command.args(line.split(' ')).current_dir(cluster.path("")))
}

/// Runs each of the commands that `;` separates, and returns the warnings of the last.
#[track_caller]
fn run_all(cluster: &Cluster, lines: &str) -> String {
    let outputs = lines.split(';').map(|line| run(cluster, line.trim())).inspect(|output| _ = output.ok());
    outputs.collect::<Vec<_>>().pop().unwrap().err
}

/// Replaces `n1` by an agent with the restore of `arguments`, and returns the warnings.
#[track_caller]
fn restore(cluster: &mut Cluster, arguments: &str) -> String {
    cluster.kill("n1");
    fs::remove_dir_all(cluster.data("n1")).unwrap();
    let warnings = run_all(cluster, &format!("restore {arguments} --data data/n1"));
    cluster.start("n1", &[]);
    warnings
}

fn values_of(cluster: &Cluster, shard: u32) -> Vec<String> {
    let client = if shard == 0 { cluster.client("n1") } else { shard_client(cluster, "n1", shard) };
    values(cluster, &client)
}

#[track_caller]
fn assert_misordered(cluster: &Cluster, order: &str, right_order: &str) {
    for line in [format!("backup --verify {order}"), format!("restore {order} --data refused")] {
        let output = run(cluster, &line);
        assert!(output.one_error(11).contains("is older than") && output.err.contains(right_order), "{}", output.err);
    }
    assert_eq!(fs::read_dir(cluster.path("refused")).map_or(0, Iterator::count), 0);
}

#[test]
fn directories_that_a_shell_sorts_are_refused_with_the_right_order() {
    let mut cluster = cluster_of(1);
    run_all(&cluster, "topic create t --shards 1 --compact --min-lag 0s");
    for (day, since) in [("mon", ""), ("tue", " --since mon"), ("wed", " --since tue"), ("thu", " --since wed")] {
        let change = format!("append old --topic t --key k; append {day} --topic t --key k; topic compact t --wait");
        run_all(&cluster, &format!("{change}; backup {day}{since}"));
    }
    assert_misordered(&cluster, "mon thu tue wed", "mon tue wed thu");
    let warnings = restore(&mut cluster, "mon tue wed thu");
    for replaced in ["mon/shard-1.backup", "tue/shard-1.backup", "wed/shard-1.backup"] {
        assert!(warnings.contains(replaced), "{warnings}");
    }
    assert!(!warnings.contains("thu/") && !warnings.contains("main.backup"), "{warnings}");
    assert_eq!(values_of(&cluster, 1), ["thu"]);
}

#[test]
fn files_with_no_record_between_them_are_refused_in_the_wrong_order() {
    let cluster = cluster_of(1);
    run_all(&cluster, "append one; backup full; log remember --ids 100h; backup first --since full");
    run_all(&cluster, "log remember --ids 200h; backup second --since first; backup --verify full first second");
    assert_misordered(&cluster, "full second first", "full first second");
}

#[test]
fn trimmed_records_return_only_on_request() {
    let mut cluster = cluster_of(1);
    run_all(&cluster, "topic create plain --shards 1; topic create table --shards 1 --compact");
    for shard in 0..3 {
        run_all(&cluster, &format!("append erased --key ann --shard {shard}; append kept --key bob --shard {shard}"));
    }
    run_all(&cluster, "backup mon");
    (0..3).for_each(|shard| _ = run_all(&cluster, &format!("log trim --before 1 --shard {shard} --yes")));
    run_all(&cluster, "backup tue --since mon");

    restore(&mut cluster, "mon tue");
    (0..3).for_each(|shard| assert_eq!(values_of(&cluster, shard), ["kept"]));
    restore(&mut cluster, "mon tue --with-deleted");
    (0..3).for_each(|shard| assert_eq!(values_of(&cluster, shard), ["erased", "kept"]));
}

#[test]
fn backups_change_their_form_with_the_topics_and_continue_each_other() {
    let mut cluster = cluster_of(1);
    run_all(&cluster, "append a; backup mon; topic create t --shards 1; append b; append x --topic t");
    let piped = run(&cluster, "backup -");
    assert!(piped.one_error(2).contains("has topics") && piped.out.is_empty(), "{}", piped.err);
    run_all(&cluster, "backup tue --since mon; backup shard --shard 1 --since tue; backup main --shard 0");
    run_all(&cluster, "backup noon --shard 0 --since tue");
    run_all(&cluster, "topic delete t --yes; append c; backup wed --since tue; backup --verify mon tue wed");
    let is_dir = ["mon", "tue", "wed", "shard", "main"].map(|backup| cluster.path(backup).is_dir());
    assert_eq!(is_dir, [false, true, false, false, false]);
    assert_misordered(&cluster, "mon wed tue", "mon tue wed");

    restore(&mut cluster, "mon tue");
    assert_eq!([values_of(&cluster, 0), values_of(&cluster, 1)], [&["a", "b"][..], &["x"]]);
    restore(&mut cluster, "mon tue noon");
    assert_eq!(values_of(&cluster, 1), ["x"]);
    restore(&mut cluster, "mon tue wed");
    assert_eq!(values_of(&cluster, 0), ["a", "b", "c"]);
    run(&cluster, "tail --shard 1").one_error(8);
}

#[test]
fn restore_that_a_policy_would_undo_needs_a_choice() {
    let mut cluster = cluster_of(1);
    run_all(&cluster, "topic create t --shards 1; append a; append b; backup mon; log keep --records 1 --yes");
    wait_until("the limit has deleted a record", || (values_of(&cluster, 0) == ["b"]).then_some(()));
    run_all(&cluster, "backup tue --since mon");
    let assert_refused = |cluster: &Cluster, arguments: &str, reason: &str| {
        let output = run(cluster, &format!("restore {arguments} --data refused"));
        assert!(output.one_error(10).contains(reason), "{}", output.err);
        assert!(output.err.contains("--with-retention") && output.err.contains("--without-retention"));
        assert_eq!(fs::read_dir(cluster.path("refused")).map_or(0, Iterator::count), 0);
    };
    assert_refused(&cluster, "mon tue --with-deleted", "the main log (--records 1)");

    // The consumer lets the record live for twice the limit, so that the backup has it on a slow machine too.
    run_all(&cluster, "consume slow -o start --shard 1 --hold-back --until-end; log keep --topic t --age 10s --yes");
    run_all(&cluster, "append x --topic t; backup wed --since tue");
    std::thread::sleep(std::time::Duration::from_secs(10));
    assert_refused(&cluster, "mon tue wed", "shard 1 (--age 10s) would at once delete 1 of its 1 record");
    restore(&mut cluster, "mon tue wed --without-retention");
    assert_eq!([values_of(&cluster, 0), values_of(&cluster, 1)], [["b"], ["x"]]);
    restore(&mut cluster, "mon tue wed --with-retention");
    wait_until("the record has expired", || values_of(&cluster, 1).is_empty().then_some(()));
}

#[test]
fn log_that_retention_has_overtaken_gets_a_full_file() {
    let mut cluster = cluster_of(1);
    run_all(&cluster, "topic create t --shards 1; append first; append first --topic t; backup mon");
    run_all(&cluster, "append second; append lost --topic t; append lost --topic t; append kept --topic t");
    run_all(&cluster, "log keep --topic t --records 1 --yes");
    wait_until("the limit has deleted records", || (values_of(&cluster, 1) == ["kept"]).then_some(()));
    // A single file has no manifest that could say that it replaces its predecessor.
    assert_eq!(run(&cluster, "backup alone --shard 1 --since mon/shard-1.backup").code, 8);
    let warnings = run_all(&cluster, "backup tue --since mon");
    assert!(warnings.contains("tue/shard-1.backup is a full backup"), "{warnings}");
    assert!(warnings.contains("offsets 1 to 2 were deleted") && !warnings.contains("main.backup"), "{warnings}");
    run_all(&cluster, "append later --topic t; backup wed --since tue; backup --verify mon tue wed");
    restore(&mut cluster, "mon tue wed --with-deleted --without-retention");
    assert_eq!([values_of(&cluster, 0), values_of(&cluster, 1)], [["first", "second"], ["kept", "later"]]);
}
