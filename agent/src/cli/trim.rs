//! `quorate log trim`: a one-off deletion of all records before a position.

use super::deletion::{self, Deletion, DeletionObject};
use super::find;
use super::output::{CliError, Exit, Outcome, Ui, now, records, time};
use super::shards::{Shards, of_shard};
use super::target::{Logs, Target};
use super::{Global, confirm};
use clap::Args;
use quorate_client::client::{Client, ClientError, ReadLevel, RecordFilter, TailFrom, last};
use quorate_protocol::api::{Code, Effect, Failure, RetentionRequest, RetentionStatus, Start};
use quorate_protocol::hints;
use quorate_protocol::offsets::{self, LogPosition};
use serde::Serialize;

/// The furthest that a `--before` time may be in the future, in microseconds. The limit is large enough to allow for
/// clock skew, but small enough to catch a mistyped date.
const AHEAD_MAX_US: i64 = 3_600_000_000;

/// Arguments of `quorate log trim`.
#[derive(Debug, Args)]
pub(crate) struct TrimArgs {
    /// The first record to keep: an offset, -N for the last N records, or a time such as @-30d. With --topic, -N
    /// counts for each shard, and an offset needs --shard
    #[arg(long, env = "QUORATE_BEFORE", value_name = "PLACE", value_parser = position, allow_hyphen_values = true)]
    before: String,
    /// Show what would be deleted, and delete nothing
    #[arg(long, env = "QUORATE_DRY_RUN", value_parser = super::switch())]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Serialize)]
struct TrimObject {
    v: u32,
    first: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    would_delete: Option<DeletionObject>,
}

/// The result for one shard of a topic.
#[derive(Serialize)]
struct TrimRow {
    first: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    would_delete: Option<DeletionObject>,
    #[serde(skip)]
    description: String,
}

/// Validates `--before` and returns its text unparsed. A relative time such as `@-30d` must be parsed again later, once
/// the cluster's current time is known.
fn position(text: &str) -> Result<String, String> {
    parse(text, now()).map(|_| text.to_owned())
}

fn parse(text: &str, now: i64) -> Result<Start, String> {
    let position = offsets::parse(text, now).map_err(|error| error.to_string())?;
    match position.start {
        _ if position.until.is_some() => Err("give the first record to keep, not a range".into()),
        Start::Time(at) if at > now.saturating_add(AHEAD_MAX_US) => Err(format!(
            "{} is more than an hour in the future (it is {} now); correct the time, or delete all records with `--before end`",
            time(at, 0),
            time(now, 0)
        )),
        start => Ok(start),
    }
}

/// Trims the log, or previews the trim with `--dry-run`.
pub(super) async fn run(global: &Global, args: &TrimArgs, ui: &Ui) -> Result<(), CliError> {
    let trim = async |logs| match logs {
        Logs::One(client) => trim_log(&client, args, ui).await,
        Logs::Topic(shards) => trim_shards(&shards, args, ui).await,
    };
    args.target.run(global, ui, trim).await
}

/// The trim of one log, before it is requested.
struct Plan {
    /// A client that is bound to the inspected log.
    client: Client,
    first: u64,
    before: u64,
    deletion: Deletion,
}

impl Plan {
    async fn read(client: &Client, position: &str) -> Result<Self, CliError> {
        let (client, log) = deletion::inspect(client).await.map_err(read_error)?;
        let before = resolve(&client, &log, position).await?;
        let deletion = Deletion::read(&client, &log, before).await;
        Ok(Self { client, first: log.first, before, deletion })
    }

    /// A pin may move before the trim arrives, so even a trim that is blocked completely needs confirmation.
    fn needs_confirmation(&self) -> bool {
        !self.deletion.is_empty() || self.deletion.is_pinned()
    }

    fn describe(&self) -> String {
        let live =
            if self.client.is_compacted() { "; those that compaction has kept are current values of keys" } else { "" };
        format!("{}{live}{}", self.deletion, self.deletion.holders_clause())
    }

    /// Trims the log, and returns its new first offset.
    async fn execute(&self, ui: &Ui) -> Result<u64, CliError> {
        let trimmed = self.client.keep(RetentionRequest::Trim { before: self.before }).await;
        ui.record_write(trimmed.map(|log| log.first).map_err(|error| match error {
            // A trim that stops at a pin has its own exit code.
            ClientError::Failed(Failure { code: Code::Conflict, effect, what, hint }) => {
                let outcome = if effect == Effect::Unknown { Outcome::Unknown } else { Outcome::NotApplied };
                CliError::new(Exit::Conflict, what, hint).outcome(outcome)
            }
            error => find::idempotent_error(error),
        }))
    }

