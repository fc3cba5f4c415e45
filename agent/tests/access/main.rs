//! Tests of joining, renewal, revocation and teams, with real agent processes.
#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../http/api.rs"]
mod api;
#[allow(dead_code)]
#[path = "../process/cluster.rs"]
mod cluster;
#[cfg(target_os = "linux")]
#[path = "../process/environment.rs"]
mod environment;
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
mod team_member;
#[path = "../process/terminal.rs"]
mod terminal;

mod authority;
mod certificates;
mod commands;
mod departures;
mod init_safeguards;
mod joining;
mod mistakes;
mod operations;
#[allow(dead_code)]
mod own;
mod released;
mod renewal;
mod restoring;
mod revocation;
mod second_cluster;
mod shares;
mod table;
mod teams;
