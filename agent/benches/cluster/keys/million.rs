//! A store with a million keys: memory, checkpoints, lists, restarts and the deletion of a prefix.

use crate::fleet::{AGENTS, Fleet, wait_until};
use crate::samples::Samples;
use quorate::client::{Client, Kv};
use quorate::kv::{STORE_DEFAULT, TXN_OPERATIONS_MAX};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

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

pub(crate) async fn measure(fleet: &mut Fleet, count: usize) {
    let empty = fleet.memory_mb("VmRSS");
    let data_mb = (count * (KEY_BYTES + VALUE_BYTES)) as f64 / 1e6;
    let print_memory = |fleet: &Fleet, when: &str| {
        let (now, peak) = (fleet.memory_mb("VmRSS"), fleet.memory_mb("VmHWM"));
        let growth: [f64; AGENTS] = std::array::from_fn(|agent| now[agent] - empty[agent]);
        let ratios = growth.map(|mb| mb / data_mb);
        println!("million: RSS growth {when}: {growth:.0?} MB, {ratios:.2?} times {data_mb:.0} MB; peak {peak:.0?} MB");
    };

    let client = fleet.client(fleet.leader().await);
    let kv = client.kv(STORE_DEFAULT);
    observe(fleet, "the load", load(&kv, count)).await;
    print_memory(fleet, "after the load");
    // Writing every key again makes the agents save checkpoints of the full store.
    observe(fleet, "the rewrite of all keys", load(&kv, count)).await;
    print_memory(fleet, "after the rewrite");
    observe(fleet, "the list", list(&kv, count)).await;
    client.close().await;

    for (signal, stop) in [("TERM", "a clean stop"), ("KILL", "kill -9")] {
        let follower = (fleet.leader().await + 1) % AGENTS;
        let one = restart(fleet, &[follower], signal, count).await;
        let all = restart(fleet, &Vec::from_iter(0..AGENTS), signal, count).await;
        println!("million: from process start to the first get after {stop}: a follower {one:.2?}, all {all:.2?}");
    }
    print_memory(fleet, "after a restart");

    let kv = fleet.client(fleet.leader().await).kv(STORE_DEFAULT);
    let delete = async {
        let started = Instant::now();
        assert_eq!(kv.delete_prefix(PREFIX).await.unwrap().count, count as u64);
        format!("{count} keys in {:.2?}", started.elapsed())
    };
    observe(fleet, "the deletion of the prefix", delete).await;
    print_memory(fleet, "after the deletion");
}

/// Runs `work`, and prints its result with the elections, checkpoints and put latencies until [`SETTLE`] after it.
async fn observe(fleet: &Fleet, what: &str, work: impl Future<Output = String>) {
    let leader = fleet.leader().await;
    let (term, probe) = (fleet.status(leader).await.term, fleet.client_as("probe", leader));
    let earlier: BTreeMap<_, _> = fleet.checkpoints().into_iter().collect();
    let (mut written, mut puts) = (BTreeMap::new(), Samples::default());
    let probing = async {
        loop {
            puts.push(time_put(&probe).await);
            written.extend(fleet.checkpoints().into_iter().filter(|(path, _)| !earlier.contains_key(path)));
            sleep(PROBE_INTERVAL).await;
        }
    };
    let settled = async {
        let result = work.await;
        sleep(SETTLE).await;
        result
    };
    let result = tokio::select! {
        result = settled => result,
        () = probing => unreachable!("the probe never ends"),
    };
    probe.close().await;
    println!("million: {what}: {result}");
    println!(
        "million:   meanwhile: {} elections; {} checkpoints on all agents, the largest {:.0} MB; other puts: {puts}",
        fleet.status(leader).await.term - term,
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
async fn restart(fleet: &mut Fleet, agents: &[usize], signal: &str, count: usize) -> Duration {
    agents.iter().for_each(|agent| fleet.stop(*agent, signal));
    let started = Instant::now();
    agents.iter().for_each(|agent| fleet.spawn(*agent));
    // Connect only when the agent listens, because a lost handshake packet would add its retransmission timeout.
    fleet.wait_listening(agents[0]);
    let client = fleet.client(agents[0]);
    let found = wait_until("a get succeeds", async || client.kv(STORE_DEFAULT).get(key(count - 1)).await.ok()).await;
    let elapsed = started.elapsed();
    assert_eq!(found.unwrap().value, value(count - 1));
    client.close().await;
    for agent in agents {
        fleet.wait_listening(*agent);
        fleet.status(*agent).await;
    }
    elapsed
}
