//! Tests every documented exit code of the operator commands, in text and JSON: usage error, unreachable, not
//! authorised, no quorum, unknown outcome, not found, refused as unsafe, and success.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use quorate_certs::Role;
use serde_json::{Value, json};
use std::path::Path;

/// The four subcommands that target a single agent.
const SUBCOMMANDS: [&str; 4] = ["drain", "promote", "demote", "remove"];

/// Returns the JSON `error` object from the last line of stderr.
fn error_object(output: &CommandOutput) -> Value {
    let line = output.err.lines().last().unwrap_or_default();
    serde_json::from_str::<Value>(line).unwrap_or_else(|e| panic!("{e}: {} {}", output.out, output.err))["error"]
        .clone()
}

/// Runs a failing command in text and in JSON format. Asserts that the text is an error line with a hint, and that the
/// JSON object has the expected code and outcome.
#[track_caller]
fn assert_fails(
    run: impl Fn(&[&str]) -> CommandOutput,
    args: &[&str],
    exit: i32,
    error_code: &str,
    outcome: &str,
    part: &str,
) {
    let text = run(args);
    assert_eq!(text.code, exit, "{args:?}: {} {}", text.out, text.err);
    let line = text.err.lines().find(|line| line.starts_with("error: ")).unwrap_or_else(|| panic!("{}", text.err));
    assert!(line.contains(part), "{args:?}: {line}");
    let error_object = error_object(&run(&[args, &["--format", "json"]].concat()));
    assert_eq!(
        (&error_object["code"], &error_object["outcome"]),
        (&json!(error_code), &json!(outcome)),
        "{args:?}: {error_object}"
    );
    assert!(error_object["message"].as_str().is_some_and(|message| !message.is_empty()), "{error_object}");
    // Usage errors print the usage text instead of a hint.
    assert!(
        exit == 2 || (line.contains("; ") && error_object["hint"].as_str().is_some_and(|h| !h.is_empty())),
        "{error_object}"
    );
}

/// An unreachable agent, a missing role, an invalid name and an unknown name each have their own exit code, and none
/// changes the cluster.
#[test]
fn operator_mistakes_have_documented_exit_codes() {
    let cluster = Cluster::of(3);
    let before = cluster.status("n1").unwrap();
    let (admin, weak) = (cluster.client_certs("admin", Role::Admin), cluster.client_certs("weak", Role::Append));
    let unreachable_agent = |args: &[&str]| {
        let to = ["--addr", "127.0.0.1:9", "--certs", admin.to_str().unwrap(), "--timeout", "500ms"];
        cluster.run(&[args, &to[..]].concat())
    };
    let with_certs = |certs: &Path| {
        let certs = certs.to_owned();
        let cluster = &cluster;
        move |args: &[&str]| cluster.run_via_as("n1", &certs, args)
    };
    let (as_admin, as_non_admin) = (with_certs(&admin), with_certs(&weak));
    for subcommand in SUBCOMMANDS {
        assert_fails(&as_admin, &[subcommand], 2, "usage", "none", "required");
        assert!(
            error_object(&as_admin(&[subcommand, "--format", "json"]))["message"].as_str().unwrap().contains("<NAME>")
        );
        assert_fails(&as_admin, &[subcommand, "N/3"], 2, "usage", "none", "N/3");
        assert_fails(unreachable_agent, &[subcommand, "n2"], 3, "unreachable", "not_applied", "127.0.0.1:9");
        assert_fails(&as_non_admin, &[subcommand, "n2"], 4, "not_authorised", "not_applied", "admin");
        assert_fails(&as_admin, &[subcommand, "n22"], 8, "not_found", "not_applied", "did you mean n2?");
        assert_fails(&as_admin, &[subcommand, "paris"], 8, "not_found", "not_applied", "quorate members");
    }
    assert_fails(&as_admin, &["remove", "n2", "--replace-with", "paris"], 8, "not_found", "not_applied", "paris");
    assert_fails(
        &as_admin,
        &["remove", "n2", "--replace-with", "n3"],
        10,
        "refused",
        "not_applied",
        "has a vote already",
    );
    assert_fails(&as_admin, &["remove", "n2", "--replace-with", "N/3"], 2, "usage", "none", "N/3");
    assert_fails(&as_admin, &["promote", "n2", "--undo", "--allow-even"], 2, "usage", "none", "--allow-even");
    assert_fails(&as_admin, &["demote", "n2"], 10, "refused", "not_applied", "--allow-even");
    // With one voter drained, a second cannot be drained or removed. Repeating a completed command changes nothing.
    let third = before.voters.iter().find(|name| Some(*name) != before.leader.as_ref() && *name != "n2").unwrap();
    let other = before.voters.iter().find(|name| *name != third && Some(*name) != before.leader.as_ref()).unwrap();
    cluster.run_via("n1", &["drain", other]).ok();
    assert_fails(&as_admin, &["drain", third], 10, "refused", "not_applied", &format!("quorate drain --undo {other}"));
    assert_fails(&as_admin, &["remove", third], 10, "refused", "not_applied", &format!("quorate drain --undo {other}"));
    assert_eq!(cluster.run_via("n1", &["drain", other, "--format", "json"]).json()["changed"], false);
    cluster.run_via("n1", &["drain", other, "--undo"]).ok();
    assert_eq!(cluster.run_via("n1", &["drain", other, "--undo", "--format", "json"]).json()["changed"], false);

    // Check the exit codes of the `autopilot` and `tags` commands.
    for args in
        [&["autopilot", "state"][..], &["autopilot", "config"], &["autopilot", "explain", "n2"], &["tags", "n2"]]
    {
        let outcome = "none";
        assert_fails(unreachable_agent, args, 3, "unreachable", outcome, "127.0.0.1:9");
        assert_eq!(as_admin(args).code, 0, "{args:?}");
        assert_eq!(as_admin(&[args, &["--format", "json"]].concat()).json()["v"], 1, "{args:?}");
    }
    assert_eq!(as_admin(&["autopilot"]).code, 2);
    assert_fails(&as_admin, &["autopilot", "explain"], 2, "usage", "none", "required");
    assert_fails(&as_admin, &["autopilot", "explain", "N/3"], 2, "usage", "none", "N/3");
    assert_fails(&as_admin, &["autopilot", "explain", "n22"], 8, "not_found", "none", "did you mean n2?");
    assert_fails(&as_admin, &["autopilot", "config", "--set", "replace_after"], 2, "usage", "none", "key=value");
    assert_fails(
        &as_admin,
        &["autopilot", "config", "--set", "replace_aft=5m"],
        1,
        "error",
        "not_applied",
        "replace_after",
    );
    assert_fails(
        &as_admin,
        &["autopilot", "config", "--set", "replace_after=soon"],
        1,
        "error",
        "not_applied",
        "replace_after",
    );
    assert_fails(
        &as_non_admin,
        &["autopilot", "config", "--set", "replace_after=5m"],
        4,
        "not_authorised",
        "not_applied",
        "admin",
    );
    assert_fails(&as_non_admin, &["tags", "--set", "zone=a"], 4, "not_authorised", "not_applied", "admin");
    assert_fails(&as_admin, &["tags", "n22"], 8, "not_found", "none", "n22");
    assert_fails(&as_admin, &["tags", "--set", "zone"], 2, "usage", "none", "key=value");

    // `explain` with an unknown error code and with a known one.
    let plain = |args: &[&str]| cluster.run(args);
    assert_fails(plain, &["explain", "E9999"], 8, "not_found", "none", "E0194");
    assert_fails(plain, &["explain", "--all"], 2, "usage", "none", "--all");
    assert!(plain(&["explain", "e160"]).ok().starts_with("E0160  "));
    assert_eq!(plain(&["explain", "E0160", "--format", "json"]).json()["code"], "E0160");
    let after = cluster.status("n1").unwrap();
    assert_eq!(
        (after.voters, after.learners, after.draining),
        (before.voters, before.learners, vec![]),
        "nothing is done"
    );
}

