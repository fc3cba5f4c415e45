//! The arguments of `quorate lock`.

use crate::cli::kv::StoreArg;
use crate::cli::target::OneLog;
use clap::Args;
use quorate_protocol::kv::{LOCK_TTL_MAX, LOCK_TTL_MIN, LOCK_VALUE_BYTES_MAX};
use quorate_protocol::limits::{Illegal, check_id};
use std::ffi::OsString;
use std::time::Duration;

/// Arguments of `quorate lock`.
#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// The name of the lock
    #[arg(value_name = "NAME", value_parser = parse_name)]
    pub(super) name: String,
    /// The time after which the lock expires if this process stops renewing it; 1s to 24h
    #[arg(long, value_name = "SPAN", default_value = "10s", value_parser = parse_ttl)]
    pub(super) ttl: Duration,
    /// A value that `quorate locks` shows while the lock is held, such as this machine's address
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, value_parser = parse_value)]
    pub(super) value: Option<String>,
    /// Exit with 5 if the lock is held, instead of waiting for it
    #[arg(long)]
    pub(super) no_wait: bool,
    /// Exit with 5 if the lock has not been granted after this time
    #[arg(long, value_name = "SPAN", conflicts_with = "no_wait", value_parser = quorate_protocol::duration::parse)]
    pub(super) wait_max: Option<Duration>,
    #[command(flatten)]
    pub(super) store: StoreArg,
    #[command(flatten)]
    pub(super) log: OneLog,
    /// The program to run, and its arguments. QUORATE_FENCE contains the fencing token. If the lock is lost, the
    /// program's process group gets SIGTERM and then SIGKILL
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(super) command: Vec<OsString>,
}

fn parse_name(text: &str) -> Result<String, Illegal> {
    check_id("lock name", text).map(|()| text.to_owned())
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = quorate_protocol::duration::parse(text).map_err(|error| error.to_string())?;
    if (LOCK_TTL_MIN..=LOCK_TTL_MAX).contains(&ttl) { Ok(ttl) } else { Err("use 1s to 24h".into()) }
}

fn parse_value(text: &str) -> Result<String, String> {
    match text.len() {
        ..=LOCK_VALUE_BYTES_MAX => Ok(text.to_owned()),
        len => Err(format!("at most {LOCK_VALUE_BYTES_MAX} bytes, this has {len}")),
    }
}
