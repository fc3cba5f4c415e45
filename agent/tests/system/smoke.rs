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

mod backup {
    mod recover;
    mod restore;
}

mod cli {
    mod demo;
}

mod consumers {
    mod library;
}

mod diagnostics {
    mod monitoring;
}

mod host {
    mod children;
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

mod keys {
    mod kv_commands;
    mod lock_command;
}

mod library {
    mod api;
    pub(crate) mod cancelling;
    mod embedding;
}

mod manual {
    mod references;
}

mod membership {
    mod tags;
}

mod records {
    mod retention;
}

mod replication {
    pub(crate) mod catchup;
    mod failover;
    mod power;
    mod transfer;
}

mod services {
    mod dns;
    mod registration;
}

mod state {
    mod fixture;

    mod commands;
    mod lifecycle;
}

mod support {
    pub(crate) mod doctor_report;
    pub(crate) mod history;
    pub(crate) mod shim;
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
