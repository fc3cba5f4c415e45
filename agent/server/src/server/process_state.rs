//! The state that an agent shares with the program that runs it.

use super::init_probe::ResponderSlot;
use super::reload_refusals::ReloadRefusals;
use super::reload_requests::ReloadRequests;
use crate::config::token::TokenSource;
use crate::config::{CheckedService, Config, Handler};
use quorate_certs::ClusterToken;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// The state that outlives an attempt to start an agent, and that a reload changes. Clones share it.
#[derive(Clone, Debug)]
pub struct ProcessState {
    /// Commands to run on events.
    pub handlers: Handlers,
    /// Local services that the agent health-checks and announces to the cluster.
    pub services: CheckedServices,
    /// The configured tags.
    pub tags: Changeable<(String, String)>,
    /// The configuration file, which the next start reads again.
    pub config_file: Option<PathBuf>,
    /// The agent's tokens. It reports a problem if a join token is of another cluster.
    pub(super) token: Option<Arc<TokenSource>>,
    /// The interface or the subnet whose address the agent advertises. The options have only its present address.
    pub(super) advertise_interface: Option<String>,
    pub(super) reload_requests: ReloadRequests,
    pub(super) reload_refusals: ReloadRefusals,
    /// What an agent that has stopped in order to enter a cluster again waits for.
    pub(super) waiting: watch::Sender<Option<String>>,
    /// Answers the probes of other agents until this one listens.
    pub(super) init_responder: ResponderSlot,
}

impl ProcessState {
    /// Creates the state of an agent that has not started.
    pub fn new(config: &Config, token: &Arc<TokenSource>) -> Self {
        Self {
            handlers: Handlers::new(config.handler.clone()),
            services: CheckedServices::new(config.service.clone()),
            tags: Changeable::new(Vec::from_iter(config.tags.clone())),
            config_file: None,
            token: (!config.dev).then(|| Arc::clone(token)),
            advertise_interface: config.advertise_interface.clone(),
            reload_requests: ReloadRequests::default(),
            reload_refusals: ReloadRefusals::default(),
            waiting: watch::Sender::default(),
            init_responder: ResponderSlot::default(),
        }
    }

    /// Returns whether the agent has light tokens and no others, which makes it light.
    pub(super) fn has_light_token(&self) -> bool {
        self.token.as_ref().is_some_and(|tokens| {
            tokens.read_without_blocking();
            tokens.own_cluster_tokens().first().is_some_and(ClusterToken::is_light)
        })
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
