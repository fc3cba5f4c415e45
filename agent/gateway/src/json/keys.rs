//! Keys, the results of their writes, and their changes as JSON.

use super::record::{ValueField, Values};
use quorate_protocol::kv::{Change, ChangeKind, KeyValue};
use serde::Serialize;
use std::time::Duration;

/// A key with its value.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct KeyObject<'a> {
    /// The version of the format, unless the key is part of another object.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(ignore))]
    v: Option<u32>,
    key: &'a str,
    #[serde(flatten)]
    value: ValueField<'a>,
    /// The offset of the key's last write.
    revision: u64,
    /// The seconds until the key expires, if it has a time to live.
    ttl_s: Option<u64>,
}

impl<'a> KeyObject<'a> {
    /// Describes `entry`, with its value already encoded.
    pub fn new(entry: &'a KeyValue, value: ValueField<'a>) -> Self {
        Self { v: Some(1), key: &entry.key, value, revision: entry.revision, ttl_s: entry.ttl.map(ttl_seconds) }
    }

    /// Returns an element of a list. It has no value if `values` is `None`.
    pub fn listed(entry: &'a KeyValue, values: Option<Values>) -> Self {
        let value = values.map_or_else(ValueField::default, |values| ValueField::new(&entry.value, values));
        Self { v: None, ..Self::new(entry, value) }
    }
}

/// The result of a put.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct WrittenObject<'a> {
    /// The version of this object's format.
    pub v: u32,
    /// The key that was written.
    pub key: &'a str,
    /// The key's new revision.
    pub revision: u64,
    /// With an idempotency key: whether this is the result of an earlier request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    pub deduped: Option<bool>,
}

/// The result of a delete.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DeletedObject {
    /// The version of this object's format.
    pub v: u32,
    /// The number of deleted keys. Absent if the repeated deletion of a prefix has a team's token, or comes after a trim.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    pub deleted: Option<u64>,
    /// The revision of the deletion. If nothing was deleted, the newest revision that the request saw.
    pub revision: u64,
}

/// A change that a watch reports.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ChangeObject<'a> {
    v: u32,
    key: &'a str,
    #[serde(flatten)]
    value: ValueField<'a>,
    revision: u64,
    deleted: bool,
    /// Whether `key` is a prefix, all of whose keys were deleted.
    prefix: bool,
    /// Whether the key was deleted because its time to live ended.
    expired: bool,
    /// The revision from which a new watch continues after this change. Null while existing keys remain to be reported.
    next_revision: Option<u64>,
    /// Whether a copy of the watched keys is consistent after this change.
    is_last: bool,
}

impl<'a> ChangeObject<'a> {
    /// Describes `change`, with its value encoded as `values` asks.
    pub fn new(change: &'a Change, next_revision: Option<u64>, values: Values) -> Self {
        let Change { kind, key, value, revision, is_last, .. } = change;
        let deleted = *kind != ChangeKind::Put;
        let value = if deleted { ValueField::null() } else { ValueField::new(value, values) };
        let (prefix, expired) = (*kind == ChangeKind::DeletePrefix, *kind == ChangeKind::Expire);
        Self { v: 1, key, value, revision: *revision, deleted, prefix, expired, next_revision, is_last: *is_last }
    }
}

/// Converts the remaining time to live of a key to whole seconds. It rounds up, because zero is not a time to live.
pub(super) fn ttl_seconds(ttl: Duration) -> u64 {
    (ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0)).max(1)
}
