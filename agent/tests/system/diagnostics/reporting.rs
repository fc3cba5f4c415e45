//! Tests that the cluster state that agents report is accurate and the same on every agent.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::program::Program;
use crate::support::data::copy_dir;
use crate::support::doctor_report::{DOCTOR_TIMEOUT, finding, json, wait_any_finding, wait_first_finding};
use serde_json::Value;
use std::fs;
use std::process::Stdio;

fn status(cluster: &Cluster, name: &str) -> Value {
    json(&cluster.run_via(name, &["status", "--format", "json"]))
}

fn doctor(cluster: &Cluster, name: &str) -> (i32, Value) {
    let output = cluster.run_via(name, &["doctor", "--format", "json", "--timeout", DOCTOR_TIMEOUT]);
    (output.code, json(&output))
}

/// One of three voters has a full disk. No agent counts it towards fault tolerance, and `status --check` on each names
/// the affected agent.
#[cfg(target_os = "linux")]
#[test]
fn voter_with_full_disk_does_not_count_towards_fault_tolerance() {
    use crate::harness::small_disk::three_voters;
    let Some((cluster, disk)) = three_voters() else { return };
    for name in ["n1", "n2", "n3"] {
        cluster.wait_status(name, "one failure is tolerated", |s| s.healthy && s.tolerates == 1);
        assert_eq!(status(&cluster, name)["state"], "healthy");
    }
    disk.leave_free(1 << 20);
    for name in ["n1", "n2", "n3"] {
        let reported = cluster.wait_status(name, "no failure is tolerated", |s| !s.healthy && s.tolerates == 0);
        assert!(
            reported.problems.iter().any(|problem| problem.contains("the disk of n3")),
            "{name}: {:?}",
            reported.problems
        );
        assert_eq!(status(&cluster, name)["state"], "degraded", "{name}");
        let check = cluster.run_via(name, &["status", "--check"]);
        assert!(
            check.code == 9 && check.out.contains("NOT HEALTHY: it works, but tolerates no failure"),
            "{}",
            check.out
        );
    }
    // Draining another voter is rejected as unsafe, with the reason.
    let leader = cluster.leader();
    let other = ["n1", "n2"].into_iter().find(|name| *name != leader).unwrap();
    assert!(cluster.run_via(&leader, &["drain", other]).one_error(10).contains("n3 has a full disk"));
    assert!(cluster.run_via(&leader, &["transfer", "n3"]).one_error(10).contains("the disk of n3 is full"));
    // The log entry that drains `n3` is committed, but `n3` cannot store that entry on its full disk. The `drain`
    // command must report the full disk as the reason why it cannot finish. If the other disks are slow, the command
    // blames those disks instead, so retry.
    wait_until("it is told why the drain does not end", || {
        let drain = cluster.run_via(&leader, &["drain", "n3", "--timeout", "3s"]);
        assert_eq!(drain.code, 7, "{}", drain.err);
        drain.err.contains("its disk is full").then_some(())
    });
    cluster.run_via(&leader, &["drain", "--undo", "n3"]).ok();
    disk.free();
    for name in ["n1", "n2", "n3"] {
        cluster.wait_status(name, "one failure is tolerated again", |s| s.healthy && s.tolerates == 1);
    }
}

