//! Tests that `log trim`, `log keep` and `stream keep` delete or hide only the records that they announce.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use quorate::record::Record;
use quorate_certs::Role;
use serde_json::json;
use std::process::Command;

/// Appends `count` records to `stream` in one entry. Returns the entry's timestamp in the CLI's format.
fn append(cluster: &Cluster, stream: &str, count: usize) -> String {
    let records = vec![Record { stream: stream.into(), ..Record::of("a record") }; count];
    cluster.block_on(cluster.client("n1").append(&records)).unwrap();
    let last = cluster.run_via("n1", &["--format", "json", "tail", "--read", "linear", "-o", "-1"]).json();
    last["time"].as_str().unwrap().to_owned()
}

fn command(cluster: &Cluster, args: &[&str]) -> Command {
    cluster.command_via("n1", &cluster.client_certs("admin", Role::Admin), args)
}

fn first_offset(cluster: &Cluster) -> u64 {
    cluster.run_via("n1", &["--format", "json", "log", "keep"]).json()["first"].as_u64().unwrap()
}

fn readable_count(cluster: &Cluster) -> usize {
    cluster.run_via("n1", &["tail", "-o", "start"]).ok().lines().count()
}

#[test]
fn trim_by_time_includes_records_hidden_by_stream_policy_and_dry_run_deletes_nothing() {
    let cluster = Cluster::of(1);
    let old = append(&cluster, "sessions", 30);
    let new = append(&cluster, "sessions", 70);
    let hide = ["stream", "keep", "sessions", "--records", "1"];
    let output = cluster.run_via("n1", &[&["--format", "json"], &hide[..], &["--dry-run"]].concat());
    assert_eq!(output.json()["would_hide"], json!({"records": 99, "oldest_time": old}));
    assert!(cluster.run_via("n1", &["stream", "keep", "sessions"]).ok().contains("all records"));
    cluster.run_via("n1", &hide).ok();
    wait_until("the policy hides records", || (readable_count(&cluster) == 1).then_some(()));

    cluster.run_via("n1", &["log", "trim", "--before", "@-30d"]).ok();
    assert_eq!(first_offset(&cluster), 0);
    let refused = cluster.run_via("n1", &["log", "trim", "--before", "@2999-01-01", "--yes"]);
    assert!(refused.code == 2 && refused.err.contains("in the future"), "{}", refused.err);
    assert!(cluster.run_via("n1", &["log", "trim", "--before", "101", "--dry-run"]).one_error(8).contains("not exist"));

    let output = cluster.run_via("n1", &["--format", "json", "log", "trim", "--before", "-10", "--dry-run", "--yes"]);
    let expected = json!({"records": 90, "from": 0, "before": 90, "oldest_time": old, "newest_time": new, "held_by": [], "pinned_by": []});
    assert_eq!((&output.json()["would_delete"], first_offset(&cluster)), (&expected, 0));
    let output = cluster.run_via("n1", &["log", "trim", "--before", &format!("@{new}")]);
    assert_eq!(output.ok(), "the first available offset is now 30\n");
    assert!(output.err.contains("deleted 30 records (offsets 0 to 29, written from 20"), "{}", output.err);
}

#[cfg(target_os = "linux")]
#[test]
fn deleting_commands_prompt_on_terminal_in_every_output_format() {
    use crate::harness::skip::skip;
    if Command::new("script").arg("--version").output().is_err() {
        return skip("script");
    }
    let cluster = Cluster::of(1);
    let written = append(&cluster, "a", 100);
    let on_terminal = |args: &[&str], answer: &str| {
        let inner = command(&cluster, args);
        let words = [inner.get_program()].into_iter().chain(inner.get_args());
        let line: Vec<String> = words.map(|word| format!("'{}'", word.display())).collect();
        let mut script = Command::new("script");
        script.args(["-qec", &line.join(" "), "/dev/null"]);
        crate::harness::environment::copy(&inner, &mut script);
        CommandOutput::run_with_input(&mut script, answer.as_bytes())
    };
    let question = format!("90 records (offsets 0 to 89, written from {0}Z to {0}Z)", &written[..19]);
    for format in ["text", "json"] {
        for args in [["trim", "--before", "90"], ["keep", "--records", "10"]] {
            let output = on_terminal(&[&["--format", format, "log"], &args[..]].concat(), "n\n");
            assert!(output.code == 10 && output.out.contains(&question), "{format} {args:?}: {}", output.out);
        }
    }
    assert!(cluster.run_via("n1", &["log", "keep"]).ok().contains("all records\nrecords   100,"));
    on_terminal(&["--format", "json", "log", "trim", "--before", "90"], "y\n").ok();
    assert_eq!(first_offset(&cluster), 90);
}

