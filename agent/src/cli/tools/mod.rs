//! Commands that start a cluster of their own to demonstrate, measure or test it.

mod agent;
pub(super) mod bench;
mod cluster;
pub(super) mod demo;
mod home;
mod interrupt;
mod keyed_load;
mod launcher;
mod numbered;
mod process;
mod recorder;
mod replica;
mod spread;
mod timeline;
#[cfg(unix)]
pub(super) mod torture;

/// Whether this program was built with optimisation. Only the profiles for development and tests enable debug assertions.
const IS_OPTIMISED: bool = !cfg!(debug_assertions);