/// After a power failure, only one agent restarts. Its status counts the records on its disk, lists the missing voters
/// with their last addresses, and reports no other problem.
#[test]
fn lone_agent_after_power_loss_reports_records_and_missing_voters() {
    let mut cluster = Cluster::of(3);
    for i in 0..20 {
        cluster.run_via("n1", &["append", &format!("value {i}")]).ok();
    }
    cluster.wait_status("n1", "all are here", |s| s.next == 20);
    let others = ["n2", "n3"].map(|name| format!("{name} (last at {})", cluster.addr(name)));
    wait_until("it remembers the others", || {
        let text = fs::read_to_string(cluster.data("n1").join("peers.json")).unwrap_or_default();
        ["n2", "n3"].iter().all(|name| text.contains(&cluster.addr(name).to_string())).then_some(())
    });
    // Kill `n3` first, so that it is already marked failed at the power failure.
    cluster.kill("n3");
    cluster.wait_member("n1", "n3 as failed", |all| all.iter().any(|m| m.name == "n3" && m.state == "failed"));
    ["n1", "n2"].iter().for_each(|name| cluster.kill(name));
    cluster.restart("n1", &[]);
    let reported = wait_until("the status names the agents to start", || {
        let reported = status(&cluster, "n1");
        let problems = reported["problems"].to_string();
        others.iter().all(|other| problems.contains(other)).then_some(reported)
    });
    assert_eq!(
        (&reported["state"], &reported["healthy"], &reported["tolerates"]),
        (&"no-leader".into(), &false.into(), &0.into())
    );
    assert_eq!(reported["voters"], serde_json::json!(["n1", "n2", "n3"]));
    for name in ["n2", "n3"] {
        let member = cluster.members("n1").unwrap().into_iter().find(|m| m.name == name).expect("it is listed");
        assert_eq!((member.state.as_str(), member.raft.as_str()), ("unseen", "voter"));
        assert_eq!(member.addr, cluster.addr(name).to_string());
    }
    let log = &reported["log"];
    assert_eq!(log["next"].as_u64().unwrap() + log["unconfirmed"].as_u64().unwrap(), 20, "{log}");
    assert!(reported["problem_codes"].as_array().unwrap().contains(&"E0130".into()), "{reported}");
    let text = cluster.run_via("n1", &["status"]);
    assert!(
        text.ok().contains("NOT HEALTHY: no leader") && text.out.contains("20 records, offsets 0 to 19"),
        "{}",
        text.out
    );
    let report = wait_first_finding(|| doctor(&cluster, "n1"), 6, "E0130", &["n2 at ", "n3 at "]);
    assert_eq!(report["findings"].as_array().unwrap().len(), 1, "only the root cause is reported: {report}");
    cluster.restart("n2", &[]);
    let reported = cluster.wait_status("n1", "they go on", |s| s.leader.is_some() && s.next == 20);
    assert!(
        reported.queues.iter().all(|queue| queue.name != quorate_protocol::api::QueueLoad::UNCONFIRMED),
        "{:?}",
        reported.queues
    );
}

/// An agent is wiped and rejoins with a new node id. Once the agent has become a voter again, no agent lists its old
/// node id.
#[test]
fn wiped_and_rejoined_agent_is_listed_once() {
    let mut cluster = Cluster::of(3);
    let old = cluster.members("n1").unwrap().into_iter().find(|m| m.name == "n3").unwrap().id;
    cluster.kill("n3");
    fs::remove_dir_all(cluster.data("n3")).unwrap();
    let seed = cluster.addr("n1").to_string();
    cluster.restart("n3", &["--join", &seed]);
    for name in ["n1", "n2", "n3"] {
        let all = cluster.wait_member(name, "one agent n3, which votes", |all| {
            let mut rows = all.iter().filter(|m| m.name == "n3");
            rows.next().is_some_and(|m| m.raft != "none" && m.raft != "learner" && m.id != old) && rows.next().is_none()
        });
        assert_eq!(all.len(), 3, "{all:?}");
    }
    assert_eq!(cluster.run_via("n1", &["members", "--wait", "failed=0,voters=3", "--timeout", "50s"]).code, 0);
}

/// Each voter's data directory was copied at a different time, and all voters are restarted from these copies. The
/// voters reject each other as stale, so no leader is elected. On each voter, `doctor` reports this cause, and its
/// first suggestion is `quorate recover`. After that command, one agent leads on its own.
#[test]
fn doctor_suggests_recover_when_all_voters_run_from_old_copies() {
    let mut cluster = Cluster::of(3);
    let names = ["n1", "n2", "n3"];
    for name in names {
        cluster.run_via(name, &["append", &format!("before the backup of {name}")]).ok();
        cluster.stop(name);
        copy_dir(&cluster.data(name), &cluster.path(&format!("backup-{name}")));
        cluster.restart(name, &[]);
        cluster.wait_group(3, 0);
    }
    names.iter().for_each(|name| cluster.stop(name));
    for name in names {
        fs::remove_dir_all(cluster.data(name)).unwrap();
        fs::rename(cluster.path(&format!("backup-{name}")), cluster.data(name)).unwrap();
    }
    names.iter().for_each(|name| cluster.restart(name, &[]));
    for name in names {
        let report = wait_first_finding(|| doctor(&cluster, name), 6, "E0118", &["refuse each other"]);
        let first = report["findings"][0]["next"][0].as_str().unwrap().to_owned();
        let recover_command = format!("quorate recover --data {}", cluster.data(name).display());
        assert!(first.contains(&recover_command), "{first}");
        assert!(
            finding(&report, "E0106").is_none(),
            "the report must not advise archiving the data directory first: {report}"
        );
    }
    // Follow the advice on `n3`, which has the most records.
    let log_id = status(&cluster, "n3")["log_id"].as_str().unwrap().to_owned();
    cluster.stop("n3");
    let data = cluster.data("n3");
    cluster.run(&["recover", "--data", data.to_str().unwrap(), "--confirm", &log_id]).ok();
    cluster.restart("n3", &[]);
    cluster.wait_status("n3", "it goes on alone", |s| s.leader.as_deref() == Some("n3") && s.next == 3);
}

