//! The records of the key-value store. Only the leader writes them, in entries that contain no other records.
//!
//! | stream | type | key | value |
//! |---|---|---|---|
//! | `$kv/STORE` | `put` | the key | the value |
//! | `$kv/STORE` | `delete`, `expire` | the key | |
//! | `$kv/STORE` | `delete-prefix` | the prefix | |
//! | `$txn/STORE` | `result` | | the outcome of a write, as MessagePack, if the other records do not imply it |
//! | `$kv` | `limit` | | `BYTES.RESULT_BYTES`: the limits on all keys and on the results of writes |
//!
//! Header values are decimal numbers, separated by dots.
//!
//! | header | value | on |
//! |---|---|---|
//! | `write` | `SESSION.SEQ.AWAITED` | the last record of a client's write |
//! | `after` | the offset of the stream's previous record | a change that does not directly follow that record |
//! | `ttl` | `CLOCK.DEADLINE`, in microseconds of the lease clock | a `put` with a time to live |
//! | `revision` | the revision that expires | an `expire` |

/// The start of the name of a store's stream.
pub const STORE_STREAM: &str = "$kv/";
/// The start of the name of the stream with the results of a store's writes.
pub const RESULT_STREAM: &str = "$txn/";

/// The header that names the offset of the stream's previous record.
pub const AFTER: &str = "after";
/// The header of the last record of a client's write.
pub const WRITE: &str = "write";

/// The type of a record of the key-value store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub enum Kind {
    #[default]
    Put,
    Delete,
    Expire,
    DeletePrefix,
    Result,
    Limit,
}

impl Kind {
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Expire => "expire",
            Self::DeletePrefix => "delete-prefix",
            Self::Result => "result",
            Self::Limit => "limit",
        }
    }

    #[doc(hidden)]
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::Put, Self::Delete, Self::Expire, Self::DeletePrefix, Self::Result, Self::Limit];
        all.into_iter().find(|kind| kind.name() == name)
    }
}

/// Returns whether a store has no change from the offset `position` up to its record `stored` at `offset`.
pub fn follows_directly(position: u64, offset: u64, stored: &super::Stored) -> bool {
    let named = stored.record.headers.iter().find(|(name, _)| name == AFTER);
    let previous = named.map_or(offset.checked_sub(1), |(_, offset)| offset.parse().ok());
    stored.seq == 1 || previous.is_some_and(|previous| previous < position)
}

/// Returns whether a record with this type and key changes any key that starts with `prefix`.
pub fn affects(kind: &str, key: &str, prefix: &str) -> bool {
    key.starts_with(prefix) || kind == Kind::DeletePrefix.name() && prefix.starts_with(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_prefix_affects_shorter_and_longer_prefixes() {
        assert!(affects("delete-prefix", "app/", "app/db/") && affects("delete-prefix", "app/db/", "app/"));
        assert!(!affects("delete", "app/", "app/db/") && !affects("delete-prefix", "apq", "app/"));
    }
}
