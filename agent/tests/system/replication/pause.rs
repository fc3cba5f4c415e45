//! Tests agents that are paused with SIGSTOP (as by a debugger, a hypervisor or a suspended laptop) and then resumed.
//! No acknowledged record is lost, no read is stale, and no unnecessary election takes place.
//!
//! The default pause of eight seconds exceeds every timeout between agents. `QUORATE_PAUSE=60s` tests the full pause
//! length that the specification requires agents to tolerate.

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::history::{self, Load, ObservedRead};
use quorate::client::Client;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Number of clients that append through all agents while one is paused.
const CLIENTS: usize = 3;

/// Maximum number of attempts per scenario. An overloaded machine can miss heartbeats and cause an election unrelated
/// to the pause, in which case the scenario is repeated. The simulator's pause scenarios run in virtual time and check
/// this strictly.
const MAX_ATTEMPTS: usize = 3;

/// Returns the pause duration: `QUORATE_PAUSE` in whole seconds, or by default slightly more than every timeout.
fn pause() -> Duration {
    let text = std::env::var("QUORATE_PAUSE").unwrap_or_else(|_| "8s".into());
    let seconds = text.strip_suffix('s').and_then(|seconds| seconds.parse().ok());
    Duration::from_secs(seconds.unwrap_or_else(|| panic!("QUORATE_PAUSE={text} is no number of seconds, like 60s")))
}

/// Issues linearizable reads through one agent back to back, so that one is always in flight when the agent is paused.
struct ReadLoop {
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<Vec<ObservedRead>>>,
    task: JoinHandle<()>,
}

impl ReadLoop {
    fn through(cluster: &Cluster, name: &str, timeout: Duration) -> Self {
        let client = cluster.pinned_with_timeout(name, timeout);
        let (stop, seen) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
        let task = cluster.spawn_task(read_until(client, Arc::clone(&stop), Arc::clone(&seen)));
        Self { stop, seen, task }
    }

    /// Stops reading. Returns all successful reads, and the duration of the one that spanned the pause, if it
    /// succeeded.
    fn stop(self, cluster: &Cluster, resumed_at: Instant) -> (Vec<ObservedRead>, Option<Duration>) {
        self.stop.store(true, Ordering::Relaxed);
        cluster.block_on(self.task).unwrap();
        let seen = std::mem::take(&mut *self.seen.lock().unwrap());
        let spanning = seen.iter().find(|read| read.started < resumed_at && read.ended > resumed_at);
        let spanning = spanning.map(|read| read.ended - read.started);
        (seen, spanning)
    }
}

async fn read_until(client: Client, stop: Arc<AtomicBool>, seen: Arc<Mutex<Vec<ObservedRead>>>) {
    while !stop.load(Ordering::Relaxed) {
        let started = Instant::now();
        // A failed read proves nothing, so ignore it. The callers assert that some reads succeed.
        if let Ok(next) = client.barrier().await {
            seen.lock().unwrap().push(ObservedRead { started, ended: Instant::now(), next });
        }
    }
}

/// Returns the total number of elections won by the running agents.
fn elections(cluster: &Cluster) -> usize {
    let won = |name: &String| cluster.log(name).matches("this agent leads in term").count();
    cluster.running().iter().map(won).sum()
}

/// Prints the log lines about leadership, to diagnose a scenario with too many elections.
fn show_elections(cluster: &Cluster) {
    for name in cluster.running() {
        let log = cluster.log(&name);
        let lines = log.lines().filter(|line| line.contains("lead") || line.contains("hand"));
        lines.for_each(|line| println!("{name}: {line}"));
    }
}

/// Appends `value` through the agent `other`, and returns the offset after the acknowledged record.
fn ack(cluster: &Cluster, other: &str, value: &str) -> u64 {
    let offset: u64 = cluster.run_via(other, &["append", value, "--timeout", "50s"]).ok().trim().parse().unwrap();
    offset + 1
}

/// Resumes the paused agent. Returns the time until that agent has every record before offset `acked` and the leader
/// lists it as a live voter.
fn resume(cluster: &Cluster, name: &str, acked: u64) -> Duration {
    let resumed_at = Instant::now();
    cluster.signal(name, "CONT");
    wait_until("it is a voter again", || {
        let status = cluster.status(name).ok().filter(|s| s.next >= acked && s.leader.is_some())?;
        let members = cluster.members(&status.leader?).ok()?;
        let is_back =
            |m: &&quorate::client::Member| m.name == name && m.state == "alive" && m.lag.is_some_and(|lag| lag < 64);
        let voter = members.iter().find(is_back)?;
        (voter.raft == "voter" || voter.raft == "leader").then_some(())
    });
    resumed_at.elapsed()
}

