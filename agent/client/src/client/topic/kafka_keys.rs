//! Finds the shards that hold a key. Kafka's producers choose a key's shard with their own hash functions, so in a topic
//! that they have written, it can be any.

use super::handle::Topic;
use crate::client::class::Class;
use crate::client::{Client, ClientError};
use quorate_protocol::api::kafka_keys::KafkaKeyProtocol;
use quorate_protocol::api::{Code, Expect, ReadLevel, RecordFilter, TailFrom, not_applied};
use quorate_protocol::compaction::ReadGuard;
use quorate_protocol::limits::{check_key, shown};
use quorate_protocol::record::{Record, kafka};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How long a writer of many records relies on the answer that a topic has no keys from Kafka. Asking every shard for
/// each tombstone would limit it to some hundred a second.
const NATIVE_ONLY_FOR: Duration = Duration::from_secs(1);

/// Routes the tombstones of a writer of many records.
#[derive(Debug, Default)]
pub(super) struct TombstoneRouter {
    /// When the topic was last known to have no keys from Kafka.
    native_only_at: Option<Instant>,
    /// The idempotency key of the append.
    id: Option<String>,
}

impl TombstoneRouter {
    /// Like [`Topic::route_tombstone`].
    pub(super) async fn route(
        &mut self,
        topic: &Topic,
        record: &Record,
    ) -> Result<Option<(usize, Record)>, ClientError> {
        if !topic.must_locate(record) || self.native_only_at.is_some_and(|at| at.elapsed() < NATIVE_ONLY_FOR) {
            return Ok(None);
        }
        let asked_at = Instant::now();
        let reports = topic.kafka_key_reports().await?;
        self.native_only_at = reports.iter().all(|report| *report == Some(false)).then_some(asked_at);
        if let Some(id) = self.id.as_deref().filter(|_| reports.contains(&Some(true)))
            && let Some(first_attempt) = topic.find_first_attempt(record, id).await?
        {
            return Ok(Some(first_attempt));
        }
        topic.locate_tombstone(record, &reports).await
    }
}

impl Topic {
    /// Returns whether another shard than that of [`of_key`](Self::of_key) has a record with `key`.
    #[doc(hidden)]
    pub async fn has_key_elsewhere(
        &self,
        key: &str,
        stream: Option<&str>,
        read: ReadLevel,
    ) -> Result<bool, ClientError> {
        let own = self.index_of(key.as_bytes());
        let mut others: Vec<usize> = (0..self.shards().len()).filter(|index| *index != own).collect();
        // The reports need the shards' leaders.
        if read != ReadLevel::Committed && !others.is_empty() {
            let reports = self.kafka_key_reports().await?;
            others.retain(|index| reports[*index] != Some(false));
        }
        let read = if read == ReadLevel::Committed { read } else { ReadLevel::Linear };
        let from = TailFrom { stream: stream.map(Into::into), key: Some(key.into()), read, ..TailFrom::default() };
        Ok(!self.holders(others, &from, &RecordFilter::default()).await?.is_empty())
    }

    /// If `record` is a tombstone whose key Kafka's producers have put into another shard, returns the index of that
    /// shard, and the tombstone in the form that it accepts.
    ///
    /// Fails if such a topic has the key in several shards, or in none. In a shard that lacks the key, a tombstone could
    /// hide a later value from the readers of all shards.
    #[doc(hidden)]
    pub async fn route_tombstone(
        &self,
        record: &Record,
        id: Option<&str>,
    ) -> Result<Option<(usize, Record)>, ClientError> {
        TombstoneRouter { id: id.map(Into::into), ..TombstoneRouter::default() }.route(self, record).await
    }

    /// Returns whether the topic is known to have keys that Kafka's producers have placed.
    #[doc(hidden)]
    pub async fn has_kafka_keys(&self) -> Result<bool, ClientError> {
        Ok(self.shards().len() > 1 && self.kafka_key_reports().await?.contains(&Some(true)))
    }

    /// Returns where an earlier attempt with the idempotency key `id` has stored the tombstone. The key may have moved
    /// to another shard since, where a retry would delete a later value.
    async fn find_first_attempt(&self, record: &Record, id: &str) -> Result<Option<(usize, Record)>, ClientError> {
        let own = record.effective_key().map(|key| self.of_key(key).shard_number());
        let probe = |shard: Client| {
            let records = [if own == Some(shard.shard_number()) { record.clone() } else { with_key_in_header(record) }];
            let id = id.to_owned();
            async move {
                // A retry is recognised before its condition is checked, and this condition never holds.
                match shard.append_builder(&records).id(id).expect(Expect::Next(u64::MAX)).send().await {
                    Ok(_) => Ok(records.into_iter().next()),
                    Err(error @ ClientError::Conflict { .. }) if error.class() != Class::ReusedId => Ok(None),
                    Err(error) => Err(error),
                }
            }
        };
        let probed = self.ask_shards(0..self.shards().len(), probe).await?;
        Ok(probed.into_iter().find_map(|(index, tombstone)| Some((index, tombstone?))))
    }

