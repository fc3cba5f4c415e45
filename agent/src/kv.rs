//! The types and limits of the key-value store and its locks.
//!
//! A store is the stream `$kv/NAME` of the log. Each change is a record, and a key's *revision* is the offset of its last
//! write. `Client::kv` returns the handle through which programs use a store.

pub use quorate_protocol::kv::{
    Change, ChangeKind, Compare, Compared, Deleted, KEY_OVERHEAD_BYTES, KeyValue, LOCK_LEASES_MAX, LOCK_TTL_MAX,
    LOCK_TTL_MIN, LOCK_VALUE_BYTES_MAX, LOCK_WAITERS_MAX, LockInfo, OperationResult, PAGE_KEYS_MAX, Page,
    STORE_BYTES_MAX, STORE_DEFAULT, TOTAL_BYTES_DEFAULT, TOTAL_BYTES_MAX, TXN_BYTES_MAX, TXN_OPERATIONS_MAX, TxnResult,
    Usage, VALUE_BYTES_MAX, check_key, check_prefix, check_store,
};
