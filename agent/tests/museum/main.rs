//! The museum: what the releases wrote, said and were told, held against the program of this tree. README.md beside
//! this file says which releases those are and how each piece was made.
//!
//! A failure here means that somebody's data, script or program would break. The pieces are never made anew to please a
//! change: only another release adds to them.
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
mod programs;
mod settings;
mod shape;
mod silent;
mod upgrade;
