//! Shared by `remove`, `leave` and `forget`: waits for the replicas of a departing agent to move, and reports on them.

use super::Global;
use super::find::{self, AgentTarget, TIMEOUT_MIN};
use super::output::{CliError, Exit, Ui};
use super::replacement::{self, MOVES_TIMEOUT, TOPICS_TIMEOUT};
use super::shard_moves::describe_move;
use quorate_client::client::{Client, ConnectOptions};
use quorate_gateway::json::shard_health::{self, holds};
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::{ShardInfo, TopicInfo};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The end of the help of `remove` and `leave`.
pub(super) const HELP: &str = "If the agent holds replicas of shards, they move to other agents first. Those of an \
    agent that is down are replaced afterwards. The command waits for either, up to 10 minutes, unless --timeout is \
    given. After a timeout (exit code 7) or Ctrl-C, the moves and the departure continue by themselves. \
    `quorate drain --undo NAME` cancels the departure of an agent that runs.";

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest time between two progress reports with the same number of replicas.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of shards that one progress report describes.
const DESCRIBED_MAX: usize = 3;

/// Returns what an agent needs to join again after its departure.
pub(super) fn join_flags(is_revoked: bool) -> &'static str {
    if is_revoked {
        "--join HOST:PORT and a cluster token, or a token from `quorate token create agent`"
    } else {
        "--join HOST:PORT"
    }
}

/// The result of a departure.
pub(super) struct Departed<T> {
    pub(super) response: T,
    /// Whether the agent's certificate is revoked, which it is in a cluster with its own authority.
    pub(super) is_revoked: bool,
    /// The lowest number of failures that a shard tolerates after the removal of a named agent.
    pub(super) shards_tolerate: Option<u32>,
}

/// Runs `request`, the departure of the agent `name`, or without a name that of the agent that the flags select.
/// `request` gets the global options with the timeout to use.
pub(super) async fn depart<T>(
    global: &Global,
    ui: &Ui,
    name: Option<&str>,
    request: impl AsyncFnOnce(&Global) -> Result<T, CliError>,
) -> Result<Departed<T>, CliError> {
    let (started, target) = (Instant::now(), if name.is_some() { AgentTarget::Any } else { AgentTarget::One });
    let client = find::client(global, target)?;
    let identity = find::route(global, target)?.identity;
    let is_revoked = identity.renews_at().is_some();
    let quick = client.with_timeout(TOPICS_TIMEOUT.min(global.timeout / 2));
    let (holder, status) = tokio::join!(Holder::find(global, &client, name), quick.status());
    let is_own_agent = |name: &str| identity.principal().name() == name || status.is_ok_and(|it| it.name == name);
    client.close().await;
    let timeout = match &holder {
        // Without a leader nothing moves, and the usual timeout reports that sooner.
        Some(holder) if holder.has_main_leader && global.has_default_timeout => MOVES_TIMEOUT,
        _ => global.timeout.saturating_sub(started.elapsed()).max(TIMEOUT_MIN.min(global.timeout)),
    };
    let with_timeout = Global { timeout, ..global.clone() };
    let result = async {
        let response = match &holder {
            Some(holder) => tokio::select! {
                result = request(&with_timeout) => result.map_err(|error| holder.explain(error))?,
                () = holder.report_progress(ui) => unreachable!("it reports until it is dropped"),
            },
            None => request(&with_timeout).await?,
        };
        let shards_tolerate = match name {
            Some(name) => {
                let holder_client = holder.as_ref().map(|holder| &holder.client);
                replacement::wait(global, ui, name, holder_client, is_own_agent(name)).await?
            }
            None => None,
        };
        Ok(Departed { response, is_revoked, shards_tolerate })
    };
    let result = result.await;
    if let Some(holder) = holder {
        if result.is_ok() {
            holder.warn_about_short_shards(ui).await;
        }
        holder.client.close().await;
    }
    result
}

/// A departing agent that holds replicas of shards.
struct Holder {
    name: String,
    /// The numbers of the shards that it held at the start.
    shards: Vec<u32>,
    has_main_leader: bool,
    /// Also knows the other holders, so that it still works after the departure.
    client: Client,
}

