//! A small state machine, and the steps that the tests of operating machines share.

use super::cluster::{Cluster, wait_until};
use quorate::client::{Client, MachineInfo, PinInfo, ReadLevel};
use quorate::state::{Context, Machine, StateMachine};
use serde::{Deserialize, Serialize};

/// Adds up its commands, and emits each total. With a `BIAS`, its events differ from those of other replicas.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Sum<const BIAS: i64 = 0>(i64);

impl<const BIAS: i64> StateMachine for Sum<BIAS> {
    type Command = i64;
    type Output = i64;
    type Event = i64;

    fn apply(&mut self, cx: &mut Context<i64>, add: i64) -> i64 {
        self.0 += add;
        cx.emit(self.0 + BIAS);
        self.0
    }
}

pub(crate) fn open(cluster: &Cluster, client: &Client, name: &str) -> Machine<Sum> {
    cluster.block_on(async { client.machine::<Sum>(name).await }).unwrap()
}

/// Submits `commands`, and waits until their events are published.
pub(crate) fn add(cluster: &Cluster, replica: &Machine<Sum>, commands: impl IntoIterator<Item = i64>) {
    cluster.block_on(async {
        for command in commands {
            replica.submit(&command).await.unwrap();
        }
        replica.flush().await.unwrap();
    });
}

/// Returns the total of the machine `name`, as a new read-only replica computes it.
pub(crate) fn total(cluster: &Cluster, client: &Client, name: &str) -> i64 {
    cluster.block_on(async {
        let replica = client.machine::<Sum>(name).read_only().await.unwrap();
        replica.read(ReadLevel::Linear, |sum| sum.0).await.unwrap()
    })
}

/// Starts a faulty replica of the machine `name`, and waits until it has stopped. An event must follow the snapshot.
pub(crate) fn diverge(cluster: &Cluster, client: &Client, name: &str) {
    cluster.block_on(async {
        if let Ok(faulty) = client.machine::<Sum<1>>(name).await {
            faulty.stopped().await;
        }
    });
    wait_until("the divergence is stored", || info(cluster, client, name).divergence);
}

pub(crate) fn info(cluster: &Cluster, client: &Client, name: &str) -> MachineInfo {
    cluster.block_on(client.machine_info(name)).unwrap().unwrap()
}

/// Returns all machines and named pins.
pub(crate) fn rows(cluster: &Cluster, client: &Client) -> (Vec<MachineInfo>, Vec<PinInfo>) {
    cluster.block_on(async { (client.machines().await.unwrap(), client.pins().await.unwrap()) })
}
