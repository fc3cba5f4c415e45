//! The types and limits of the key-value store and its locks.
//!
//! A store is the stream `$kv/NAME` of the log. Each change is a record, and a key's *revision* is the offset of its last
//! write. `Client::kv` returns the handle through which programs use a store.

pub mod binary;
mod limits;
pub mod locks;
pub mod request;
mod types;

pub use limits::*;
pub use types::*;
