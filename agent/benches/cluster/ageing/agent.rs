//! Starts the agent of one measurement.

use crate::fleet::wait_until;
use crate::harness::cluster::Cluster;
use crate::harness::own::OwnCluster;
use quorate::Identity;
use quorate::client::JoinTokenOptions;
use quorate_protocol::access::{Owner, OwnerRole};
use quorate_protocol::levels::LEVEL_MIN;

/// Starts the development agent `n1`, whose Kafka port needs no token.
pub(super) fn start_with_kafka() -> Cluster {
    let mut cluster = Cluster::new();
    let mut command = cluster.command(&["agent", "--dev", "--name", "n1", "--bind", "127.0.0.1:0", "--kafka", "0"]);
    command.arg("--data").arg(cluster.data("n1"));
    cluster.spawn("n1", command).unwrap();
    cluster.set_admin(Identity::load(&cluster.data("n1").join("identity")).unwrap());
    wait_for_level(&cluster);
    cluster
}

/// Starts the agent `n1` of a cluster that is its own authority, and so has tokens and revocations.
pub(super) fn start_with_authority() -> OwnCluster {
    let cluster = OwnCluster::of(1);
    wait_for_level(&cluster);
    cluster
}

fn wait_for_level(cluster: &Cluster) {
    let client = cluster.client("n1");
    wait_until("the log has raised its feature level", || {
        cluster.block_on(client.autopilot_state()).ok().filter(|state| state.level >= LEVEL_MIN)
    });
}

/// Logs in the client `name`.
pub(super) fn log_in(cluster: &OwnCluster, name: &str, role: OwnerRole) -> Identity {
    let certs = cluster.login(&name.replace('/', "-"), JoinTokenOptions::client(Owner::new(name, role)));
    Identity::load(&certs).unwrap()
}
