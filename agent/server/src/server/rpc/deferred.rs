//! Serves the requests of a pipeline that cannot go to the node at once: they wait for the access table, for the stream of
//! a consumer, or for the pages of a filtered list.
//!
//! A separate task does this, so that the pipeline still answers requests for status and members. While the task has
//! work, the pipeline sends it all other requests too, which keeps appends in order.

use super::authorize::{Verdict, authorize, authorize_consumer};
use super::caller::Caller;
use super::consumer_streams::ConsumerStreams;
use super::context::{BatchedRequest, Context, Replies, RequestBatch, stopped};
use super::hold::{self, stopping};
use super::lists::Lister;
use super::node_request::{needs_own_stream, timeout_of, to_node_request};
use super::permissions::PermissionsWatch;
use super::source::DecodedRequest;
use crate::server::access::rights::Rights;
use quorate_protocol::api::Failure;
use quorate_protocol::wire::rpc::{Request, Response};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// While requests are held, the interval at which new requests are taken from the channel.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The pipeline's handle to the task. The task ends after this is dropped and all requests are passed on or answered.
pub(super) struct Deferred {
    /// Unbounded, because each request has already reserved its share of the pipeline's limits.
    queue: mpsc::UnboundedSender<Waiting>,
    unfinished: Arc<AtomicUsize>,
}

struct Waiting {
    request: DecodedRequest,
    arrived_at: Instant,
}

impl Deferred {
    pub(super) fn spawn(caller: &Caller, context: &Context, replies: &Replies) -> Self {
        let ((queue, incoming), unfinished) = (mpsc::unbounded_channel(), Arc::<AtomicUsize>::default());
        let task = Task {
            permissions: PermissionsWatch::new(caller, context),
            caller: caller.clone(),
            context: context.clone(),
            replies: replies.clone(),
            consumers: ConsumerStreams::default(),
            unfinished: Arc::clone(&unfinished),
        };
        tokio::spawn(task.run(incoming));
        Self { queue, unfinished }
    }

    /// Returns whether a request has neither reached the node nor been answered.
    pub(super) fn is_busy(&self) -> bool {
        self.unfinished.load(Ordering::Acquire) > 0
    }

    pub(super) fn push(&self, request: DecodedRequest) {
        self.unfinished.fetch_add(1, Ordering::Relaxed);
        let _ = self.queue.send(Waiting { request, arrived_at: Instant::now() });
    }
}

struct Task {
    caller: Caller,
    context: Context,
    replies: Replies,
    permissions: PermissionsWatch,
    consumers: ConsumerStreams,
    unfinished: Arc<AtomicUsize>,
}

impl Task {
    async fn run(mut self, mut incoming: mpsc::UnboundedReceiver<Waiting>) {
        let mut held = VecDeque::new();
        loop {
            if held.is_empty() {
                let Some(next) = incoming.recv().await else { return };
                held.push_back(next);
            }
            if self.permissions.current().is_pending() {
                held.extend(std::iter::from_fn(|| incoming.try_recv().ok()));
                self.hold(&mut held).await;
            } else if let Some(Waiting { request, arrived_at }) = held.pop_front() {
                let (id, cost, deadline) = (request.id, request.cost, arrived_at + timeout_of(&request.body));
                if let Err(failure) = self.serve(request, deadline).await {
                    self.replies.send(id, cost, Response::Failed(failure));
                }
                self.unfinished.fetch_sub(1, Ordering::Release);
            }
        }
    }

    /// Fails the requests that cannot be held any longer, and waits briefly for other permissions if some remain.
    async fn hold(&mut self, held: &mut VecDeque<Waiting>) {
        let (permissions, mut wake_at) = (&*self.permissions.current(), Instant::now() + POLL_INTERVAL);
        if !permissions.is_pending() {
            return;
        }
        held.retain(|Waiting { request, arrived_at }| {
            match hold::deadline(&self.context, &request.body, *arrived_at) {
                Ok(deadline) => {
                    wake_at = wake_at.min(deadline);
                    true
                }
                Err(failure) => {
                    self.replies.send(request.id, request.cost, Response::Failed(failure));
                    self.unfinished.fetch_sub(1, Ordering::Release);
                    false
                }
            }
        });
        if !held.is_empty() {
            let _ = timeout_at(wake_at, self.permissions.changed()).await;
        }
    }

    /// Authorizes the request with the current table, and passes it to the node or to a task that answers it.
    async fn serve(&mut self, request: DecodedRequest, deadline: Instant) -> Result<(), Failure> {
        let DecodedRequest { id, cost, mut body, .. } = request;
        match authorize(&self.caller, self.permissions.current(), &body)? {
            Verdict::Report | Verdict::Allowed => {}
            Verdict::Wait => return Err(hold::no_table()),
            Verdict::CheckServices(_) => return Err(needs_own_stream("a change of services")),
            Verdict::FilterTail(_) => return Err(needs_own_stream("a tail")),
            Verdict::FilterList(rights, list) => {
                let (lister, replies) =
                    (Lister { context: self.context.clone(), rights, deadline }, self.replies.clone());
                tokio::spawn(async move {
                    let response = lister.page(*list).await.unwrap_or_else(Response::Failed);
                    replies.send(id, cost, response);
                });
                return Ok(());
            }
            Verdict::CheckConsumer { rights, name, token } => {
                let timeout = deadline.saturating_duration_since(Instant::now());
                let mut stop = self.context.stop.clone();
                let source = tokio::select! {
                    source = self.consumers.look_up(&self.context, &rights, (&name, token), timeout) => source?,
                    () = stopped(&mut stop) => {
                        return Err(stopping(&self.context));
                    }
                };
                // The table may have changed during the lookup.
                let rights = self.authorize_again(&body)?;
                authorize_consumer(&rights, (&name, source), &mut body)?;
            }
        }
        let timeout = deadline.saturating_duration_since(Instant::now());
        let batch = RequestBatch {
            client: self.caller.description.clone(),
            shard: self.context.shard.clone(),
            replies: self.replies.clone(),
            requests: vec![BatchedRequest { id, timeout, cost, operation: to_node_request(&self.caller, body)? }],
        };
        let sent = self.context.requests.send(batch).await;
        sent.map_err(|_| stopping(&self.context))
    }

    fn authorize_again(&mut self, request: &Request) -> Result<Rights, Failure> {
        match authorize(&self.caller, self.permissions.current(), request)? {
            Verdict::CheckConsumer { rights, .. } => Ok(rights),
            _ => Err(hold::no_table()),
        }
    }
}
