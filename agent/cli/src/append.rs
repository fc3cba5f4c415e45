//! `quorate append`: appends one value from the command line, or one value per line from stdin.
//! An offset range is printed only once its records are durable on a quorum. If it is unknown whether an append was
//! committed, the command ends with a dedicated exit code.

pub(crate) mod batches;
mod input;
mod lines;
pub(crate) mod pipeline;
mod printed;
mod rerun;
pub(crate) mod tally;
mod topic;

use super::find::{self, AgentTarget};
use super::left_out::checking_stream;
use super::output::{CliError, Exit, Outcome, Ui};
use super::shards::Shards;
use super::target::{Logs, Target};
use super::{Global, pair};
use batches::LineFormat;
use clap::Args;
use printed::{Origin, print_offsets};
use quorate_client::client::{AppendOptions, Appended, Client, Expect, Idempotency, Repeat};
use quorate_protocol::kv::STORE_DEFAULT;
use quorate_protocol::limits::{BATCH_RECORDS_MAX, STREAM_DEFAULT, check_id, shown};
use quorate_protocol::record::Record;
use std::ffi::OsString;

/// Arguments of `quorate append`.
#[derive(Debug, Args)]
pub struct AppendArgs {
    /// The value, or - to read values from stdin: each line is one value, unchanged
    #[arg(value_name = "VALUE|-", allow_negative_numbers = true, required_unless_present_any = ["literal", "text", "tombstone"])]
    value: Option<OsString>,
    /// The value after --, taken literally, even if it is - or begins with -
    #[arg(last = true, value_name = "VALUE")]
    literal: Option<OsString>,
    /// The value as a flag, taken literally; for scripts: --value "$v"
    #[arg(id = "text", long = "value", env = "QUORATE_VALUE", value_name = "TEXT", allow_hyphen_values = true)]
    text: Option<OsString>,
    /// Append a tombstone in place of a value, which deletes --key from a compacted topic
    #[arg(long)]
    tombstone: bool,
    /// The stream to append to
    #[arg(long, env = "QUORATE_STREAM", value_name = "STREAM", default_value = STREAM_DEFAULT)]
    stream: String,
    /// The record key; with --topic it selects the shard
    #[arg(long, env = "QUORATE_KEY", value_name = "KEY", default_value = "", hide_default_value = true)]
    key: String,
    /// When reading from stdin (-): each line is a key, this separator and the value; \t means a tab
    #[arg(long, value_name = "SEP", allow_hyphen_values = true, value_parser = parse_separator)]
    key_separator: Option<String>,
    /// The record type, such as order.created
    #[arg(long, env = "QUORATE_TYPE", value_name = "TYPE", default_value = "", hide_default_value = true)]
    r#type: String,
    /// A record header; may be repeated
    #[arg(short = 'H', long, env = "QUORATE_HEADER", value_name = "KEY=VALUE", value_parser = pair)]
    header: Vec<(String, String)>,
    /// Correlation id: identifies the request that the record belongs to
    #[arg(long, env = "QUORATE_CORRELATION", value_name = "ID", default_value = "", hide_default_value = true)]
    correlation: String,
    /// When reading from stdin (-): the number of lines per batch; a batch of up to 4 MiB is appended atomically
    #[arg(
        long,
        env = "QUORATE_BATCH",
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=BATCH_RECORDS_MAX as i64)
    )]
    batch: u32,
    /// Idempotency key. A retry appends nothing and prints the original offset. When reading from stdin (-), a retry
    /// verifies and skips the lines already appended with this key, and appends the rest
    #[arg(long, env = "QUORATE_ID", value_name = "ID")]
    id: Option<String>,
    /// Append only if the record gets this offset
    #[arg(long, env = "QUORATE_EXPECT_NEXT", value_name = "OFFSET", value_parser = parse_u64)]
    expect_next: Option<u64>,
    /// Append only if the record gets this sequence number in its stream; numbers start at 1
    #[arg(long, env = "QUORATE_EXPECT_STREAM_NEXT", value_name = "NUMBER", value_parser = parse_u64)]
    expect_stream_next: Option<u64>,
    /// Append only if the stream has no record with this key at or after this offset
    #[arg(long, env = "QUORATE_EXPECT_KEY_UNTOUCHED_SINCE", value_name = "OFFSET", value_parser = parse_u64)]
    expect_key_untouched_since: Option<u64>,
    /// Append only if this lock is held with this fencing token, such as "reports:$QUORATE_FENCE" under `quorate lock`
    #[arg(long, env = "QUORATE_EXPECT_HELD", value_name = "LOCK:TOKEN", value_parser = parse_held)]
    expect_held: Option<(String, u64)>,
    /// The store of the lock in --expect-held
    #[arg(long, env = "QUORATE_STORE", value_name = "STORE", default_value = STORE_DEFAULT, value_parser = crate::global::parse_store)]
    store: String,
    #[command(flatten)]
    target: Target,
}

