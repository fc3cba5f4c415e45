//! `quorate log keep`: shows or sets the retention policy of the log.

use super::deletion::{self, Deletion, DeletionObject};
use super::find;
use super::limit_sources::LimitSources;
use super::output::{CliError, Exit, Outcome, Ui, bytes, thousands};
use super::shards::{Shards, of_shard};
use super::table::cell;
use super::target::{Logs, Target};
use super::{Global, confirm, left_out};
use bytesize::ByteSize;
use clap::Args;
use quorate_client::client::{Client, ClientError};
use quorate_gateway::json::pins::{self, Pin};
use quorate_protocol::api::{Policy, RetentionRequest, RetentionStatus};
use quorate_protocol::compaction;
use quorate_protocol::hints;
use serde::Serialize;
use std::time::Duration;

/// The smallest `--bytes` that needs no unit. A smaller number is probably a size whose unit was forgotten.
const PLAIN_BYTES_MIN: u64 = 65_536;

/// The error for a limit of zero. It is reported while parsing, before the other flags are known.
const KEEPS_NOTHING: &str =
    "that keeps nothing; give `quorate log trim --before end` for that, with the same --topic or --shard if any";

/// Arguments of `quorate log keep`.
#[derive(Debug, Args)]
pub(crate) struct RetentionArgs {
    #[command(flatten)]
    sources: LimitSources,
    /// Delete records older than this, such as 30d
    #[arg(long, env = "QUORATE_AGE", value_name = "SPAN", value_parser = age, conflicts_with = "off")]
    age: Option<Duration>,
    /// Delete the oldest records when the log exceeds this size, such as 200GiB
    #[arg(long, env = "QUORATE_BYTES", value_name = "SIZE", value_parser = size, conflicts_with = "off")]
    bytes: Option<Size>,
    /// Delete the oldest records when the log exceeds this number of records
    #[arg(long, env = "QUORATE_RECORDS", value_name = "N", value_parser = clap::value_parser!(u64).range(1..),
        conflicts_with = "off")]
    records: Option<u64>,
    /// Remove all retention limits, so that no records are deleted
    #[arg(long, env = "QUORATE_OFF", value_parser = super::switch())]
    off: bool,
    /// Show what the policy would delete now, and change nothing
    #[arg(long, env = "QUORATE_DRY_RUN", value_parser = super::switch())]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

impl RetentionArgs {
    /// Returns the policy to set, or `None` if the command only shows the current one.
    fn policy(&self, ui: &Ui) -> Result<Option<Policy>, CliError> {
        if !self.sources.should_set_policy(self.yes || self.dry_run, ui) {
            return Ok(None);
        }
        let policy = Policy::new(self.age.map(micros), self.bytes.map(Size::checked).transpose()?, self.records);
        Ok((self.off || !policy.is_off()).then_some(policy))
    }
}

/// The value of `--bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Size {
    bytes: u64,
    has_unit: bool,
}

impl Size {
    fn checked(self) -> Result<u64, CliError> {
        let Self { bytes, has_unit } = self;
        if has_unit || bytes >= PLAIN_BYTES_MIN {
            return Ok(bytes);
        }
        let what = format!("--bytes {bytes} has no unit, and would keep only {bytes} bytes of the log");
        Err(CliError::new(Exit::Usage, what, format!("add one, such as {bytes}GiB, {bytes}MiB or {bytes}B")))
    }
}

pub(super) fn age(text: &str) -> Result<Duration, String> {
    match quorate_protocol::duration::parse(text) {
        Ok(Duration::ZERO) => Err(KEEPS_NOTHING.into()),
        other => other.map_err(|error| error.to_string()),
    }
}

pub(super) fn micros(age: Duration) -> u64 {
    u64::try_from(age.as_micros()).unwrap_or(u64::MAX)
}

