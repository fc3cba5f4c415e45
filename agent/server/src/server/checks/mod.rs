//! This agent's local services: their registration, health checks and maintenance mode.
//!
//! [`registry`] owns the services, [`store`] persists their changes, and [`announcer`] reports them to the node.
//! [`running`] owns the checks, [`monitor`] repeats one, and [`probe`] performs it once.

mod announcer;
mod budget;
mod http;
mod local_only;
mod monitor;
mod probe;
mod registry;
mod renewals;
pub(super) mod request;
mod running;
mod store;
mod tls;

use super::process_state::CheckedServices;
use crate::config::CheckedService;
use quorate_node::node::Input;
use quorate_protocol::api::Failure;
use registry::{Message, Registry};
use request::{Affected, ChangeRequest};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use tokio::sync::{mpsc, oneshot, watch};

/// Returns a handle, and the future that checks the services until `stop` becomes true.
pub(super) fn start(
    configured: &CheckedServices,
    data: &Path,
    stop: watch::Receiver<bool>,
) -> (Checks, impl Future<Output = ()> + Send + use<>) {
    let (sender, messages) = mpsc::unbounded_channel();
    (Checks(sender), Registry::run(data.to_owned(), messages, configured.subscribe(), stop))
}

/// Returns a warning for each check that would fail because of its `ca_file`.
pub(super) fn unusable_ca_files(services: &[CheckedService]) -> Vec<String> {
    let trust = tls::TrustCache::default();
    let files = services.iter().flat_map(CheckedService::health_checks).filter_map(|it| it.definition.ca_file);
    let reasons = files.filter_map(|file| trust.connector(Some(&file)).err());
    reasons.map(|why| format!("a service's check will fail: {why}")).collect()
}

/// A handle to the task that manages and checks this agent's services.
#[derive(Clone, Debug)]
pub(super) struct Checks(mpsc::UnboundedSender<Message>);

impl Checks {
    /// Connects the service checks to a newly started node. The node is sent all services now, and every change
    /// afterwards.
    pub(super) fn node_started(&self, node: mpsc::UnboundedSender<Input>) {
        let _ = self.0.send(Message::NodeStarted(node));
    }

    /// Sets the TCP addresses of the agent, to which restricted checks must not connect. It must precede `set_address`.
    pub(super) fn set_listeners(&self, listeners: Vec<SocketAddr>) {
        let _ = self.0.send(Message::Listeners(listeners));
    }

    /// Sets the IP address at which services configured as `:PORT` are published. Checks do not start until it is set.
    pub(super) fn set_address(&self, ip: IpAddr) {
        let _ = self.0.send(Message::Address(ip));
    }

    /// Executes a request to change services, and returns the affected ones. Returns `None` if the agent is stopping.
    pub(super) async fn request(&self, request: ChangeRequest) -> Option<Result<Affected, Failure>> {
        let (reply, result) = oneshot::channel();
        let _ = self.0.send(Message::Request(request, reply));
        result.await.ok()
    }

    /// Terminates the running checks. The future resolves when they have exited, and need not be polled.
    pub(super) fn stop(&self) -> impl Future<Output = ()> {
        let _ = self.0.send(Message::Stop);
        self.0.closed()
    }
}
