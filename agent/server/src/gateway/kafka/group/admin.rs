//! Serves ListGroups, DescribeGroups and DeleteGroups. A group exists if it has had members, or has a marked consumer.

use super::Group;
use super::coordinator::Coordinator;
use super::membership::CONSUMER;
use super::offsets::{failed, is_fencing, live_topics, while_led};
use super::store::SEARCHES_MAX;
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::admin::{GroupDescription, GroupList};
use crate::gateway::kafka::codec::response::Response;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::partition::{READ_TIMEOUT, WRITE_TIMEOUT, scoped};
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_client::client::Client;
use quorate_protocol::api::{CONSUMERS_PAGE_MAX, group_offsets::GroupOffsetProtocol};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::OnceCell;

pub(crate) async fn list(coordinator: &Coordinator, caller: &Caller, states: &[String]) -> Result<GroupList, Error> {
    let (mut all, team) = (coordinator.list(with_offsets(caller).await?).await?, scoped(caller, ""));
    all.retain(|_, (_, state)| states.is_empty() || states.iter().any(|it| it.eq_ignore_ascii_case(state)));
    Ok(all.into_iter().filter_map(|(name, group)| Some((name.strip_prefix(&team)?.to_owned(), group))).collect())
}

pub(crate) async fn describe(coordinator: &Arc<Coordinator>, caller: &Caller, mut names: Vec<String>) -> Response {
    let (mut results, mut seen, searched) = (Vec::new(), BTreeSet::new(), OnceCell::new());
    // Repeating the name of a large group must not multiply the response.
    names.retain(|name| seen.insert(name.clone()));
    for name in names {
        let result = async {
            let group = Group::readable(coordinator, caller, &name)?;
            if let Some(description) = group.while_led(coordinator.describe(&group.name)).await? {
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
    if !is_fencing(caller, &caller.client).await? {
        return Err(Error::new(ErrorCode::UnsupportedVersion, "deleting a group needs feature level 11"));
    }
    let (token, _) = coordinator.next_fence(&group.name)?;
    let _deleting = group.with_members(|members, _| members.begin_delete())?;
    let mut offsets = Vec::new();
    let own =
        |log: &Client, of: &str, it: &str| offsets.extend((of == group.name).then(|| (log.clone(), it.to_owned())));
    group.while_coordinating(token, search(caller, &group.name, own)).await??;
    for (log, name) in &offsets {
        if while_led(caller, log, log.consumer_info(name)).await?.is_some_and(|consumer| consumer.is_owned) {
            return Err(Error::new(ErrorCode::NonEmptyGroup, format!("a native client owns the consumer {name}")));
        }
    }
    let drops = Vec::from_iter(offsets.iter().map(|(log, name)| async {
        group.check_token(token)?;
        log.with_timeout(WRITE_TIMEOUT).drop_consumer(name).await.map_err(failed)
    }));
    // No drop is abandoned after an error, because it could delete a later commit.
    let dropped: Vec<_> = stream::iter(drops).buffer_unordered(SEARCHES_MAX).collect().await;
    dropped.into_iter().collect::<Result<(), Error>>().and(group.check_token(token))?;
    let had_members = group.with_members(|members, _| Ok(members.end_delete()))?;
    if had_members || !offsets.is_empty() { Ok(()) } else { Err(ErrorCode::GroupIdNotFound.into()) }
}

async fn with_offsets(caller: &Caller) -> Result<BTreeSet<String>, Error> {
    let mut groups = BTreeSet::new();
    search(caller, &scoped(caller, ""), |_, group, _| _ = groups.insert(group.to_owned())).await.map(|()| groups)
}

/// Calls `visit` with the log, group and name of each marked consumer that begins with `prefix`. All logs must answer.
async fn search(caller: &Caller, prefix: &str, mut visit: impl FnMut(&Client, &str, &str)) -> Result<(), Error> {
    let mut logs = vec![caller.client.with_timeout(READ_TIMEOUT)];
    for info in live_topics(caller).await? {
        let topic = caller.topics.get(&logs[0], &info.name).await.map_err(failed)?;
        logs.extend(topic.shards().iter().map(|log| log.with_timeout(READ_TIMEOUT)));
    }
    let lists = Vec::from_iter(logs.iter().map(|log| async move {
        let (mut names, mut has_more) = (Vec::<String>::new(), is_fencing(caller, log).await?);
        while has_more {
            let query = (prefix.to_owned(), names.last().cloned().unwrap_or_default());
            let page = while_led(caller, log, log.query_machine::<GroupOffsetProtocol>(&query)).await?;
            has_more = page.len() == CONSUMERS_PAGE_MAX;
            names.extend(page);
        }
        Ok::<_, Error>((log, names))
    }));
    let mut lists = stream::iter(lists).buffer_unordered(SEARCHES_MAX);
    while let Some((log, names)) = lists.try_next().await? {
        for name in names.iter().map(String::as_str) {
            visit(log, name.rsplit_once(':').filter(|_| log.shard_number() == 0).map_or(name, |it| it.0), name);
        }
    }
    Ok(())
}
