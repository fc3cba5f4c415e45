//! The results of sending an event, as JSON.

use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct SentObject {
    pub(crate) v: u32,
    pub(crate) ltime: u64,
}

#[derive(Serialize)]
pub(crate) struct DurableObject {
    pub(crate) v: u32,
    pub(crate) offset: u64,
}
