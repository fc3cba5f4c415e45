//! An authenticated caller, with its client and its limits.

use super::lags::LagCache;
#[cfg(feature = "kafka")]
use super::leaders::Leaders;
use super::logs::TopicCache;
use super::quota::Quota;
use super::service_lists::ServiceLists;
#[cfg(feature = "kafka")]
use super::stream_cache::StreamCache;
use quorate_certs::Role;
use quorate_client::client::Client;
use std::sync::Arc;
use tokio::sync::watch;

/// The state that all requests with one token share.
pub struct Caller {
    /// `NAME`, or `TEAM/NAME`.
    pub name: String,
    /// What the caller may do.
    pub role: Role,
    pub(super) client: Client,
    pub(super) quota: Arc<Quota>,
    pub(super) topics: TopicCache,
    pub(super) lags: LagCache,
    pub(super) service_lists: ServiceLists,
    #[cfg(feature = "kafka")]
    pub(super) leaders: Leaders,
    #[cfg(feature = "kafka")]
    pub(super) streams: StreamCache,
    /// The highest number of a shard. It changes when a topic is created.
    #[cfg(feature = "kafka")]
    pub(super) last_shard: watch::Sender<u32>,
    /// The reason why the token is no longer valid.
    end: watch::Sender<Option<String>>,
}

impl Caller {
    /// Creates a caller whose requests go through `client`, and count against `quota`.
    pub fn new(name: String, role: Role, client: Client, quota: Arc<Quota>) -> Self {
        let (topics, lags, service_lists) = Default::default();
        Self {
            name,
            role,
            client,
            quota,
            topics,
            lags,
            service_lists,
            #[cfg(feature = "kafka")]
            leaders: Leaders::default(),
            #[cfg(feature = "kafka")]
            streams: StreamCache::default(),
            #[cfg(feature = "kafka")]
            last_shard: watch::Sender::default(),
            end: watch::Sender::new(None),
        }
    }

    /// Makes the caller's Kafka requests fail for the logs in `leaderless`, and its fetches notice new topics.
    #[cfg(feature = "kafka")]
    pub fn following(self, leaderless: super::leaders::Leaderless, last_shard: watch::Sender<u32>) -> Self {
        Self { leaders: Leaders(leaderless), last_shard, ..self }
    }

    /// Ends the caller's streams and waiting requests, because its token is no longer valid.
    pub fn end(&self, why: String) {
        self.end.send_replace(Some(why));
    }

    /// Waits until the token is no longer valid, and returns the reason. Cancel safe.
    pub(super) async fn ended(&self) -> String {
        self.end.subscribe().wait_for(Option::is_some).await.ok().and_then(|why| why.clone()).unwrap_or_default()
    }
}
