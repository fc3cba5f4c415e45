//! The locks that are held, as JSON.

use super::record::{ValueField, Values};
use quorate_protocol::kv::LockInfo;
use serde::Serialize;

/// The locks that are held, in the order of their names.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct LocksObject<'a> {
    v: u32,
    locks: Vec<LockObject<'a>>,
}

/// A lock that is held.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct LockObject<'a> {
    name: &'a str,
    /// The name of the client that holds the lock.
    holder: &'a str,
    /// The holder's fencing token.
    token: u64,
    #[serde(flatten)]
    value: ValueField<'a>,
    /// The number of clients that wait for the lock.
    waiters: u64,
}

impl<'a> LocksObject<'a> {
    /// Describes `locks`, with their values encoded as `values` asks.
    pub fn new(locks: &'a [LockInfo], values: Values) -> Self {
        let objects = locks.iter().map(|LockInfo { name, holder, token, value, waiters, .. }| LockObject {
            name,
            holder,
            token: *token,
            value: ValueField::new(value, values),
            waiters: *waiters,
        });
        Self { v: 1, locks: objects.collect() }
    }
}
