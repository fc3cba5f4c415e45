//! The results of sending an event, as JSON.

use serde::Serialize;
use utoipa::ToSchema;

/// An event that is being broadcast.
#[derive(Serialize, ToSchema)]
#[schema(as = EventSent)]
pub(crate) struct SentObject {
    pub(crate) v: u32,
    /// The event's Lamport time.
    pub(crate) ltime: u64,
}

/// A durable event that is committed.
#[derive(Serialize, ToSchema)]
#[schema(as = EventAppended)]
pub(crate) struct DurableObject {
    pub(crate) v: u32,
    /// The event's offset in the main log.
    pub(crate) offset: u64,
}
