//! `quorate tail`: prints records from a position in the log, one per line.
//!
//! Records are printed in log order, as the client returns them. The shards of a topic are merged by time.

mod print;
mod printer;

use super::find::{self, AgentTarget};
use super::left_out::checking_stream;
use super::merge::{self, Merge};
use super::output::{self, CliError, Exit, Ui, now};
use super::shards::{Shards, of_shard};
use super::spread::SpreadArg;
use super::target::{Logs, Target};
use super::{Global, pair, switch};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use printer::Printer;
use quorate_client::client::last::{self, Newest};
use quorate_client::client::{Client, ClientError, Item, ReadLevel, RecordFilter, Start, Tail, TailFrom};
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::limits::{check_key, check_readable_stream};
pub use quorate_protocol::offsets::parse_read_level as read_level;
use quorate_protocol::offsets::{self, LogPosition};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Tolerated clock skew between machines, in microseconds.
const CLOCK_SKEW_MAX_MICROS: i64 = 60_000_000;
/// The delay after which a read counts as slow, which may mean that the agent is waiting for a leader.
const SLOW_READ: Duration = Duration::from_secs(1);
/// Time allowed for closing the connection, which is just enough to send QUIC's close frame. A complete shutdown would
/// also wait for late packets, and that can take longer than the rest of a short `tail` command.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1);

/// Arguments of `quorate tail`.
#[derive(Debug, Args)]
pub struct TailArgs {
    /// Where to start: start, end, N (an offset), +N (N records after the first), -N (the last N that match), A:B (from
    /// offset A to before B), @TIME or @-SPAN, such as @-1h
    ///
    /// A TIME is @2026-11-20T15:00:00Z, @2026-11-20, '@2026-11-20 15:00' or @15:00. It is in UTC, like all printed
    /// times, unless it includes a UTC offset, as in @15:00+02:00.
    ///
    /// With --topic, -N counts over all shards, and N, +N and A:B need --shard or --key.
    #[arg(
        short = 'o',
        long,
        env = "QUORATE_OFFSET",
        value_name = "SPEC",
        default_value = "start",
        allow_hyphen_values = true,
        value_parser = parse_position
    )]
    offset: LogPosition,
    /// At the end of the log, wait for new records
    #[arg(short = 'f', long, env = "QUORATE_FOLLOW", value_parser = switch())]
    follow: bool,
    /// Stop after this many records
    #[arg(short = 'n', long, env = "QUORATE_NUMBER", value_name = "N")]
    number: Option<u64>,
    /// Only records of this stream. Internal streams, which begin with $, are read only if they are named here
    #[arg(long, env = "QUORATE_STREAM", value_name = "STREAM")]
    stream: Option<String>,
    /// Only records with this key
    #[arg(long, env = "QUORATE_KEY", value_name = "KEY")]
    key: Option<String>,
    // The next three flags have no environment variables, because values exported for `append` must not filter reads.
    /// Only records of this type
    #[arg(long, value_name = "TYPE")]
    r#type: Option<String>,
    /// Only records with this header; may be repeated
    #[arg(short = 'H', long, value_name = "KEY=VALUE", value_parser = pair)]
    header: Vec<(String, String)>,
    /// Only records with this correlation id
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    correlation: Option<String>,
    /// Read consistency: committed (what the agent knows to be committed), linear (all records acknowledged before this
    /// command) or after=OFFSET (wait until that offset can be read) [default: linear, and committed with --follow]
    #[arg(long, env = "QUORATE_READ", value_name = "LEVEL", value_parser = read_level)]
    read: Option<ReadLevel>,
    /// For scripts: the format of each record, such as '%offset\t%key\t%{value:escaped}\n' or '%value\n'
    ///
    /// The fields are %offset %time %stream %seq %key %type %value %correlation_id %causation_id %term %lamport %shard
    /// and %{headers.NAME}. Other text is written literally: \t \n \r \0 \\ \x1f are single bytes, %% is a percent
    /// sign, and no newline is added. %value is written unchanged. %{value:escaped} writes it on one line, which
    /// `printf %b` decodes. %{value:base64} writes it as base64.
    #[arg(long, env = "QUORATE_PRINT", value_name = "FORMAT", allow_hyphen_values = true, value_parser = print::parse)]
    print: Option<print::Template>,
    #[command(flatten)]
    spread: SpreadArg,
    #[command(flatten)]
    target: Target,
}