/// Parses `LOCK:TOKEN`. The name of a lock may contain colons.
fn parse_held(text: &str) -> Result<(String, u64), String> {
    let parsed = text.rsplit_once(':').and_then(|(lock, token)| Some((lock, token.parse().ok()?)));
    let (lock, token) = parsed.ok_or("write it as LOCK:TOKEN; `quorate lock` puts the token into QUORATE_FENCE")?;
    check_id("lock name", lock).map_err(|illegal| illegal.to_string())?;
    Ok((lock.to_owned(), token))
}

fn parse_separator(text: &str) -> Result<String, String> {
    match text {
        "\\t" => Ok("\t".into()),
        _ if text.is_empty() || text.contains('\n') => {
            Err("give one or more characters of a line, such as : or \\t".into())
        }
        _ => Ok(text.into()),
    }
}

fn parse_u64(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "give a non-negative integer, such as 17".into())
}

/// The source of the values to append.
enum Values {
    One(OsString),
    /// One value per line of stdin.
    Stdin,
}

impl AppendArgs {
    /// Takes the value to append from the positional argument, the argument after `--`, or `--value`.
    fn values(&mut self) -> Result<Values, CliError> {
        // An argument overrides the environment, but two values on the command line conflict.
        let is_from_arguments = |text: &OsString| std::env::var_os("QUORATE_VALUE").as_ref() != Some(text);
        let has_value_flag = self.text.as_ref().is_some_and(is_from_arguments);
        let value_count =
            usize::from(self.value.is_some()) + usize::from(self.literal.is_some()) + usize::from(has_value_flag);
        match (self.value.take(), self.literal.take().or(self.text.take())) {
            _ if self.tombstone && value_count > 0 => {
                Err(CliError::new(Exit::Usage, "a tombstone has no value", "give only its key: --tombstone --key KEY"))
            }
            _ if self.tombstone => Ok(Values::One(OsString::new())),
            _ if value_count > 1 => {
                let what =
                    "more than one value was given (VALUE, a value after -- and --value are three ways to give it)";
                Err(CliError::new(
                    Exit::Usage,
                    what,
                    "give one value; to append several, write each on a line: `quorate append - < FILE`",
                ))
            }
            (Some(value), _) if value == "-" => Ok(Values::Stdin),
            (Some(value), _) | (None, Some(value)) => Ok(Values::One(value)),
            (None, None) => {
                Err(CliError::new(Exit::Usage, "no value was given", "give a value, or - to read values from stdin"))
            }
        }
    }
}

impl AppendArgs {
    /// Returns the preconditions given by the `--expect-*` flags.
    fn preconditions(&self) -> Vec<Expect> {
        let stream = || self.stream.clone();
        let next_in = self.expect_stream_next.map(|number| Expect::NextIn { stream: stream(), number });
        let untouched = self.expect_key_untouched_since;
        let untouched = untouched.map(|since| Expect::Untouched { stream: stream(), key: self.key.clone(), since });
        let held =
            self.expect_held.clone().map(|(lock, token)| Expect::Held { store: self.store.clone(), lock, token });
        self.expect_next.map(Expect::Next).into_iter().chain(next_in).chain(untouched).chain(held).collect()
    }
}

/// Appends the values and prints their offsets.
pub fn run(global: &Global, args: AppendArgs, ui: &Ui) -> Result<(), CliError> {
    crate::online::run(global, append(global, args, ui))
}