/// `quorate drain NAME --when-safe` is meant for scripted loops: it waits while a drain is temporarily unsafe, but
/// fails immediately for an unknown name.
#[test]
fn drain_with_when_safe_flag_waits_until_safe_but_fails_fast_on_unknown_name() {
    let mut cluster = Cluster::of(3);
    let output = cluster.run_via("n1", &["drain", "n33", "--when-safe", "--timeout", "600s"]);
    assert!(output.one_error(8).contains("did you mean n3?"), "{}", output.err);
    cluster.kill("n3");
    cluster.wait_member("n1", "n3 as failed", |all| all.iter().any(|m| m.name == "n3" && m.state == "failed"));
    let leader = cluster.leader();
    let other = cluster.other_than(&leader);
    assert_eq!(cluster.run_via(&leader, &["drain", &other]).code, 10);
    let late = cluster.run_via(&leader, &["drain", &other, "--when-safe", "--timeout", "1500ms"]);
    assert!(late.err.contains("did not become safe in time") && late.code == 124, "{} {}", late.code, late.err);
    // A waiting drain proceeds once the failed voter is back.
    let admin = cluster.client_certs("admin", quorate_certs::Role::Admin);
    let mut waiting_drain = cluster.command_via(&leader, &admin, &["drain", &other, "--when-safe", "--timeout", "50s"]);
    let waiting_drain = Program::start(waiting_drain.stdout(Stdio::piped()).stderr(Stdio::piped()));
    cluster.restart("n3", &[]);
    let ended = waiting_drain.wait_with_output();
    assert_eq!(ended.status.code(), Some(0), "{}", String::from_utf8_lossy(&ended.stderr));
    cluster.wait_member(&leader, "it is drained", |all| all.iter().any(|m| m.name == other && m.draining));
}

/// `remove` and `leave` warn that they are irreversible, and explain how the agent can rejoin.
#[test]
fn remove_and_leave_warn_they_are_final_and_explain_rejoining() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let removed = cluster.other_than(&leader);
    let output = cluster.run_via(&leader, &["remove", &removed]);
    output.ok();
    let rejoin_hint = format!("to let {removed} join again, stop it, move its data directory away");
    assert!(output.err.contains("this is final") && output.err.contains(&rejoin_hint), "{}", output.err);
    let reported =
        wait_until("it knows", || Some(status(&cluster, &removed)).filter(|reported| reported["state"] == "removed"));
    assert_eq!(reported["problem_codes"], serde_json::json!(["E0107"]));
    // On the other agents, `doctor` mentions the removed agent only if that agent has tried to connect. In that case
    // the finding must name the removed agent.
    let (_, others) = doctor(&cluster, &leader);
    let reported = finding(&others, "E0107").map(|matching| (matching["about"].clone(), matching["title"].clone()));
    let expected = (removed.clone().into(), format!("an agent {removed} was removed from the cluster").into());
    assert!(reported.is_none_or(|reported| reported == expected), "{others}");
    cluster.stop(&removed);
    let last = cluster.running().into_iter().find(|name| *name != leader).unwrap();
    let left =
        wait_until("it may leave", || Some(cluster.run_via(&last, &["leave"])).filter(|output| output.code == 0));
    assert!(left.err.contains("this is final") && left.err.contains("start it with --join"), "{}", left.err);
}

/// An agent that restarts at another address is listed with the new one by every agent, including itself, even if it
/// binds to the wildcard address.
#[test]
fn restarted_agent_is_listed_at_its_new_address() {
    let mut cluster = Cluster::of(3);
    let seed = cluster.addr("n1").to_string();
    for bind in ["127.0.0.1:0", "0.0.0.0:0"] {
        cluster.kill("n3");
        let command = cluster.agent_command("n3", bind, &["--join", &seed]);
        cluster.spawn("n3", command).unwrap();
        let port = cluster.addr("n3").port();
        for name in ["n1", "n2", "n3"] {
            let here = format!("127.0.0.1:{port}");
            cluster.wait_member(name, "n3 where it is", |all| all.iter().any(|m| m.name == "n3" && m.addr == here));
        }
    }
}