fn parse_position(text: &str) -> Result<LogPosition, offsets::OffsetError> {
    offsets::parse(text, now())
}

/// Prints records until the end is reached, `--number` records are printed, or stdout is closed.
pub fn run(global: &Global, args: &TailArgs, ui: &Ui) -> Result<(), CliError> {
    crate::online::run(global, tail(global, args, ui))
}

async fn tail(global: &Global, args: &TailArgs, ui: &Ui) -> Result<(), CliError> {
    let illegal = |e: quorate_protocol::limits::Illegal| CliError::new(Exit::Usage, e.to_string(), "correct it");
    args.stream.as_deref().map_or(Ok(()), check_readable_stream).map_err(illegal)?;
    args.key.as_deref().map_or(Ok(()), check_key).map_err(illegal)?;
    let LogPosition { start, until } = args.offset;
    let follow = args.follows();
    // An empty range needs no agent.
    if args.number == Some(0) || until.is_some_and(|until| matches!(start, Start::Offset(from) if from >= until)) {
        return Ok(());
    }
    let client = args.spread.apply(find::client(global, AgentTarget::Any)?);
    let from = TailFrom {
        start,
        until,
        follow,
        stream: args.stream.clone(),
        key: args.key.clone(),
        read: args.read_level(),
        hops: 0,
    };
    let read = async {
        match args.target.resolve(&client, ui).await? {
            Logs::One(log) => print_log(&log, from, args, ui).await,
            Logs::Topic(mut shards) => {
                shards.select_key(&from, ui).await?;
                merge::check_range(&shards, &from)?;
                match shards.only() {
                    Some(shard) => print_log(shard, from, args, ui).await,
                    None => print_shards(&shards, &from, args, ui).await,
                }
            }
        }
    };
    let result = tokio::select! {
        result = checking_stream(&client, (&args.target, args.stream.as_deref()), ui, read) => result,
        // Without this branch, a closed stdout would only be noticed when the next record is printed.
        () = ui.stdout_closed() => Ok(()),
    };
    let _ = timeout(CLOSE_TIMEOUT, client.close()).await;
    result
}

impl TailArgs {
    /// A bounded range has nothing to follow.
    fn follows(&self) -> bool {
        self.follow && self.offset.until.is_none()
    }

    fn read_level(&self) -> ReadLevel {
        self.read.unwrap_or_default().resolve(self.follows())
    }

