//! Notifications from the disk threads to the event loop.

use quorate_node::node::StorageInput;
use quorate_raft::PersistTicket;
use std::fmt;
use std::sync::Arc;

/// A completion or status report that a disk thread sends to the event loop.
#[derive(Debug)]
pub(in crate::server) enum DiskEvent {
    /// All writes up to and including the one with this ticket are durable.
    Written(PersistTicket),
    /// The size of a shard's log on disk, in bytes.
    Size(u64),
    /// Any other result. It is boxed, so that the event of every write stays small.
    Other(Box<StorageInput>),
}

impl DiskEvent {
    /// Converts the event to the input of its log. Returns `None` for a shard's size, which is not one.
    pub(in crate::server) fn into_input(self) -> Option<StorageInput> {
        match self {
            Self::Written(ticket) => Some(StorageInput::Written { ticket }),
            Self::Other(input) => Some(*input),
            Self::Size(_) => None,
        }
    }
}

/// Delivers the events of one open log to the event loop. They are discarded once the event loop has exited.
#[derive(Clone)]
pub(in crate::server) struct Completions(Arc<dyn Fn(DiskEvent) + Send + Sync>);

impl Completions {
    pub(in crate::server) fn new(deliver: impl Fn(DiskEvent) + Send + Sync + 'static) -> Self {
        Self(Arc::new(deliver))
    }

    pub(super) fn send(&self, event: DiskEvent) {
        (self.0)(event);
    }

    pub(super) fn input(&self, input: StorageInput) {
        self.send(DiskEvent::Other(Box::new(input)));
    }
}

impl fmt::Debug for Completions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Completions")
    }
}
