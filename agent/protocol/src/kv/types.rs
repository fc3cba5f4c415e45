//! The values that programs pass to a store and get back from it.

use super::binary;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A key with its current value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: String,
    /// The value. Empty if only keys were requested.
    #[serde(with = "binary")]
    pub value: Bytes,
    /// The offset of the key's last write. Zero is a valid revision.
    pub revision: u64,
    /// The approximate time until the key expires, if it has a time to live.
    pub ttl: Option<Duration>,
}

/// One page of a list, in the byte order of the keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The keys.
    pub keys: Vec<KeyValue>,
    /// The offset of the log's next record when the page was read. A watch from the first page's `next_revision`
    /// reports every change that the list may lack.
    pub next_revision: u64,
    /// Whether more keys follow the last one of this page.
    pub more: bool,
}

impl Page {
    /// Returns the newest revision that the page reflects, or zero if the log was empty.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.next_revision.saturating_sub(1)
    }
}

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compare {
    /// The key exists and has this revision.
    Revision {
        /// The key.
        key: String,
        /// The expected revision.
        revision: u64,
    },
    /// The key exists and has this value.
    Value {
        /// The key.
        key: String,
        /// The expected value.
        #[serde(with = "binary")]
        value: Bytes,
    },
    /// The key does not exist.
    Absent {
        /// The key.
        key: String,
    },
    /// A lock of the same store is held with this fencing token.
    Held {
        /// The lock's name.
        lock: String,
        /// The holder's fencing token.
        token: u64,
    },
}

impl Compare {
    /// Requires that `key` exists and has `revision`.
    pub fn revision(key: impl Into<String>, revision: u64) -> Self {
        Self::Revision { key: key.into(), revision }
    }

    /// Requires that `key` exists and has `value`.
    pub fn value(key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        Self::Value { key: key.into(), value: value.into() }
    }

    /// Requires that `key` does not exist.
    pub fn absent(key: impl Into<String>) -> Self {
        Self::Absent { key: key.into() }
    }

    /// Requires that `lock` is held with the fencing token `token`.
    pub fn held(lock: impl Into<String>, token: u64) -> Self {
        Self::Held { lock: lock.into(), token }
    }
}

/// The result of one comparison of a transaction that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compared {
    /// Whether this comparison was true.
    pub holds: bool,
    /// The current value of the compared key. `None` if the key is absent or the comparison is about a lock.
    pub current: Option<KeyValue>,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationResult {
    /// The key was written, and has this revision.
    Put(u64),
    /// The revision of the deletion, or `None` if the key did not exist.
    Delete(Option<u64>),
    /// The key's value after the earlier operations of the transaction, or `None` if it is absent.
    Get(Option<KeyValue>),
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a transaction whose comparisons fail is not an error; check `succeeded`"]
pub struct TxnResult {
    /// Whether all comparisons were true, so that the operations were applied.
    pub succeeded: bool,
    /// The revision of the transaction's last change. If it changed nothing, the newest revision that it saw.
    pub revision: u64,
    /// One result for each operation, if the transaction succeeded.
    pub results: Vec<OperationResult>,
    /// One result for each comparison, if the transaction failed.
    pub compared: Vec<Compared>,
}

/// The result of a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The number of deleted keys.
    pub count: u64,
    /// The revision of the deletion. If nothing was deleted, the newest revision that the request saw.
    pub revision: u64,
}

/// A change that a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// What happened.
    pub kind: ChangeKind,
    /// The key, or the prefix for [`ChangeKind::DeletePrefix`].
    pub key: String,
    /// The new value. Empty unless the key was written.
    pub value: Bytes,
    /// The revision of the change.
    pub revision: u64,
    /// Whether a copy of the watched keys is consistent after this change. It is `false` if more changes of the
    /// same transaction may follow, and for existing keys until the copy is complete.
    pub is_last: bool,
}

/// The kinds of [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key was created or updated.
    Put,
    /// The key was deleted.
    Delete,
    /// The key's time to live ended.
    Expire,
    /// All keys that start with [`Change::key`] were deleted. That prefix may be shorter than the watched one.
    DeletePrefix,
}

/// A lock that is held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockInfo {
    /// The lock's name.
    pub name: String,
    /// The name in the holder's certificate.
    pub holder: String,
    /// The holder's fencing token.
    pub token: u64,
    /// The value that the holder has attached, such as its address.
    #[serde(with = "binary")]
    pub value: Bytes,
    /// The number of clients that wait for the lock.
    pub waiters: u64,
}

/// The size of all stores together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The number of keys.
    pub keys: u64,
    /// The size of all keys and values, with 64 more bytes for each key.
    pub bytes: u64,
    /// The limit on the total size of the keys and values in all stores, in bytes.
    pub bytes_max: u64,
    /// The number of locks that are held.
    pub locks: u64,
    /// The number of clients that wait for a lock.
    pub waiters: u64,
    /// The offset of the log's next record.
    pub next_revision: u64,
}

impl Usage {
    /// Returns whether the keys take at least nine tenths of their limit.
    #[must_use]
    pub fn is_near_limit(&self) -> bool {
        self.bytes > 0 && self.bytes >= self.bytes_max - self.bytes_max / 10
    }
}
