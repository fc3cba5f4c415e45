//! Serves ListGroups, DescribeGroups and DeleteGroups. A group exists if it has had members, or has a marked consumer.

use super::Group;
use super::coordinator::Coordinator;
use super::member::CONSUMER;
use super::offsets::{failed, live_topics, while_led};
use super::store::SEARCHES_MAX;
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::admin::{GroupDescription, GroupList};
use crate::gateway::kafka::codec::response::Response;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::{READ_TIMEOUT, WRITE_TIMEOUT, scoped};
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_client::client::Client;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// Returns the caller's groups that this broker lists. Unless `states` is empty, they must be in one of those.
pub(crate) async fn list(coordinator: &Coordinator, caller: &Caller, states: &[String]) -> Result<GroupList, Error> {
    let mut all = coordinator.list(with_offsets(caller).await?).await?;
    all.retain(|_, group| states.is_empty() || states.iter().any(|state| state.eq_ignore_ascii_case(group.state)));
    let team = scoped(caller, "");
    Ok(all.into_iter().filter_map(|(name, group)| Some((name.strip_prefix(&team)?.to_owned(), group))).collect())
}

pub(crate) async fn describe(coordinator: &Arc<Coordinator>, caller: &Caller, mut names: Vec<String>) -> Response {
    // Repeating the name of a large group must not multiply the response.
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    // The search asks every log, so the groups of a request share one.
    let searched = OnceCell::new();
    let mut results = Vec::new();
    for name in names {
        let result = async {
            let group = Group::readable(coordinator, caller, &name)?;
            if let Some(description) = group.while_led(coordinator.describe(&group.name, &caller.name)).await? {
                return Ok(description);
            }
            let known = searched.get_or_init(|| with_offsets(caller)).await.as_ref().map_err(Error::clone)?;
            let (state, kind) = if known.contains(&group.name) { ("Empty", CONSUMER) } else { ("Dead", "") };
            Ok(GroupDescription { state, protocol_type: kind.into(), ..GroupDescription::default() })
        };
        results.push((name.clone(), result.await));
    }
    Response::DescribeGroups(results)
}

pub(crate) async fn delete(coordinator: &Arc<Coordinator>, caller: &Caller, names: Vec<String>) -> Response {
    let delete = |name: String| async move { (name.clone(), delete_one(coordinator, caller, &name).await) };
    Response::DeleteGroups(stream::iter(names).then(delete).collect().await)
}

async fn delete_one(coordinator: &Arc<Coordinator>, caller: &Caller, name: &str) -> Result<(), Error> {
    let group = Group::authorized(coordinator, caller, name)?.claimed().await?;
    let token = coordinator.token(&group.name)?;
    let _deleting = group.with_members(|members, _| members.begin_delete())?;
    let mut offsets = Vec::new();
    // The search also finds the groups whose names begin with this one's.
    let keep_own = |offset: StoredOffset| offsets.extend((offset.group() == group.name).then_some(offset));
    group.while_coordinating(token, search(caller, &group.name, keep_own)).await??;
    // The leaders would refuse these drops too, but only after others have succeeded.
    for StoredOffset { log, consumer } in &offsets {
        if while_led(caller, log, log.consumer_info(consumer)).await?.is_some_and(|info| info.is_owned) {
            return Err(Error::new(ErrorCode::NonEmptyGroup, format!("a native client owns the consumer {consumer}")));
        }
    }
    let drops = Vec::from_iter(offsets.iter().map(|offset| async {
        group.check_token(token)?;
        offset.log.with_timeout(WRITE_TIMEOUT).drop_consumer(&offset.consumer).await.map_err(failed)
    }));
    // No drop is abandoned after an error, because it could delete a later commit.
    let dropped: Vec<_> = stream::iter(drops).buffer_unordered(SEARCHES_MAX).collect().await;
    dropped.into_iter().collect::<Result<(), Error>>().and(group.check_token(token))?;
    let had_members = group.with_members(|members, _| Ok(members.end_delete()))?;
    if had_members || !offsets.is_empty() { Ok(()) } else { Err(ErrorCode::GroupIdNotFound.into()) }
}

/// A consumer that a Kafka commit has marked.
struct StoredOffset {
    log: Client,
    consumer: String,
}

impl StoredOffset {
    /// Returns the native name of the group. In the main log, a colon and a stream follow it.
    fn group(&self) -> &str {
        match self.consumer.rsplit_once(':') {
            Some((group, _stream)) if self.log.shard_number() == 0 => group,
            _ => &self.consumer,
        }
    }
}

/// Returns the native names of the caller's groups that have offsets.
async fn with_offsets(caller: &Caller) -> Result<BTreeSet<String>, Error> {
    let mut groups = BTreeSet::new();
    search(caller, &scoped(caller, ""), |offset| _ = groups.insert(offset.group().to_owned())).await?;
    Ok(groups)
}

/// Calls `visit` with each offset whose consumer's name begins with `prefix`. All logs must answer.
async fn search(caller: &Caller, prefix: &str, mut visit: impl FnMut(StoredOffset)) -> Result<(), Error> {
    let main = caller.client.with_timeout(READ_TIMEOUT);
    let mut logs = vec![main.clone()];
    for info in live_topics(caller).await? {
        let topic = caller.topics.get(&main, &info.name).await.map_err(failed)?;
        logs.extend(topic.shards().iter().map(|log| log.with_timeout(READ_TIMEOUT)));
    }
    let searches = Vec::from_iter(logs.iter().map(|log| search_log(caller, log, prefix)));
    let mut searches = stream::iter(searches).buffer_unordered(SEARCHES_MAX);
    while let Some(offsets) = searches.try_next().await? {
        offsets.into_iter().for_each(&mut visit);
    }
    Ok(())
}

async fn search_log(caller: &Caller, log: &Client, prefix: &str) -> Result<Vec<StoredOffset>, Error> {
    let names = while_led(caller, log, log.group_offsets(prefix)).await?;
    Ok(names.into_iter().map(|consumer| StoredOffset { log: log.clone(), consumer }).collect())
}