/// A command is sent to a follower while the other two voters are paused. As long as the follower still believes that
/// there is a leader, the outcome is unknown (exit code 7). Once the follower knows that there is no leader, the
/// command is reported as not applied (exit code 6).
#[test]
fn command_without_quorum_distinguishes_unknown_from_not_applied() {
    let cluster = Cluster::of(3);
    for subcommand in SUBCOMMANDS {
        let mut unknown = None;
        let (leader, contacted) = wait_until("an outcome is unknown", || {
            let leader = cluster.leader();
            let contacted = cluster.other_than(&leader);
            let others: Vec<_> = cluster.running().into_iter().filter(|name| *name != contacted).collect();
            others.iter().for_each(|name| cluster.pause(name));
            // The command may still be applied after the voters resume. The command names the leader as the agent to
            // act on, so that the rest of the test works even in that case.
            let output = cluster.run_via(&contacted, &[subcommand, &leader, "--timeout", "2s", "--format", "json"]);
            assert!([6, 7].contains(&output.code), "{subcommand}: {} {}", output.code, output.err);
            if output.code == 7 {
                unknown = Some(output);
                return Some((leader, contacted));
            }
            others.iter().for_each(|name| cluster.signal(name, "CONT"));
            cluster.wait_group(3, 0);
            None
        });
        let error = error_object(&unknown.unwrap());
        assert_eq!(
            (&error["code"], &error["outcome"]),
            (&json!("unknown"), &json!("unknown")),
            "{subcommand}: {error}"
        );
        assert!(error["hint"].as_str().unwrap().contains("repeat the command"), "{subcommand}: {error}");
        cluster.wait_status(&contacted, "there is no leader", |s| s.leader.is_none());
        // On a loaded machine, the agent may respond too late, so that the command exits as unreachable (3) or unknown
        // (7). Retry in that case.
        let run = |args: &[&str]| {
            let args = [args, &["--timeout", "2s"]].concat();
            wait_until("it is known that nothing was done", || {
                Some(cluster.run_via(&contacted, &args)).filter(|output| ![3, 7].contains(&output.code))
            })
        };
        assert_fails(run, &[subcommand, &leader], 6, "no_quorum", "not_applied", "no leader");
        if subcommand == "drain" {
            for args in [&["autopilot", "state"][..], &["autopilot", "config"], &["autopilot", "explain", "n1"]] {
                assert_fails(run, args, 6, "no_quorum", "none", "no leader");
            }
            assert_fails(
                run,
                &["autopilot", "config", "--set", "upgrade=off"],
                6,
                "no_quorum",
                "not_applied",
                "no leader",
            );
        }
        let others: Vec<_> = cluster.running().into_iter().filter(|name| *name != contacted).collect();
        others.iter().for_each(|name| cluster.signal(name, "CONT"));
        // Undo the command, whether or not it was applied, and retry until that succeeds.
        let undo =
            |args: &[&str]| wait_until("it is undone", || (cluster.run_via(&contacted, args).code == 0).then_some(()));
        match subcommand {
            "drain" => undo(&["drain", "--undo", &leader]),
            "remove" => {}
            _ => undo(&[subcommand, "--undo", &leader]),
        }
        if subcommand != "remove" {
            cluster.wait_group(3, 0);
        }
    }
}