/// After the leader dies, the new leader reports no lag for the dead agent, because it has no information about that
/// agent's log.
#[test]
fn new_leader_reports_no_lag_for_dead_former_leader() {
    let mut cluster = Cluster::of(3);
    for i in 0..5 {
        cluster.run_via("n1", &["append", &format!("value {i}")]).ok();
    }
    let dead = cluster.leader();
    cluster.kill(&dead);
    let survivor = cluster.other_than(&dead);
    cluster.wait_status(&survivor, "another leader", |s| s.leader.as_ref().is_some_and(|leader| *leader != dead));
    let all = cluster.wait_member(&cluster.leader(), "it follows closely", |all| {
        all.iter().filter(|m| m.name != dead).all(|m| m.lag == Some(0))
    });
    assert!(all.iter().any(|m| m.name == dead && m.lag.is_none()), "{all:?}");
}

/// `recover` reports the timestamp of the last record. It ignores later log entries that contain no records, such as
/// the one that each new leader writes.
#[test]
fn recover_reports_timestamp_of_last_record_not_last_entry() {
    let mut cluster = Cluster::of(3);
    cluster.run_via("n1", &["append", "the last one"]).ok();
    let record = cluster.run_via("n1", &["tail", "--format", "json"]).json();
    let before = cluster.status(&cluster.leader()).unwrap().committed_index;
    cluster.run_via("n1", &["transfer"]).ok();
    cluster.wait_status("n1", "an entry of the next leader", |s| s.applied_index > before);
    cluster.stop("n1");
    let data = cluster.data("n1");
    let plan = json(&cluster.run(&["recover", "--data", data.to_str().unwrap(), "--confirm", "?", "--format", "json"]));
    assert_eq!(plan["last_time"], record["time"], "{plan}");
}

/// A record was timestamped by a clock that was two days ahead. Record timestamps never decrease, so new records get
/// that same timestamp until the real time catches up. `doctor` reports this problem.
#[cfg(target_os = "linux")]
#[test]
fn doctor_reports_record_timestamps_that_are_ahead_of_the_clocks() {
    use crate::support::shim;
    let mut cluster = Cluster::new();
    let Some(shim) = shim::compile(&cluster, crate::diagnostics::doctor_scenarios::CLOCK_SHIM) else { return };
    let ahead = cluster.path("ahead");
    fs::write(&ahead, "200000").unwrap();
    let mut command = cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap"]);
    command.env("LD_PRELOAD", &shim).env("AHEAD", &ahead);
    cluster.spawn("n1", command).unwrap();
    cluster.wait_group(1, 0);
    cluster.run_via("n1", &["append", "from the future"]).ok();
    fs::write(&ahead, "0").unwrap();
    let matching = wait_any_finding(|| doctor(&cluster, "n1"), 9, "E0147", &["ahead of the clocks", "never goes back"]);
    assert!(matching["next"][0].as_str().unwrap().contains("quorate tail -o -100"), "{matching}");
    let all = cluster.run_via("n1", &["tail", "-o", "@-1h"]);
    assert_eq!(all.ok().lines().count(), 1);
    assert!(all.err.contains("which is in the future") && all.err.contains("-o -100"), "{}", all.err);
    assert_eq!(status(&cluster, "n1")["healthy"], true, "the agent stays healthy, since waiting is the only remedy");
}

/// The clock jumps 300 days ahead while the retention policy keeps 30 days of records. No records are deleted
/// immediately, and `doctor` reports the jump.
#[cfg(target_os = "linux")]
#[test]
fn doctor_reports_clock_jump_before_retention_deletes_records() {
    use crate::support::shim;
    let mut cluster = Cluster::new();
    let Some(shim) = shim::compile(&cluster, crate::diagnostics::doctor_scenarios::CLOCK_SHIM) else { return };
    let ahead = cluster.path("ahead");
    let mut command = cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap"]);
    command.env("LD_PRELOAD", &shim).env("AHEAD", &ahead);
    cluster.spawn("n1", command).unwrap();
    cluster.wait_group(1, 0);
    cluster.run_via("n1", &["append", "of today"]).ok();
    cluster.run_via("n1", &["log", "keep", "--age", "30d", "--yes"]).ok();
    // Advance the clock by 300 days, which is still within the certificate's one-year validity.
    fs::write(&ahead, (300 * 86_400).to_string()).unwrap();
    let matching =
        wait_any_finding(|| doctor(&cluster, "n1"), 9, "E0165", &["further than the cluster has had a leader"]);
    assert!(matching["next"][0].as_str().unwrap().contains("quorate log keep --off"), "{matching}");
    assert_eq!(cluster.status("n1").unwrap().first, 0);
}