    fn warn_unread(&self, ui: &Ui) {
        let of_shard = of_shard(&self.client);
        for holder in self.deletion.holders() {
            ui.warn("unread_deleted", &format!("records{of_shard} that {holder} has not read were deleted"));
        }
    }
}

async fn trim_log(client: &Client, args: &TrimArgs, ui: &Ui) -> Result<(), CliError> {
    let plan = Plan::read(client, &args.before).await?;
    let deletion = &plan.deletion;
    if args.dry_run {
        if ui.is_json() {
            return ui.json(&TrimObject { v: 1, first: plan.first, would_delete: Some(deletion.object()) });
        }
        return ui.line(&ui.with_shard(&format!("would delete {}", plan.describe())));
    }
    if plan.needs_confirmation() {
        let of_shard = of_shard(client);
        let what = format!("this permanently deletes {deletion}{of_shard} on every agent{}", deletion.holders_clause());
        confirm::deletion(&what, args.yes, ui)?;
    }
    let first = plan.execute(ui).await?;
    if !deletion.is_empty() && !deletion.is_pinned() {
        ui.note(&format!("deleted {deletion}"));
    }
    plan.warn_unread(ui);
    if ui.is_json() {
        return ui.json(&TrimObject { v: 1, first, would_delete: None });
    }
    ui.line(&format!("the first available offset is now {first}"))
}

async fn trim_shards(shards: &Shards, args: &TrimArgs, ui: &Ui) -> Result<(), CliError> {
    if let Ok(start) = parse(&args.before, now()) {
        shards.check_position(LogPosition { start, until: None })?;
    }
    let plans = shards.each(async |shard| Plan::read(shard, &args.before).await).await;
    let cells = |row: &TrimRow| [row.first.to_string(), row.description.clone()];
    if args.dry_run {
        let preview = async |shard: &Client, plan: Plan| {
            let description = hints::for_shard(&plan.describe(), shard.shard_number());
            Ok(TrimRow { first: plan.first, deleted: None, would_delete: Some(plan.deletion.object()), description })
        };
        return plans.then(preview).await.print_each(["FIRST", "WOULD-DELETE"], cells, ui);
    }
    if plans.iter().any(|(_, plan)| plan.needs_confirmation()) {
        let total = records(plans.iter().map(|(_, plan)| plan.deletion.records()).sum());
        let what = format!("this permanently deletes {total} of the topic {} on every agent", shards.topic().name());
        confirm::deletion_with_details(&plans.details(|plan| Some(plan.describe())), &what, args.yes, ui)?;
    }
    let execute = async |_: &Client, plan: Plan| {
        let first = plan.execute(ui).await?;
        plan.warn_unread(ui);
        let deleted = first.saturating_sub(plan.first);
        Ok(TrimRow { first, deleted: Some(deleted), would_delete: None, description: records(deleted) })
    };
    plans.then(execute).await.print_each(["FIRST", "DELETED"], cells, ui)
}

/// Resolves `--before` to the offset of the first record to keep.
async fn resolve(client: &Client, log: &RetentionStatus, text: &str) -> Result<u64, CliError> {
    let usage = |why| CliError::new(Exit::Usage, why, "").outcome(Outcome::NotApplied);
    let mut start = parse(text, now()).map_err(usage)?;
    if matches!(start, Start::Time(_)) {
        start = parse(text, deletion::earlier_clock(client).await.map_err(read_error)?).map_err(usage)?;
    }
    let before = match start {
        Start::Offset(offset) => offset,
        Start::First => log.first,
        Start::End => log.next,
        Start::AfterFirst(more) => log.first.saturating_add(more),
        Start::BeforeEnd(back) if client.is_compacted() => {
            let from = TailFrom { read: ReadLevel::Linear, ..TailFrom::default() };
            let kept = last::offset_range(client, (&from, &RecordFilter::default()), back).await.map_err(read_error)?;
            deletion::end_before(client, log, kept.from.min(log.next)).await.map_err(read_error)?
        }
        Start::BeforeEnd(back) => log.next.saturating_sub(back),
        Start::Time(at) => deletion::offset_at(client, log, at).await.map_err(read_error)?,
    };
    if before > log.next {
        let what = format!("offset {before} does not exist yet; the next record gets {}", log.next);
        return Err(CliError::new(Exit::NotFound, what, "give an offset up to that").outcome(Outcome::NotApplied));
    }
    Ok(before)
}

/// Converts the error of a read that is made before the trim request, when nothing has been changed yet.
fn read_error(error: ClientError) -> CliError {
    find::error(error, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trim_rejects_ranges_and_times_over_an_hour_ahead() {
        assert!(parse("5:7", 0).unwrap_err().contains("not a range"));
        assert_eq!(parse("-5", 0), Ok(Start::BeforeEnd(5)));
        assert_eq!(parse("@1970-01-01T01:00:00Z", 0), Ok(Start::Time(AHEAD_MAX_US)));
        assert!(parse("@1970-01-01T01:00:01Z", 0).unwrap_err().contains("--before end"));
    }
}
