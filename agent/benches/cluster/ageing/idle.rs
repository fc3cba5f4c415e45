//! A day's growth of the log with 100 idle consumers or Kafka groups, which have started at different moments.

#[allow(dead_code, reason = "the system tests use the rest")]
#[path = "../../../tests/system/kafka/connection.rs"]
mod connection;

use super::agent;
use crate::fleet::wait_until;
use crate::harness::cluster::Cluster;
use crate::harness::program::Program;
use crate::settings::{pause, pick, setting};
use connection::{Connection, outcome};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{GroupId, JoinGroupRequest, SyncGroupRequest};
use std::fs;
use std::net::SocketAddr;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

/// The time between two starts. It spreads the renewals evenly over their interval.
const START_INTERVAL: Duration = Duration::from_millis(103);
/// The longest session of a group's member. Heartbeats write nothing, so the members send none.
const SESSION_MS: i32 = 30 * 60_000;

/// Yields each name when its owner should start.
fn paced_names() -> impl Iterator<Item = String> {
    (0..pick(100, 2)).map(|n| format!("service-{n:03}")).inspect(|_| sleep(START_INTERVAL))
}

/// Each consumer is a process of the measured program, because the client decides when to renew.
pub(super) fn consumers() {
    let cluster = agent::start_with_kafka();
    let client = cluster.client("n1");
    let owned = || cluster.block_on(client.consumers()).unwrap().iter().filter(|it| it.is_owned).count();
    let mut owners = Vec::new();
    for name in paced_names() {
        owners.push(Program::start(&mut cluster.command(&["consume", &name, "-o", "end"])));
        // On a busy machine, the handshakes of many starting processes would time out.
        wait_until("the consumer is open", || (owned() == owners.len()).then_some(()));
    }
    measure(&cluster, "consumers", || owned() == owners.len());
}

pub(super) fn groups() {
    let cluster = agent::start_with_kafka();
    let addr = wait_until("the agent serves the Kafka port", || {
        cluster.log("n1").split_once("the Kafka port is served at ")?.1.split_once(' ')?.0.parse().ok()
    });
    let members: Vec<_> = scope(|threads| {
        let joining: Vec<_> = paced_names().map(|name| threads.spawn(move || join(addr, name))).collect();
        joining.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let store = cluster.client("n1").kv("kafka");
    measure(&cluster, "Kafka groups", || cluster.block_on(store.locks("")).unwrap().len() == members.len());
}

fn join(addr: SocketAddr, name: String) -> Connection {
    let mut connection = Connection::plain(addr);
    let request = JoinGroupRequest::default()
        .with_group_id(GroupId(name.into()))
        .with_protocol_type("consumer".into())
        .with_session_timeout_ms(SESSION_MS)
        .with_rebalance_timeout_ms(SESSION_MS)
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name("range".into())]);
    // Later versions need a second request, with the member's id.
    let joined = wait_until("a member joins", || Some(connection.call_at(3, &request)).filter(|it| it.error_code == 0));
    let sync = SyncGroupRequest::default().with_group_id(request.group_id).with_member_id(joined.member_id);
    outcome(connection.call(&sync.with_generation_id(joined.generation_id)).error_code).unwrap();
    connection
}

fn measure(cluster: &Cluster, what: &str, are_leases_held: impl Fn() -> bool) {
    wait_until("all leases are held", || are_leases_held().then_some(()));
    sleep(pause(Duration::from_secs(5)));
    let started = Instant::now();
    let before = log_bytes(cluster);
    sleep(Duration::from_secs(setting("QUORATE_AGEING_IDLE_S", 60, 0)));
    let days = started.elapsed().as_secs_f64() / 86_400.0;
    println!("100 idle {what}: the log grows by {:.0} MB a day", (log_bytes(cluster) - before) as f64 / 1e6 / days);
    assert!(are_leases_held());
}

/// Returns the size of the log's segments, without their preallocated ends.
fn log_bytes(cluster: &Cluster) -> usize {
    let paths = fs::read_dir(cluster.data("n1").join("log")).unwrap().map(|file| file.unwrap().path());
    let segments = paths.filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
    segments.filter_map(|path| fs::read(path).unwrap().iter().rposition(|byte| *byte != 0)).sum()
}