async fn append(global: &Global, mut args: AppendArgs, ui: &Ui) -> Result<(), CliError> {
    let values = args.values()?;
    if matches!(values, Values::Stdin) && !args.preconditions().is_empty() {
        let what = "--expect-next and similar flags apply to a single value, but - reads one value per line";
        return Err(CliError::new(Exit::Usage, what, "append the value with --value"));
    }
    if args.expect_key_untouched_since.is_some() && args.key.is_empty() {
        let what = "--expect-key-untouched-since requires a key";
        return Err(CliError::new(Exit::Usage, what, "give it with --key"));
    }
    if args.key_separator.is_some() && !matches!(values, Values::Stdin) {
        let what = "--key-separator splits the lines of stdin, but a single value was given";
        return Err(CliError::new(Exit::Usage, what, "give its key with --key, or read lines with -"));
    }
    if args.key_separator.is_some() && !args.key.is_empty() {
        let what = "--key-separator takes the keys from the lines, but --key or QUORATE_KEY gives one too";
        return Err(CliError::new(Exit::Usage, what, "use only one of them"));
    }
    if let Some(id) = &args.id {
        check_id("id", id)
            .map_err(|e| CliError::new(Exit::Usage, e.to_string(), "nothing was appended; correct it"))?;
    }
    let record = Record {
        stream: args.stream.clone(),
        key: args.key.clone(),
        kind: args.r#type.clone(),
        headers: args.header.clone(),
        correlation: args.correlation.clone(),
        ..Record::default()
    };
    if args.tombstone && record.effective_key().is_none() {
        return Err(CliError::new(Exit::Usage, "--tombstone requires a key", "give it with --key"));
    }
    let record = if args.tombstone { record.into_tombstone() } else { record };
    record.check(0).map_err(|e| CliError::new(Exit::Usage, e.to_string(), "nothing was appended; correct it"))?;
    let client = find::client(global, AgentTarget::Any)?;
    let mut format = LineFormat { template: record, key_separator: args.key_separator.clone() };
    match args.target.resolve(&client, ui).await.map_err(|error| error.outcome(Outcome::NotApplied))? {
        Logs::One(log) => {
            let (target, stream) = (args.target.clone(), Some(args.stream.clone()).filter(|it| it != STREAM_DEFAULT));
            checking_stream(&log, (&target, stream.as_deref()), ui, append_to_log(&log, args, values, format, ui))
                .await?;
        }
        Logs::Topic(shards) => match route(&shards, &args, &values, &mut format.template).await? {
            Some(shard) => append_to_log(&shard, args, values, format, ui).await?,
            None => topic::append(shards.topic(), format, args.id.as_deref(), ui).await?,
        },
    }
    client.close().await;
    Ok(())
}

async fn append_to_log(
    client: &Client,
    args: AppendArgs,
    values: Values,
    format: LineFormat,
    ui: &Ui,
) -> Result<(), CliError> {
    let origin = Origin { shard: client.shard_number(), is_in_topic: args.target.topic.is_some(), line: None };
    ui.set_shard(origin.shard);
    match values {
        Values::Stdin => lines::append(client, origin, format, args.batch as usize, args.id.as_deref(), ui).await?,
        Values::One(value) => {
            let records = [Record { value: value.into_encoded_bytes().into(), ..format.template }];
            let preconditions = args.preconditions();
            let repeat = if args.id.is_some() { Repeat::Safe } else { Repeat::APPEND };
            let once = args.id.map(|id| Idempotency::Id { id, is_brief: false });
            let acked = if once.is_none() && preconditions.is_empty() {
                client.append_deduplicated(&records, client.timeout()).await
            } else {
                client.append_on(AppendOptions::new(once, preconditions), &records).await
            };
            let acked = acked.map_err(|e| find::request_error(e, repeat))?;
            if acked.deduped {
                ui.warn("skipped", "an append with this id is already in the log; nothing was appended");
            }
            show(&acked, origin, ui)?;
        }
    }
    Ok(())
}

/// The command that finds the shard of a key, wherever Kafka's producers have put it.
pub(crate) const TOMBSTONE_HINT: &str = "delete each key with `quorate append --topic TOPIC --key KEY --tombstone`";

