//! Serves OffsetCommit, OffsetFetch and OffsetDelete.

use super::coordinator::Coordinator;
use super::offsets::Prepared;
use super::{Group, offsets, store};
use crate::gateway::caller::Caller;
use crate::gateway::kafka::codec::request::{ByTopic, Committed, Sender};
use crate::gateway::kafka::codec::response::Response;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::kafka::names::look_up;
use crate::gateway::kafka::partition::{map_partitions, serve_partitions};
use quorate_protocol::consumers::CommitNote;
use quorate_protocol::limits::shown;
use quorate_protocol::log;
use std::collections::BTreeMap;
use std::sync::{Arc, Once};

/// Values by topic and partition.
type Table<T> = BTreeMap<String, BTreeMap<i32, T>>;

fn values<T>(topics: &ByTopic<T>) -> impl Iterator<Item = &T> {
    topics.iter().flat_map(|(_, all)| all).map(|(_, value)| value)
}

/// Iterates over the partitions whose values `selects` accepts.
fn partitions_with<T>(topics: &ByTopic<T>, selects: impl Fn(&T) -> bool + Copy) -> impl Iterator<Item = (&str, i32)> {
    topics.iter().flat_map(move |(topic, all)| {
        all.iter().filter(move |(_, value)| selects(value)).map(|(index, _)| (topic.as_str(), *index))
    })
}

fn has_large_metadata(committed: &Committed) -> bool {
    committed.note.as_ref().is_some_and(|note| note.metadata.len() > CommitNote::METADATA_BYTES_MAX)
}

fn check_size(committed: &Committed) -> Result<(), Error> {
    if has_large_metadata(committed) {
        let why = format!("the metadata of a commit may have {} bytes", CommitNote::METADATA_BYTES_MAX);
        return Err(Error::new(ErrorCode::OffsetMetadataTooLarge, why));
    }
    Ok(())
}

