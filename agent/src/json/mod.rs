//! The JSON that commands print and the HTTP API returns, and the JSON that both accept.
//!
//! It is a stable interface: fields are never removed and never change their meaning.
#![cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only commands use some of it"))]

pub(crate) mod consumer;
mod consumer_gaps;
pub(crate) mod counts;
pub(crate) mod doctor;
pub(crate) mod event;
pub(crate) mod key_input;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod matching;
pub(crate) mod member;
mod pin_problems;
pub(crate) mod pins;
pub(crate) mod record;
pub(crate) mod record_input;
pub(crate) mod service;
pub(crate) mod shard_health;
pub(crate) mod status;
pub(crate) mod stream;
pub(crate) mod time;
pub(crate) mod topic;
pub(crate) mod txn;
pub(crate) mod txn_input;
