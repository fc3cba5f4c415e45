//! Tests the command line's output formats and exit codes, and the commands that need no cluster or start their own.

mod bench;
mod contract;
mod demo;
mod dev;
mod dev_cluster;
mod exit_codes;
mod offline;
mod torture;
