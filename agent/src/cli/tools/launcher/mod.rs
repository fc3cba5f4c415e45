//! Launches clusters of `quorate agent` processes on this machine.
//! `demo`, `bench` and `torture` use this module, and so do the integration tests and the benchmarks. The tests and
//! benchmarks are separate crates that include this folder with `#[path]`, which keeps it out of the public API. Files
//! in this folder must therefore not import from `crate` or `quorate`.

#![allow(dead_code, reason = "each crate that includes the launcher uses a different part of it")]

pub(crate) mod certificates;
pub(crate) mod command;
pub(crate) mod layout;
pub(crate) mod logs;
pub(crate) mod wait;
