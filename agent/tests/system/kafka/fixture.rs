//! Starts agents that serve the Kafka port, and reads their logs with the native client.

use super::connection::Connection;
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::team_member::record;
use quorate::client::Client;
use quorate::{Identity, Item};
use quorate_node::node::level::FEATURE_LEVEL;
use quorate_protocol::api::{ReadLevel, TailFrom};
use std::net::{Ipv4Addr, SocketAddr};

/// The flags that make an agent serve the port on loopback.
pub(crate) const KAFKA: [&str; 2] = ["--kafka", "0"];
/// Likewise, in a new cluster with `topics=own`.
pub(super) const OWN: [&str; 4] = ["--kafka", "0", "--kafka-topics", "own"];

/// Starts the development agent `n1`, which needs no token, and connects to it.
#[track_caller]
pub(super) fn dev_agent() -> (Cluster, Connection) {
    dev_agent_with(&KAFKA)
}

#[track_caller]
pub(super) fn dev_agent_with(args: &[&str]) -> (Cluster, Connection) {
    let mut cluster = Cluster::new();
    let mut command =
        cluster.command(&["agent", "--dev", "--name", "n1", "--bind", &cluster.reserve_addr().to_string(), "--data"]);
    command.arg(cluster.data("n1")).args(args);
    cluster.spawn("n1", command).unwrap();
    cluster.set_admin(Identity::load(&cluster.data("n1").join("identity")).unwrap());
    wait_for_features(&cluster);
    let connection = connect(&cluster);
    (cluster, connection)
}

/// Opens a connection to `n1` without authenticating.
#[track_caller]
pub(super) fn connect(cluster: &Cluster) -> Connection {
    Connection::plain(kafka_addr(cluster, "n1"))
}

/// Starts the agents `n1` to `nN`, which need tokens.
#[track_caller]
pub(super) fn cluster_of(n: usize) -> Cluster {
    let cluster = Cluster::of_with(n, &KAFKA);
    wait_for_features(&cluster);
    cluster
}

/// Waits until the main log has the feature level of this program.
#[track_caller]
pub(super) fn wait_for_features(cluster: &Cluster) {
    let client = cluster.client("n1");
    wait_until("the log has the newest feature level", || {
        cluster.block_on(client.autopilot_state()).ok().filter(|state| state.level >= FEATURE_LEVEL)
    });
}

/// Returns the loopback address of the Kafka port in the agent's last run.
#[track_caller]
pub(super) fn kafka_addr(cluster: &Cluster, agent: &str) -> SocketAddr {
    // A restarted agent logs this port a moment after it listens. Until then, the log has only the previous run's.
    let addr = wait_until("the agent serves the Kafka port", || {
        let log = cluster.log(agent);
        let last_run = log.rsplit_once(") listens on ").map_or(&*log, |(_, rest)| rest);
        let (addr, _) = last_run.rsplit_once("the Kafka port is served at ")?.1.split_once(' ')?;
        addr.parse::<SocketAddr>().ok()
    });
    (Ipv4Addr::LOCALHOST, addr.port()).into()
}

/// Creates an API token for the identity `name`.
#[track_caller]
pub(crate) fn token(cluster: &Cluster, name: &str, role: &str) -> String {
    wait_until("the token is created", || {
        let created = cluster.run_via("n1", &["token", "create", "api", name, "--role", role]);
        (created.code == 0).then(|| created.out.trim().to_owned())
    })
}

/// Connects to `agent`, and authenticates as soon as it knows `token`.
#[track_caller]
pub(super) fn log_in(cluster: &Cluster, agent: &str, token: &str) -> Connection {
    wait_until("the agent accepts the token", || {
        let mut connection = Connection::plain(kafka_addr(cluster, agent));
        connection.try_log_in(token)?.ok().map(|()| connection)
    })
}

/// Appends `values` to a stream as one native batch, and returns the first offset.
#[track_caller]
pub(super) fn append(cluster: &Cluster, log: &Client, stream: &str, values: &[&str]) -> i64 {
    let records: Vec<_> = values.iter().map(|value| record(stream, value)).collect();
    cluster.block_on(log.append(&records)).unwrap().first as i64
}

/// Returns the committed records of a stream, as the native client reads them.
#[track_caller]
pub(super) fn stored(cluster: &Cluster, log: &Client, stream: &str) -> Vec<Item> {
    let read = async || {
        let mut tail =
            log.tail(TailFrom { stream: Some(stream.into()), read: ReadLevel::Linear, ..TailFrom::default() });
        let mut items = Vec::new();
        while let Some(item) = tail.next().await {
            items.push(item.ok()?);
        }
        Some(items)
    };
    wait_until("the stream can be read", || cluster.block_on(read()))
}

/// Returns the values of a stream of the main log, as the native client reads them.
#[track_caller]
pub(super) fn stored_values(cluster: &Cluster, stream: &str) -> Vec<String> {
    let items = stored(cluster, &cluster.client(&cluster.running()[0]), stream);
    items.iter().map(|item| String::from_utf8_lossy(&item.stored.record.value).into_owned()).collect()
}
