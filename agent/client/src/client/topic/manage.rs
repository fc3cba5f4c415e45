//! Creates, changes, deletes, lists and finds topics.

use super::handle::Topic;
use crate::client::error::ClientError;
use crate::client::pool::{Link, first_success};
use crate::client::retries::Retries;
use crate::client::routes::{Route, Routes};
use crate::client::session::Expectation;
use crate::client::shard_stream::list;
use crate::client::{Client, new_long_nonce, unexpected};
use quorate_protocol::api::{Code, Effect, Failure, RequestKind};
use quorate_protocol::compaction::{CompactionChange, not_compacted};
use quorate_protocol::topics::{
    KafkaRequest, TopicChange, TopicFilter, TopicInfo, TopicOptions, TopicRequest, TopicResponse, TopicState,
    check_topic_name,
};
use quorate_protocol::wire::rpc::Response;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a lookup waits for the main log's leader after the connected agent has found the topic.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a lookup waits for the main log's leader, and then for other agents, if the connected agent does not know
/// the topic.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of [`Client::create_topic`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CreatedTopic {
    /// The topic.
    pub info: TopicInfo,
    /// Whether this call created the topic. It is `false` if the topic existed already.
    pub is_new: bool,
}

impl Client {
    /// Creates a topic, and waits until each of its shards has a leader. Succeeds if the topic exists with the same
    /// options. Requires the role `admin`.
    ///
    /// ```no_run
    /// # mod quorate { pub use {quorate_client::client, quorate_protocol::topics}; }
    /// # async fn example(client: quorate::client::Client) -> Result<(), quorate::client::ClientError> {
    /// use quorate::topics::TopicOptions;
    ///
    /// client.create_topic("orders", TopicOptions::new(12)).await?;
    /// let orders = client.topic("orders").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails with [`Code::Conflict`] if the topic exists with other options.
    ///
    /// # Cancel safety
    /// If the future is dropped, the topic may still be created. It is safe to repeat the call.
    pub async fn create_topic(&self, name: &str, options: TopicOptions) -> Result<CreatedTopic, ClientError> {
        options.check(name).map_err(ClientError::Failed)?;
        let nonce = new_long_nonce()?;
        let mut response = self.change_topics(TopicRequest::Create { name: name.into(), options, nonce }).await?;
        let info = response.topics.pop().ok_or_else(|| unexpected("create topic"))?;
        Ok(CreatedTopic { info, is_new: response.is_created })
    }

    /// Changes the settings of a compacted topic, and returns the topic with the new ones. Its shards follow as soon as
    /// their agents have learned of the change. Requires the role `admin`.
    ///
    /// ```no_run
    /// # mod quorate { pub use quorate_client::client; pub use quorate_protocol::compaction as topics; }
    /// # async fn example(client: quorate::client::Client) -> Result<(), quorate::client::ClientError> {
    /// use quorate::topics::CompactionChange;
    /// use std::time::Duration;
    ///
    /// client.alter_compaction("prices", CompactionChange::default().min_lag(Duration::from_hours(1))).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails with [`Code::NotFound`] if there is no such topic, and with [`Code::Refused`] if it is not compacted.
    ///
    /// # Cancel safety
    /// If the future is dropped, the settings may still change. It is safe to repeat the call.
    pub async fn alter_compaction(&self, name: &str, change: CompactionChange) -> Result<TopicInfo, ClientError> {
        let topic = self.current_topic(name).await?;
        if topic.compaction.is_none() {
            return Err(ClientError::Failed(not_compacted()));
        }
        self.alter_topic(&topic, TopicChange { compaction: change, ..TopicChange::default() }).await
    }

    /// Changes the settings of `topic`, but never those of a newer topic of the same name.
    #[doc(hidden)]
    pub async fn alter_topic(&self, topic: &TopicInfo, change: TopicChange) -> Result<TopicInfo, ClientError> {
        let first_shard = topic.shards.first().ok_or_else(|| unexpected("topics"))?.shard;
        let request = TopicRequest::Alter { name: topic.name.clone(), first_shard, change: Box::new(change) };
        self.change_topics(request).await?.topics.pop().ok_or_else(|| unexpected("topics"))
    }

