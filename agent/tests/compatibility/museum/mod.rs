//! Backward-compatibility tests: the current build is checked against fixtures (files, messages and commands) from
//! released versions. `README.md` in this directory lists the releases and how each fixture was made.
//!
//! A failure means that a user's data, script or program would break. Never regenerate a fixture to make a change pass;
//! only a new release adds fixtures.

mod commands;
mod directories;
mod frames;
mod http;
mod kafka;
mod programs;
mod settings;
mod shape;
mod silent;
mod upgrade;
