//! Measures what many agents cost the leader of three agent processes. Needs Linux.
//!
//! The other agents are light-weight peers in this process, each connected to the leader and one follower. They send
//! no gossip about others and start no exchange of tables. The authority is an outside one, so they need no join token.
//!
//! The first four peers become learners, and never respond in Raft, so the leader owes each a heartbeat every 100 ms.
//! The *heartbeat gap* is the time between the arrivals of two Raft messages at one of them, on a thread that serves no
//! other peers. Whatever exceeds 100 ms is delay, and a follower starts an election after 250 to 500 ms.
//! *Elections* is the increase of the highest term. CPU time and memory are always those of the first leader.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `QUORATE_LEADER_PEERS` | the number of peers, including the learners | 1,000 |
//! | `QUORATE_LEADER_JOINS` | the peers that connect per second | 100 |
//! | `QUORATE_LEADER_JOIN_SECONDS` | the longest wait until all are registered and have heard from the leader | 25 |
//! | `QUORATE_LEADER_APPENDS` | the most appends per second, which are sent one at a time | 200 |

mod gossip;
mod peer;

use crate::fleet::{Fleet, RUNTIME, cpu_ns, memory_kib, name};
use crate::samples::Samples;
use crate::settings::{pause, setting};
use peer::Observations;
use quorate::client::Client;
use quorate::record::Record;
use quorate_node::node::REPLICAS_MAX_DEFAULT;
use quorate_raft::NodeId;
use quorate_transport::Endpoint;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::runtime::Builder;

const VOTERS: usize = 3;
const LEARNERS: usize = REPLICAS_MAX_DEFAULT - VOTERS;
const BASELINE: Duration = Duration::from_secs(2);
const SETTLE: Duration = Duration::from_secs(3);
const PHASE: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `phase`, and prints its result and what it has cost the leader.
fn measure(fleet: &Fleet, leader: &str, seen: &Observations, label: &str, phase: impl FnOnce() -> String) {
    let term = || (0..VOTERS).map(|agent| fleet.status(&name(agent)).unwrap().term).max().unwrap();
    let take_gaps = || take(&mut *seen.heartbeat_gaps.lock().unwrap());
    let (pid, first_term) = (fleet.pid(leader), term());
    take_gaps();
    let (started, cpu_before, views_before) = (Instant::now(), cpu_ns(pid), seen.views.load(Relaxed));
    let result = phase();
    let (seconds, gaps) = (started.elapsed().as_secs_f64(), take_gaps());
    let cpu_percent = cpu_ns(pid).saturating_sub(cpu_before) as f64 / 1e7 / seconds;
    let views = (seen.views.load(Relaxed) - views_before) as f64 / seconds;
    let (mib, elections) = (memory_kib(pid, "VmRSS") / 1024, term() - first_term);
    let alive = fleet.members(leader).unwrap().iter().filter(|member| member.state == "alive").count();
    println!("{label}, {seconds:.1} s: {result}");
    println!("  {cpu_percent:.1} % of a core, {mib} MiB, {views:.0} views/s, {alive} alive, {elections} elections");
    println!("  heartbeat gap: {gaps}");
}

/// Returns the number of peers whose registration a leader has logged.
fn registered(fleet: &Fleet) -> usize {
    let logs: String = (0..VOTERS).map(|agent| fleet.log(&name(agent))).collect();
    // A postponed registration is logged more than once.
    logs.split("registering peer-").skip(1).filter_map(|rest| rest.split(' ').next()).collect::<BTreeSet<_>>().len()
}

fn append_for(client: &Client, duration: Duration) -> String {
    let interval = Duration::from_secs(1) / setting("QUORATE_LEADER_APPENDS", 200_u32, 20);
    let (started, records) = (Instant::now(), [Record::of(vec![b'.'; 64])]);
    let (mut latencies, mut failed) = (Samples::default(), 0);
    while started.elapsed() < duration {
        let sent = Instant::now();
        match RUNTIME.block_on(client.append_within(&records, PHASE)) {
            Ok(_) => latencies.push(sent.elapsed()),
            Err(_) => failed += 1,
        }
        sleep(interval.saturating_sub(sent.elapsed()));
    }
    format!("latency {latencies}, {failed} failed")
}

pub(crate) fn run(_: &[String]) {
    let count = setting("QUORATE_LEADER_PEERS", 1_000_usize, 8).max(LEARNERS);
    let join_interval = Duration::from_secs(1) / setting("QUORATE_LEADER_JOINS", 100_u32, 100);
    let join_timeout = Duration::from_secs(setting("QUORATE_LEADER_JOIN_SECONDS", 25, 60));
    // Each peer has a socket.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();

    let mut fleet = Fleet::new(&format!("voters_target = {VOTERS}\n"));
    (0..VOTERS).for_each(|agent| fleet.launch(&name(agent)));
    let leader = fleet.wait_group(VOTERS, 0);
    let version = fleet.status(&leader).unwrap().version;
    let mut voters = fleet.running();
    voters.sort_by_key(|voter| *voter != leader);
    let voters: Vec<_> = voters.iter().map(|voter| (fleet.status(voter).unwrap().node, fleet.addr(voter))).collect();

    let seen = Arc::new(Observations::default());
    let runtime = || Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (learner_runtime, peer_runtime) = (runtime(), runtime());
    let enter = |number: usize| if number < LEARNERS { learner_runtime.enter() } else { peer_runtime.enter() };
    let start = |number: usize| {
        let _guard = enter(number);
        peer::start(&fleet, number, &version, seen.clone())
    };
    let peers: Vec<Endpoint> = (0..count).map(start).collect();
    let connect = |number: usize| {
        let _guard = enter(number);
        for (node, addr) in [voters[0], voters[1 + number % (VOTERS - 1)]] {
            peers[number].keep(NodeId::new(node).expect("a voter has an id"), addr);
        }
        sleep(join_interval);
    };
    let idle = |duration: Duration| {
        sleep(pause(duration));
        format!("{} peers registered", registered(&fleet))
    };

    (0..LEARNERS).for_each(connect);
    fleet.wait_group(VOTERS, LEARNERS);
    measure(&fleet, &leader, &seen, "baseline", || idle(BASELINE));
    measure(&fleet, &leader, &seen, "connecting", || {
        let started = Instant::now();
        (LEARNERS..count).for_each(connect);
        while seen.served.load(Relaxed).min(registered(&fleet)) < count && started.elapsed() < join_timeout {
            sleep(POLL_INTERVAL);
        }
        format!("{} of {count} peers served, {} registered", seen.served.load(Relaxed), registered(&fleet))
    });
    measure(&fleet, &leader, &seen, "settling", || idle(SETTLE));
    measure(&fleet, &leader, &seen, "idle", || idle(PHASE));
    let client = fleet.connect(&leader);
    RUNTIME.block_on(client.status()).unwrap();
    measure(&fleet, &leader, &seen, "appending", || append_for(&client, pause(PHASE)));
    assert_eq!(seen.served.load(Relaxed), count, "some peers have never heard from the leader");
}
