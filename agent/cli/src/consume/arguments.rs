//! The arguments of `quorate consume`.

use crate::global::switch;
use crate::output::{CliError, Exit, now};
use crate::spread::SpreadArg;
use crate::target::Target;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_protocol::consumers::check_lease;
use quorate_protocol::offsets::{self, LogPosition};
use std::time::Duration;

/// Arguments of `quorate consume`.
#[derive(Debug, Args)]
pub struct ConsumeArgs {
    /// The consumer name, under which its offset is stored in the log. With --topic, all processes that use this name
    /// form a group and share the shards
    #[arg(value_name = "NAME")]
    pub(super) name: String,
    /// For a new consumer: read only this stream
    #[arg(long, env = "QUORATE_STREAM", value_name = "STREAM")]
    pub(super) stream: Option<String>,
    /// Where a new consumer starts, as in `quorate tail`; an existing consumer resumes from its stored offset
    #[arg(short = 'o', long, env = "QUORATE_OFFSET", value_name = "SPEC", allow_hyphen_values = true, value_parser = parse_start)]
    pub(super) offset: Option<LogPosition>,
    /// Run this command for each batch, with one JSON line per record on stdin. Exit code 0 means success; a batch that
    /// fails six times is split to find the failing record
    #[arg(long, env = "QUORATE_EXEC", value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    pub(super) exec: Option<String>,
    /// If the command keeps failing for a record, copy that record to this stream and continue with the next record
    #[arg(long, env = "QUORATE_DEAD_LETTER", value_name = "STREAM", requires = "exec")]
    pub(super) dead_letter: Option<String>,
    /// Maximum number of records per batch
    #[arg(long, env = "QUORATE_BATCH", value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) batch: u64,
    /// Stop after this many records
    #[arg(short = 'n', long, env = "QUORATE_NUMBER", value_name = "N")]
    pub(super) number: Option<u64>,
    /// Stop at the current end of the log instead of waiting for new records
    #[arg(long, env = "QUORATE_UNTIL_END", value_parser = switch())]
    pub(super) until_end: bool,
    /// Keep unprocessed records from being deleted, until the log reaches twice the limits of `quorate log keep`
    #[arg(long, env = "QUORATE_HOLD_BACK", value_parser = switch())]
    pub(super) hold_back: bool,
    /// Take over the consumer immediately, instead of waiting for its current owner to stop
    #[arg(long, env = "QUORATE_TAKE_OVER", value_parser = switch())]
    pub(super) take_over: bool,
    /// How long this program keeps the consumer if it stops renewing the lease; 2s to 1h. In a group, it is at least 10s
    #[arg(long, env = "QUORATE_LEASE", value_name = "SPAN", default_value = "10s", value_parser = parse_lease)]
    pub(super) lease: Duration,
    #[command(flatten)]
    pub(super) spread: SpreadArg,
    #[command(flatten)]
    pub(super) target: Target,
}

pub fn parse_start(text: &str) -> Result<LogPosition, String> {
    let start = offsets::parse(text, now()).map_err(|error| error.to_string())?;
    if start.until.is_some() { Err("give the first record, not a range".into()) } else { Ok(start) }
}

fn parse_lease(text: &str) -> Result<Duration, String> {
    let lease = quorate_protocol::duration::parse(text).map_err(|error| error.to_string())?;
    check_lease(lease).map(|()| lease).map_err(|illegal| illegal.why)
}

/// Rejects a dead-letter stream that is the same as `reads`, the stream that the consumer reads.
pub(super) fn check_dead_letter(args: &ConsumeArgs, reads: Option<&str>) -> Result<(), CliError> {
    match args.dead_letter.as_deref().filter(|stream| Some(*stream) == reads) {
        Some(stream) => {
            let what = format!("the consumer reads the stream {stream}, so its dead letters cannot go there");
            Err(CliError::new(Exit::Usage, what, "give --dead-letter another stream"))
        }
        None => Ok(()),
    }
}
