//! The state machine in the fixtures `own` and `kafka`.
//!
//! The tests compile this file against the current library. `own.sh` compiles it against the library of a release.

use quorate::certs::Identity;
use quorate::client::{Client, ConnectOptions};
use quorate::state::{Context, IdLimits, StateMachine};
use std::time::Duration;

/// Adds up its commands, and emits each total.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Sum(pub(crate) i64);

impl StateMachine for Sum {
    type Command = i64;
    type Output = i64;
    type Event = i64;

    fn apply(&mut self, cx: &mut Context<i64>, add: i64) -> i64 {
        self.0 += add;
        cx.emit(self.0);
        self.0
    }

    /// Ids expire by the timestamps of records, and must outlast the fixture.
    fn id_limits(_version: u32) -> IdLimits {
        IdLimits { retention: Duration::from_hours(3_650 * 24), ..IdLimits::default() }
    }
}

/// Creates the machine `sum` in the cluster of `QUORATE_ADDR`, with commands before and after a snapshot.
#[allow(dead_code, reason = "it runs only when the fixture is made")]
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn create() -> Result<(), Box<dyn std::error::Error>> {
    let identity = Identity::load(std::env::var("QUORATE_CERTS")?.as_ref())?;
    let client = Client::connect(ConnectOptions::new([std::env::var("QUORATE_ADDR")?], identity)).await?;
    let machine = client.machine::<Sum>("sum").await?;
    machine.submit_once("one", &1).await?;
    machine.submit(&2).await?;
    machine.snapshot().await?;
    machine.submit(&4).await?;
    Ok(machine.flush().await?)
}
