//! `quorate remove NAME [--replace-with NAME]`: permanently removes an agent, whether it is running or dead.
//!
//! The agent's data directory is left untouched, so that the operator can inspect it.

use super::Global;
use super::find::{self, AgentTarget};
use super::operate::{operate, tolerance};
use super::output::{CliError, Ui};
use super::shard_health;
use crate::client::{Client, Verb};
use crate::limits::printable;
use crate::topics::{TopicInfo, TopicState};
use clap::Args;
use serde::Serialize;
use std::time::Duration;

/// The timeout for listing the topics after a removal. It is short, because the removed agent may be the one to ask.
const TOPICS_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `quorate remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// The name of the agent
    #[arg(value_name = "NAME", value_parser = super::name)]
    name: String,
    /// A learner that replaces the removed agent as a voter. Once the learner has caught up, one membership change both
    /// removes the agent and promotes the learner
    #[arg(long, env = "QUORATE_REPLACE_WITH", hide_env = true, value_name = "NAME", value_parser = super::name)]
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

/// Returns the hint on how to rejoin an agent whose data directory the cluster now rejects.
pub(super) fn rejoin_hint(name: &str) -> String {
    format!(
        "to let {name} join again, stop it, move its data directory away (`mv DATA DATA.old`) and start it with --join HOST:PORT: it joins as a new node, under the same name"
    )
}

/// Warns if the removed agent `name` held replicas of shards.
pub(super) async fn warn_about_replicas(client: &Client, name: &str, ui: &Ui) {
    let Ok(shards) = shard_health::fetch(client, TOPICS_TIMEOUT).await else { return };
    let was_holder = |topic: &&TopicInfo| topic.shards.iter().flat_map(|shard| &shard.target).any(|it| it == name);
    let live = shards.topics.iter().filter(|topic| topic.state != TopicState::Deleting);
    let topics: Vec<&str> = live.filter(was_holder).map(|topic| topic.name.as_str()).collect();
    if !topics.is_empty() {
        let what = format!("the replicas of {name} are not replaced, even if it joins again");
        let effect = format!("shards of these topics tolerate fewer failures: {}", topics.join(", "));
        ui.warn("replicas_lost", &format!("{what}, so {effect}; see `quorate doctor`"));
    }
}

/// Requests the removal and waits until it is committed.
pub(crate) async fn run(global: &Global, args: &RemoveArgs, ui: &Ui) -> Result<(), CliError> {
    let verb = Verb::Remove { replace_with: args.replace_with.clone() };
    let others: Vec<&str> = args.replace_with.as_deref().into_iter().collect();
    let done = operate(global, ui, &args.name, verb, &others).await?;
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
            certificate_revoked: false,
        })?;
    } else {
        let summary = if done.changed {
            format!("{name} removed in {} ms", done.ms)
        } else {
            format!("{name} is removed already")
        };
        let successor =
            successor.map(|successor| format!(", {} votes in its place", printable(successor))).unwrap_or_default();
        ui.line(&format!("{summary}{successor}; {}", tolerance(&done)))?;
    }
    if let Ok(client) = find::client(global, AgentTarget::Any) {
        warn_about_replicas(&client, &done.name, ui).await;
        client.close().await;
    }
    ui.note("this is final: the cluster refuses its old data directory; its certificate stays valid");
    ui.note(&rejoin_hint(&name));
    Ok(())
}
