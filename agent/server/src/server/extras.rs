//! Optional agent features: event handlers, service checks, the HTTP and DNS endpoints, and the HTTP API.

use super::init_probe::ResponderSlot;
use super::reload_refusals::ReloadRefusals;
use super::reload_requests::ReloadRequests;
use crate::config::token::TokenSource;
use crate::config::{CheckedService, Config, ConfigError, Handler};
use quorate_certs::ClusterToken;
use quorate_protocol::kafka_settings::KafkaTopics;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Optional features of an agent: event handlers, service checks, the HTTP and DNS endpoints, and the HTTP API. All are
/// disabled by default.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Extras {
    /// Commands to run on events.
    pub handlers: Handlers,
    /// Local services that the agent health-checks and announces to the cluster.
    pub services: CheckedServices,
    /// The address on which to serve metrics and health over HTTP.
    pub http: Option<SocketAddr>,
    /// The address on which to answer DNS queries for services.
    pub dns: Option<SocketAddr>,
    /// A domain that `dns` serves in addition to `quorate`, such as `consul`.
    pub dns_domain: Option<String>,
    /// The datacenter's name for Consul's clients, and in names below `dns_domain`. Defaults to `dc1`.
    pub datacenter: Option<String>,
    /// The address on which to serve the HTTP API and the web console. It needs the cargo feature `gateway`.
    pub api: Option<SocketAddr>,
    /// The directory with `cert.pem` and `key.pem` for the HTTP API. Without it, loopback is served without TLS, and
    /// other addresses with a certificate from the cluster's own authority.
    pub api_certs: Option<PathBuf>,
    /// The origins of the web pages that may call the HTTP API.
    pub api_origins: Vec<String>,
    /// The address on which to serve Kafka's protocol, with the certificate of the HTTP API. It needs the cargo feature
    /// `kafka`.
    pub kafka: Option<SocketAddr>,
    /// The `HOST:PORT` at which Kafka clients reach this agent, if that differs from `kafka`.
    pub kafka_advertise: Option<String>,
    /// The Kafka setting `topics` of a cluster that this agent creates.
    pub kafka_topics: Option<KafkaTopics>,
    /// The address on which to serve Consul's HTTP API, with the certificate of `api`. It needs the cargo feature `gateway`.
    pub consul: Option<SocketAddr>,
    /// A file with the API token for requests to `consul` that have none. It applies only on a loopback address.
    pub consul_token_file: Option<PathBuf>,
    /// The highest feature level (cluster-wide format version) that the agent advertises. Defaults to the highest level
    /// that this release supports.
    pub feature_level_max: Option<u32>,
    /// The maximum number of replicas of shards that the agent holds. Defaults to 1,024, and is at most 4,096.
    pub shard_replicas_max: Option<u32>,
    /// Whether this is a light agent: a member that never stores a log or a shard, votes or gets the signing key.
    pub light: bool,
    /// The agent's tokens. It reports a problem if a join token is of another cluster.
    pub(crate) token: Option<Arc<TokenSource>>,
    /// The lifetime of agents' certificates in a cluster that this agent founds with a token.
    pub(super) cert_ttl: Option<Duration>,
    /// The interface or the subnet whose address the agent advertises.
    pub(super) advertise_interface: Option<String>,
    pub(super) reload_requests: ReloadRequests,
    pub(super) reload_refusals: ReloadRefusals,
    /// Answers the searches of other agents with `--init`, until this one listens.
    pub(super) init_responder: ResponderSlot,
}

impl Extras {
    /// Takes the fields of `config` that [`AgentOptions`](crate::config::AgentOptions) does not hold.
    #[doc(hidden)]
    pub fn from_config(config: &Config, token: &Arc<TokenSource>) -> Self {
        Self {
            handlers: Handlers::new(config.handler.clone()),
            services: CheckedServices::new(config.service.clone()),
            http: config.http,
            dns: config.dns,
            dns_domain: config.dns_domain.clone(),
            datacenter: config.datacenter.clone(),
            api: config.api,
            api_certs: config.api_certs.clone(),
            api_origins: config.api_origin.clone(),
            kafka: config.kafka,
            kafka_advertise: config.kafka_advertise.clone(),
            kafka_topics: config.kafka_topics,
            consul: config.consul,
            consul_token_file: config.consul_token_file.clone(),
            feature_level_max: config.feature_level_max,
            shard_replicas_max: Some(config.shard_replicas_max),
            light: config.light,
            token: (!config.dev).then(|| Arc::clone(token)),
            cert_ttl: config.cert_ttl,
            advertise_interface: config.advertise_interface.clone(),
            reload_requests: ReloadRequests::default(),
            reload_refusals: ReloadRefusals::default(),
            init_responder: ResponderSlot::default(),
        }
    }

    /// Returns the name of the datacenter in lower case.
    pub(super) fn datacenter_name(&self) -> Result<String, ConfigError> {
        let name = crate::config::api::datacenter(self.datacenter.as_deref());
        name.map_err(|why| ConfigError::new("--datacenter", why, "correct it"))
    }

    /// Makes the agent light if it has light tokens and no others.
    pub(super) fn follow_token_kind(mut self) -> Self {
        if let Some(tokens) = &self.token {
            tokens.read_without_blocking();
            self.light |= tokens.own_cluster_tokens().first().is_some_and(ClusterToken::is_light);
        }
        self
    }
}

/// An agent's event handlers. They can be replaced at run time; events already queued for the old handlers are still
/// handled.
pub type Handlers = Changeable<Handler>;
/// The local services that an agent checks. They can be replaced at run time.
pub type CheckedServices = Changeable<CheckedService>;

/// A shared list that can be replaced while the agent runs.
#[derive(Debug)]
pub struct Changeable<T>(Arc<watch::Sender<Vec<T>>>);

impl<T: PartialEq> Changeable<T> {
    /// Creates a list with the given items.
    #[must_use]
    pub fn new(items: Vec<T>) -> Self {
        Self(Arc::new(watch::channel(items).0))
    }

    /// Replaces the items of the list. The agent is notified if they differ from the current ones.
    pub fn set(&self, items: Vec<T>) {
        self.0.send_if_modified(|current| {
            let changed = *current != items;
            *current = items;
            changed
        });
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Vec<T>> {
        self.0.subscribe()
    }
}

impl<T> Clone for Changeable<T> {
    /// Returns another handle to the same list.
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: PartialEq> Default for Changeable<T> {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}
