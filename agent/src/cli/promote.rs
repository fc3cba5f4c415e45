//! `quorate promote NAME` and `quorate demote NAME`: pin an agent's role as voter or learner.
//!
//! The autopilot does not change a pinned role. `--undo` returns the decision to the autopilot.

use super::Global;
use super::operate::{operate, tolerance};
use super::output::{CliError, Ui};
use clap::Args;
use quorate_client::client::Verb;
use quorate_protocol::limits::printable;
use serde::Serialize;

/// Arguments of `quorate promote` and `quorate demote`.
#[derive(Debug, Args)]
pub(crate) struct RoleChangeArgs {
    /// The name of the agent
    #[arg(value_name = "NAME", value_parser = super::name)]
    name: String,
    /// Allow an even number of voters, although 4 voters, for example, tolerate no more failures than 3
    #[arg(long, env = "QUORATE_ALLOW_EVEN", value_parser = super::switch(), conflicts_with = "undo")]
    allow_even: bool,
    /// Unpin the role, so that the autopilot decides again whether the agent votes
    #[arg(long, env = "QUORATE_UNDO", value_parser = super::switch())]
    undo: bool,
}

#[derive(Serialize)]
struct RoleChangeObject<'a> {
    v: u32,
    name: &'a str,
    raft: &'a str,
    pinned: Option<&'a str>,
    changed: bool,
    heir: Option<&'a str>,
    voters: &'a [String],
    tolerates: u32,
    ms: u64,
}

/// Requests the role change and waits until it is committed.
pub(crate) async fn run(global: &Global, args: &RoleChangeArgs, is_promotion: bool, ui: &Ui) -> Result<(), CliError> {
    let (verb, pinned) = match (args.undo, is_promotion) {
        (true, _) => (Verb::Unpin, None),
        (false, true) => (Verb::Promote { allow_even: args.allow_even }, Some("voter")),
        (false, false) => (Verb::Demote { allow_even: args.allow_even }, Some("learner")),
    };
    let done = operate(global, ui, &args.name, verb, &[]).await?;
    if ui.is_json() {
        return ui.json(&RoleChangeObject {
            v: 1,
            name: &done.name,
            raft: &done.raft,
            pinned,
            changed: done.changed,
            heir: done.heir.as_deref(),
            voters: &done.voters,
            tolerates: done.tolerates,
            ms: done.ms,
        });
    }
    let name = printable(&done.name);
    let role = match done.raft.as_str() {
        "none" => "neither voter nor learner",
        raft => raft,
    };
    let now = if done.changed { "now" } else { "already" };
    let successor = done
        .heir
        .as_deref()
        .map(|successor| format!(", {} votes in its place", printable(successor)))
        .unwrap_or_default();
    let voters = done.voters.len();
    let tolerance = tolerance(done.tolerates);
    if args.undo {
        return ui.line(&format!("the autopilot decides {now} whether {name} votes; it is {role}"));
    }
    ui.line(&format!("{name} is {role} {now}{successor}; {voters} voters, {tolerance}"))?;
    let subcommand = if is_promotion { "promote" } else { "demote" };
    ui.note(&format!("the autopilot does not change this; `quorate {subcommand} --undo {name}` lets it decide again"));
    Ok(())
}
