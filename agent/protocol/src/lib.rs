//! The requests, responses, records and frames that Quorate's clients and agents share. Nothing here does I/O.
//!
//! This crate is internal, and any version may change its API. Use the crate `quorate`, which re-exports the stable
//! part.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod access;
pub mod address;
pub mod api;
pub mod append_options;
pub mod capacity;
pub mod cluster_size;
pub mod codec;
pub mod compaction;
pub mod consumers;
pub mod diagnosis;
pub mod diagnostics;
pub mod duration;
pub mod events;
pub mod hints;
pub mod history;
pub mod kafka_config;
pub mod kafka_names;
pub mod kafka_settings;
pub mod kv;
pub mod levels;
pub mod limits;
pub mod listing;
pub mod log;
pub mod offsets;
pub mod producer_epoch;
pub mod quorum;
pub mod quotes;
pub mod record;
pub mod redaction;
pub mod retention;
pub mod services;
pub mod shared_facts;
pub mod spelling;
pub mod streams;
pub mod tag_list;
pub mod topics;
pub mod units;
pub mod wire;
