//! Resolves the parameters `topic` and `shard` to clients.

use super::problem::Problem;
use quorate_client::client::{Client, ClientError, Topic};
use quorate_protocol::limits::shown;
use quorate_protocol::topics::TopicFilter;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long a topic's handle is used without checking that the name still means this topic.
const CHECK_INTERVAL: Duration = quorate_protocol::api::kafka_lookup::LOOKUP_TTL;
/// How long an unused handle is kept. Its shards have open streams.
const UNUSED_MAX: Duration = Duration::from_mins(1);

/// The parameters that select a log other than the main one.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct TargetParams {
    /// A topic, in place of the main log.
    pub(super) topic: Option<String>,
    /// One shard, by its number.
    pub(super) shard: Option<u32>,
}

/// The main log, one shard, or all shards of a topic. The clients have the request's timeout.
pub(super) enum Logs {
    One(Client),
    Topic(Topic, Duration),
}

impl Logs {
    /// Returns the clients, in the order of the shards.
    pub(super) fn clients(&self) -> Vec<Client> {
        match self {
            Self::One(client) => vec![client.clone()],
            Self::Topic(topic, timeout) => topic.shards().iter().map(|shard| shard.with_timeout(*timeout)).collect(),
        }
    }

    /// Returns the client of the log that has the records with `key`.
    pub(super) fn of_key(&self, key: &str) -> Client {
        match self {
            Self::One(client) => client.clone(),
            Self::Topic(topic, timeout) => topic.of_key(key).with_timeout(*timeout),
        }
    }
}

/// The handles of the topics that one caller uses, with the time at which each was last checked.
#[derive(Default)]
pub(super) struct TopicCache {
    handles: Mutex<BTreeMap<String, (Topic, Instant)>>,
}

impl TopicCache {
    fn handles(&self) -> MutexGuard<'_, BTreeMap<String, (Topic, Instant)>> {
        self.handles.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn resolve(
        &self,
        main: &Client,
        topic: Option<&str>,
        shard: Option<u32>,
    ) -> Result<Logs, Problem> {
        let topic = match (topic, shard) {
            (None, None | Some(0)) => return Ok(Logs::One(main.clone())),
            (Some(name), _) => self.get(main, name).await.map_err(Problem::of_read)?,
            (None, Some(number)) => {
                self.get(main, &self.name_of(main, number).await?).await.map_err(Problem::of_read)?
            }
        };
        let Some(number) = shard else { return Ok(Logs::Topic(topic, main.timeout())) };
        let client = topic.shards().iter().find(|client| client.shard_number() == number).ok_or_else(|| {
            let what = format!("the topic {} has no shard {number}", shown(topic.name()));
            Problem::not_found(what, "GET /v1/topics lists the shards")
        })?;
        Ok(Logs::One(client.with_timeout(main.timeout())))
    }

    async fn name_of(&self, main: &Client, shard: u32) -> Result<String, Problem> {
        let has_shard = |topic: &Topic| topic.shards().iter().any(|client| client.shard_number() == shard);
        if let Some((name, _)) = self.handles().iter().find(|(_, (topic, _))| has_shard(topic)) {
            return Ok(name.clone());
        }
        let mut found = main.list_topics(TopicFilter::Shard(shard), false).await.map_err(Problem::of_read)?;
        let unknown = || Problem::not_found(format!("there is no shard {shard}"), "GET /v1/topics lists the shards");
        found.topics.pop().map(|topic| topic.name).ok_or_else(unknown)
    }

    /// Returns the topic with the Kafka name `name`, if it was checked lately.
    #[cfg(feature = "kafka")]
    pub(super) fn recent(&self, name: &str) -> Option<Topic> {
        let handles = self.handles();
        let (topic, checked_at) = handles.get(&*quorate_protocol::kafka_names::native(name))?;
        let is_usable = !topic.is_deleted() && topic.has_kafka_name(name) && checked_at.elapsed() < CHECK_INTERVAL;
        is_usable.then(|| topic.clone())
    }

    /// Drops the handles with the given Kafka `names`, or all, unless their topics are among the `current` ones. A deleted
    /// topic's name may mean a new one by now.
    #[cfg(feature = "kafka")]
    pub(super) fn retain(&self, names: Option<&[&str]>, current: &[quorate_protocol::topics::TopicInfo]) {
        let exists = |number| current.iter().any(|topic| topic.shards.first().is_some_and(|it| it.shard == number));
        self.handles().retain(|_, (topic, _)| {
            names.is_some_and(|names| !names.iter().any(|name| topic.has_kafka_name(name)))
                || topic.shards().first().is_some_and(|log| exists(log.shard_number()))
        });
    }

    pub(super) async fn get(&self, main: &Client, name: &str) -> Result<Topic, ClientError> {
        let cached = self.handles().get(name).filter(|(topic, _)| !topic.is_deleted()).cloned();
        let topic = match cached {
            Some((topic, checked_at)) if checked_at.elapsed() < CHECK_INTERVAL => return Ok(topic),
            Some((topic, _)) if topic.is_current().await => topic,
            _ => main.topic(name).await?,
        };
        let mut handles = self.handles();
        handles.retain(|_, (_, checked_at)| checked_at.elapsed() < UNUSED_MAX);
        handles.insert(name.into(), (topic.clone(), Instant::now()));
        Ok(topic)
    }
}
