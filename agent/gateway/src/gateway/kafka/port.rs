//! What all connections of the Kafka port share.

use super::backend::KafkaBackend;
use super::codec::request::Head;
use super::codec::response::Response;
use super::error::{Error, ErrorCode};
use super::expansion::Expansions;
use super::group::coordinator::Coordinator;
use super::kafka_streams;
use super::pauses::Pauses;
use super::policies::Policies;
use super::time_index::TimeIndexes;
use quorate_client::client::Client;
use quorate_protocol::capacity::TableUsage;
use quorate_protocol::limits::printable;
use quorate_protocol::log;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The shortest interval between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The kinds of warnings, whose rates are limited separately.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Closed(&'static str),
    Response(ErrorCode),
    KafkaStreams,
}

/// The counters of the Kafka port.
#[derive(Clone, Debug, Default)]
pub struct PortMetrics {
    /// The number of open connections.
    pub connections: usize,
    /// The number of connections that were closed because of an error.
    pub connection_errors: u64,
    /// The number of groups that this agent coordinates.
    pub groups: usize,
    requests: BTreeMap<(&'static str, Option<ErrorCode>), u64>,
}

impl PortMetrics {
    /// Returns the number of requests by their name and the name of their first error.
    pub fn requests(&self) -> impl Iterator<Item = ((&'static str, Option<String>), u64)> {
        self.requests
            .iter()
            .map(|(&(request, error), count)| ((request, error.map(|code| format!("{code:?}"))), *count))
    }
}

/// The state that all connections of the Kafka port share.
pub struct Port {
    pub(super) backend: Arc<dyn KafkaBackend>,
    pub(super) cluster: String,
    pub(super) coordinator: Arc<Coordinator>,
    pub(super) pauses: Pauses,
    pub(super) policies: Arc<Policies>,
    pub(super) expansions: Arc<Expansions>,
    pub(super) time_indexes: TimeIndexes,
    /// Each open connection holds a clone.
    pub(super) connections: Arc<()>,
    counters: Mutex<PortMetrics>,
    warned_at: Mutex<HashMap<Kind, Instant>>,
}

impl Port {
    /// Creates the state of the port of the agent `name`. `own_client` has the agent's identity.
    pub fn new(backend: Arc<dyn KafkaBackend>, cluster: String, name: String, own_client: &Client) -> Self {
        let coordinator = Arc::new(Coordinator::new(name, own_client, backend.clone()));
        let policies = Arc::new(Policies::new(coordinator.client.clone()));
        let (connections, counters, warned_at) = Default::default();
        Self {
            backend,
            cluster,
            coordinator,
            pauses: Pauses::new(Instant::now()),
            expansions: Arc::new(Expansions::new(Arc::clone(&policies))),
            policies,
            time_indexes: TimeIndexes::new(),
            connections,
            counters,
            warned_at,
        }
    }

    /// Hands the agent's groups over to other agents.
    pub async fn resign(&self) {
        self.coordinator.resign().await;
    }

    /// Returns how full the bounded tables of the port are.
    pub fn tables(&self) -> Vec<TableUsage> {
        self.coordinator.tables()
    }

    /// Returns the notice that names the topics whose limit on bytes counts the expanded size of compressed batches.
    pub fn expansion_notice(&self) -> Option<String> {
        self.expansions.notice()
    }

    /// Returns the current values of the counters.
    pub fn metrics(&self) -> PortMetrics {
        let (connections, groups) = (Arc::strong_count(&self.connections) - 1, self.coordinator.group_count());
        PortMetrics { connections, groups, ..self.counters().clone() }
    }

    fn counters(&self) -> MutexGuard<'_, PortMetrics> {
        self.counters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn count(&self, head: Head, error: Option<&Error>) {
        let series = (head.name().unwrap_or_default(), error.map(|error| error.code));
        *self.counters().requests.entry(series).or_default() += 1;
    }

    /// Logs why the connection from `peer` is closed, because the protocol cannot send a reason.
    pub(super) fn log_close(&self, peer: SocketAddr, why: &'static str, detail: &str) {
        self.counters().connection_errors += 1;
        self.warn(Kind::Closed(why), format_args!("the Kafka connection from {peer} is closed: {why}{detail}"));
    }

    /// Counts a response. Logs the first message of each of its error codes, because most clients show only the code.
    pub(super) fn observe(&self, peer: SocketAddr, head: Head, response: &Response) {
        let (errors, mut logged) = (response.errors(), Vec::new());
        self.count(head, errors.first().copied());
        for error in errors {
            if let Some(message) = error.message().filter(|_| !logged.contains(&error.code)) {
                logged.push(error.code);
                let (code, message) = (error.code, printable(message));
                self.warn(Kind::Response(code), format_args!("the Kafka client at {peer} got {code:?}: {message}"));
            }
        }
    }

    /// Logs that the Kafka Streams application with this `group` needs the setting `topics=own`.
    pub(super) fn warn_of_kafka_streams(&self, group: &str) {
        let (group, why) = (printable(group), kafka_streams::WARNING);
        self.warn(Kind::KafkaStreams, format_args!("the Kafka Streams application {group} needs topics=own: {why}"));
    }

    fn warn(&self, kind: Kind, text: impl Display) {
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.get(&kind).is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return log::debug!("{text}");
        }
        warned_at.insert(kind, Instant::now());
        log::warn!("{text}");
    }
}
