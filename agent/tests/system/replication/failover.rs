//! Tests leader failover under load, and that readers which follow the log continue across a failover.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::program::Program;
use crate::support::history::{self, FailoverProbe, Load};
use quorate::client::{Start, TailFrom};
use quorate::record::Record;
use quorate_certs::Role;
use std::collections::BTreeSet;
use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

/// Maximum accepted failover time: ten times the specified target.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(10);

/// Returns the number of leaders to kill: `QUORATE_KILLS`, or 4 by default.
fn kills() -> usize {
    std::env::var("QUORATE_KILLS").ok().and_then(|n| n.parse().ok()).unwrap_or(4)
}

/// Repeatedly kills the leader with SIGKILL under load. No acknowledged record is lost, duplicated or reordered,
/// appends resume quickly, and the restarted agent becomes a voter without help. A following reader sees
/// every record exactly once.
#[test]
fn no_acked_record_is_lost_when_leaders_are_killed_under_load() {
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 5);
    let reader = cluster.client("n2");
    let (seen_sender, seen) = std::sync::mpsc::channel();
    let following = cluster.spawn_task(async move {
        let mut tail = reader.tail(TailFrom { follow: true, ..TailFrom::default() });
        while let Some(item) = tail.next().await {
            let item = item.unwrap();
            let value = String::from_utf8(item.stored.record.value.to_vec()).unwrap();
            if seen_sender.send((item.offset, value)).is_err() {
                return;
            }
        }
    });
    let mut failovers = vec![];
    for _ in 0..kills() {
        let leader = cluster.leader();
        let others: Vec<_> = cluster.running().into_iter().filter(|name| *name != leader).collect();
        let mut probe = FailoverProbe::through(&cluster, &others);
        load.wait_ack_after(Instant::now());
        let killed = Instant::now();
        cluster.kill(&leader);
        failovers.push(probe.first_ack(&cluster, &load, killed));
        let other = cluster.other_than(&leader);
        cluster.restart(&leader, &[]);
        cluster.wait_group(3, 0);
        wait_until("the restarted one has caught up", || {
            let next = cluster.status(&other).ok()?.next;
            (cluster.status(&leader).ok()?.next >= next).then_some(())
        });
    }
    let history = load.stop(&cluster);
    let summary = history::verify(&cluster, &cluster.running(), &history);
    let (median, worst) = history::median_and_worst(failovers.clone());
    println!("figure: {} kills, first ack: median {median:?}, worst {worst:?}, all {failovers:?}", failovers.len());
    println!("figure: {summary:?}");
    assert!(worst < MAX_FAILOVER_TIME, "{failovers:?}");
    assert!(summary.acked > 10 * failovers.len(), "the load was a load: {summary:?}");
    assert_eq!(summary.not_applied, 0, "a client retries what was surely not appended: {summary:?}");

    let expected: Vec<_> = (0..).zip(history::read(&cluster, "n1").1).collect();
    let mut followed = vec![];
    wait_until("the follower has seen everything", || {
        followed.extend(seen.try_iter());
        (followed.len() >= expected.len()).then_some(())
    });
    assert!(followed == expected, "the follower saw each record once, in order");
    following.abort();
}

/// A paused leader is replaced. When it resumes, it steps down without losing records or giving wrong responses
/// (behaviours 2 and 4).
#[test]
fn paused_leader_is_replaced_and_steps_down_on_resume() {
    let cluster = Cluster::of(3);
    let load = Load::on(&cluster, 3);
    let leader = cluster.leader();
    let paused = Instant::now();
    cluster.pause(&leader);
    let other = cluster.other_than(&leader);
    let failover = load.wait_ack_after(paused);
    cluster.wait_status(&other, "another leader", |s| s.leader.as_ref().is_some_and(|l| *l != leader));
    cluster.signal(&leader, "CONT");
    cluster.wait_group(3, 0);
    load.wait_ack_after(Instant::now());
    let history = load.stop(&cluster);
    let summary = history::verify(&cluster, &cluster.running(), &history);
    println!("figure: leader paused, first ack after {failover:?}, {summary:?}");
    assert!(failover < MAX_FAILOVER_TIME);
}

