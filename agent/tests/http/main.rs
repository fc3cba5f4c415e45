//! Tests of the HTTP API, with real agent processes.
#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../process/cluster.rs"]
mod cluster;
#[allow(dead_code)]
#[path = "../access/own.rs"]
mod own;
#[allow(dead_code)]
#[path = "../process/program.rs"]
mod program;
#[allow(dead_code)]
#[path = "../process/said.rs"]
mod said;

mod access;
#[allow(dead_code)]
mod api;
mod appends;
mod consumers;
mod key_histories;
mod keys;
mod listener;
mod locks;
mod port;
mod reads;
mod reports;
mod requests;
mod tls;
