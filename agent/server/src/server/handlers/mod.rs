//! Event handlers: commands that this agent runs on events.
//!
//! Events are coalesced ([`coalesce`]), queued ([`queue`]), and passed to a command ([`call`], [`run`]). [`reported`]
//! detects the failures that happened while the agent was not running.

mod call;
mod coalesce;
mod dispatcher;
pub(super) mod log_follower;
mod member_batch;
mod queue;
mod reported;
mod run;
mod service_batch;

use super::process_state::Handlers;
use call::LocalAgent;
use dispatcher::{Dispatcher, Message};
use quorate_node::node::{Input, QueryId};
use quorate_protocol::api::Member;
use quorate_protocol::events::{Event, QueryEvent};
use std::collections::BTreeMap;
use std::path::Path;
use tokio::sync::{mpsc, oneshot, watch};

/// Returns a handle, and the future that runs the handlers until `stop` becomes true.
pub(super) fn start(
    handlers: &Handlers,
    name: String,
    tags: BTreeMap<String, String>,
    data: &Path,
    stop: watch::Receiver<bool>,
) -> (DispatchHandle, impl Future<Output = ()> + Send + use<>) {
    let (sender, messages) = mpsc::unbounded_channel();
    let dispatcher = Dispatcher::new(LocalAgent { name, tags }, data);
    (DispatchHandle(sender), dispatcher.run(messages, handlers.subscribe(), stop))
}

#[derive(Clone, Debug)]
pub(super) struct DispatchHandle(mpsc::UnboundedSender<Message>);

impl DispatchHandle {
    pub(super) fn handle_event(&self, event: Event) {
        let _ = self.0.send(Message::Event(event));
    }

    /// Runs the handlers for an event that comes from the log, and waits for them to finish. Returns `false` if a
    /// shutdown interrupted a handler.
    pub(super) async fn handle_durable(&self, event: Event) -> bool {
        let (done, handled) = oneshot::channel();
        let _ = self.0.send(Message::Durable(event, done));
        handled.await.is_ok()
    }

    /// Runs the handlers for a query, and sends the response to `node`.
    pub(super) fn handle_query(&self, id: QueryId, query: QueryEvent, node: mpsc::UnboundedSender<Input>) {
        let _ = self.0.send(Message::Query(id, query, node));
    }

    /// Notifies the dispatcher that this agent's node (its core logic) has started or restarted. The node will report
    /// all members and services again.
    pub(super) fn node_started(&self) {
        let _ = self.0.send(Message::NodeStarted);
    }

    /// Notifies the dispatcher that the newly started node has had time to report all existing members and services.
    pub(super) fn node_settled(&self, members: Vec<Member>) {
        let _ = self.0.send(Message::NodeSettled(members));
    }

    /// Runs the handlers for the queued events and for this agent's own leave event, then stops the dispatcher.
    pub(super) async fn leave(&self) {
        let _ = self.0.send(Message::Leave);
        self.0.closed().await;
    }

    /// Terminates the running handlers. The future resolves when they have exited, and need not be polled.
    pub(super) fn stop(&self) -> impl Future<Output = ()> {
        let _ = self.0.send(Message::Stop);
        self.0.closed()
    }
}

#[cfg(all(test, unix))]
mod tests;
