//! Starts the agent of one measurement.

use crate::fleet::wait_until;
use crate::harness::cluster::Cluster;
use quorate::Identity;
use quorate_protocol::api::LEVEL_FENCING;

/// Starts the development agent `n1`, whose Kafka port needs no token.
pub(super) fn start() -> Cluster {
    let mut cluster = Cluster::new();
    let mut command = cluster.command(&["agent", "--dev", "--name", "n1", "--bind", "127.0.0.1:0", "--kafka", "0"]);
    command.arg("--data").arg(cluster.data("n1"));
    cluster.spawn("n1", command).unwrap();
    cluster.set_admin(identity(&cluster));
    let client = cluster.client("n1");
    wait_until("the log has raised its feature level", || {
        cluster.block_on(client.autopilot_state()).ok().filter(|state| state.level >= LEVEL_FENCING)
    });
    cluster
}

pub(super) fn identity(cluster: &Cluster) -> Identity {
    Identity::load(&cluster.data("n1").join("identity")).unwrap()
}
