//! Tests of certificates, their files and their handshakes. They are one program, so that they are linked once.
#![allow(clippy::unwrap_used)]

mod shake;
#[path = "../../agent/tests/harness/skip.rs"]
mod skip;

mod files;
mod hand_edited_files;
mod parsers;
mod policy;
mod verdicts;
mod zoo;
