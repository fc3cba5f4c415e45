//! Backward-compatibility tests: the current build is checked against fixtures (files, messages and commands) from
//! released versions. `README.md` in this directory lists the releases and how each fixture was made.
//!
//! A failure means that a user's data, script or program would break. Never regenerate a fixture to make a change pass;
//! only a new release adds fixtures.
#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../process/cluster.rs"]
mod cluster;
#[allow(dead_code)]
#[path = "../process/program.rs"]
mod program;
#[allow(dead_code)]
#[path = "../process/said.rs"]
mod said;

mod commands;
mod directories;
mod frames;
mod frozen;
mod http;
mod programs;
mod settings;
mod shape;
mod silent;
mod upgrade;
