//! Tests `import`, `export` and `append - --id` with input that changes between runs, and their warnings about omitted
//! data.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::harness::tested;
use quorate_certs::Role;
use std::io::Write;
use std::process::{Command, Stdio};

/// Returns one JSON line for each space-separated value. A value's first letter is its stream.
fn lines(values: &str) -> String {
    values.split(' ').map(|value| format!("{{\"stream\":\"{}\",\"value\":\"{value}\"}}\n", &value[..1])).collect()
}

/// Runs a command through `n1` with `--format json` and `input` on stdin.
fn piped(cluster: &Cluster, args: &[&str], input: &str) -> CommandOutput {
    let mut command = cluster.command_via("n1", &cluster.client_certs("admin", Role::Admin), args);
    CommandOutput::run_with_input(command.args(["--format", "json"]), input.as_bytes())
}

/// Imports a file with these contents.
fn import(cluster: &Cluster, contents: &str, args: &[&str]) -> CommandOutput {
    let file = cluster.path("input.jsonl");
    std::fs::write(&file, contents).unwrap();
    piped(cluster, &[&["import", file.to_str().unwrap()], args].concat(), "")
}

/// Returns the number of appended records and the number of skipped records.
#[track_caller]
fn counts(output: &CommandOutput) -> (u64, u64) {
    let object = output.json();
    (object["records"].as_u64().unwrap(), object["skipped"].as_u64().unwrap())
}

/// Returns the warning codes of a successful command. Panics if stderr contains anything else.
#[track_caller]
fn warnings(output: &CommandOutput) -> Vec<String> {
    output.ok();
    let object = |line| serde_json::from_str::<serde_json::Value>(line).unwrap();
    output.err.lines().map(|line| object(line)["warning"]["code"].as_str().unwrap().to_owned()).collect()
}

fn values(cluster: &Cluster) -> String {
    cluster.run_via("n1", &["tail", "--read", "linear", "--print", "%value "]).ok().trim_end().to_owned()
}

#[test]
fn reimporting_changed_file_without_id_never_duplicates_records() {
    let cluster = Cluster::of(1);
    let run = |values: &str| import(&cluster, &lines(values), &[]);
    // The file grows, starting from a single record.
    assert_eq!(counts(&run("a1")), (1, 0));
    assert_eq!(counts(&run("a1 a2 a3")), (2, 1));
    assert_eq!(counts(&run("a1 a2 a3 a4")), (1, 3));
    assert_eq!(counts(&import(&cluster, &lines("a1 a2 a3 a4").replace('\n', "\r\n"), &[])), (0, 4));
    // The file is modified within the imported part, or truncated.
    for changed in ["a0 a2 a3 a4", "a1 a0 a3 a4", "a1 a2 a0 a4 a5", "a1 a2 a3"] {
        assert_eq!(run(changed).json_error(5)["outcome"], "not_applied", "{changed}");
    }
    // The file is cut off in the middle of a line.
    let complete = lines("a1 a2 a3 a4 a5 a6");
    import(&cluster, &complete[..complete.len() - 5], &[]).json_error(1);
    // The file is rotated, and the new one starts with the same header record.
    run("b1 b2 b3").ok();
    assert_eq!(counts(&run("b1 b4 b5")), (3, 0));
    // Parts of the file are first imported as separate files.
    for part in ["c1 c2", "c3", "c4 c5", "c6", "c7"] {
        run(part).ok();
    }
    assert_eq!(counts(&run("c1 c2 c3 c4 c5 c6 c7 c8")), (1, 7));
    // Repeated identical records are not mistaken for a part of the file that was already imported as a separate file.
    run("d d").ok();
    assert_eq!(counts(&run("d d d d")), (2, 2));
    assert_eq!(values(&cluster), "a1 a2 a3 a4 b1 b2 b3 b1 b4 b5 c1 c2 c3 c4 c5 c6 c7 c8 d d d d");
}

#[test]
fn separately_imported_streams_are_not_imported_again() {
    let cluster = Cluster::of(1);
    for (id, [a, b]) in [(&[][..], ["a", "b"]), (&["--id", "x"], ["c", "d"])] {
        let run = |values: &str, args: &[&str]| {
            import(&cluster, &lines(&values.replace('A', a).replace('B', b)), &[id, args].concat())
        };
        let first = run("A1 B1 B2 A2", &["--stream", a]);
        assert_eq!((counts(&first), warnings(&first)), ((2, 0), vec!["excluded".into()]));
        run("A1 B1 B2 A0", &[]).json_error(5);
        assert_eq!(counts(&run("A1 B1 B2 A2 A3", &[])), (3, 2));
        assert_eq!(counts(&run("A1 B1 B2 A2 A3 B3 A4", &["--stream", b])), (1, 2));
        assert_eq!(counts(&run("A1 B1 B2 A2 A3 B3 A4", &[])), (1, 6));
    }
    piped(&cluster, &["import", "-", "--id", "x"], &lines("c1 d1 d2 c2 c3 d3 c4 c5")).json_error(5);
    assert_eq!(values(&cluster), "a1 a2 b1 b2 a3 b3 a4 c1 c2 d1 d2 c3 d3 c4");
}

