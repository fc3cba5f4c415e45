//! Combines the idle times that a consumer has in all shards, and drops idle consumers in batches.

use super::lease::runtime_ended;
use crate::client::error::ClientError;
use crate::client::retries::Retries;
use crate::client::{Class, Client};
use quorate_protocol::api::deletions::DeletionProtocol;
use quorate_protocol::api::group_offsets::{FULL_PAGE_NAMES_MIN, GroupOffsetProtocol};
use quorate_protocol::api::idle::{
    Candidate, DropIdle, GroupUseProtocol, IdleProtocol, IdleQuery, StoredGroupProtocol, Usage,
};
use quorate_protocol::api::{Code, MACHINE_BODY_BYTES_MAX, WriteEffect};
use quorate_protocol::topics::{TopicFilter, TopicState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// An upper bound for the encoded size of one consumer in a request or response, without its name and stream.
const ITEM_BYTES: usize = 64;

impl Client {
    /// Returns how long each of the consumers `names` has had no owner, no commit and no member of a Kafka group, in
    /// any shard of this client's topic. Names that do not exist are left out.
    ///
    /// Only time during which the log had a leader counts, and none before a restore or below feature level 12.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn consumer_idle_times(
        &self,
        names: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<BTreeMap<String, Duration>, ClientError> {
        let names: Vec<String> = names.into_iter().map(Into::into).collect();
        let usages = ConsumerLogs::of(self)?.survey(&names).await?;
        Ok(usages.into_iter().map(|(name, it)| (name, Duration::from_micros(it.combined.idle_us))).collect())
    }

    /// Returns the main log, and a shard of each topic that has replicas, with the topic's name.
    #[doc(hidden)]
    pub async fn logs_with_consumers(&self) -> Result<Vec<(Option<String>, Self)>, ClientError> {
        let mut all = vec![(None, self.clone())];
        for topic in self.list_topics(TopicFilter::All, true).await?.topics {
            if topic.state != TopicState::Deleting && topic.shards.iter().any(|it| it.state != TopicState::Restoring) {
                all.push((Some(topic.name.clone()), self.listed_topic(topic)?.shards()[0].clone()));
            }
        }
        Ok(all)
    }

    /// Returns the consumers with `prefix` that a Kafka commit has marked.
    #[doc(hidden)]
    pub async fn group_offsets(&self, prefix: &str) -> Result<Vec<String>, ClientError> {
        let mut names = Vec::<String>::new();
        loop {
            let query = (prefix.to_owned(), names.last().cloned().unwrap_or_default());
            let page = self.query_machine::<GroupOffsetProtocol>(&query).await?;
            let is_last = page.len() < FULL_PAGE_NAMES_MIN;
            names.extend(page);
            if is_last {
                return Ok(names);
            }
        }
    }

    /// Records that the Kafka group `group` is in use.
    #[doc(hidden)]
    pub async fn report_group_use(&self, group: &str, has_members: bool) -> Result<(), ClientError> {
        let mut retries = Retries::idempotent(Instant::now() + self.timeout);
        self.submit::<GroupUseProtocol>(&(group.into(), has_members), &mut retries).await.map(drop)
    }

    /// Returns the Kafka groups that have a key, and have been idle for at least `idle`. A team gets only its own.
    #[doc(hidden)]
    pub async fn idle_groups(&self, idle: Duration) -> Result<Vec<String>, ClientError> {
        let prefix = self.team().map(|team| format!("{team}/")).unwrap_or_default();
        let mut query = (prefix, String::new());
        let mut groups = Vec::new();
        loop {
            let page = self.query_machine::<StoredGroupProtocol>(&query).await?;
            let Some((last, _)) = page.last() else { return Ok(groups) };
            query.1.clone_from(last);
            let is_idle = |idle_us: u64| idle_us > 0 && Duration::from_micros(idle_us) >= idle;
            groups.extend(page.into_iter().filter(|(_, idle_us)| is_idle(*idle_us)).map(|(group, _)| group));
        }
    }

    /// Deletes the keys of those of `groups` that are still idle for `idle`, and returns their names.
    #[doc(hidden)]
    pub async fn drop_idle_groups(&self, groups: &[String], idle: Duration) -> Result<Vec<String>, ClientError> {
        let mut dropped = Vec::new();
        for batch in batches(groups, String::len) {
            let command = DropIdle { idle_us: idle.as_micros() as u64, consumers: Vec::new(), groups: batch.to_vec() };
            let effect = if dropped.is_empty() { WriteEffect::NotApplied } else { WriteEffect::Applied };
            let kept = self.clone().submit_drop(command).await.map_err(|error| error.after(effect))?;
            dropped.extend(batch.iter().filter(|group| !kept.contains(group)).cloned());
        }
        Ok(dropped)
    }

    async fn submit_drop(self, command: DropIdle) -> Result<Vec<String>, ClientError> {
        let mut retries = Retries::idempotent(Instant::now() + self.timeout);
        let result = self.submit::<IdleProtocol>(&command, &mut retries).await;
        let Ok(kept) = result.map_err(|error| error.after(retries.effect))?;
        Ok(kept)
    }
}

/// A consumer that has been idle in all its logs.
#[derive(Clone, Debug)]
pub struct IdleConsumer {
    /// The consumer's name.
    pub name: String,
    /// The stream that it reads. `None` means all records.
    pub stream: Option<String>,
    /// The shortest idle time in any log.
    pub idle: Duration,
    /// Whether it is dropped only by name.
    pub is_protected: bool,
    /// Whether it is a native client's in any log, and not only the offset of a Kafka group.
    pub is_native: bool,
}

/// The use of a consumer in all its logs.
struct Surveyed {
    combined: Usage,
    /// The epochs of its fences, by shard.
    epochs: BTreeMap<u32, u64>,
}

impl Surveyed {
    fn add(&mut self, shard: u32, usage: Usage) {
        self.combined.idle_us = self.combined.idle_us.min(usage.idle_us);
        self.combined.is_protected |= usage.is_protected;
        self.combined.is_native |= usage.is_native;
        self.epochs.extend(usage.epoch.map(|epoch| (shard, epoch)));
    }
}

/// The logs in which one name means one consumer: the main log, or all shards of a topic.
#[derive(Debug)]
pub struct ConsumerLogs {
    logs: Vec<Client>,
    /// For a topic, the main log, which knows the Kafka groups.
    main: Option<Client>,
}

impl ConsumerLogs {
    /// Returns the logs that include that of `client`.
    pub fn of(client: &Client) -> Result<Self, ClientError> {
        let Some(route) = client.shared.route() else { return Ok(Self { logs: vec![client.clone()], main: None }) };
        let main = client.main_log();
        Ok(Self { logs: main.listed_topic((*route.routes.topic()).clone())?.shards().to_vec(), main: Some(main) })
    }

    /// Runs `request` for all logs concurrently, and returns the results with their shards.
    async fn each<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send + 'static>(
        &self,
        request: impl Fn(Client) -> F,
    ) -> Result<Vec<(u32, T)>, ClientError> {
        let mut tasks = JoinSet::new();
        for log in &self.logs {
            let shard = log.shard_number();
            let response = request(log.clone());
            tasks.spawn(async move { Ok((shard, response.await?)) });
        }
        let mut results = Vec::new();
        while let Some(result) = tasks.join_next().await {
            results.push(result.map_err(|_| runtime_ended())?);
        }
        results.into_iter().collect()
    }

    /// Reads the use of those of `names` that exist.
    async fn survey(&self, names: &[String]) -> Result<BTreeMap<String, Surveyed>, ClientError> {
        let mut all = BTreeMap::new();
        for names in batches(names, String::len) {
            let request = |log: Client| {
                let query = IdleQuery::Consumers(names.to_vec());
                async move { log.query_machine::<IdleProtocol>(&query).await }
            };
            for (shard, usages) in self.each(request).await? {
                for (name, usage) in names.iter().zip(usages) {
                    let Some(usage) = usage else { continue };
                    let first = Surveyed { combined: usage, epochs: BTreeMap::new() };
                    all.entry(name.clone()).or_insert(first).add(shard, usage);
                }
            }
            let Some(main) = &self.main else { continue };
            let groups = main.query_machine::<IdleProtocol>(&IdleQuery::Groups(names.to_vec())).await?;
            for (name, usage) in names.iter().zip(groups) {
                if let Some((surveyed, usage)) = all.get_mut(name).zip(usage) {
                    surveyed.add(0, usage);
                }
            }
        }
        Ok(all)
    }

    /// Returns the consumers that have been idle for at least `idle`. A team gets only those of its own that it may drop.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn find_idle(&self, idle: Duration) -> Result<Vec<IdleConsumer>, ClientError> {
        let list = |log: Client| async move {
            // A deposed leader would list its consumers too, but cannot pass a barrier.
            log.barrier().await?;
            log.consumers().await
        };
        let listed = self.each(list).await?.into_iter().flat_map(|(_, consumers)| consumers);
        let mut streams: BTreeMap<_, _> = listed.map(|consumer| (consumer.name, consumer.stream)).collect();
        if let Some(team) = self.logs[0].team() {
            let prefix = format!("{team}/");
            streams.retain(|name, _| name.starts_with(&prefix));
            let readable = self.readable(streams.values().flatten().cloned().collect()).await?;
            streams.retain(|_, stream| stream.as_ref().is_some_and(|stream| readable.contains(stream)));
        }
        let names = Vec::from_iter(streams.keys().cloned());
        let all = self.survey(&names).await?.into_iter().map(|(name, Surveyed { combined, .. })| IdleConsumer {
            stream: streams.remove(&name).flatten(),
            name,
            idle: Duration::from_micros(combined.idle_us),
            is_protected: combined.is_protected,
            is_native: combined.is_native,
        });
        Ok(all.filter(|consumer| !consumer.idle.is_zero() && consumer.idle >= idle).collect())
    }

    /// Returns those of `streams` that the client may read. It finds out with a small query that needs this right.
    async fn readable(&self, streams: BTreeSet<String>) -> Result<BTreeSet<String>, ClientError> {
        let mut readable = BTreeSet::new();
        for stream in streams {
            match self.logs[0].query_machine::<DeletionProtocol>(&stream).await {
                Ok(_) => _ = readable.insert(stream),
                Err(error) if error.class() == Class::Code(Code::NotAuthorised) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(readable)
    }

    /// Drops those of `consumers` that are still idle for `idle`. Calls `report` with each, and whether it is gone.
    ///
    /// # Cancel safety
    /// If the future is dropped, some consumers may be gone without a report. Repeating the call is safe.
    pub async fn drop_idle(
        &self,
        consumers: &[IdleConsumer],
        idle: Duration,
        mut report: impl FnMut(&IdleConsumer, bool),
    ) -> Result<(), ClientError> {
        for batch in batches(consumers, |it| it.name.len() + it.stream.as_ref().map_or(0, String::len)) {
            let kept = self.drop_batch(batch, idle.as_micros() as u64).await?;
            batch.iter().for_each(|consumer| report(consumer, !kept.contains(&consumer.name)));
        }
        Ok(())
    }

    /// Returns the names that were kept in any log.
    async fn drop_batch(&self, batch: &[IdleConsumer], idle_us: u64) -> Result<BTreeSet<String>, ClientError> {
        // Each leader checks only its own log, and the operator may have taken long to confirm.
        let mut names = Vec::from_iter(batch.iter().map(|consumer| consumer.name.clone()));
        let surveyed = self.survey(&names).await?;
        let used = surveyed.iter().filter(|(_, it)| !it.combined.is_droppable(idle_us));
        let mut kept: BTreeSet<String> = used.map(|(name, _)| name.clone()).collect();
        let mut effect = WriteEffect::NotApplied;
        if let Some(main) = self.main.clone() {
            // The keys go first, because a repeated command could not find them without the consumers.
            names.retain(|name| !kept.contains(name));
            kept.extend(main.submit_drop(DropIdle { idle_us, consumers: Vec::new(), groups: names }).await?);
            effect = WriteEffect::Unknown;
        }
        let request = |log: Client| {
            let candidate = |IdleConsumer { name, stream, .. }: &IdleConsumer| Candidate {
                name: name.clone(),
                stream: stream.clone(),
                epoch: surveyed.get(name).and_then(|it| it.epochs.get(&log.shard_number())).copied(),
            };
            let consumers = batch.iter().filter(|it| !kept.contains(&it.name)).map(candidate).collect();
            log.submit_drop(DropIdle { idle_us, consumers, groups: Vec::new() })
        };
        let results = self.each(request).await.map_err(|error| error.after(effect))?;
        kept.extend(results.into_iter().flat_map(|(_, kept)| kept));
        Ok(kept)
    }
}

/// Splits `items` so that each part fits into a request. `bytes` returns the length of an item's names.
fn batches<T>(items: &[T], bytes: impl Fn(&T) -> usize) -> std::slice::Chunks<'_, T> {
    let item_bytes = ITEM_BYTES + items.iter().map(bytes).max().unwrap_or(0);
    items.chunks((MACHINE_BODY_BYTES_MAX / item_bytes).max(1))
}