fn size(text: &str) -> Result<Size, String> {
    match text.parse::<ByteSize>() {
        Ok(ByteSize(0)) => Err(KEEPS_NOTHING.into()),
        Ok(size) => Ok(Size { bytes: size.as_u64(), has_unit: text.contains(|c: char| c.is_ascii_alphabetic()) }),
        Err(_) => Err("a size is a number with a unit, such as 500MB, 200GiB or 2TiB".into()),
    }
}

#[derive(Serialize)]
struct RetentionObject {
    v: u32,
    #[serde(flatten)]
    retention: Retention,
}

/// The policy and the bounds of one log.
#[derive(Serialize)]
struct Retention {
    #[serde(skip)]
    policy: Policy,
    /// The text form of `would_delete`.
    #[serde(skip)]
    excess: String,
    age_s: Option<u64>,
    bytes: Option<u64>,
    records: Option<u64>,
    first: u64,
    next: u64,
    pins: Option<Vec<Pin>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    would_delete: Option<DeletionObject>,
}

impl Retention {
    async fn read(client: &Client, policy: Policy, log: &RetentionStatus, excess: Option<Excess>) -> Self {
        let (Policy { age_us, bytes, records, .. }, RetentionStatus { first, next, .. }) = (policy, log);
        let describe = |excess: &Excess| hints::for_shard(&excess.to_string(), client.shard_number());
        Self {
            policy,
            excess: excess.as_ref().map(describe).unwrap_or_default(),
            age_s: age_us.map(|us| us / 1_000_000),
            bytes,
            records,
            first: *first,
            next: *next,
            pins: read_pins(client).await,
            would_delete: excess.map(|excess| excess.deletion.object()),
        }
    }
}

/// Shows, previews or sets the retention policy.
pub(super) async fn run(global: &Global, args: &RetentionArgs, ui: &Ui) -> Result<(), CliError> {
    let policy = args.policy(ui)?;
    let keep = async |logs| match logs {
        Logs::One(client) => {
            keep_log(&client, policy, args, ui).await?;
            if args.target.is_default() {
                let next = "each has its own: `quorate log keep --topic NAME`";
                left_out::warn_of_topics(&client, "the policy does not apply to", next, ui).await;
            }
            Ok(())
        }
        Logs::Topic(shards) => keep_shards(&shards, policy, args, ui).await,
    };
    args.target.run(global, ui, keep).await
}

async fn keep_log(client: &Client, policy: Option<Policy>, args: &RetentionArgs, ui: &Ui) -> Result<(), CliError> {
    let retention = match policy {
        Some(policy) if args.dry_run => dry_run(client, policy).await?,
        Some(policy) if !policy.is_off() => {
            let plan = Plan::read(client, policy, confirm::would_prompt(args.yes)).await?;
            if let Some(excess) = &plan.excess {
                let (of_shard, beyond) = (of_shard(client), describe_limits(policy).join(" or "));
                let what = format!("from now on every agent permanently deletes records{of_shard} beyond {beyond}");
                confirm::deletion(&format!("{what}; {excess}"), args.yes, ui)?;
            }
            plan.execute(ui).await?
        }
        policy => show_or_remove(client, policy, ui).await?,
    };
    if ui.is_json() {
        return ui.json(&RetentionObject { v: 1, retention });
    }
    let Retention { policy, excess, first, next, pins, would_delete, .. } = retention;
    if would_delete.is_some() {
        ui.line(&format!("would keep {}", limits(policy)))?;
        return ui.line(&format!("would delete {excess}"));
    }
    ui.line(&format!("keeps     {}", limits(policy)))?;
    ui.line(&format!("records   {}, from offset {first} to before {next}", thousands(next.saturating_sub(first))))?;
    super::pins::rows(&pins.unwrap_or_default()).try_for_each(|row| ui.line(&ui.with_shard(&row)))
}