    fn filter(&self) -> RecordFilter {
        RecordFilter::new(self.r#type.clone(), self.correlation.clone(), self.header.clone())
    }

    /// Returns whether the output ends with the last record that the agent knows, which may not be the last one.
    fn ends_where_the_agent_does(&self) -> bool {
        self.read_level() == ReadLevel::Committed && self.offset.until.is_none()
    }

    fn printer<'a>(&'a self, ui: &'a Ui) -> Printer<'a> {
        Printer::new(self.print.as_ref(), self.target.topic.is_some(), ui)
    }
}

async fn print_log(client: &Client, mut from: TailFrom, args: &TailArgs, ui: &Ui) -> Result<(), CliError> {
    match print(client, &mut from, args, ui).await {
        Ok(()) => Ok(()),
        Err(TailError::Output(error)) => Err(error),
        Err(TailError::Read(error)) => Err(explain_read_error(client, args.read_level(), error).await),
    }
}

/// Prints the merged records of several shards. A shard that fails ends the command only after the records of the
/// others, except with `--follow`, where those never end.
async fn print_shards(shards: &Shards, from: &TailFrom, args: &TailArgs, ui: &Ui) -> Result<(), CliError> {
    let (begun, only) = (Instant::now(), args.filter());
    note_future_start(from, ui);
    let newest = last_count(from.start).map(Newest::new);
    let ends = shards.each(async |shard| {
        shard.prefer_majority().await.map_err(|error| find::error(error, false))?;
        let Some(newest) = &newest else { return Ok(0) };
        match newest.read(shard, (from, &only), None).await {
            Ok(end) => Ok(end),
            Err(error) => Err(explain_read_error(shard, from.read, error).await),
        }
    });
    let (ends, mut failures) = ends.await.into_parts();
    if from.follow && !failures.is_empty() {
        return failures.into_result();
    }
    let range = |(shard, end): &(Client, u64)| {
        let narrow = |newest: &Newest| newest.narrow(from, shard.shard_number(), *end, shard.is_compacted());
        let from = newest.as_ref().map_or_else(|| Some(from.clone()), narrow)?;
        Some((last::client_for(shard, args.offset.start), from))
    };
    let mut merged = Merge::new(ends.iter().filter_map(range).collect(), &only);
    let (mut printer, mut stalled) = (args.printer(ui), BTreeMap::<u32, ClientError>::new());
    let (mut remaining, mut check_at) = (args.number.unwrap_or(u64::MAX), begun + SLOW_READ);
    while remaining > 0 {
        let next = if merged.is_ready() {
            merged.next().await
        } else {
            ui.flush()?;
            // The deadline is fixed, because the records of other shards must not postpone the warning about one.
            if Instant::now() >= check_at {
                check_at = Instant::now() + SLOW_READ;
                let earlier = std::mem::replace(&mut stalled, merged.stalls());
                for (shard, why) in stalled.iter().filter(|(shard, _)| from.follow && !earlier.contains_key(*shard)) {
                    ui.warn("stalled", &format!("new records of shard {shard} may be delayed: {}", why.what()));
                }
            }
            let Ok(next) = timeout_at(check_at, merged.next()).await else { continue };
            next
        };
        match next {
            Some(Ok(item)) => {
                printer.print(&item)?;
                remaining -= 1;
            }
            Some(Err((number, error))) => {
                let Some((shard, _)) = ends.iter().find(|(shard, _)| shard.shard_number() == number) else { continue };
                failures.push(number, explain_read_error(shard, args.read_level(), error).await);
                if from.follow {
                    break;
                }
            }
            None => break,
        }
    }
    ui.flush()?;
    if !from.follow
        && from.read != ReadLevel::Linear
        && (begun.elapsed() > SLOW_READ || remaining > 0 && args.ends_where_the_agent_does())
    {
        let check = async |shard: &Client| {
            if !failures.contains(shard.shard_number()) {
                warn_if_leaderless(shard, ui).await;
            }
            Ok(())
        };
        shards.each(check).await;
    }
    failures.into_result()
}

/// Returns the number of existing records to print, if `start` is relative to the end.
fn last_count(start: Start) -> Option<u64> {
    match start {
        Start::BeforeEnd(n) => Some(n),
        Start::End => Some(0),
        _ => None,
    }
}

fn note_future_start(from: &TailFrom, ui: &Ui) {
    if let Start::Time(time) = from.start
        && time > now()
        && !from.follow
    {
        ui.note(&format!("{} is in the future; use -f to wait for new records", output::time(time, 3)));
    }
}

/// An error that stops `tail` early.
enum TailError {
    /// Reading the log failed.
    Read(ClientError),
    /// Writing the output failed.
    Output(CliError),
}

impl From<ClientError> for TailError {
    fn from(error: ClientError) -> Self {
        Self::Read(error)
    }
}

impl From<CliError> for TailError {
    fn from(error: CliError) -> Self {
        Self::Output(error)
    }
}

/// Converts a read error into a CLI error. After a timeout, this function looks for the cause in the agent's status.
/// The agent cannot report the cause in time by itself, because it does not know the reader's deadline.
pub(crate) async fn explain_read_error(client: &Client, read: ReadLevel, error: ClientError) -> CliError {
    if matches!(error, ClientError::Conflict { .. }) {
        let hint = "its offsets may refer to different records: choose a new start with -o, such as a time".into();
        return CliError { hint, ..find::error(error, false) };
    }
    let timed_out = matches!(error, ClientError::TimedOut { .. }) && read != ReadLevel::Committed;
    let next = "retry later, or accept what the agent knows to be committed with --read committed";
    let mut cli_error = find::error(error, false);
    if read == ReadLevel::Linear && (timed_out || cli_error.exit == Exit::NoQuorum) {
        cli_error.hint = next.into();
    }
    let status = if timed_out { timeout(SLOW_READ, client.status()).await.ok().and_then(Result::ok) } else { None };
    let why = match (read, status) {
        (_, Some(status)) if status.leader.is_none() => "the end of the log is not known without a leader".to_owned(),
        (ReadLevel::After(offset), Some(status)) if status.next <= offset => {
            format!("offset {offset} does not exist yet; the next record will get {}", status.next)
        }
        _ => return cli_error,
    };
    CliError { message: format!("not read in time ({why})"), hint: next.into(), ..cli_error }
}

async fn print(client: &Client, from: &mut TailFrom, args: &TailArgs, ui: &Ui) -> Result<(), TailError> {
    let begun = Instant::now();
    let only = args.filter();
    note_future_start(from, ui);
    client.prefer_majority().await?;
    if let Some(n) = last_count(from.start) {
        let last = last::offset_range(client, (from, &only), n).await?;
        from.start = Start::Offset(last.from);
        // Without `--follow`, stop at the current end of the log. Records that are appended from now on are not among
        // the last N records that the user asked for.
        from.until = (!from.follow).then_some(last.end);
    }
    let mut tail = last::client_for(client, args.offset.start).tail_only(from.clone(), only);
    let mut waited = None;
    let mut remaining = args.number.unwrap_or(u64::MAX);
    let mut printer = args.printer(ui);
    while remaining > 0 {
        if !tail.is_ready() {
            // Flush before waiting, so that buffered records are not delayed.
            ui.flush()?;
        }
        let item = if tail.is_ready() || !from.follow { tail.next().await } else { next_or_warn(&mut tail, ui).await };
        let is_first = waited.is_none();
        waited.get_or_insert_with(|| begun.elapsed());
        let Some(item) = item.transpose()? else { break };
        if is_first && is_ahead(from.start, item.time, now()) {
            ui.note(&format!(
                "the records from offset {} on are dated {}, which is in the future: a clock was wrong when they were written, so they cannot be found by time; use an offset (-o -100), and see `quorate explain {}`",
                item.offset,
                output::time(item.time, 3),
                Cause::LogTimeAhead.code()
            ));
        }
        printer.print(&item)?;
        remaining -= 1;
    }
    ui.flush()?;
    if remaining > 0 && from.read != ReadLevel::Linear && (waited > Some(SLOW_READ) || args.ends_where_the_agent_does())
    {
        warn_if_leaderless(client, ui).await;
    }
    Ok(())
}

/// Waits for the next record. Warns once per outage if the connected agent has stopped receiving log entries and the
/// client cannot fail over to another agent.
async fn next_or_warn(tail: &mut Tail, ui: &Ui) -> Option<Result<Item, ClientError>> {
    let stall = tail.stall_reporter();
    let mut was_stalled = false;
    // A new future would start to connect again, with a new deadline.
    let mut next = pin!(tail.next());
    loop {
        tokio::select! {
            biased;
            item = &mut next => return item,
            () = sleep(SLOW_READ) => {}
        }
        let stall = stall();
        if let Some(why) = stall.as_ref().filter(|_| !was_stalled) {
            ui.warn("stalled", &format!("new records may be delayed: {}", why.what()));
        }
        was_stalled = stall.is_some();
    }
}

/// Returns whether a search for a time in the past found a record with a timestamp (`first`) in the future. Timestamps
/// never decrease along the log, so all later records have future timestamps too. A search by the time at which they
/// were really appended cannot locate them.
fn is_ahead(start: Start, first: i64, now: i64) -> bool {
    matches!(start, Start::Time(requested) if requested <= now) && first > now.saturating_add(CLOCK_SKEW_MAX_MICROS)
}

/// Warns if the agent has no leader, since the output then ends at the last record that it knows to be committed.
async fn warn_if_leaderless(client: &Client, ui: &Ui) {
    if let Ok(status) = client.status().await
        && status.leader.is_none()
    {
        let of_shard = of_shard(client);
        ui.warn("incomplete", &format!(
            "{} has no leader{of_shard}: only records that it knows to be committed are shown, up to offset {}; there may be more",
            quorate_protocol::limits::printable(&status.name),
            status.next
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn future_dated_records_are_detected_when_starting_by_time() {
        let now = 1_800_000_000_000_000;
        let ahead = now + CLOCK_SKEW_MAX_MICROS + 1;
        assert!(is_ahead(Start::Time(now), ahead, now));
        assert!(!is_ahead(Start::Time(now), ahead - 1, now), "clocks differ a little");
        assert!(!is_ahead(Start::Time(now + 1), ahead, now), "a start time in the future is accepted");
        assert!(!is_ahead(Start::First, ahead, now));
    }

    #[test]
    fn parses_read_levels_and_rejects_invalid_ones() {
        assert_eq!(read_level("committed"), Ok(ReadLevel::Committed));
        assert_eq!(read_level("linear"), Ok(ReadLevel::Linear));
        assert_eq!(read_level("after=7"), Ok(ReadLevel::After(7)));
        for bad in ["", "after", "after=", "after=-1", "lease"] {
            assert!(read_level(bad).is_err(), "{bad}");
        }
    }
}
