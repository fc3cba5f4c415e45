//! What an agent does besides the log: commands that it runs, services that it checks, and ports for programs that know only HTTP or DNS.

use crate::config::{CheckedService, Config, Handler};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// See the module. By default it does nothing of it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Extras {
    /// Commands to run when something happens.
    pub handlers: Handlers,
    /// Services beside the agent, which it checks and tells of.
    pub services: CheckedServices,
    /// Where it serves metrics and its health over HTTP.
    pub http: Option<SocketAddr>,
    /// Where it answers DNS queries for services.
    pub dns: Option<SocketAddr>,
    /// The highest feature level that it claims to support; by default all that this program does.
    pub feature_level_max: Option<u32>,
}

impl Extras {
    /// Takes the fields of `config` that [`AgentOptions`](crate::config::AgentOptions) does not hold.
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            handlers: Handlers::new(config.handler.clone()),
            services: CheckedServices::new(config.service.clone()),
            http: config.http,
            dns: config.dns,
            feature_level_max: config.feature_level_max,
        }
    }
}

/// The handlers of an agent. They can be others while it runs; what waits for the former ones is still run.
pub type Handlers = Changeable<Handler>;
/// The services beside an agent. They can be others while it runs.
pub type CheckedServices = Changeable<CheckedService>;

/// A list that may change while an agent runs.
#[derive(Debug)]
pub struct Changeable<T>(Arc<watch::Sender<Vec<T>>>);

impl<T: PartialEq> Changeable<T> {
    /// These.
    #[must_use]
    pub fn new(all: Vec<T>) -> Self {
        Self(Arc::new(watch::channel(all).0))
    }

    /// These from now on.
    pub fn set(&self, all: Vec<T>) {
        self.0.send_if_modified(|held| {
            let is_other = *held != all;
            *held = all;
            is_other
        });
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Vec<T>> {
        self.0.subscribe()
    }
}

impl<T> Clone for Changeable<T> {
    /// Another handle of the same list.
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: PartialEq> Default for Changeable<T> {
    /// None.
    fn default() -> Self {
        Self::new(Vec::new())
    }
}
