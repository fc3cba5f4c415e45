//! The JSON that commands print and the HTTP API returns, and the JSON that both accept.
//!
//! It is a stable interface: fields are never removed and never change their meaning.

pub mod consumer;
mod consumer_gaps;
pub mod counts;
pub mod doctor;
pub mod event;
pub mod key_input;
pub mod keys;
pub mod locks;
pub mod matching;
pub mod member;
pub mod partition;
mod pin_problems;
pub mod pins;
pub mod record;
pub mod record_input;
pub mod service;
pub mod shard_health;
pub mod status;
pub mod stream;
pub mod time;
pub mod topic;
pub mod txn;
pub mod txn_input;
pub(crate) mod warning;