#[test]
fn retention_policy_needs_explicit_flag_and_applies_to_existing_records() {
    let cluster = Cluster::of(1);
    let records = vec![Record::of(vec![b'x'; 1_000]); 10];
    let client = cluster.client("n1");
    for _ in 0..20 {
        cluster.block_on(client.append(&records)).unwrap();
    }
    let with = |variable, value, args: &[&str]| CommandOutput::run(command(&cluster, args).env(variable, value));
    for (variable, value) in [("QUORATE_AGE", "1s"), ("QUORATE_BYTES", "200"), ("QUORATE_RECORDS", "1")] {
        let output = with(variable, value, &["log", "keep"]);
        assert!(output.ok().contains("all records") && output.err.contains(variable), "{}{}", output.out, output.err);
        assert!(with(variable, value, &["stream", "keep", "default"]).ok().contains("all records"));
    }
    assert!(cluster.run_via("n1", &["log", "keep", "--bytes", "200", "--yes"]).one_error(2).contains("200B"));
    let would_delete = |limit, value| {
        let output = cluster.run_via("n1", &["--format", "json", "log", "keep", limit, value, "--dry-run"]);
        output.json()["would_delete"]["records"].as_u64().unwrap()
    };
    assert_eq!(
        [would_delete("--records", "7"), would_delete("--age", "1ms"), would_delete("--age", "1d")],
        [193, 200, 0]
    );
    assert!((100..=110).contains(&would_delete("--bytes", "100KB")));
    assert!(cluster.run_via("n1", &["log", "keep"]).ok().contains("all records\nrecords   200,"));

    with("QUORATE_RECORDS", "75", &["log", "keep", "--yes"]).ok();
    wait_until("the policy applies", || (readable_count(&cluster) == 75).then_some(()));
    assert!(with("QUORATE_OFF", "1", &["log", "keep"]).ok().contains("up to 75 records"));
}

/// The trim command is sent to an agent that lacks the newest records, because its disk is too full to store them. The
/// trim must not delete more records than requested.
#[cfg(target_os = "linux")]
#[test]
fn trim_sent_to_lagging_agent_with_full_disk_keeps_newer_records() {
    use crate::harness::small_disk::{self, SmallDisk};
    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::on(cluster.data("n3")) else { return };
    small_disk::start_three(&mut cluster, &disk);
    append(&cluster, "old", 10);
    cluster.wait_status("n3", "the old records", |status| status.next == 10);
    disk.leave_free(1 << 20);
    cluster.wait_status("n3", "a full disk", |status| status.space.full);
    // Append more than the small disk has free.
    crate::replication::catchup::fill(&cluster, "n1", 2, 256 << 10);
    let new = append(&cluster, "new", 10);
    let trim = |before: &str| cluster.run_via("n3", &["--format", "json", "log", "trim", "--before", before]).json();
    assert_eq!(trim(&format!("@{new}"))["first"], 18);
    assert_eq!(trim("-3")["first"], 25);
}

#[cfg(target_os = "linux")]
#[test]
fn single_skewed_clock_does_not_expire_recent_records() {
    use crate::support::shim;
    let mut cluster = Cluster::new();
    let Some(shim) = shim::compile(&cluster, crate::diagnostics::doctor_scenarios::CLOCK_SHIM) else { return };
    let ahead = cluster.path("ahead");
    let shifted = |mut command: Command| {
        command.env("LD_PRELOAD", &shim).env("AHEAD", &ahead);
        command
    };
    let agent = |cluster: &Cluster| shifted(cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap"]));
    cluster.spawn("n1", agent(&cluster)).unwrap();
    cluster.wait_group(1, 0);
    append(&cluster, "sessions", 5);
    cluster.run_via("n1", &["stream", "keep", "sessions", "--age", "7d"]).ok();
    // Appends a record to the stream `probe`, whose retention policy keeps only one record. Then waits until readers no
    // longer see the older record. This proves that the agent has re-evaluated its per-stream retention policies.
    let hide_one_more = |cluster: &Cluster| {
        append(cluster, "probe", 1);
        let probes = || cluster.run_via("n1", &["tail", "-o", "start", "--stream", "probe"]).ok().lines().count();
        wait_until("the older probe is hidden", || (probes() == 1).then_some(()));
    };
    append(&cluster, "probe", 1);
    cluster.run_via("n1", &["stream", "keep", "probe", "--records", "1"]).ok();
    hide_one_more(&cluster);

    std::fs::write(&ahead, (8 * 86_400).to_string()).unwrap();
    hide_one_more(&cluster);
    assert_eq!(readable_count(&cluster), 6);
    cluster.kill("n1");
    cluster.spawn("n1", agent(&cluster)).unwrap();
    hide_one_more(&cluster);
    assert_eq!(readable_count(&cluster), 6, "the limit outlasts a restart");
    cluster.run_via("n1", &["log", "keep", "--age", "7d"]).ok();
    cluster.run_via("n1", &["log", "keep", "--off"]).ok();
    assert_eq!(first_offset(&cluster), 0, "only the agent's clock is ahead");

    std::fs::write(&ahead, "0").unwrap();
    let client_skew = cluster.path("own");
    std::fs::write(&client_skew, (8 * 86_400).to_string()).unwrap();
    CommandOutput::run(shifted(command(&cluster, &["log", "trim", "--before", "@-7d"])).env("AHEAD", &client_skew))
        .ok();
    assert_eq!(first_offset(&cluster), 0, "only the command's clock is ahead");

    // The agent has seen its clock jump, so it knows that the records are young, whatever their timestamps are.
    std::fs::write(&ahead, (8 * 86_400).to_string()).unwrap();
    CommandOutput::run(&mut shifted(command(&cluster, &["log", "keep", "--age", "7d"]))).ok();
    assert_eq!(first_offset(&cluster), 0);
    let preview = ["stream", "keep", "sessions", "--age", "6d", "--dry-run"];
    assert!(CommandOutput::run(&mut shifted(command(&cluster, &preview))).ok().contains("would hide 0 records"));
    cluster.run_via("n1", &["log", "keep", "--off"]).ok();

    // A jump during a restart is downtime. If the command's clock agrees, a new age limit applies immediately.
    cluster.kill("n1");
    std::fs::write(&ahead, (32 * 86_400).to_string()).unwrap();
    cluster.spawn("n1", agent(&cluster)).unwrap();
    CommandOutput::run(&mut shifted(command(&cluster, &["log", "keep", "--age", "7d"]))).ok();
    assert_eq!(first_offset(&cluster), 9);
}
