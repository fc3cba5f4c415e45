//! `quorate drain NAME [--undo]`: moves work away from an agent, so that it can be stopped without an interruption.
//!
//! It does not stop the agent. `--undo` waits until the agent serves again.

mod serving;

use super::Global;
use super::find::{self, AgentTarget};
use super::operate::{operate, tolerance};
use super::output::{CliError, Exit, Outcome, Ui};
use clap::Args;
use quorate_client::client::{Operated, Verb};
use quorate_gateway::json::shard_health;
use quorate_protocol::limits::printable;
use quorate_protocol::quorum;
use quorate_protocol::topics::ShardInfo;
use serde::Serialize;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Arguments of `quorate drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// The name of the agent
    #[arg(value_name = "NAME", value_parser = super::name)]
    name: String,
    /// End the drain, and wait until the agent serves clients again; exits with 124 if --timeout expires first. Also
    /// cancels a `remove` or `leave` that still waits for replicas to move
    #[arg(long, env = "QUORATE_UNDO", value_parser = super::switch())]
    undo: bool,
    /// If draining is not safe yet, wait until it is, up to --timeout
    #[arg(long, env = "QUORATE_WHEN_SAFE", conflicts_with = "undo", value_parser = super::switch())]
    when_safe: bool,
}

/// Retry interval of `--when-safe`.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest timeout for a retry. With only the rest of `--timeout`, the last one could end with an unknown outcome.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(2);

#[derive(Serialize)]
struct DrainObject<'a> {
    v: u32,
    name: &'a str,
    draining: bool,
    changed: bool,
    raft: &'a str,
    heir: Option<&'a str>,
    voters: &'a [String],
    tolerates: u32,
    ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<HeldShards>,
}

/// The shards of which the drained agent holds replicas.
#[derive(Clone, Copy, Serialize)]
struct HeldShards {
    held: usize,
    /// The fewest further failures that one of them tolerates while all drained agents are stopped.
    tolerates: usize,
}

impl HeldShards {
    /// Returns `None` if the agent `name` holds no replica, or if that cannot be found out.
    async fn of(global: &Global, name: &str) -> Option<Self> {
        let client = find::client(global, AgentTarget::Any).ok()?;
        let shards = shard_health::fetch(&client, global.timeout).await;
        let topics = shards.map(|shards| shards.topics).unwrap_or_default();
        let status = if topics.is_empty() { None } else { client.status().await.ok() };
        client.close().await;
        let draining = status?.draining;
        let margin = |shard: &ShardInfo| {
            let is_out = |voter: &&String| *voter == name || draining.contains(voter) || shard.impaired.contains(voter);
            let working: Vec<String> = shard.voters.iter().filter(|voter| !is_out(voter)).cloned().collect();
            quorum::tolerated(shard.voters.len(), &working, &shard.broken_links).unwrap_or(0) as usize
        };
        let held = topics.iter().flat_map(|topic| &topic.shards).filter(|shard| shard_health::holds(shard, name));
        Some(Self { held: held.clone().count(), tolerates: held.map(margin).min()? })
    }

    fn line(self, name: &str) -> String {
        let plural = |n: usize, what: &str| format!("{n} {what}{}", if n == 1 { "" } else { "s" });
        let (held, tolerates) = (plural(self.held, "shard"), plural(self.tolerates, "failure"));
        format!("{} keeps its replicas of {held}; without it, the weakest tolerates {tolerates}", printable(name))
    }
}

/// Requests a drain, or its undo, and waits for it to complete.
pub(crate) async fn run(global: &Global, args: &DrainArgs, ui: &Ui) -> Result<(), CliError> {
    let verb = if args.undo { Verb::Undrain } else { Verb::Drain };
    let deadline = Instant::now() + global.timeout;
    let mut done = if args.when_safe {
        when_safe(global, ui, &args.name).await?
    } else {
        operate(global, ui, &args.name, verb, &[]).await?
    };
    if args.undo {
        serving::wait(global, ui, &mut done, deadline).await?;
    }
    let shards = if args.undo { None } else { HeldShards::of(global, &done.name).await };
    if ui.is_json() {
        return ui.json(&DrainObject {
            v: 1,
            name: &done.name,
            draining: !args.undo,
            changed: done.changed,
            raft: &done.raft,
            heir: done.heir.as_deref(),
            voters: &done.voters,
            tolerates: done.tolerates,
            ms: done.ms,
            shards,
        });
    }
    for line in report_lines(&done, args.undo).into_iter().chain(shards.map(|shards| shards.line(&done.name))) {
        ui.line(&line)?;
    }
    if !args.undo && !done.present {
        ui.note("the agent does not answer; it is drained when it runs again");
    }
    Ok(())
}

/// Returns whether a retry may succeed. Permanent errors, such as an unknown name or missing authorization, end the
/// wait.
fn is_retryable(exit: Exit) -> bool {
    matches!(
        exit,
        Exit::Refused | Exit::NoQuorum | Exit::Unknown | Exit::Unreachable | Exit::WaitTimeout | Exit::Conflict
    )
}

/// Retries the drain until it is safe or the timeout expires. The request is idempotent.
async fn when_safe(global: &Global, ui: &Ui, name: &str) -> Result<Operated, CliError> {
    let deadline = Instant::now() + global.timeout;
    let mut last_message = String::new();
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let options = Global { timeout: remaining.max(ATTEMPT_TIMEOUT_MIN.min(global.timeout)), ..global.clone() };
        let error = match operate(&options, ui, name, Verb::Drain, &[]).await {
            Ok(done) => return Ok(done),
            Err(error) if !is_retryable(error.exit) => return Err(error),
            Err(error) => error,
        };
        if Instant::now() + RETRY_INTERVAL >= deadline {
            if error.exit == Exit::Unknown {
                return Err(error);
            }
            let what = format!("draining {} did not become safe in time ({})", printable(name), error.message);
            return Err(CliError::new(Exit::WaitTimeout, what, error.hint).outcome(Outcome::NotApplied));
        }
        if last_message != error.message {
            ui.note(&format!("waiting: {}", error.message));
            last_message = error.message;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn report_lines(done: &Operated, undo: bool) -> Vec<String> {
    let name = printable(&done.name);
    let successor = done.heir.as_deref().map(|successor| format!("{} votes in its place", printable(successor)));
    let first = match (undo, done.changed) {
        (true, false) => return vec![format!("{name} is not drained; {}", tolerance(done.tolerates))],
        (true, true) => return vec![format!("{name} serves again; {}", tolerance(done.tolerates))],
        (false, true) => format!("{name} drained in {} ms", done.ms),
        (false, false) => format!("{name} is drained already"),
    };
    let undo = format!(
        "{}: run `quorate drain --undo {name}` when the work on its machine is finished",
        tolerance(done.tolerates)
    );
    [format!("{first}; {undo}")].into_iter().chain(successor).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A script that loops over agent names must fail on a mistyped one instead of waiting.
    #[test]
    fn when_safe_retries_only_transient_errors() {
        for exit in [Exit::Refused, Exit::NoQuorum, Exit::Unreachable] {
            assert!(is_retryable(exit));
        }
        for exit in [Exit::NotFound, Exit::NotAuthorised, Exit::Usage, Exit::Error] {
            assert!(!is_retryable(exit));
        }
    }

    #[test]
    fn drain_output_reports_remaining_fault_tolerance() {
        let done = Operated { name: "h3".into(), changed: true, ms: 310, ..Operated::default() };
        let expected = "h3 drained in 310 ms; the cluster tolerates 0 failures now: run `quorate drain --undo h3` when the work on its machine is finished";
        assert_eq!(report_lines(&done, false), [expected]);
        let with_successor = Operated { heir: Some("h4".into()), tolerates: 1, ..done.clone() };
        assert_eq!(report_lines(&with_successor, false)[1], "h4 votes in its place");
        assert!(report_lines(&with_successor, false)[0].contains("tolerates 1 failure now"));
        assert_eq!(report_lines(&done, true), ["h3 serves again; the cluster tolerates 0 failures now"]);
        let again = Operated { changed: false, ..done };
        assert!(report_lines(&again, false)[0].starts_with("h3 is drained already; "));
        assert!(report_lines(&again, true)[0].starts_with("h3 is not drained; "));
    }
}
