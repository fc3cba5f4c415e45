//! Tests with real endpoints on loopback. They are one program, so that they share the build of their fixtures.
#![allow(clippy::unwrap_used)]

mod common;

mod crashes;
mod expiry;
mod hostile;
mod lineage;
mod peers;
mod streams;
mod trust;
