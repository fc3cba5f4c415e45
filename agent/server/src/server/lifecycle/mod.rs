//! Starts, runs and stops an agent, and integrates it with the operating system: signals, the service manager, child processes.

mod address_watch;
mod boot;
mod certificate;
mod certificate_files;
pub mod children;
pub(super) mod descriptor;
pub(super) mod instance;
mod light;
mod needed_files;
mod parts;
mod ports;
pub(super) mod preflight;
pub(super) mod process;
mod sd_notify;
pub(super) mod shutdown;
mod signals;
mod start_retry;
mod stored_state;
mod supervisor;
mod tag_watch;
pub(super) mod wait_log;
