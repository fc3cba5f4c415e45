//! Starts the agent of one measurement.

use crate::fleet::wait_until;
use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use quorate::Identity;
use quorate::client::JoinTokenOptions;
use quorate_protocol::access::{Owner, OwnerRole};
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

/// Logs in the client `name`.
pub(super) fn log_in(cluster: &Cluster, name: &str) -> Identity {
    let options = JoinTokenOptions::client(Owner::new(name, OwnerRole::Append));
    let token = cluster.block_on(cluster.client("n1").create_join_token(options)).unwrap();
    let certs = cluster.path("pki").join(name.replace('/', "-"));
    let mut login = cluster.command(&["login", "--addr", &cluster.addr("n1").to_string(), "--certs"]);
    CommandOutput::run(login.arg(&certs).env("QUORATE_TOKEN", token.secret())).ok();
    Identity::load(&certs).unwrap()
}

pub(super) fn identity(cluster: &Cluster) -> Identity {
    Identity::load(&cluster.data("n1").join("identity")).unwrap()
}
