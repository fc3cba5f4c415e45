//! Tests an agent on its host: configuration, startup, file permissions, child processes and faults of the environment.

mod children;
mod config_check;
mod config_input;
mod faults;
mod permissions;
mod reload;
mod root;
mod start;
mod startup_waits;