async fn keep_shards(shards: &Shards, policy: Option<Policy>, args: &RetentionArgs, ui: &Ui) -> Result<(), CliError> {
    let results = match policy {
        Some(policy) if args.dry_run => {
            let previews = shards.each(async |shard| dry_run(shard, policy).await).await;
            let cells = |row: &Retention| [limits(row.policy), row.excess.clone()];
            return previews.print_each(["WOULD-KEEP", "WOULD-DELETE"], cells, ui);
        }
        Some(policy) if !policy.is_off() => {
            let will_prompt = confirm::would_prompt(args.yes);
            let plans = shards.each(async |shard| Plan::read(shard, policy, will_prompt).await).await;
            if plans.iter().next().is_some() {
                let (topic, beyond) = (shards.topic().name(), describe_limits(policy).join(" or "));
                let what = format!(
                    "from now on each of these shards of {topic} permanently deletes its records beyond {beyond}"
                );
                confirm::deletion_with_details(&plans.details(|plan| plan.excess.clone()), &what, args.yes, ui)?;
            }
            plans.then(async |_, plan| plan.execute(ui).await).await
        }
        policy => shards.each(async |shard| show_or_remove(shard, policy, ui).await).await,
    };
    let cells = |Retention { policy, first, next, pins, .. }: &Retention| {
        let pins = cell(pins.as_ref().map(Vec::len));
        [limits(*policy), thousands(next.saturating_sub(*first)), first.to_string(), next.to_string(), pins]
    };
    results.print_each(["KEEPS", "RECORDS", "FIRST", "NEXT", "PINS"], cells, ui)
}

async fn read_pins(client: &Client) -> Option<Vec<Pin>> {
    pins::read_within(client, client.timeout() / 2).await
}

/// Shows the policy, or replaces it with `unlimited`, which deletes nothing and so needs no confirmation.
async fn show_or_remove(client: &Client, unlimited: Option<Policy>, ui: &Ui) -> Result<Retention, CliError> {
    let request = unlimited.map_or(RetentionRequest::Show, RetentionRequest::Keep);
    let log = client.keep(request).await.map_err(find::idempotent_error);
    let log = if unlimited.is_some() { ui.record_write(log)? } else { log? };
    Ok(Retention::read(client, log.policy, &log, None).await)
}

async fn dry_run(client: &Client, policy: Policy) -> Result<Retention, CliError> {
    let failed = |error| find::error(error, false);
    let (client, log) = deletion::inspect(client).await.map_err(failed)?;
    let by_age = first_by_age(&client, &log, policy).await.map_err(failed)?;
    let excess = Excess::read(&client, &log, policy, by_age).await.map_err(failed)?;
    Ok(Retention::read(&client, policy, &log, Some(excess)).await)
}

/// A new policy for one log, before it is requested.
struct Plan {
    /// A client that is bound to the inspected log.
    client: Client,
    policy: Policy,
    /// Whether the age limit is shorter than the current one.
    is_shorter: bool,
    first_unexpired: u64,
    /// For the prompt, if there is one: a clause about the records that the policy deletes at once.
    excess: Option<String>,
}

impl Plan {
    async fn read(client: &Client, policy: Policy, will_prompt: bool) -> Result<Self, CliError> {
        let inspected = deletion::inspect(client).await;
        let (client, old) = inspected.map_err(|error| find::error(error, false).outcome(Outcome::NotApplied))?;
        let is_shorter = policy.age_us.is_some_and(|new| old.policy.age_us.is_none_or(|old| new < old));
        // Corrupt records must not prevent setting a policy, so a failed read only makes the prompt less precise.
        let by_age = if will_prompt || is_shorter { first_by_age(&client, &old, policy).await } else { Ok(old.first) };
        let first_unexpired = by_age.as_ref().map_or(old.first, |first| *first);
        let mut excess = None;
        if will_prompt {
            excess = Some(match async { Excess::read(&client, &old, policy, by_age?).await }.await {
                Ok(excess) => format!("that is now {excess}"),
                Err(error) => {
                    format!("that may be any number of its {} records ({error})", thousands(old.next - old.first))
                }
            });
        }
        Ok(Self { client, policy, is_shorter, first_unexpired, excess })
    }

