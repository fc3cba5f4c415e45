//! `quorate rebuild NAME`: copies an agent's lost replicas of shards again from the other replicas.

use super::find::{self, AgentTarget};
use super::output::{CliError, Exit, Outcome, Ui};
use super::{Global, confirm};
use clap::Args;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::limits::{check_name, printable};
use quorate_protocol::topics::{ReplicaProblem, ReplicaProblemKind, TopicFilter, TopicInfo, TopicResponse};
use serde::Serialize;

/// Arguments of `quorate rebuild`.
#[derive(Debug, Args)]
#[command(
    after_help = "The agent must run. Each shard first removes the lost replica, so it needs a majority without it.
If the command times out, the rebuild continues; repeat the command to wait for it."
)]
pub(crate) struct RebuildArgs {
    /// The agent that has lost replicas
    #[arg(value_name = "NAME")]
    name: String,
    /// Rebuild only the replica of this shard
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    shard: Option<u32>,
    /// Show the lost replicas, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize)]
struct RebuildObject<'a> {
    v: u32,
    agent: &'a str,
    /// The shards whose replicas the agent reported as lost when the command began.
    lost: Vec<u32>,
    rebuilt: bool,
}

pub(crate) async fn run(global: &Global, args: &RebuildArgs, ui: &Ui) -> Result<(), CliError> {
    check_name(&args.name)
        .map_err(|e| CliError::new(Exit::Usage, e.to_string(), "list names with `quorate members`"))?;
    let client = find::client(global, AgentTarget::Any)?;
    let result = rebuild(&client, args, ui).await;
    client.close().await;
    result
}

async fn rebuild(client: &Client, args: &RebuildArgs, ui: &Ui) -> Result<(), CliError> {
    let (name, lost) = (printable(&args.name), lost_replicas(client, args).await?);
    let details: Vec<String> = lost.iter().map(|it| format!("shard {}: {}", it.shard, printable(&it.what))).collect();
    if !args.dry_run {
        if !lost.is_empty() {
            let what = format!("this deletes what remains of these replicas on {name}, and copies them again");
            confirm::deletion_with_details(&details, &what, args.yes, ui)?;
        }
        let rebuilt = client.rebuild_replicas(&args.name, args.shard).await;
        ui.record_write(rebuilt.map_err(find::idempotent_error))?;
    }
    if ui.is_json() {
        let lost = lost.iter().map(|problem| problem.shard).collect();
        return ui.json(&RebuildObject { v: 1, agent: &args.name, lost, rebuilt: !args.dry_run });
    }
    if args.dry_run && !lost.is_empty() {
        return details.iter().try_for_each(|detail| ui.line(&format!("would rebuild {detail}")));
    }
    lost.iter().try_for_each(|problem| ui.line(&format!("rebuilt shard {}", problem.shard)))?;
    match args.shard {
        Some(shard) => ui.line(&format!("{name} has no lost replica of shard {shard}")),
        None => ui.line(&format!("{name} has no lost replica")),
    }
}

/// Returns the selected replicas that the agent has reported to the leader as lost.
async fn lost_replicas(client: &Client, args: &RebuildArgs) -> Result<Vec<ReplicaProblem>, CliError> {
    let listed = client.list_topics(TopicFilter::All, true).await;
    let TopicResponse { topics, mut problems, .. } = listed.map_err(read_error)?;
    if args.dry_run {
        check_selection(client, args, &topics).await?;
    }
    let is_selected = |it: &ReplicaProblem| it.agent == args.name && args.shard.is_none_or(|shard| shard == it.shard);
    problems.retain(|problem| problem.kind == ReplicaProblemKind::Lost && is_selected(problem));
    Ok(problems)
}

/// Fails where the leader would refuse the request. A dry run would otherwise claim that nothing is lost.
async fn check_selection(client: &Client, args: &RebuildArgs, topics: &[TopicInfo]) -> Result<(), CliError> {
    let (name, members) = (printable(&args.name), client.members().await.map_err(read_error)?);
    let mut states = members.iter().filter(|member| member.name == args.name).map(|member| &member.state).peekable();
    let exists = |number: &u32| topics.iter().flat_map(|topic| &topic.shards).any(|shard| shard.shard == *number);
    if states.peek().is_none() {
        Err(CliError::new(Exit::NotFound, format!("no agent {name} is known"), "list all with `quorate members`"))
    } else if let Some(number) = args.shard.filter(|number| !exists(number)) {
        Err(CliError::new(Exit::NotFound, format!("there is no shard {number}"), "see `quorate topic list`"))
    } else if !states.any(|state| state == "alive") {
        Err(CliError::new(Exit::Refused, format!("{name} is not running"), "start that agent, and repeat the command"))
    } else {
        Ok(())
    }
}

fn read_error(error: ClientError) -> CliError {
    find::error(error, false).outcome(Outcome::NotApplied)
}
