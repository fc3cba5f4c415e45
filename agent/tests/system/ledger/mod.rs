//! Tests of the ledger example: its trial with and without deliberate bugs, its service, a restored backup, and its
//! tutorial.
//!
//! `QUORATE_LEDGER_SECONDS` sets the length of the trials that must pass. By default, each kills every kind of process
//! once.
#![cfg(target_os = "linux")]

/// Including the example also runs its unit tests.
#[allow(dead_code)]
#[path = "../../../../examples/ledger/main.rs"]
mod example;

mod in_process;
mod launch;
mod trials;
mod tutorial;
