//! What every client stream may use, and how its requests reach the node.
//!
//! It never looks into a request.

use super::backlog::{Backlog, Purse};
use super::checks::Checks;
use super::disk::Disk;
pub(super) use super::stop::stopped;
use crate::api::Ask;
use crate::events::Event;
use crate::node::{Published, What};
use crate::services::Service;
use crate::wire::rpc::Response;
use quorate_transport::Endpoint;
use quorate_transport::rpc::RpcSend;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, broadcast, mpsc, watch};

/// A client that takes none of its answers for this long has left them: the stream is given up.
pub(super) const ANSWERS_PATIENCE: Duration = Duration::from_secs(30);

/// What every stream may use.
#[derive(Debug, Clone)]
pub(super) struct Context {
    pub(super) requests: mpsc::Sender<Asked>,
    pub(super) published: watch::Receiver<Arc<Published>>,
    pub(super) disk: Disk,
    pub(super) endpoint: Endpoint,
    pub(super) backlog: Backlog,
    pub(super) stop: watch::Receiver<bool>,
    pub(super) events: broadcast::Sender<Arc<Happened>>,
    /// The services of the cluster; nothing before this agent has met the others.
    pub(super) services: watch::Receiver<Option<Arc<[Service]>>>,
    /// The names of the services that are not listed because their agents have stopped.
    pub(super) stopped_services: watch::Sender<Arc<[String]>>,
    /// The name of this agent.
    pub(super) name: Arc<str>,
    pub(super) checks: Checks,
    /// Somebody has begun to watch this agent, or has ended that.
    pub(super) watched: Arc<Notify>,
}

impl Context {
    /// Asks the node something for this process itself; nothing if there is no answer in time.
    pub(super) async fn ask(&self, ask: Ask, patience: Duration) -> Option<Response> {
        let (replies, mut answers) = Replies::new(None);
        let one = One { id: 0, patience, cost: 0, what: What::Ask(ask) };
        let asked = Asked { who: "this process".into(), replies, requests: vec![one] };
        let answered = async {
            self.requests.send(asked).await.ok()?;
            answers.recv().await
        };
        Some(tokio::time::timeout(patience, answered).await.ok()??.response)
    }
}

/// An event, and when it was noticed.
#[derive(Clone, Debug)]
pub(super) struct Happened {
    /// By the wall clock, in microseconds since the epoch.
    pub(super) time: i64,
    pub(super) event: Event,
}

/// Events that wait for whoever reads them slowest; after that some are missed.
pub(super) const EVENTS_WAITING_MAX: usize = 8192;

/// Requests on their way to the node, read off one stream together.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) who: Arc<str>,
    pub(super) replies: Replies,
    pub(super) requests: Vec<One>,
}

/// One of them.
#[derive(Debug)]
pub(super) struct One {
    /// As its asker named it.
    pub(super) id: u64,
    pub(super) patience: Duration,
    /// What it holds of the backlog until its answer is on its way, in bytes.
    pub(super) cost: usize,
    pub(super) what: What,
}

/// Where the answers of one stream go. Dropping it answers nothing.
#[derive(Debug, Clone)]
pub(super) struct Replies {
    out: mpsc::UnboundedSender<Reply>,
    /// What the requests of the stream hold: it goes back when the last of them has ended, whoever is gone before.
    purse: Option<Arc<Purse>>,
}

/// One answer on its way back.
#[derive(Debug)]
pub(super) struct Reply {
    /// As its asker named the request.
    pub(super) id: u64,
    pub(super) response: Response,
    /// What the request holds of the backlog.
    pub(super) cost: usize,
    /// The request has ended with it.
    pub(super) is_last: bool,
}

impl Replies {
    /// The sending end, and where the answers come out. Their number is bounded by who lets the requests in.
    pub(super) fn new(purse: Option<Arc<Purse>>) -> (Self, mpsc::UnboundedReceiver<Reply>) {
        let (out, answers) = mpsc::unbounded_channel();
        (Self { out, purse }, answers)
    }

    /// Waits until there is room for requests that cost so much; false if nobody waits for their answers any more.
    pub(super) async fn room(&self, cost: usize) -> bool {
        let Some(purse) = &self.purse else { return true };
        tokio::select! {
            biased;
            _ = purse.take(cost) => true,
            () = self.out.closed() => false,
        }
    }

    /// Sends something to a request whose answer is still to come.
    pub(super) fn send_part(&self, id: u64, response: Response) {
        let _ = self.out.send(Reply { id, response, cost: 0, is_last: false });
    }

    /// Sends one answer; a client that is gone does not hear it.
    pub(super) fn send(&self, id: u64, cost: usize, response: Response) {
        let _ = self.out.send(Reply { id, response, cost, is_last: true });
    }
}

/// Ends a stream, and waits until its client has all of it: an agent that stops waits for its streams, and takes back what
/// has not arrived when it closes its port. Whoever reads slowly still gets the rest while the agent lives.
pub(super) async fn end(send: &mut RpcSend) {
    let _ = tokio::time::timeout(ANSWERS_PATIENCE, send.finish()).await;
}
