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

/// Stores a float as JSON, in which NaN is null.
#[derive(Default, Serialize, Deserialize)]
struct Setting(Option<serde_json::Value>);

impl StateMachine for Setting {
    type Command = f64;
    type Output = ();
    type Event = ();

    fn apply(&mut self, _: &mut Context<()>, divisor: f64) {
        self.0 = Some((1.0 / divisor).into());
    }
}

#[test]
fn null_in_an_option_survives_a_snapshot_and_nan_is_not_sent() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = client.machine::<Setting>(NAME).await.unwrap();
        let error = machine.submit(&f64::NAN).await.unwrap_err();
        assert!(error.is_safe_to_repeat() && error.to_string().contains("NaN"), "{error}");
        machine.submit(&0.0).await.unwrap();
        assert_eq!(machine.snapshot().await.unwrap().commands, 1);
        let other = client.machine::<Setting>(NAME).await.unwrap();
        assert_eq!(other.read(ReadLevel::Committed, |it| it.0.clone()).await.unwrap(), Some(serde_json::Value::Null));
    });
}
