//! Tests the library as applications use it: its API, embedded agents and cancel safety.

mod api;
pub(crate) mod cancelling;
mod embedding;
