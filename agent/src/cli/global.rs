//! What all commands share: their flags, and how a value is read from the command line.

use super::output::{CliError, Format};
use super::unquoted::unquoted;
use crate::config::addresses::Addresses;
use clap::Args;
use clap::builder::BoolishValueParser;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Flags that every command knows.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// The agent to ask; needs --certs. Of several addresses, separated by commas, the first that answers is used. Commands
    /// that change one agent (leave, tags) take one address
    #[arg(long, global = true, env = "QUORATE_ADDR", hide_env = true, value_name = "HOST:PORT", value_parser = unquoted(addresses))]
    pub(crate) addr: Option<String>,
    /// The name of the agent on this machine to ask
    #[arg(long, global = true, env = "QUORATE_AGENT", hide_env = true, value_name = "NAME", value_parser = unquoted(name))]
    pub(crate) agent: Option<String>,
    /// The directory with ca.pem, cert.pem and key.pem
    #[arg(long, global = true, env = "QUORATE_CERTS", hide_env = true, value_name = "DIR")]
    pub(crate) certs: Option<PathBuf>,
    /// The format of results and errors
    #[arg(
        long,
        global = true,
        env = "QUORATE_FORMAT",
        hide_env = true,
        value_parser = unquoted(Format::parser()),
        ignore_case = true,
        default_value = "text"
    )]
    pub(crate) format: Format,
    /// The longest time to wait
    #[arg(
        long,
        global = true,
        env = "QUORATE_TIMEOUT",
        hide_env = true,
        value_name = "SPAN",
        default_value = "10s",
        value_parser = unquoted(span)
    )]
    pub(crate) timeout: Duration,
    /// What is logged to stderr: error, warn, info, debug or trace, also per module, such as info,quorate=debug
    #[arg(long, global = true, env = "QUORATE_LOG", hide_env = true, value_name = "LEVEL")]
    pub(crate) log: Option<String>,
    /// When the command began: it waits no longer than `timeout` for an agent, however often it looks for one.
    #[arg(skip = Instant::now())]
    pub(crate) begun: Instant,
}

impl Global {
    /// Each address of `--addr`.
    pub(crate) fn addrs(&self) -> Vec<String> {
        self.addr.iter().flat_map(|addr| addr.split(',')).map(str::to_owned).collect()
    }
}

/// One thread is enough for a client, and cheaper.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, CliError> {
    runtime_of(tokio::runtime::Builder::new_current_thread())
}

pub(super) fn runtime_of(mut threads: tokio::runtime::Builder) -> Result<tokio::runtime::Runtime, CliError> {
    threads.enable_all().build().map_err(|e| {
        CliError::system("cannot start the runtime", &e, "check the limits of this process with `ulimit -a`")
    })
}

pub(crate) fn address(text: &str) -> Result<String, String> {
    crate::config::host_and_port(text).map(|()| text.to_owned())
}

/// A list as it was typed, as `HOST:PORT` separated by commas alone. Interfaces get their numbers, which every resolver reads.
pub(crate) fn addresses(text: &str) -> Result<String, String> {
    let plain = |address: String| match address.contains('%') {
        true => crate::config::addresses::socket(&address).map(|addr| addr.to_string()),
        false => Ok(address),
    };
    let all: Result<Vec<String>, String> = text.parse::<Addresses>()?.into_iter().map(plain).collect();
    Ok(all?.join(","))
}

/// The name of an agent: every entrance has the same rule.
pub(crate) fn name(text: &str) -> Result<String, crate::limits::Illegal> {
    crate::limits::check_name(text).map(|()| text.to_owned())
}

pub(crate) fn span(text: &str) -> Result<Duration, crate::duration::DurationError> {
    crate::duration::parse(text)
}

/// `key=value`, as tags and headers are written.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write it as key=value".into()),
    }
}

/// Environment variables of switches may say 1, true, yes or on.
pub(crate) fn switch() -> BoolishValueParser {
    BoolishValueParser::new()
}