#[test]
fn resumed_input_must_start_with_previously_appended_lines() {
    let mut cluster = Cluster::of(1);
    let append = |cluster: &Cluster, id: &str, input: &str| piped(cluster, &["append", "-", "--id", id], input);
    let import = |cluster: &Cluster, input: &str| piped(cluster, &["import", "-", "--id", "json"], input);
    append(&cluster, "log", "mon1\nmon2\n").ok();
    assert_eq!(warnings(&append(&cluster, "cut", "whole\nha")), ["incomplete_line"]);
    let complete = lines("a1 a2 a3");
    import(&cluster, &complete[..complete.len() - 5]).json_error(1);
    // The log stores a hash of the lines appended under each `--id`. Check that these hashes survive a backup, a
    // restore and a restart.
    let (file, data) = (cluster.path("backup"), cluster.path("restored"));
    cluster.run_via("n1", &["backup", file.to_str().unwrap()]).ok();
    cluster.kill("n1");
    cluster.run(&["restore", file.to_str().unwrap(), "--data", data.to_str().unwrap()]).ok();
    cluster.start_as("n1", "n1", &data, "127.0.0.1:0", &[]);
    append(&cluster, "log", "tue1\ntue2\ntue3\n").json_error(5);
    append(&cluster, "cut", "whole\nhalf\nmore\n").json_error(5);
    import(&cluster, &lines("b1 b2 b3")).json_error(5);
    assert_eq!(warnings(&append(&cluster, "log", "mon1\nmon2\nmon3\n")), ["skipped"]);
    assert_eq!(counts(&import(&cluster, &complete)), (1, 2));
    assert_eq!(values(&cluster), "mon1 mon2 whole ha a1 a2 mon3 a3");

    cluster.run_via("n1", &["log", "trim", "--before", "2", "--yes"]).ok();
    assert_eq!(warnings(&append(&cluster, "log", "mon1\nmon2\nmon3\n")), ["skipped", "deleted"]);
    assert_eq!(warnings(&import(&cluster, &complete)), ["skipped"]);
}

#[test]
fn invalid_line_is_detected_before_its_file_or_batch_is_appended() {
    let cluster = Cluster::of(1);
    let (long, too_long) = ("x".repeat(1_000_000), "x".repeat(1_100_000));
    let error = import(&cluster, &format!("{}\n{}", lines("a1"), lines(&too_long)), &[]).json_error(1);
    assert!(error["message"].as_str().unwrap().contains("line 3 "), "{error}");
    let batch = |last: &str| {
        piped(&cluster, &["append", "-", "--batch", "6"], &format!("{}{last}\n", format!("{long}\n").repeat(5)))
    };
    assert!(batch(&too_long).json_error(1)["message"].as_str().unwrap().contains("line 6 "));
    assert_eq!(values(&cluster), "");
    let split = batch("short");
    assert_eq!(warnings(&split), ["batch_split"]);
    assert_eq!(cluster.block_on(cluster.client("n1").barrier()), Ok(6));
}

#[test]
fn import_appends_piped_lines_as_they_arrive_and_drops_data_only_on_request() {
    let cluster = Cluster::of(1);
    let foreign = concat!(
        "{\"sensor\":\"roof\",\"key\":null,\"type\":null,\"headers\":null,\"value\":1}\n",
        "{\"stream\":\"quorate/events\",\"value\":2}\n"
    );
    for lossy in foreign.lines() {
        let input = format!("{{\"value\":0}}\n{lossy}\n");
        assert!(import(&cluster, &input, &[]).json_error(10)["hint"].as_str().unwrap().contains("--allow-loss"));
        piped(&cluster, &["import", "-", "--id", "lossy"], lossy).json_error(10);
    }
    assert_eq!(values(&cluster), "");
    assert_eq!(warnings(&import(&cluster, foreign, &["--allow-loss"])), ["dropped_fields", "excluded"]);
    let array = import(&cluster, "\u{feff}[\r\n{\"value\":1}\r\n]\r\n", &[]).json_error(1);
    assert!(array["message"].as_str().unwrap().contains("a JSON array"), "{array}");
    let exported = cluster.run_via("n1", &["export", "-"]);
    assert_eq!(warnings(&import(&cluster, exported.ok(), &[])), [""; 0]);

    let args = ["import", "-", "--id", "copy"];
    let mut command = cluster.command_via("n1", &cluster.client_certs("admin", Role::Admin), &args);
    let mut quiet = Program::start(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()));
    let mut pipe = quiet.stdin.take().unwrap();
    pipe.write_all(format!("{}\n{{\"val", lines("a1 a2")).as_bytes()).unwrap();
    wait_until("the complete lines are appended", || (values(&cluster) == "1 1 a1 a2").then_some(()));
    // A second import with the same `--id` takes over and fences the first. The first then fails on its next line,
    // although its input pipe is still open.
    piped(&cluster, &args, &lines("a1 a2")).ok();
    pipe.write_all(b"ue\":3}\n").unwrap();
    assert_eq!(quiet.wait().code(), Some(5));
}

