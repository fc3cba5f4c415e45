//! The state machines that the fixtures from `kafka` on have in addition to [`Sum`](super::sum::Sum).
//!
//! The tests compile this file against the current library. `make-directories` compiles it against the library of a release.

use quorate::certs::Identity;
use quorate::client::{Client, ConnectOptions};
use quorate::state::{Context, StateMachine};

/// Stores its last command if that is even. The state `Some(None)` needs version 2 of the snapshot format.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct LastEven(pub(crate) Option<Option<i64>>);

impl StateMachine for LastEven {
    type Command = i64;
    type Output = ();
    type Event = ();

    fn apply(&mut self, _: &mut Context<()>, number: i64) {
        assert!(number >= 0, "a negative number stops the replica");
        self.0 = Some(Some(number).filter(|number| number % 2 == 0));
    }
}

/// Creates two machines in the cluster of `QUORATE_ADDR`: `nested` with a snapshot, and `stopped`, whose replica panics.
#[allow(dead_code, reason = "it runs only when the fixture is made")]
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn create() -> Result<(), Box<dyn std::error::Error>> {
    let identity = Identity::load(std::env::var("QUORATE_CERTS")?.as_ref())?;
    let client = Client::connect(ConnectOptions::new([std::env::var("QUORATE_ADDR")?], identity)).await?;
    let nested = client.machine::<LastEven>("nested").await?;
    nested.submit(&1).await?;
    nested.snapshot().await?;

    let stopped = client.machine::<LastEven>("stopped").await?;
    assert!(stopped.submit(&-1).await.is_err());
    while client.machine_info("stopped").await?.is_none_or(|info| info.stopped.is_none()) {}
    Ok(())
}