/// Like [`choose_shard`], but a tombstone goes to the shard that holds its key, which may change `record`.
async fn route(
    shards: &Shards,
    args: &AppendArgs,
    values: &Values,
    record: &mut Record,
) -> Result<Option<Client>, CliError> {
    if matches!(values, Values::One(value) if value.is_empty()) && shards.only().is_none() {
        let rerouted = shards.topic().route_tombstone(record, args.id.as_deref()).await;
        if let Some((index, tombstone)) =
            rerouted.map_err(|error| find::error(error, false).outcome(Outcome::NotApplied))?
        {
            *record = tombstone;
            return Ok(Some(shards.topic().shards()[index].clone()));
        }
    }
    let has_tombstones = matches!(values, Values::Stdin) && record.effective_value().is_none();
    if has_tombstones
        && shards.only().is_none()
        && shards.topic().has_kafka_keys().await.map_err(find::idempotent_error)?
    {
        let what = "Kafka's producers have written this topic, so tombstones from stdin could miss their keys";
        return Err(CliError::new(Exit::Refused, what, TOMBSTONE_HINT).outcome(Outcome::NotApplied));
    }
    choose_shard(shards, args, values)
}

/// Returns the shard that gets all records, or `None` if the lines of stdin go to several shards.
fn choose_shard(shards: &Shards, args: &AppendArgs, values: &Values) -> Result<Option<Client>, CliError> {
    let topic = shards.topic();
    if !args.key.is_empty() {
        let of_key = topic.of_key(&args.key);
        if let Some(other) = shards.only().filter(|only| only.shard_number() != of_key.shard_number()) {
            let (key, own, other) = (shown(&args.key), of_key.shard_number(), other.shard_number());
            let what = format!("the key {key} belongs to shard {own}, not to shard {other}");
            return Err(CliError::new(Exit::Usage, what, "omit --shard: the key selects the shard"));
        }
        return Ok(Some(of_key.clone()));
    }
    if let Some(only) = shards.only() {
        return Ok(Some(only.clone()));
    }
    let refuse = |what: &str| {
        let what = format!("{what}, and the topic {} has {} shards", topic.name(), topic.shards().len());
        Err(CliError::new(Exit::Usage, what, "choose one shard with --key KEY or --shard N"))
    };
    let record = Record { headers: args.header.clone(), ..Record::default() };
    match (values, &args.id) {
        _ if !args.preconditions().is_empty() => refuse("a condition holds within one shard"),
        (Values::One(_), _) if record.has_kafka_key() => Ok(record.effective_key().map(|it| topic.of_key(it).clone())),
        (Values::One(_), Some(id)) => Ok(Some(topic.of_id(id).clone())),
        (Values::One(_), None) => Ok(Some(topic.next_shard().clone())),
        (Values::Stdin, _) if args.batch > 1 => refuse("--batch is atomic within one shard"),
        (Values::Stdin, _) => Ok(None),
    }
}

/// Prints the offsets of a committed append. A closed pipe is not an error. Any other output failure is an error, but
/// its message must not suggest that the append failed.
fn show(acked: &Appended, origin: Origin, ui: &Ui) -> Result<(), CliError> {
    match print_offsets(acked, origin, ui).and_then(|()| ui.flush()) {
        Err(error) if error.exit == Exit::Ok => Ok(()),
        Err(error) => Err(CliError {
            exit: Exit::Unknown,
            message: format!(
                "the record was appended at offset {}, but the offset could not be printed: {}",
                acked.first, error.message
            ),
            hint: "do not append it again".into(),
            outcome: Outcome::Unknown,
            ..error
        }),
        Ok(()) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(value: &[&str], literal: &[&str], text: &[&str]) -> AppendArgs {
        let one = |input: &[&str]| input.first().map(OsString::from);
        AppendArgs {
            tombstone: false,
            value: one(value),
            literal: one(literal),
            text: one(text),
            stream: String::new(),
            key: String::new(),
            key_separator: None,
            r#type: String::new(),
            header: Vec::new(),
            correlation: String::new(),
            batch: 1,
            id: None,
            expect_next: None,
            expect_stream_next: None,
            expect_key_untouched_since: None,
            expect_held: None,
            store: String::new(),
            target: Target::default(),
        }
    }

    #[test]
    fn hyphen_means_stdin_only_as_positional_value() {
        assert!(matches!(args(&["-"], &[], &[]).values(), Ok(Values::Stdin)));
        for mut input in [args(&[], &["-"], &[]), args(&[], &[], &["-"])] {
            assert!(matches!(input.values(), Ok(Values::One(value)) if value == "-"));
        }
        for mut input in [args(&["a"], &["b"], &[]), args(&["a"], &[], &["b"]), args(&[], &["a"], &["b"])] {
            assert_eq!(input.values().err().map(|e| e.exit), Some(Exit::Usage));
        }
    }
}