/// Pauses a follower. The others keep serving, and no read through the resumed follower is stale. Returns whether the
/// term stayed unchanged.
fn pause_follower(pause: Duration) -> bool {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    let victim = cluster.other_than(&leader);
    let (term, won) = (cluster.status(&leader).unwrap().term, elections(&cluster));
    let load = Load::on(&cluster, CLIENTS);
    load.wait_ack_after(Instant::now());
    let reads = ReadLoop::through(&cluster, &victim, pause * 2 + Duration::from_secs(30));
    wait_until("reads go on", || (reads.seen.lock().unwrap().len() > 3).then_some(()));

    cluster.pause(&victim);
    load.wait_ack_after(Instant::now());
    thread::sleep(pause);
    let last = ack(&cluster, &leader, "the last before it wakes");
    let resumed_at = Instant::now();
    let back = resume(&cluster, &victim, last);
    let first = cluster.block_on(cluster.pinned(&victim).barrier()).unwrap();
    assert!(first >= last, "a read through the one that woke saw the log before {first}, and {last} had been acked");
    load.wait_ack_after(Instant::now());
    let status = cluster.status(&victim).unwrap();
    let no_extra_elections = (status.term, elections(&cluster)) == (term, won);
    let history = load.stop(&cluster);
    let (seen, spanning) = reads.stop(&cluster, resumed_at);
    let count = seen.len();
    assert!(count > 10, "reads were made: {count}");
    let summary = history::verify_with(&cluster, &cluster.running(), &history, &seen);
    println!(
        "figure: follower stopped {pause:?}: voter again after {back:?}, term {term} before and {} after",
        status.term
    );
    println!(
        "figure: follower stopped: {count} linear reads through it, the one under way took {spanning:?}; {summary:?}"
    );
    if !no_extra_elections {
        show_elections(&cluster);
    }
    no_extra_elections
}

/// Pauses the leader and later resumes it. Returns whether exactly one election took place. One election must replace
/// the paused leader, and none may follow when that agent resumes.
fn pause_leader(pause: Duration) -> bool {
    let cluster = Cluster::of(3);
    let victim = cluster.leader();
    let other = cluster.other_than(&victim);
    let won = elections(&cluster);
    let load = Load::on(&cluster, CLIENTS);
    load.wait_ack_after(Instant::now());
    let reads = ReadLoop::through(&cluster, &victim, pause * 2 + Duration::from_secs(30));
    wait_until("reads go on", || (reads.seen.lock().unwrap().len() > 3).then_some(()));

    cluster.pause(&victim);
    let failover = load.wait_ack_after(Instant::now());
    thread::sleep(pause);
    let new = cluster.wait_status(&other, "another leader", |s| s.leader.as_ref().is_some_and(|l| *l != victim));
    let last = ack(&cluster, &other, "the last before it wakes");
    let resumed_at = Instant::now();
    let back = resume(&cluster, &victim, last);
    let first = cluster.block_on(cluster.pinned(&victim).barrier()).unwrap();
    assert!(first >= last, "a read through the one that woke saw the log before {first}, and {last} had been acked");
    load.wait_ack_after(Instant::now());
    let status = cluster.status(&victim).unwrap();
    let elected = elections(&cluster) - won;
    let no_extra_elections = (status.term, &status.leader, elected) == (new.term, &new.leader, 1);
    let history = load.stop(&cluster);
    let (seen, spanning) = reads.stop(&cluster, resumed_at);
    let count = seen.len();
    let summary = history::verify_with(&cluster, &cluster.running(), &history, &seen);
    println!(
        "figure: leader stopped {pause:?}: next ack after {failover:?}, voter again after {back:?}, elections won {elected}"
    );
    println!(
        "figure: leader stopped: {count} linear reads through it, the one under way took {spanning:?}; {summary:?}"
    );
    if !no_extra_elections {
        show_elections(&cluster);
    }
    no_extra_elections
}

/// Pauses and resumes all agents, one after another. They recover without intervention and lose no acknowledged record.
fn pause_all(pause: Duration) -> bool {
    let cluster = Cluster::of(3);
    let load = Load::on(&cluster, CLIENTS);
    load.wait_ack_after(Instant::now());
    let won = elections(&cluster);
    let reads = ReadLoop::through(&cluster, "n2", pause * 2 + Duration::from_secs(30));
    wait_until("reads go on", || (reads.seen.lock().unwrap().len() > 3).then_some(()));
    for name in cluster.running() {
        cluster.pause(&name);
    }
    thread::sleep(pause);
    let resumed_at = Instant::now();
    for name in cluster.running() {
        cluster.signal(&name, "CONT");
    }
    let served = load.wait_ack_after(resumed_at);
    cluster.wait_group(3, 0);
    load.wait_ack_after(Instant::now());
    let history = load.stop(&cluster);
    let (seen, spanning) = reads.stop(&cluster, resumed_at);
    let count = seen.len();
    let summary = history::verify_with(&cluster, &cluster.running(), &history, &seen);
    let elected = elections(&cluster) - won;
    println!("figure: all stopped {pause:?}: next ack {served:?} after they woke, {elected} elections won");
    println!("figure: all stopped: {count} linear reads, the one under way took {spanning:?}; {summary:?}");
    true
}

/// Runs three scenarios, each in its own cluster: pausing a follower, the leader, and all agents. The scenarios run
/// concurrently, because each mostly waits.
#[test]
fn agents_stopped_by_sigstop_resume_without_loss_or_stale_reads() {
    let pause = pause();
    thread::scope(|scope| {
        let scenarios = [pause_follower, pause_leader, pause_all];
        let scenarios = scenarios.map(|scenario| scope.spawn(move || (0..MAX_ATTEMPTS).any(|_| scenario(pause))));
        for scenario in scenarios {
            let passed = scenario.join().unwrap_or_else(|_| panic!("a scenario panicked; see the output above"));
            assert!(
                passed,
                "more elections than the pause costs, {MAX_ATTEMPTS} times in a row; see the figures above"
            );
        }
    });
}
