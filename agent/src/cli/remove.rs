//! `quorate remove NAME [--replace-with NAME]`: permanently removes an agent, whether it is running or dead.
//!
//! The agent's data directory is left untouched, so that the operator can inspect it.

use super::Global;
use super::departure::{Departed, depart, join_flags};
use super::operate::{operate, tolerance};
use super::output::{CliError, Ui};
use clap::Args;
use quorate_client::client::Verb;
use quorate_protocol::limits::printable;
use serde::Serialize;

/// Arguments of `quorate remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// The name of the agent
    #[arg(value_name = "NAME", value_parser = super::name)]
    name: String,
    /// A learner that replaces the removed agent as a voter. Once the learner has caught up, one membership change both
    /// removes the agent and promotes the learner
    #[arg(long, env = "QUORATE_REPLACE_WITH", value_name = "NAME", value_parser = super::name)]
    replace_with: Option<String>,
}

#[derive(Serialize)]
struct RemoveObject<'a> {
    v: u32,
    name: &'a str,
    node: String,
    removed: bool,
    changed: bool,
    heir: Option<&'a str>,
    voters: &'a [String],
    tolerates: u32,
    ms: u64,
    certificate_revoked: bool,
}

/// Prints what the removal of the agent `name` means for its data directory and its certificate, and how it can rejoin.
pub(super) fn note_removal(name: &str, is_revoked: bool, ui: &Ui) {
    let (name, flags) = (printable(name), join_flags(is_revoked));
    let certificate = match is_revoked {
        true => "is revoked".into(),
        false => format!("stays valid, unless you run `quorate revoke {name}`"),
    };
    ui.note(&format!("this is final: the cluster refuses its old data directory; its certificate {certificate}"));
    ui.note(&format!(
        "to let {name} join again, stop it, move its data directory away (`mv DATA DATA.old`) and start it with {flags}: it joins as a new node, under the same name"
    ));
}

/// Requests the removal and waits until it is committed and the agent's replicas are replaced.
pub(crate) async fn run(global: &Global, args: &RemoveArgs, ui: &Ui) -> Result<(), CliError> {
    let verb = Verb::Remove { replace_with: args.replace_with.clone() };
    let others: Vec<&str> = args.replace_with.as_deref().into_iter().collect();
    let request = async |global: &Global| operate(global, ui, &args.name, verb, &others).await;
    let Departed { response: mut done, is_revoked, shards_tolerate } =
        depart(global, ui, Some(&args.name), request).await?;
    done.tolerates = shards_tolerate.map_or(done.tolerates, |shards| shards.min(done.tolerates));
    // If the removal request is a repeat, the response does not name the replacement voter. In that case, report the
    // `--replace-with` agent if it is now a voter.
    let successor = done
        .heir
        .as_deref()
        .or(args.replace_with.as_deref().filter(|successor| done.voters.iter().any(|v| v == successor)));
    let name = printable(&done.name);
    if ui.is_json() {
        ui.json(&RemoveObject {
            v: 1,
            name: &done.name,
            node: format!("{:016x}", done.node),
            removed: true,
            changed: done.changed,
            heir: successor,
            voters: &done.voters,
            tolerates: done.tolerates,
            ms: done.ms,
            certificate_revoked: is_revoked,
        })?;
    } else {
        let summary = if done.changed {
            format!("{name} removed in {} ms", done.ms)
        } else {
            format!("{name} is removed already")
        };
        let successor =
            successor.map(|successor| format!(", {} votes in its place", printable(successor))).unwrap_or_default();
        ui.line(&format!("{summary}{successor}; {}", tolerance(done.tolerates)))?;
    }
    note_removal(&done.name, is_revoked, ui);
    Ok(())
}