impl Group<'_> {
    /// Serves consecutive commits of one member. Only the last offset of each partition is written.
    pub(in crate::gateway::kafka) async fn commit(
        group: Result<Self, Error>,
        sender: &Sender,
        mut requests: Vec<ByTopic<Committed>>,
    ) -> Vec<Response> {
        if let Ok(group) = &group
            && requests.iter().flat_map(values).any(has_large_metadata)
        {
            Box::pin(group.discard_large_metadata(&mut requests)).await;
        }
        let mut last = Table::new();
        for (topic, offsets) in requests.iter().flatten() {
            last.entry(topic.clone())
                .or_default()
                .extend(offsets.iter().filter(|(_, it)| check_size(it).is_ok()).cloned());
        }
        let stored = async { group.as_ref().map_err(Error::clone)?.store_offsets(sender, last).await }.await;
        // This wakes the group's task, which starts the sender's session again once its commits have ended.
        let _ = group.and_then(|group| group.with_members(|_, _| Ok(())));
        let result = |topic: &str, index: i32, committed| {
            check_size(&committed)?;
            stored.as_ref().map_err(Error::clone)?[topic][&index].clone()
        };
        requests.into_iter().map(|request| Response::OffsetCommit(map_partitions(request, result))).collect()
    }

    /// Discards metadata that is too large. Only with `topics=own` is the commit refused instead.
    async fn discard_large_metadata(&self, requests: &mut [ByTopic<Committed>]) {
        if look_up(self.caller, &[]).await.is_ok_and(|lookup| lookup.settings.has_own_topics()) {
            return;
        }
        static WARNED: Once = Once::new();
        let max = CommitNote::METADATA_BYTES_MAX;
        WARNED.call_once(|| {
            log::warn!("commits of {} lose their metadata; keep it within {max} bytes", shown(&self.name))
        });
        let commits = requests.iter_mut().flatten().flat_map(|(_, all)| all).map(|(_, committed)| committed);
        commits.filter(|committed| has_large_metadata(committed)).for_each(|committed| committed.note = None);
    }

    async fn store_offsets(
        &self,
        sender: &Sender,
        offsets: Table<Committed>,
    ) -> Result<Table<Result<(), Error>>, Error> {
        let check = || self.with_members(|members, now| members.begin_commit(now, &self.caller.name, sender));
        let _committing = check()?;
        let offsets = offsets.into_iter().map(|(topic, all)| (topic, Vec::from_iter(all))).collect();
        let (order, offsets) = self.coordinator.begin_commit(&self.name, |order, last| {
            map_partitions(offsets, |topic, index, offset| (offset, last.begin(topic, index, order.counter)))
        })?;
        let prepare = |topic: String, index, commit| async move {
            offsets::prepare(self.caller, &self.name, (&topic, index), commit, order).await
        };
        let prepared = self.while_coordinating(order.token, serve_partitions(offsets, prepare)).await?;
        // The group may have rebalanced meanwhile, and the partitions' new owners may have read their offsets.
        check()?;
        // The group is marked before the write, because its client may disconnect meanwhile.
        let mark = |value| self.with_members(|members, _| Ok(members.set_may_have_offsets(value)));
        let is_first = values(&prepared).any(Result::is_ok) && mark(true)?;
        let is_for_shard = |it: &Result<Option<Prepared>, Error>| matches!(it, Ok(Some(it)) if it.is_in_shard());
        let written = Vec::from_iter(partitions_with(&prepared, is_for_shard));
        if !written.is_empty() {
            self.coordinator.update_index(&self.name, order.token, |index| index.add(written)).await?;
            check()?;
        }
        let store = |_, _, commit: Result<Option<Prepared>, Error>| async move {
            let Some(commit) = commit? else { return Ok(()) };
            commit.store(self.caller).await
        };
        let stored = serve_partitions(prepared, store).await;
        self.check_token(order.token)?;
        if is_first && values(&stored).all(|result| result.as_ref().is_err_and(offsets::is_refusal)) {
            mark(false)?;
        }
        Ok(stored.into_iter().map(|(topic, all)| (topic, BTreeMap::from_iter(all))).collect())
    }

    /// Deletes the offsets of those `partitions` whose topics no member reads.
    pub(in crate::gateway::kafka) async fn delete_offsets(
        &self,
        partitions: ByTopic<()>,
    ) -> Result<ByTopic<Result<(), Error>>, Error> {
        self.coordinator.confirm(&self.name).await?;
        let (subscribed, _deleting) = &self.with_members(|members, _| members.begin_offset_delete())?;
        let delete = |topic: String, index, ()| async move {
            if subscribed.contains(&topic) {
                return Err(ErrorCode::GroupSubscribedToTopic.into());
            }
            offsets::delete(self.caller, &self.name, &topic, index).await
        };
        Ok(serve_partitions(partitions, delete).await)
    }

    /// Runs `work` while the leader confirms the lock. Fails unless this agent still holds the lock with `token` then.
    pub(super) async fn while_coordinating<T>(&self, token: u64, work: impl Future<Output = T>) -> Result<T, Error> {
        let (confirmed, output) = tokio::join!(self.coordinator.confirm(&self.name), work);
        confirmed.and_then(|()| self.check_token(token)).map(|()| output)
    }

    /// Fails unless this agent holds the group's lock with `token`.
    pub(super) fn check_token(&self, token: u64) -> Result<(), Error> {
        if self.coordinator.token(&self.name)? == token { Ok(()) } else { Err(ErrorCode::NotCoordinator.into()) }
    }

    /// Returns the committed offsets of `partitions`, or all that the group has.
    pub(in crate::gateway::kafka) async fn fetch_offsets(
        coordinator: &Arc<Coordinator>,
        caller: &Caller,
        group: &str,
        partitions: Option<ByTopic<()>>,
    ) -> Response {
        let fetched = async {
            match Group::authorized(coordinator, caller, group) {
                // An agent that is drained may serve no reads.
                Ok(_) if coordinator.is_leaving() => Err(ErrorCode::NotCoordinator.into()),
                Ok(group) => group.read_fenced_offsets(partitions.clone()).await,
                // A caller that cannot commit needs no fence. Its own client checks its right to read.
                Err(Error { code: ErrorCode::GroupAuthorizationFailed, .. }) => {
                    Group::named(coordinator, caller, group)?.read_offsets(partitions.clone(), None).await
                }
                Err(error) => Err(error),
            }
        };
        match fetched.await {
            Ok(topics) => Response::OffsetFetch(Ok(()), map_partitions(topics, |_, _, offset| Ok(offset))),
            // Version 1 has no error of the whole request, so each partition repeats it.
            Err(error) => {
                let topics = map_partitions(partitions.unwrap_or_default(), |_, _, ()| Err(error.clone()));
                Response::OffsetFetch(Err(error), topics)
            }
        }
    }

    /// Reads offsets that no earlier coordinator can change afterwards.
    async fn read_fenced_offsets(&self, partitions: Option<ByTopic<()>>) -> Result<ByTopic<Committed>, Error> {
        self.claim().await?;
        match self.coordinator.token(&self.name) {
            Ok(token) => self.while_coordinating(token, self.read_offsets(partitions, Some(token))).await?,
            // The coordinator has just changed. Serving the consumer here spares it an error that it may not retry.
            Err(_) if partitions.is_some() => {
                let token = self.while_led(self.coordinator.current_token(&self.name)).await?;
                self.read_offsets(partitions, Some(token)).await
            }
            Err(error) => Err(error),
        }
    }

    async fn read_offsets(
        &self,
        partitions: Option<ByTopic<()>>,
        token: Option<u64>,
    ) -> Result<ByTopic<Committed>, Error> {
        let partitions = match partitions {
            Some(partitions) => partitions,
            // Searching first keeps fences out of the topics that the group does not read.
            None => Box::pin(self.partitions_with_offsets()).await?,
        };
        offsets::fetch(self.caller, &self.name, partitions, token).await
    }

    /// Returns the partitions in which the group has an offset, ordered by topic.
    async fn partitions_with_offsets(&self) -> Result<ByTopic<()>, Error> {
        let (caller, group) = (self.caller, self.name.as_str());
        let streams = offsets::committed(caller, group, offsets::candidate_streams(caller, group).await?).await?;
        let shards = self.shards_with_offsets().await?;
        // A topic hides the stream of its name, whose consumer then yields the offset of the topic's first partition.
        Ok(BTreeMap::from_iter(streams.into_iter().chain(shards)).into_iter().collect())
    }

    /// Finds the group's offsets in shards by its index. Without one, it searches all shards, and completes the index.
    async fn shards_with_offsets(&self) -> Result<ByTopic<()>, Error> {
        let (caller, group, main) = (self.caller, self.name.as_str(), &self.coordinator.client);
        let search =
            async |index| offsets::committed(caller, group, offsets::candidate_shards(caller, index).await?).await;
        let stored = offsets::while_led(caller, main, store::read(main, group)).await?;
        let Some(stored) = stored else { return search(None).await };
        if let Some(index) = &stored.offset_index {
            return search(Some(index)).await;
        }
        // Only the coordinator knows the commits during the search. If another agent is that, the index must wait.
        let token = self.claim().await.and_then(|()| self.coordinator.token(group));
        let found = search(None).await?;
        if let Ok(token) = token {
            let partitions = Vec::from_iter(partitions_with(&found, |()| true));
            // The result is right even if the index is not stored.
            let _ = self.coordinator.update_index(group, token, |index| index.complete(partitions)).await;
        }
        Ok(found)
    }
}