    /// Returns the topic `name` as the main log's leader knows it.
    #[doc(hidden)]
    pub async fn current_topic(&self, name: &str) -> Result<TopicInfo, ClientError> {
        check_topic_name(name).map_err(ClientError::Failed)?;
        let mut found = self.list_topics(TopicFilter::Name(name.into()), true).await?;
        found.topics.pop().ok_or_else(|| unexpected("topics"))
    }

    /// Deletes a topic with all its records, and waits until most replicas of each shard are gone. Requires the role
    /// `admin`.
    ///
    /// # Errors
    /// Fails with [`Code::NotFound`] if there is no such topic. Returns [`ClientError::Unknown`] if too few agents have
    /// confirmed the deletion in time. The deletion then continues, and another call waits for it again.
    ///
    /// # Cancel safety
    /// If the future is dropped, the topic may still be deleted.
    pub async fn delete_topic(&self, name: &str) -> Result<(), ClientError> {
        self.delete_exact_topic(&self.current_topic(name).await?).await
    }

    /// Deletes `topic`, but never a newer topic of the same name. Succeeds if it was deleted already.
    #[doc(hidden)]
    pub async fn delete_exact_topic(&self, topic: &TopicInfo) -> Result<(), ClientError> {
        let first_shard = topic.shards.first().ok_or_else(|| unexpected("topics"))?.shard;
        match self.change_topics(TopicRequest::Delete { name: topic.name.clone(), first_shard }).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    /// Copies the lost replicas of `agent` again, or only that of `shard`, and waits until they are voters.
    #[doc(hidden)]
    pub async fn rebuild_replicas(&self, agent: &str, shard: Option<u32>) -> Result<(), ClientError> {
        self.change_topics(TopicRequest::Rebuild { agent: agent.into(), shard }).await.map(drop)
    }

    /// Creates, changes or deletes a Kafka name, or changes the Kafka settings.
    #[doc(hidden)]
    pub async fn kafka_request(&self, request: KafkaRequest) -> Result<TopicResponse, ClientError> {
        self.change_topics(TopicRequest::Kafka(request)).await
    }

    /// Returns all topics as the connected agent sees them, sorted by name. Works while the main log has no leader.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn topics(&self) -> Result<Vec<TopicInfo>, ClientError> {
        Ok(self.list_topics(TopicFilter::All, false).await?.topics)
    }

    /// Lists the topics that match `filter`.
    #[doc(hidden)]
    pub async fn list_topics(&self, filter: TopicFilter, from_leader: bool) -> Result<TopicResponse, ClientError> {
        let (main, deadline) = (self.main_log(), Instant::now() + self.timeout);
        // An agent that waits for a leader is not unresponsive.
        let retries = Retries::read(deadline);
        let retries = if from_leader { retries.expecting(Expectation::Delayed) } else { retries.local() };
        main.topic_request(&TopicRequest::List { filter, from_leader }, retries).await
    }

