//! The results of sending an event, as JSON.

use serde::Serialize;

/// An event that is being broadcast.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = EventSent))]
pub struct SentObject {
    /// The version of this object's format.
    pub v: u32,
    /// The event's Lamport time.
    pub ltime: u64,
}

/// A durable event that is committed.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = EventAppended))]
pub struct DurableObject {
    /// The version of this object's format.
    pub v: u32,
    /// The event's offset in the main log.
    pub offset: u64,
    /// With an idempotency key: whether this is the result of an earlier request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    pub deduped: Option<bool>,
}
