//! Tests of topics and shards, with real agent processes.

#[path = "../../../src/cli/tools/keyed_load.rs"]
mod keyed_load;
#[allow(dead_code)]
#[path = "../../../src/cli/tools/spread.rs"]
mod spread;

mod bound_stream;
pub(crate) mod fixture;

mod absent_agent;
#[cfg(unix)]
mod autoscaler;
mod binding;
#[cfg(target_os = "linux")]
mod broken_links;
mod commands;
#[cfg(unix)]
mod compaction;
mod groups;
mod library;
mod moves;
mod operations;
mod problems;
mod producers;
mod recovery;
mod storage;
mod streams;
#[cfg(unix)]
mod views;