    /// Returns the shard and the records for an append of `records`, if it has a tombstone that must be rerouted.
    #[doc(hidden)]
    pub async fn route_tombstones(
        &self,
        records: &[Record],
        id: Option<&str>,
    ) -> Result<Option<(&Client, Vec<Record>)>, ClientError> {
        let id = id.filter(|_| records.len() == 1).map(Into::into);
        let mut router = TombstoneRouter { id, ..TombstoneRouter::default() };
        for record in records {
            let Some((index, tombstone)) = router.route(self, record).await? else { continue };
            if records.len() > 1 {
                let key = shown(&record.key_text().unwrap_or_default());
                let why =
                    format!("Kafka's producers have put the key {key} into another shard; append its tombstone alone");
                return Err(ClientError::Invalid { why });
            }
            return Ok(Some((&self.shards()[index], vec![tombstone])));
        }
        Ok(None)
    }

    fn must_locate(&self, record: &Record) -> bool {
        self.shards().len() > 1 && record.effective_value().is_none() && record.effective_key().is_some()
    }

    /// Returns for each shard whether it has keys from Kafka, or `None` if that is unknown without a search.
    async fn kafka_key_reports(&self) -> Result<Vec<Option<bool>>, ClientError> {
        let report = |shard: Client| async move {
            match shard.query_machine::<KafkaKeyProtocol>(&()).await {
                // A leader of 0.1.5 does not know the query.
                Err(error @ ClientError::Failed(_)) if !error.is_temporary() => Ok(None),
                report => report,
            }
        };
        Ok(self.ask_shards(0..self.shards().len(), report).await?.into_iter().map(|(_, report)| report).collect())
    }

    async fn locate_tombstone(
        &self,
        record: &Record,
        reports: &[Option<bool>],
    ) -> Result<Option<(usize, Record)>, ClientError> {
        let Some(key) = record.effective_key().filter(|_| reports.iter().any(|report| *report != Some(false))) else {
            return Ok(None);
        };
        let own = self.index_of(&key);
        let mut from = TailFrom { stream: Some(record.stream.clone()), ..TailFrom::default() };
        let mut filter = RecordFilter::default();
        match str::from_utf8(&key) {
            Ok(text) if !text.is_empty() && check_key(text).is_ok() => from.key = Some(text.into()),
            _ => filter.headers.extend(record.headers.iter().filter(|(name, _)| is_key_header(name)).cloned()),
        }
        let has_kafka_keys = reports.contains(&Some(true));
        let candidates = (0..reports.len()).filter(|index| *index == own || reports[*index] != Some(false));
        let holders = match self.holders(candidates, &from, &filter).await {
            // A team that may only append has always deleted its keys like this.
            Err(error) if !has_kafka_keys && error.class() == Class::Code(Code::NotAuthorised) => return Ok(None),
            holders => holders?,
        };
        let (key, topic) = (shown(&record.key_text().unwrap_or_default()), self.name());
        match holders[..] {
            [] if has_kafka_keys => {
                let what =
                    format!("no shard of the topic {topic} has the key {key} in the stream {}", shown(&record.stream));
                Err(ClientError::Failed(not_applied(Code::NotFound, what, "there is nothing to delete")))
            }
            [] => Ok(None),
            [holder] if holder == own => Ok(None),
            [holder] => Ok(Some((holder, with_key_in_header(record)))),
            _ => {
                let numbers: Vec<_> =
                    holders.iter().map(|index| self.shards()[*index].shard_number().to_string()).collect();
                let what = format!("the key {key} is in the shards {} of the topic {topic}", numbers.join(", "));
                let header = with_key_in_header(record).headers.into_iter().find(|(name, _)| is_key_header(name));
                let header = header.map(|(name, _)| name).unwrap_or_default();
                let next = format!(
                    "delete it in each: `quorate append --tombstone --stream {} -H {header}=KEY --shard N`",
                    record.stream
                );
                Err(ClientError::Failed(not_applied(Code::Refused, what, next)))
            }
        }
    }

    /// Returns those of the shards at `indexes` that have a record which `from` and `filter` select.
    async fn holders(
        &self,
        indexes: impl IntoIterator<Item = usize>,
        from: &TailFrom,
        filter: &RecordFilter,
    ) -> Result<Vec<usize>, ClientError> {
        let search = |shard: Client| {
            let mut tail = shard.guarded(ReadGuard::Unchecked).tail_only(from.clone(), filter.clone());
            async move { Ok(tail.next().await.transpose()?.is_some()) }
        };
        let found = self.ask_shards(indexes, search).await?;
        Ok(found.into_iter().filter(|(_, has_key)| *has_key).map(|(index, _)| index).collect())
    }

    /// Sends a request to the shards at `indexes` concurrently, and returns the results in their order.
    async fn ask_shards<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send + 'static>(
        &self,
        indexes: impl IntoIterator<Item = usize>,
        request: impl Fn(Client) -> F,
    ) -> Result<Vec<(usize, T)>, ClientError> {
        let mut requests = JoinSet::new();
        for index in indexes {
            let response = request(self.shards()[index].clone());
            requests.spawn(async move { response.await.map(|response| (index, response)) });
        }
        let mut responses = requests.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
        responses.sort_by_key(|(index, _)| *index);
        Ok(responses)
    }
}

fn is_key_header(name: &str) -> bool {
    name == kafka::KEY || name == kafka::KEY_BASE64
}

/// A shard refuses the native keys of other shards.
fn with_key_in_header(record: &Record) -> Record {
    let mut record = record.clone();
    if !record.key.is_empty() {
        record.headers.push((kafka::KEY.into(), std::mem::take(&mut record.key)));
    }
    record
}
