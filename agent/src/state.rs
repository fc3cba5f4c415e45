//! Replicated state machines that run in your own process.
//!
//! You write a deterministic [`apply`](StateMachine::apply). Every process that opens the machine is a replica: it
//! applies the same commands from the log, in the same order, and so has the same state.
//!
//! ```no_run
//! use quorate::state::{Context, ReadLevel, StateMachine};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(i64);
//!
//! impl StateMachine for Counter {
//!     type Command = i64;
//!     type Output = i64;
//!     type Event = ();
//!
//!     fn apply(&mut self, _cx: &mut Context<()>, add: i64) -> i64 {
//!         self.0 = self.0.saturating_add(add);
//!         self.0
//!     }
//! }
//!
//! # async fn example(client: quorate::client::Client) -> Result<(), quorate::state::Error> {
//! let counter = client.machine::<Counter>("counter").await?;
//! let total = counter.submit(&5).await?.output;
//! let seen = counter.read(ReadLevel::Linear, |counter| counter.0).await?;
//! # Ok(()) }
//! ```
//!
//! | stream | contents | written by |
//! |---|---|---|
//! | `NAME/commands` | commands, as JSON | [`Machine::submit`], or any client |
//! | `NAME/events` | what [`Context::emit`] was given, as JSON, once and in order | the replicas |
//! | `NAME/snapshots` | the state, so that replicas start quickly and the log can be trimmed | the replicas |
//!
//! Replicas compare their events and outputs, and stop if they differ. [`check`] and [`replay`] find such faults before
//! you deploy. `docs/state-machines.md` in the repository explains versions, limits and operation.

pub use quorate_client::state::{
    Applied, Context, DROPPED_EVENT, Difference, Error, Fault, FaultKind, IdLimits, Machine, Open, Rejection, Replay,
    ReplicaStatus, SnapshotError, StateMachine, StopReason, check, from_snapshot, replay,
};
pub use quorate_protocol::api::{Divergence, MachineInfo, ReadLevel, SnapshotInfo, StoppedReplica};
