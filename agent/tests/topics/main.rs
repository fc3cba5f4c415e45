//! Tests of topics and shards, with real agent processes.
#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../process/cluster.rs"]
mod cluster;
#[cfg(unix)]
#[allow(dead_code)]
#[path = "../views/database.rs"]
mod database;
#[cfg(target_os = "linux")]
#[path = "../process/environment.rs"]
mod environment;
#[path = "../../src/cli/tools/keyed_load.rs"]
mod keyed_load;
#[cfg(unix)]
#[path = "../views/postgres_server.rs"]
mod postgres_server;
#[allow(dead_code)]
#[path = "../process/program.rs"]
mod program;
#[allow(dead_code)]
#[path = "../process/said.rs"]
mod said;
#[cfg(target_os = "linux")]
#[allow(dead_code)]
#[path = "../process/small_disk.rs"]
mod small_disk;
#[allow(dead_code)]
#[path = "../../src/cli/tools/spread.rs"]
mod spread;

// `keyed_load` and `spread` import these from the root of their crate.
use quorate::{client, record, topics};

mod bound_stream;
mod fixture;

mod binding;
mod commands;
mod groups;
mod library;
mod moves;
mod operations;
mod producers;
mod recovery;
mod storage;
#[cfg(unix)]
mod views;
