//! Users' types in the encodings of commands, outputs and snapshots.

use crate::state::fixture::{NAME, start};
use quorate::client::ReadLevel;
use quorate::state::{Context, StateMachine};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Serde buffers the fields of a tagged enum, and then expects the text form of types that also have a binary one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Host {
    Known { address: IpAddr },
}

#[derive(Default, Serialize, Deserialize)]
struct Hosts(Vec<Host>);

impl StateMachine for Hosts {
    type Command = Host;
    type Output = Host;
    type Event = ();

    fn apply(&mut self, _: &mut Context<()>, host: Host) -> Host {
        self.0.push(host.clone());
        host
    }
}

#[test]
fn address_in_a_tagged_enum_survives_in_outputs_and_snapshots() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let host = Host::Known { address: [192, 0, 2, 1].into() };
        let machine = client.machine::<Hosts>(NAME).await.unwrap();
        machine.submit_once("a", &host).await.unwrap();
        machine.snapshot().await.unwrap();
        let other = client.machine::<Hosts>(NAME).await.unwrap();
        assert_eq!(other.submit_once("a", &host).await.unwrap().output, host);
        assert_eq!(other.read(ReadLevel::Committed, |hosts| hosts.0.clone()).await.unwrap(), [host]);
    });
}