impl Holder {
    /// Returns `None` if the agent holds no replica, or if that cannot be found out.
    async fn find(global: &Global, client: &Client, name: Option<&str>) -> Option<Self> {
        let listed = shard_health::fetch(client, TOPICS_TIMEOUT.min(global.timeout / 2)).await.ok()?;
        listed.topics.first()?;
        let status = client.status().await.ok()?;
        let name = name.map_or(status.name, str::to_owned);
        let shards: Vec<u32> = held_by(&listed, &name).map(|shard| shard.shard).collect();
        shards.first()?;
        let others: BTreeSet<String> =
            held_by(&listed, &name).flat_map(|it| &it.addrs).map(ToString::to_string).collect();
        let route = find::route(global, AgentTarget::Any).ok()?;
        let client = Client::new(ConnectOptions::new(route.addrs.into_iter().chain(others), route.identity)).ok()?;
        Some(Self { name, shards, has_main_leader: status.leader.is_some(), client })
    }

    /// Reports on stderr how many replicas remain, and how far their moves are. Runs until it is dropped.
    async fn report_progress(&self, ui: &Ui) {
        let (name, mut last) = (printable(&self.name), None::<(usize, Instant)>);
        loop {
            sleep(POLL_INTERVAL).await;
            let Ok(listed) = shard_health::fetch(&self.client, TOPICS_TIMEOUT).await else { continue };
            let left = held_by(&listed, &self.name).count();
            if left == 0 || last.is_some_and(|(before, at)| before == left && at.elapsed() < REPEAT_INTERVAL) {
                continue;
            }
            if last.replace((left, Instant::now())).is_none() {
                ui.note(&format!("waiting for the replicas of {name} to move; they continue to move after Ctrl-C"));
            }
            let describe = |shard: &ShardInfo| match &shard.moving {
                _ if shard.leader.is_none() => Some(format!("; shard {} has no leader", shard.shard)),
                moving => Some(format!("; shard {}: {}", shard.shard, describe_move(moving.as_ref()?))),
            };
            let moves: String = held_by(&listed, &self.name).filter_map(describe).take(DESCRIBED_MAX).collect();
            ui.note(&format!("{name} holds {left} of {} replicas{moves}", self.shards.len().max(left)));
        }
    }

    /// Warns about the shards that the finished departure has left with too few replicas.
    async fn warn_about_short_shards(&self, ui: &Ui) {
        let listed = shard_health::fetch(&self.client, TOPICS_TIMEOUT).await.unwrap_or_default();
        let is_short = |topic: &&TopicInfo| {
            let remaining = |shard: &ShardInfo| shard.target.iter().filter(|agent| **agent != self.name).count();
            let mut held = topic.shards.iter().filter(|shard| self.shards.contains(&shard.shard));
            held.any(|shard| remaining(shard) < topic.replicas as usize)
        };
        let topics: Vec<&str> = listed.topics.iter().filter(is_short).map(|topic| topic.name.as_str()).collect();
        if !topics.is_empty() {
            let what = format!("until another agent takes the replicas of {}", self.name);
            let effect = format!("shards of these topics tolerate fewer failures: {}", topics.join(", "));
            ui.warn("replicas_lost", &format!("{what}, {effect}; see `quorate doctor`"));
        }
    }

    /// Gives an error with an unknown outcome the next steps for a departure that is still in progress.
    fn explain(&self, error: CliError) -> CliError {
        let cancel = format!("cancel it with `quorate drain --undo {}`", printable(&self.name));
        let hint = format!("an accepted departure finishes by itself: repeat the command to wait for it, or {cancel}");
        if error.exit == Exit::Unknown { CliError { hint, ..error } } else { error }
    }
}

fn held_by<'a>(listed: &'a ShardCase, name: &'a str) -> impl Iterator<Item = &'a ShardInfo> {
    listed.topics.iter().flat_map(|topic| &topic.shards).filter(move |shard| holds(shard, name))
}