    /// Returns a handle of the topic `name`. Works while the main log has no leader.
    ///
    /// Keep the handle and clone it: each call looks the topic up again, and its shards open streams of their own.
    ///
    /// # Errors
    /// Fails with [`Code::NotFound`] if there is no such topic.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn topic(&self, name: &str) -> Result<Topic, ClientError> {
        check_topic_name(name).map_err(ClientError::Failed)?;
        Topic::new(self, self.find_routes(TopicFilter::Name(name.into())).await?)
    }

    /// Returns a handle of a topic that was just listed, without another request.
    #[doc(hidden)]
    pub fn listed_topic(&self, topic: TopicInfo) -> Result<Topic, ClientError> {
        if topic.shards.is_empty() {
            return Err(unexpected("topics"));
        }
        Topic::new(self, Arc::new(Routes::new(topic)))
    }

    /// Returns a client of the shard `number`, or of the main log for 0. Works while the main log has no leader.
    ///
    /// The client's appends, reads, consumers and retention requests concern that shard. It shares its identity,
    /// timeout and socket with this one.
    ///
    /// # Errors
    /// Fails with [`Code::NotFound`] if there is no such shard.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn shard(&self, number: u32) -> Result<Self, ClientError> {
        if number == 0 {
            return Ok(self.main_log());
        }
        let routes = self.find_routes(TopicFilter::Shard(number)).await?;
        let index = routes.topic().shards.iter().position(|shard| shard.shard == number);
        self.for_shard(Route::new(routes, index.ok_or_else(|| unexpected("topics"))?))
    }

    async fn find_routes(&self, filter: TopicFilter) -> Result<Arc<Routes>, ClientError> {
        let mut found = self.find_topic(filter.clone()).await?;
        let topic = found.topics.pop().filter(|topic| !topic.shards.is_empty()).ok_or_else(|| unexpected("topics"))?;
        let is_selected = |number: u32| !matches!(filter, TopicFilter::Shard(wanted) if wanted != number);
        let selected = topic.shards.iter().filter(|shard| is_selected(shard.shard));
        let (what, hint) = if topic.state == TopicState::Deleting {
            (format!("the topic {} is being deleted", topic.name), "see `quorate topic list`")
        } else if selected.map(|shard| shard.state).min() == Some(TopicState::Restoring) {
            let why = "only the main log was restored, or its agents were removed";
            (format!("the replicas of the topic {} are missing ({why})", topic.name), "see `quorate explain E0176`")
        } else {
            return Ok(Arc::new(Routes::new(topic)));
        };
        Err(ClientError::Failed(Failure { code: Code::NotFound, effect: Effect::NotApplied, what, hint: hint.into() }))
    }

    /// Looks a topic up. Prefers the answer of the main log's leader, because the connected agent may not have learned
    /// yet that the topic was created, or deleted and created again.
    async fn find_topic(&self, filter: TopicFilter) -> Result<TopicResponse, ClientError> {
        let local = match self.list_topics(filter.clone(), false).await {
            Err(error) if !error.is_not_found() => return Err(error),
            local => local,
        };
        let is_found = local.as_ref().is_ok_and(|found| found.topics.iter().all(|t| t.state != TopicState::Deleting));
        let limit = if is_found { CONFIRM_TIMEOUT } else { SEARCH_TIMEOUT }.min(self.timeout / 2);
        match timeout(limit, self.list_topics(filter.clone(), true)).await {
            Ok(Ok(current)) if local.as_ref().is_ok_and(|local| local.version == current.version) => return local,
            Ok(Ok(current)) => return Ok(current),
            Ok(Err(error)) if error.is_not_found() => return Err(error),
            _ if local.is_ok() => return local,
            _ => {}
        }
        let request = |link: Arc<Link>, deadline| {
            let (dialler, filter) = (self.shared.pooled_dialler(), filter.clone());
            async move { list(&link, &dialler, filter, deadline).await }
        };
        first_success(|| self.shared.known_links(), request, Instant::now() + limit).await.or(local)
    }

    /// Sends an idempotent change until its outcome is known or the timeout expires.
    async fn change_topics(&self, request: TopicRequest) -> Result<TopicResponse, ClientError> {
        let retries = Retries::idempotent(Instant::now() + self.timeout).expecting(Expectation::Delayed);
        self.main_log().topic_request(&request, retries).await
    }

    async fn topic_request(&self, request: &TopicRequest, retries: Retries) -> Result<TopicResponse, ClientError> {
        let kind = |timeout_ms| RequestKind::Topics { request: request.clone(), timeout_ms };
        match self.request(retries, kind).await? {
            Response::Topics(response) => Ok(response),
            _ => Err(unexpected("topics")),
        }
    }
}