    async fn execute(self, ui: &Ui) -> Result<Retention, CliError> {
        let Self { client, policy, is_shorter, first_unexpired, .. } = self;
        let mut log =
            ui.record_write(client.keep(RetentionRequest::Keep(policy)).await.map_err(find::idempotent_error))?;
        // Trim the records that the new age limit has expired. The leader would delete them only gradually, because it
        // rate-limits age-based deletion as a guard against a wrong clock. Trimming at once is safe here, because the
        // leader's clock and the local clock agree that these records have expired. If the trim fails, the policy
        // deletes the records later.
        let pins = if is_shorter { read_pins(&client).await.unwrap_or_default() } else { Vec::new() };
        let needed = log.held_by.iter().filter_map(|holder| holder.from).chain(pins.iter().map(|pin| pin.offset));
        let before = needed.fold(first_unexpired, u64::min);
        if is_shorter && before > log.first {
            log = client.keep(RetentionRequest::Trim { before }).await.unwrap_or(log);
        }
        Ok(Retention::read(&client, log.policy, &log, None).await)
    }
}

/// Returns the first offset that the age limit of `policy` retains.
async fn first_by_age(client: &Client, log: &RetentionStatus, policy: Policy) -> Result<u64, ClientError> {
    let Some(age_us) = policy.age_us.filter(|_| log.first < log.next) else { return Ok(log.first) };
    let now = deletion::earlier_clock(client).await?;
    deletion::offset_at(client, log, deletion::young_since(client, age_us, now).await?).await
}

/// The records that currently exceed a retention policy.
struct Excess {
    deletion: Deletion,
    /// Whether the byte limit determines how many records are deleted. If so, that number is an estimate.
    is_estimate: bool,
}

impl Excess {
    async fn read(client: &Client, log: &RetentionStatus, policy: Policy, by_age: u64) -> Result<Self, ClientError> {
        if client.is_compacted() && policy.bytes.or(policy.records).is_some() {
            return Err(ClientError::Failed(compaction::unsupported("limits on bytes or records")));
        }

        let exact = policy.records.map_or(0, |records| log.next.saturating_sub(records)).max(by_age);
        let by_bytes = match policy.bytes {
            Some(bytes) => deletion::offset_within(client, log, bytes).await?,
            None => 0,
        };
        Ok(Self { deletion: Deletion::read(client, log, exact.max(by_bytes)).await, is_estimate: by_bytes > exact })
    }
}

impl std::fmt::Display for Excess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let about = if self.is_estimate { "about " } else { "" };
        write!(f, "{about}{}{}", self.deletion, self.deletion.holders_clause())
    }
}

/// Describes what a log with `policy` keeps.
pub(super) fn limits(policy: Policy) -> String {
    if policy.is_off() { "all records".into() } else { format!("up to {}", describe_limits(policy).join(" or ")) }
}

pub(super) fn describe_limits(policy: Policy) -> Vec<String> {
    let age =
        policy.age_us.map(|us| format!("an age of {}", quorate_protocol::duration::written(Duration::from_micros(us))));
    let size = policy.bytes.map(bytes);
    let records = policy.records.map(|n| format!("{} records", thousands(n)));
    age.into_iter().chain(size).chain(records).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_parser_requires_unit_for_small_values() {
        let checked = |text| size(text).ok().and_then(|size| size.checked().ok());
        for (text, bytes) in [
            ("200GiB", 200 << 30),
            ("200 GiB", 200 << 30),
            ("1.5TiB", 3 << 39),
            ("500MB", 500_000_000),
            ("200B", 200),
            ("65536", 65_536),
        ] {
            assert_eq!(checked(text), Some(bytes), "{text}");
        }
        for text in ["", "0", "much", "-5GiB", "10XB", "200", "1.5", "65535"] {
            assert_eq!(checked(text), None, "{text}");
        }
    }
}