/// Simulates a rolling upgrade under load: each agent in turn is stopped with SIGTERM and restarted. No record is lost
/// and no append fails (behaviours 2 and 6).
#[test]
fn rolling_restart_under_load_fails_no_append() {
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 4);
    let mut gaps = vec![];
    for name in ["n1", "n2", "n3"] {
        let stopped = Instant::now();
        cluster.stop(name);
        gaps.push(load.wait_ack_after(stopped));
        cluster.restart(name, &[]);
        cluster.wait_group(3, 0);
        let other = cluster.other_than(name);
        cluster.wait_member(&other, "everybody as alive", |all| all.iter().all(|m| m.state == "alive"));
    }
    let summary = history::verify(&cluster, &cluster.running(), &load.stop(&cluster));
    println!("figure: a rolling restart, first ack after each SIGTERM: {gaps:?}, {summary:?}");
    assert_eq!(summary.not_applied, 0);
}

/// The leader is killed while `append -` reads lines from a pipe. The log has an input line at every offset that the
/// command printed. If the command fails, it reports the outcome as unknown.
#[test]
fn piped_append_survives_leader_crash_or_reports_unknown_outcome() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let other = cluster.other_than(&leader);
    let certs = cluster.client_certs("admin", Role::Admin);
    let mut command = cluster.command_via(&other, &certs, &["append", "-", "--timeout", "50s"]);
    let mut child = Program::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()));
    let mut stdin = child.stdin.take().unwrap();
    let writing = std::thread::spawn(move || (0..5_000).all(|i| writeln!(stdin, "line {i}").is_ok()));
    cluster.wait_status(&other, "the first lines", |s| s.next > 100);
    cluster.kill(&leader);
    let output = child.wait_with_output();
    writing.join().unwrap();
    let acked: Vec<usize> = String::from_utf8(output.stdout).unwrap().lines().map(|l| l.parse().unwrap()).collect();
    let stderr = String::from_utf8(output.stderr).unwrap();
    let log = history::read(&cluster, &other).1;
    for offset in &acked {
        assert!(log[*offset].starts_with("line "), "{offset}: {}", log[*offset]);
    }
    let distinct: BTreeSet<_> = log.iter().collect();
    assert_eq!(distinct.len(), log.len(), "no line is stored twice");
    match output.status.code() {
        Some(0) => assert_eq!(acked.len(), 5_000),
        Some(7) => assert!(stderr.contains("unknown") && stderr.contains("line"), "{stderr}"),
        other => panic!("exit {other:?}: {stderr}"),
    }
    println!("figure: of 5000 lines {} were acked, {} stand, exit {:?}", acked.len(), log.len(), output.status.code());
}

/// A follower forwards requests to a paused leader. They succeed once a new leader is elected.
#[test]
fn idempotent_requests_are_retried_on_new_leader() {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    let client = cluster.pinned_with_timeout(&cluster.other_than(&leader), MAX_FAILOVER_TIME);
    let mut consumer = cluster.block_on(async {
        client.append(&[Record::of("v")]).await.unwrap();
        client.consumer("c").begin(Start::First).open().await.unwrap()
    });
    let item = cluster.block_on(consumer.next()).unwrap();
    cluster.pause(&leader);
    let setting = ("upgrade".to_owned(), "off".to_owned());
    let (committed, state, settings) = cluster.block_on(async {
        tokio::join!(consumer.commit(&item), client.autopilot_state(), client.autopilot_config(vec![setting.clone()]))
    });
    committed.unwrap();
    state.unwrap();
    assert!(settings.unwrap().contains(&setting));
}
