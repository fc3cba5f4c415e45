//! Global flags and value parsers shared by all commands.

use super::output::Format;
use super::unquoted::unquoted;
use clap::Args;
use clap::builder::BoolishValueParser;
use quorate_server::config::addresses::Addresses;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Flags that every command accepts.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// The address of the agent to connect to; needs --certs. With several comma-separated addresses, the first that
    /// responds is used. Commands that change one agent (leave, tags) accept only a single address
    #[arg(long, global = true, env = "QUORATE_ADDR", value_name = "HOST:PORT", value_parser = unquoted(addresses))]
    pub addr: Option<String>,
    /// The name of the local agent to connect to
    #[arg(long, global = true, env = "QUORATE_AGENT", value_name = "NAME", value_parser = unquoted(name))]
    pub agent: Option<String>,
    /// The directory with ca.pem, cert.pem and key.pem
    #[arg(long, global = true, env = "QUORATE_CERTS", value_name = "DIR")]
    pub certs: Option<PathBuf>,
    /// The format of results and errors
    #[arg(
        long,
        global = true,
        env = "QUORATE_FORMAT",
        value_parser = unquoted(Format::parser()),
        ignore_case = true,
        default_value = "text"
    )]
    pub format: Format,
    /// The maximum time to wait
    #[arg(
        long,
        global = true,
        env = "QUORATE_TIMEOUT",
        value_name = "SPAN",
        default_value = "10s",
        value_parser = unquoted(span)
    )]
    pub timeout: Duration,
    /// The log level for stderr: error, warn, info, debug or trace; also per module, such as info,quorate=debug
    #[arg(long, global = true, env = "QUORATE_LOG", value_name = "LEVEL")]
    pub log: Option<String>,
    /// The command's start time. All waits for a local agent share one deadline, which is this time plus `timeout`.
    #[arg(skip = Instant::now())]
    pub begun: Instant,
    /// Whether neither `--timeout` nor its variable is given.
    #[arg(skip)]
    pub has_default_timeout: bool,
}

impl Global {
    /// Returns the addresses given with `--addr`.
    pub fn addrs(&self) -> Vec<String> {
        self.addr.iter().flat_map(|addr| addr.split(',')).map(str::to_owned).collect()
    }
}

pub fn address(text: &str) -> Result<String, String> {
    quorate_server::config::host_and_port(text).map(|()| text.to_owned())
}

/// Parses an address list and normalizes it to comma-separated `HOST:PORT`. A network interface name in an IPv6 address
/// (as in `%eth0`) is replaced by the interface's index, because every resolver accepts an index.
pub fn addresses(text: &str) -> Result<String, String> {
    let plain = |address: String| match address.contains('%') {
        true => quorate_server::config::addresses::socket(&address).map(|addr| addr.to_string()),
        false => Ok(address),
    };
    let all: Result<Vec<String>, String> = text.parse::<Addresses>()?.into_iter().map(plain).collect();
    Ok(all?.join(","))
}

/// Parses an agent name, with the same validation as every other interface.
pub fn name(text: &str) -> Result<String, quorate_protocol::limits::Illegal> {
    quorate_protocol::limits::check_name(text).map(|()| text.to_owned())
}

/// Parses the name of a store of keys and locks.
pub fn parse_store(text: &str) -> Result<String, quorate_protocol::limits::Illegal> {
    quorate_protocol::kv::check_store(text).map(|()| text.to_owned())
}

/// Parses a duration, such as `10s`.
pub fn span(text: &str) -> Result<Duration, quorate_protocol::duration::DurationError> {
    quorate_protocol::duration::parse(text)
}

/// Parses `key=value`, the syntax of tags and headers.
pub fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write it as key=value".into()),
    }
}

/// Returns the parser for boolean flags, whose environment variables may be 1, true, yes or on.
pub fn switch() -> BoolishValueParser {
    BoolishValueParser::new()
}
