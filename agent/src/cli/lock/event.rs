//! The events that other threads send to the main thread of `quorate lock`.

use quorate_client::client::{ClientError, Lock};
use std::sync::Arc;
use std::time::Duration;

/// The time after which a note explains what the command is waiting for.
pub(super) const NOTE_AFTER: Duration = Duration::from_secs(2);

/// What the main thread waits for.
pub(super) enum Event {
    Signal(i32),
    Acquired(Arc<Lock>),
    Lost(ClientError),
    /// The holder's thread has ended. It ends before the main thread is done only if it could not acquire the lock.
    HolderEnded,
}
