//! A store with a million keys: memory, checkpoints, lists, restarts and the deletion of a prefix.

use crate::fleet::{Fleet, RUNTIME, memory_kib, retry_until};
use crate::samples::Samples;
use crate::settings::pause;
use quorate::client::{Client, Kv};
use quorate::kv::{STORE_DEFAULT, TXN_OPERATIONS_MAX};
use quorate_certs::Role;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

const AGENTS: [&str; 3] = ["n1", "n2", "n3"];
const PREFIX: &str = "million/";
const KEY_BYTES: usize = 32;
const VALUE_BYTES: usize = 100;
const TXNS_IN_FLIGHT: usize = 8;
/// The time for the agents to finish a checkpoint or to free memory.
const SETTLE: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// Returns key number `n`. The mixing is a bijection, so the keys are distinct and their order is random.
fn key(n: usize) -> String {
    let mixed = (n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
    format!("{PREFIX}{mixed:0digits$x}", digits = KEY_BYTES - PREFIX.len())
}

fn value(n: usize) -> String {
    format!("{n:0VALUE_BYTES$}")
}

pub(crate) fn measure(fleet: &mut Fleet, count: usize) {
    let empty = memory_mb(fleet, "VmRSS");
    let data_mb = (count * (KEY_BYTES + VALUE_BYTES)) as f64 / 1e6;
    let print_memory = |fleet: &Fleet, when: &str| {
        let (now, peak) = (memory_mb(fleet, "VmRSS"), memory_mb(fleet, "VmHWM"));
        let growth: [f64; 3] = std::array::from_fn(|agent| now[agent] - empty[agent]);
        let ratios = growth.map(|mb| mb / data_mb);
        println!("million: RSS growth {when}: {growth:.0?} MB, {ratios:.2?} times {data_mb:.0} MB; peak {peak:.0?} MB");
    };

    let client = fleet.connect(&fleet.leader());
    let kv = client.kv(STORE_DEFAULT);
    observe(fleet, "the load", load(&kv, count));
    print_memory(fleet, "after the load");
    // Writing every key again makes the agents save checkpoints of the full store.
    observe(fleet, "the rewrite of all keys", load(&kv, count));
    print_memory(fleet, "after the rewrite");
    observe(fleet, "the list", list(&kv, count));
    RUNTIME.block_on(client.close());

    for (signal, stop) in [("TERM", "a clean stop"), ("KILL", "kill -9")] {
        let follower = fleet.other_than(&fleet.leader());
        let one = restart(fleet, &[&follower], signal, count);
        let all = restart(fleet, &AGENTS, signal, count);
        println!("million: from process start to the first get after {stop}: a follower {one:.2?}, all {all:.2?}");
    }
    print_memory(fleet, "after a restart");

    let kv = fleet.connect(&fleet.leader()).kv(STORE_DEFAULT);
    let delete = async {
        let started = Instant::now();
        assert_eq!(kv.delete_prefix(PREFIX).await.unwrap().count, count as u64);
        format!("{count} keys in {:.2?}", started.elapsed())
    };
    observe(fleet, "the deletion of the prefix", delete);
    print_memory(fleet, "after the deletion");
}

/// Runs `work`, and prints its result with the elections, checkpoints and put latencies until [`SETTLE`] after it.
fn observe(fleet: &Fleet, what: &str, work: impl Future<Output = String>) {
    let leader = fleet.leader();
    let current_term = || fleet.wait_status(&leader, "a leader", |status| status.leader.is_some()).term;
    let (term, probe) = (current_term(), fleet.connect_as("probe", Role::Admin, &leader));
    let earlier: BTreeMap<_, _> = checkpoints(fleet).into_iter().collect();
    let (mut written, mut puts) = (BTreeMap::new(), Samples::default());
    let probing = async {
        loop {
            puts.push(time_put(&probe).await);
            written.extend(checkpoints(fleet).into_iter().filter(|(path, _)| !earlier.contains_key(path)));
            sleep(PROBE_INTERVAL).await;
        }
    };
    let settled = async {
        let result = work.await;
        sleep(pause(SETTLE)).await;
        result
    };
    let result = RUNTIME.block_on(async {
        tokio::select! {
            result = settled => result,
            () = probing => unreachable!("the probe never ends"),
        }
    });
    RUNTIME.block_on(probe.close());
    println!("million: {what}: {result}");
    println!(
        "million:   meanwhile: {} elections; {} checkpoints on all agents, the largest {:.0} MB; other puts: {puts}",
        current_term() - term,
        written.len(),
        written.values().max().map_or(0.0, |bytes| *bytes as f64 / 1e6),
    );
}

async fn time_put(client: &Client) -> Duration {
    let started = Instant::now();
    client.kv("probe").put("probe", "").await.unwrap();
    started.elapsed()
}

async fn load(kv: &Kv, count: usize) -> String {
    let started = Instant::now();
    let mut in_flight = JoinSet::new();
    for first in (0..count).step_by(TXN_OPERATIONS_MAX) {
        if in_flight.len() >= TXNS_IN_FLIGHT {
            in_flight.join_next().await.unwrap().unwrap();
        }
        let kv = kv.clone();
        in_flight.spawn(async move {
            let txn = (first..count).take(TXN_OPERATIONS_MAX).fold(kv.txn(), |txn, n| txn.put(key(n), value(n)));
            assert!(txn.commit().await.unwrap().succeeded);
        });
    }
    in_flight.join_all().await;
    format!("{count} keys in {:.2?}, {TXN_OPERATIONS_MAX} in each transaction", started.elapsed())
}

async fn list(kv: &Kv, count: usize) -> String {
    let (started, mut pages, mut listed) = (Instant::now(), Samples::default(), 0);
    let mut request = kv.list_builder(PREFIX);
    loop {
        let requested = Instant::now();
        let page = request.page().await.unwrap();
        pages.push(requested.elapsed());
        listed += page.keys.len();
        let Some(last) = page.keys.last().filter(|_| page.more) else { break };
        request = kv.list_builder(PREFIX).after(&last.key);
    }
    assert_eq!(listed, count);
    format!("{count} keys in {:.2?}; a page: {pages}", started.elapsed())
}

/// Stops `agents` with `signal`. Returns the time from their start until the first has answered a linearizable get.
fn restart(fleet: &mut Fleet, agents: &[&str], signal: &str, count: usize) -> Duration {
    agents.iter().for_each(|agent| fleet.end(agent, signal));
    let started = Instant::now();
    for agent in agents {
        let command = fleet.agent(agent);
        fleet.spawn_without_waiting(agent, command);
    }
    // Connect only when the agent listens, because a lost handshake packet would add its retransmission timeout.
    fleet.wait_listening(agents[0]);
    let client = fleet.connect(agents[0]);
    let get = async || client.kv(STORE_DEFAULT).get(key(count - 1)).await.ok();
    let found = RUNTIME.block_on(retry_until("a get succeeds", get));
    let elapsed = started.elapsed();
    assert_eq!(found.unwrap().value, value(count - 1));
    RUNTIME.block_on(client.close());
    for agent in agents {
        fleet.wait_listening(agent);
        RUNTIME.block_on(fleet.connect(agent).barrier()).unwrap();
    }
    elapsed
}

/// Returns a field of each agent's `/proc/PID/status` in MB.
fn memory_mb(fleet: &Fleet, field: &str) -> [f64; 3] {
    AGENTS.map(|agent| memory_kib(fleet.pid(agent), field) as f64 * 1024.0 / 1e6)
}

/// Returns the paths and sizes of the checkpoints that the agents have now.
fn checkpoints(fleet: &Fleet) -> Vec<(PathBuf, u64)> {
    let dirs = AGENTS.iter().filter_map(|agent| fs::read_dir(fleet.data(agent).join("checkpoints")).ok());
    let files = dirs.flatten().flatten().filter(|file| file.path().extension().is_some_and(|end| end == "ckpt"));
    files.filter_map(|file| Some((file.path(), file.metadata().ok()?.len()))).collect()
}
