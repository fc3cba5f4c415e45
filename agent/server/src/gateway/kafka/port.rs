//! What all connections of the Kafka port share.

use super::backend::KafkaBackend;
use super::codec::response::Response;
use super::error::ErrorCode;
use super::group::coordinator::Coordinator;
use super::pauses::Pauses;
use quorate_client::client::Client;
use quorate_protocol::limits::printable;
use quorate_protocol::log;
use std::collections::HashMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The shortest interval between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The kinds of warnings, whose rates are limited separately.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Closed(&'static str),
    Response(ErrorCode),
}

pub(crate) struct Port {
    pub(super) backend: Arc<dyn KafkaBackend>,
    pub(super) cluster: String,
    pub(super) coordinator: Arc<Coordinator>,
    pub(super) pauses: Pauses,
    warned_at: Mutex<HashMap<Kind, Instant>>,
}

impl Port {
    /// Creates the state of the port of the agent `name`. `own_client` has the agent's identity.
    pub(crate) fn new(backend: Arc<dyn KafkaBackend>, cluster: String, name: String, own_client: &Client) -> Self {
        let coordinator = Arc::new(Coordinator::new(name, own_client, backend.clone()));
        Self { backend, cluster, coordinator, pauses: Pauses::new(Instant::now()), warned_at: Mutex::default() }
    }

    /// Hands the agent's groups over to other agents.
    pub(crate) async fn resign(&self) {
        self.coordinator.resign().await;
    }

    /// Logs why the connection from `peer` is closed, because the protocol cannot send a reason.
    pub(super) fn log_close(&self, peer: SocketAddr, why: &'static str, detail: &str) {
        self.warn(Kind::Closed(why), format_args!("the Kafka connection from {peer} is closed: {why}{detail}"));
    }

    /// Logs the first message of each error code in `response`, because most clients show only the code.
    pub(super) fn log_errors(&self, peer: SocketAddr, response: &Response) {
        let mut logged = Vec::new();
        for error in response.errors() {
            if let Some(message) = error.message().filter(|_| !logged.contains(&error.code)) {
                logged.push(error.code);
                let (code, message) = (error.code, printable(message));
                self.warn(Kind::Response(code), format_args!("the Kafka client at {peer} got {code:?}: {message}"));
            }
        }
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
