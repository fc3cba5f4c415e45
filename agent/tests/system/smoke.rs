//! The system tests that `cargo test --workspace` runs: a few quick ones for each capability, with real processes.
//!
//! They need no root and no package. `main.rs` has all system tests, and `.ci/full-tests` runs it.
#![allow(clippy::unwrap_used)]
#![allow(dead_code, unused_imports, unused_macros, reason = "the other system tests use the rest of the fixtures")]

#[path = "../harness/mod.rs"]
mod harness;

mod access {
    mod commands;
    mod joining;
    mod shares;
}

mod cli {
    mod demo;
}

mod http {
    mod appends;
    mod requests;
}

mod kafka {
    mod batch;
    mod connection;
    mod fixture;
    mod requests;

    mod groups;
    mod producers;
    mod records;
}

mod process {
    pub(crate) mod doctor_report;
    mod history;
    mod shim;

    mod cancelling;
    mod catchup;
    mod children;
    mod consumer_api;
    mod dns;
    mod embedding;
    mod failover;
    mod kv_commands;
    mod library;
    mod lock_command;
    mod manual;
    mod monitoring;
    mod power;
    mod recover;
    mod registration;
    mod restore;
    mod retention;
    mod tags;
    mod transfer;
}

mod state {
    mod fixture;

    mod commands;
    mod lifecycle;
}

mod topics {
    pub(crate) mod fixture;

    mod groups;
    mod producers;
}

#[cfg(unix)]
mod views {
    mod subject;

    mod operations;
}