#[test]
fn export_selects_same_records_as_tail_and_escapes_control_characters_only_on_terminal() {
    let cluster = Cluster::of(1);
    import(&cluster, &lines("a1 a2 a\u{9b}3 b1 b2"), &[]).ok();
    for offset in ["-2", "-9", "+1", "1:4", "end", "@-1h"] {
        let read = |command: &[&str]| piped(&cluster, &[command, &["-o", offset, "--stream", "a"]].concat(), "");
        assert_eq!(read(&["export", "-"]).ok().replace('\u{9b}', "\\u009b"), read(&["tail"]).ok(), "{offset}");
    }
    assert!(cluster.run_via("n1", &["export", "-"]).ok().contains('\u{9b}'));
    let (program, certs) = (tested::program(), cluster.client_certs("admin", Role::Admin));
    let export = format!("'{program}' --addr {} --certs '{}' export -", cluster.addr("n1"), certs.display());
    let terminal_output = CommandOutput::run(Command::new("script").args(["-qec", &export, "/dev/null"]));
    assert!(
        terminal_output.ok().contains("a\\u009b3") && !terminal_output.out.contains('\u{9b}'),
        "{}",
        terminal_output.out
    );
}

#[test]
fn input_resumes_through_a_follower_and_export_without_quorum_needs_a_flag() {
    let mut cluster = Cluster::of(3);
    assert_eq!(warnings(&cluster.run(&["append", "v", "--id", "v", "--format", "json"])), [""; 0]);
    assert_eq!(warnings(&cluster.run(&["append", "w", "--format", "json"])), [""; 0]);
    // `append - --id` records how much of its input is committed. Run the command through a follower, which must
    // forward each lookup and update of that progress to the leader.
    let leader = cluster.leader();
    let (follower, certs) = (cluster.other_than(&leader), cluster.client_certs("admin", Role::Admin));
    let append = |input| {
        CommandOutput::run_with_input(
            &mut cluster.command_via(&follower, &certs, &["append", "-", "--id", "log"]),
            input,
        )
    };
    assert_eq!(append(b"1\n").err, "");
    append(b"2\n").one_error(5);
    let export = |cluster: &Cluster, timeout, level| {
        cluster.run_via(&follower, &["export", "-", "--format", "json", "--timeout", timeout, "--read", level])
    };
    let complete = export(&cluster, "30s", "linear");
    assert_eq!((complete.out.lines().count(), warnings(&complete)), (3, Vec::new()));
    cluster.running().iter().filter(|name| **name != follower).for_each(|name| cluster.kill(name));
    assert_eq!(export(&cluster, "1s", "linear").out, "");
    let alone = wait_until("the export ends within its timeout", || {
        Some(export(&cluster, "3s", "committed")).filter(|s| s.code == 0)
    });
    assert_eq!((warnings(&alone), alone.out), (vec!["incomplete".into()], complete.out));
}

#[test]
fn refused_import_of_a_team_appends_nothing() {
    let cluster = Cluster::of(1);
    let (member, admin) = (crate::harness::team_member::Member::new(&cluster, "red/app"), cluster.client("n1"));
    wait_until("the log has the newest feature level", || {
        cluster.block_on(admin.autopilot_state()).ok().filter(|it| it.level >= quorate_node::node::level::FEATURE_LEVEL)
    });
    let _served = member.client("n1");
    cluster.block_on(admin.set_team_share(1)).unwrap();
    let line = |stream: &str| format!("{{\"stream\":\"{stream}\",\"value\":1}}\n");
    let full: String = (0..quorate_protocol::limits::STREAMS_MAX / 100).map(|n| line(&format!("red/{n}"))).collect();
    let import = |last: &str| {
        let file = cluster.path("input.jsonl");
        std::fs::write(&file, full.clone() + &line(last)).unwrap();
        member.run("n1", &["import", file.to_str().unwrap()])
    };
    for (last, code) in [("blue/a", 4), ("red/more", 10)] {
        let refused = import(last);
        assert_eq!(values(&cluster).len(), 0);
        assert!(refused.one_error(code).contains(last));
    }
    // The share is full, but existing streams need none of it.
    import("red/0").ok();
    assert_eq!(
        counts(&member.run("n1", &["import", cluster.path("input.jsonl").to_str().unwrap(), "--format", "json"])).0,
        0
    );
}
