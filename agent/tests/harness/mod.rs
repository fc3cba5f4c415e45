//! Starts agents, commands, disks and databases for the tests and benchmarks that need real processes.

pub(crate) mod api;
pub(crate) mod child;
pub(crate) mod cluster;
#[cfg(unix)]
pub(crate) mod database;
pub(crate) mod environment;
pub(crate) mod machines;
pub(crate) mod output;
pub(crate) mod own;
mod ports;
#[cfg(unix)]
pub(crate) mod postgres_server;
pub(crate) mod program;
pub(crate) mod prometheus;
pub(crate) mod relay;
pub(crate) mod skip;
pub(crate) mod small_disk;
pub(crate) mod team_member;
pub(crate) mod terminal;
pub(crate) mod tested;
