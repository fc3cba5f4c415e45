//! Tests of the HTTP API, with real agent processes.

mod access;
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
