//! The limits of keys, transactions and locks, and the validation of names.

use crate::limits::{Illegal, check_key as check_record_key, check_stream, shown};
use std::time::Duration;

/// The store that is used unless another one is named.
pub const STORE_DEFAULT: &str = "default";
/// The maximum length of a store's name, in bytes.
pub const STORE_BYTES_MAX: usize = 64;
/// The maximum size of a value, in bytes. The cluster's `record_bytes_max` applies if it is lower.
pub const VALUE_BYTES_MAX: usize = 512 << 10;
/// The bytes that each key counts towards the cluster's limit, in addition to its name and value.
pub const KEY_OVERHEAD_BYTES: u64 = 64;
/// The default limit on the total size of all keys in all stores, in bytes.
pub const TOTAL_BYTES_DEFAULT: u64 = 256 << 20;
/// The highest limit that can be set on the total size of all keys, in bytes. A checkpoint must have room for them.
pub const TOTAL_BYTES_MAX: u64 = 512 << 20;
/// The maximum number of operations in a transaction, and also of comparisons.
pub const TXN_OPERATIONS_MAX: usize = 128;
/// The maximum size of the keys and values that a transaction sends and returns, in bytes.
pub const TXN_BYTES_MAX: usize = 4 << 20;
/// The maximum number of keys in one page of a list.
pub const PAGE_KEYS_MAX: u32 = 1_000;
/// The shortest time to live of a lock. A shorter lease would not outlast a leader election.
pub const LOCK_TTL_MIN: Duration = Duration::from_secs(1);
/// The longest time to live of a lock.
pub const LOCK_TTL_MAX: Duration = Duration::from_hours(24);
/// The maximum size of a lock's value, in bytes.
pub const LOCK_VALUE_BYTES_MAX: usize = 4 << 10;
/// The maximum number of clients that wait for one lock.
pub const LOCK_WAITERS_MAX: usize = 1_024;
/// The maximum number of holders and waiters of all locks together.
pub const LOCK_LEASES_MAX: u64 = 16_384;

/// Validates the name of a store: 1 to 64 characters from `A-Z a-z 0-9 . _ : / -`.
pub fn check_store(store: &str) -> Result<(), Illegal> {
    if store.len() <= STORE_BYTES_MAX && check_stream(store).is_ok() {
        return Ok(());
    }
    let why = format!("use 1 to {STORE_BYTES_MAX} of the characters A-Z a-z 0-9 . _ : / -");
    Err(Illegal { what: "store", shown: shown(store), why })
}

/// Validates a key: 1 to 1,024 bytes of UTF-8 without control characters.
pub fn check_key(key: &str) -> Result<(), Illegal> {
    if key.is_empty() {
        return Err(Illegal { what: "key", shown: shown(key), why: "it is empty".into() });
    }
    check_record_key(key)
}

/// Validates a prefix of keys. Unlike a key, it may be empty.
pub fn check_prefix(prefix: &str) -> Result<(), Illegal> {
    check_record_key(prefix).map_err(|illegal| Illegal { what: "prefix", ..illegal })
}

/// Validates the numbers of a transaction's comparisons and operations.
pub fn check_txn_counts(compares: usize, operations: usize) -> Result<(), Illegal> {
    for (what, count) in [("comparisons", compares), ("operations", operations)] {
        if count > TXN_OPERATIONS_MAX {
            let why = format!("at most {TXN_OPERATIONS_MAX} {what}, this has {count}; split it");
            return Err(out_of_range("transaction", why));
        }
    }
    Ok(())
}

/// Returns whether a write of keys is illegal only because it is too large.
pub fn is_too_large(illegal: &Illegal) -> bool {
    matches!(illegal.what, "transaction" | "value")
}

/// Returns the error for a quantity that is outside its limits.
pub(super) fn out_of_range(what: &'static str, why: String) -> Illegal {
    Illegal { what, shown: String::new(), why }
}
