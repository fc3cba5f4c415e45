//! This agent's local services: their registration, health checks and maintenance mode.
//!
//! [`registry`] owns the state of every service and reports it to the node. [`monitor`] repeats the check of one
//! service, and [`probe`] performs it once. [`store`] persists changes made at run time.

mod budget;
mod http;
mod monitor;
mod probe;
mod registry;
mod renewals;
mod store;
mod tls;

use super::extras::CheckedServices;
use quorate_node::node::Input;
use quorate_protocol::api::Failure;
use quorate_protocol::services::{Offer, ServiceRequest};
use registry::{Message, Registry};
use std::net::IpAddr;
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

/// A handle to the task that manages and checks this agent's services.
#[derive(Clone, Debug)]
pub(super) struct Checks(mpsc::UnboundedSender<Message>);

impl Checks {
    /// Connects the service checks to a newly started node. The node is sent all services now, and every change
    /// afterwards.
    pub(super) fn node_started(&self, node: mpsc::UnboundedSender<Input>) {
        let _ = self.0.send(Message::NodeStarted(node));
    }

    /// Sets the IP address at which services configured as `:PORT` are published. Checks do not start until it is set.
    pub(super) fn set_address(&self, ip: IpAddr) {
        let _ = self.0.send(Message::Address(ip));
    }

    /// Executes a request to change services, and returns the affected ones. Returns `None` if the agent is stopping.
    pub(super) async fn request(&self, request: ServiceRequest) -> Option<Result<Vec<Offer>, Failure>> {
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
