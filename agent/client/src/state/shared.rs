//! The state that a replica shares with its handles.

use super::encoding::Streams;
use super::error::{Difference, Error, StopReason, catch_panic};
use super::interpreter::Interpreter;
use super::machine::StateMachine;
use super::submitter::Sent;
use crate::client::{Client, ClientError};
use quorate_protocol::api::SnapshotInfo;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::task::Poll;
use tokio::sync::{oneshot, watch};

/// The progress of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// The number of the last applied record in the stream of commands.
    pub commands: u64,
    /// The offset before which all commands are applied.
    pub position: u64,
    /// The active version.
    pub version: u32,
    /// The number of commands that were rejected since the machine was created.
    pub skipped: u64,
    /// The number of the last event that the applied commands have emitted.
    pub events: u64,
    /// The number of the last event that is known to be published.
    pub published: u64,
    /// The number of the last published event that this replica has compared with its own, or skipped.
    pub(super) compared: u64,
    /// The number of events that could not be appended since the machine was created.
    pub dropped_events: u64,
    /// The number of snapshots that this replica has loaded.
    pub snapshots_loaded: u64,
    /// Why this replica's last attempt to write a snapshot failed, if it did. Without snapshots, the log grows.
    pub snapshot_error: Option<Error>,
    /// The first data that this program has dropped: a field of the snapshot or of a submitted command, or a command
    /// that it cannot decode and does not stop at. The replica keeps serving. After a dropped field, it saves no
    /// snapshot until [`accept_loss`](super::Machine::accept_loss) is called. [`replay`](super::replay) reports it as a difference.
    pub loss: Option<Difference>,
    /// Why no records arrive at the moment, for example because no agent is reachable. The replica keeps trying.
    pub trouble: Option<ClientError>,
    /// Why the replica has stopped, if it has.
    pub stopped: Option<StopReason>,
}

/// A caller's request for a snapshot.
pub(super) type SnapshotReply = oneshot::Sender<Result<SnapshotInfo, Error>>;

/// What the handles and the tasks of one replica share.
pub(super) struct Shared<M: StateMachine> {
    /// Bound to the log that the replica reads.
    pub(super) client: Client,
    pub(super) streams: Streams,
    pub(super) status: watch::Sender<ReplicaStatus>,
    pub(super) sent: Arc<Sent<M::Output>>,
    /// Whether the program lets snapshots make the loss of fields permanent.
    pub(super) accepts_loss: AtomicBool,
    /// The state, or the reason why it must not be read. Only the replica's task writes it.
    pub(super) interpreter: RwLock<Guarded<M>>,
}

/// The replica's state, and whether it is still valid.
pub(super) struct Guarded<M> {
    pub(super) core: Interpreter<M>,
    /// Set under the same lock as the failed command, so that no reader sees its partial effect.
    pub(super) stopped: Option<StopReason>,
    /// The number of commands that readers may have seen before an older snapshot replaced the state. Reads wait until
    /// the state includes them again.
    pub(super) readable_from: u64,
}

impl<M: StateMachine> Shared<M> {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Guarded<M>> {
        self.interpreter.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Guarded<M>> {
        self.interpreter.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails all current and later calls, unless the replica has stopped already.
    pub(super) fn stop(&self, reason: &StopReason) {
        if self.status.borrow().stopped.is_none() {
            self.status.send_modify(|status| status.stopped = Some(reason.clone()));
            self.sent.stop(reason.clone());
        }
    }

    /// Runs the replica's `task`, and stops the replica if the task panics or is dropped. Otherwise its callers would
    /// wait for ever, and read a stale state.
    pub(super) fn supervise(self: Arc<Self>, task: impl Future<Output = ()>) -> impl Future<Output = ()> {
        let guard = StopOnDrop(self);
        async move {
            let mut task = pin!(task);
            let result = poll_fn(|context| match catch_panic(|| task.as_mut().poll(context)) {
                Ok(poll) => poll.map(Ok),
                Err(message) => Poll::Ready(Err(message)),
            });
            if let Err(message) = result.await {
                let offset = guard.0.status.borrow().position;
                guard.0.stop(&StopReason::Panicked { offset, message });
            }
            drop(guard);
        }
    }
}

/// Stops a replica whose task is dropped by its runtime.
struct StopOnDrop<M: StateMachine>(Arc<Shared<M>>);

impl<M: StateMachine> Drop for StopOnDrop<M> {
    fn drop(&mut self) {
        let why = "the runtime on which it was opened has shut down".into();
        self.0.stop(&StopReason::Unreadable(ClientError::Invalid { why }));
    }
}
