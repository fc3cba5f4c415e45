//! Serves a stream of pipelined requests: passes them to the node in batches, and writes the responses as they complete.

use super::authorize::{Verdict, authorize};
use super::backlog::{CLIENT_BYTES_MAX, Quota};
use super::caller::Caller;
use super::context::{BatchedRequest, Context, Replies, Reply, RequestBatch, stopped};
use super::deferred::Deferred;
use super::lookahead::{Decoded, Lookahead};
use super::node_request::{check_pipelined, timeout_of, to_node_request};
use super::permissions::{Permissions, PermissionsWatch};
use super::shard_table::Opening;
use super::sink::{RESPONSE_SEND_TIMEOUT, ResponseSink, finish_stream, refuse};
use super::source::{DecodedRequest, RequestSource, is_renewal};
use quorate_protocol::api::{Code, Failure, not_applied};
use quorate_protocol::wire::rpc::{Request, Response};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};

/// Maximum number of in-flight requests per stream. A client that pipelines more is held back by flow control.
const IN_FLIGHT_MAX: usize = 8192;
/// On a stream that is bound to a shard, only the limit on request bytes applies to accepted requests. This is the
/// maximum number of unsent responses to requests that exceeded it.
const REFUSALS_MAX: usize = 256;
/// Maximum number of requests passed to the node in one batch.
const REQUEST_BATCH_MAX: u32 = 64;
/// A batch ends at this cost, because one reservation counts for at most the client's limit.
const BATCH_BYTES_MAX: usize = CLIENT_BYTES_MAX / 4;
/// Maximum number of responses written before the stream is flushed.
const RESPONSE_BATCH_MAX: usize = 256;

/// Serves a stream of pipelined requests. This task reads them, and a separate task writes the responses in any order.
pub(super) async fn serve_pipelined(
    client: &Caller,
    first: DecodedRequest,
    recv: impl RequestSource,
    send: impl ResponseSink,
    context: Context,
) {
    let quota = Arc::new(match &context.shard {
        Some(shard) => context.backlog.shard_quota(&client.principal, shard.key.seed),
        None => context.backlog.quota(&client.principal),
    });
    let (replies, responses) = Replies::new(Some(quota.clone()));
    let replies = replies.for_team(client.team());
    // Limits in-flight requests. This task acquires the permits, and the response writer releases them.
    let in_flight = Arc::new(Semaphore::new(if context.shard.is_some() { REFUSALS_MAX } else { IN_FLIGHT_MAX }));
    let writer = tokio::spawn(write_responses(send, responses, in_flight.clone(), quota, context.shard.clone()));
    let permissions = PermissionsWatch::new(client, &context);
    let pipeline = Pipeline { client, context, replies, in_flight, permissions, deferred: None };
    let mut recv = Lookahead::new(recv);
    pipeline.run(first, &mut recv).await;
    // The writer exits once the last outstanding response has been sent.
    let _ = writer.await;
}

/// The state of the task that reads the requests.
struct Pipeline<'a> {
    client: &'a Caller,
    context: Context,
    replies: Replies,
    in_flight: Arc<Semaphore>,
    permissions: PermissionsWatch,
    deferred: Option<Deferred>,
}

/// Requests that were read together, sorted by who serves them.
#[derive(Default)]
struct Batch {
    for_node: Vec<BatchedRequest>,
    deferred: Vec<DecodedRequest>,
    /// The id and the cost of each refused request, and the reason.
    refused: Vec<(u64, usize, Failure)>,
    /// The error of a frame that is not a request. It ends the stream.
    decode_failure: Option<Failure>,
    /// The number of requests that count against the limit on in-flight requests.
    count: u32,
    cost: usize,
    bytes: usize,
    is_renewals: bool,
}

impl Batch {
    /// Refuses all requests. They then cost nothing.
    fn refuse_all(&mut self, failure: &Failure) {
        self.refused.iter_mut().for_each(|(_, cost, _)| *cost = 0);
        let accepted = self.for_node.drain(..).map(|it| it.id).chain(self.deferred.drain(..).map(|it| it.id));
        self.refused.extend(accepted.map(|id| (id, 0, failure.clone())));
    }
}

impl Pipeline<'_> {
    async fn run(mut self, first: DecodedRequest, recv: &mut Lookahead<impl RequestSource>) {
        let mut next = Some(Ok(first));
        while let Some(first) = next {
            let mut batch = self.collect(first, REQUEST_BATCH_MAX, recv);
            if !self.reserve(&mut batch, recv).await || !self.submit(batch).await {
                return;
            }
            next = tokio::select! {
                next = recv.next() => next,
                () = stopped(&mut self.context.stop) => None,
            };
        }
    }

    /// Authorizes up to `count_max` requests: `first`, and those that have arrived behind it. Renewals get batches of
    /// their own, because they have a quota of their own.
    fn collect(&mut self, first: Decoded, count_max: u32, recv: &mut Lookahead<impl RequestSource>) -> Batch {
        let is_renewals = first.as_ref().is_ok_and(|request| is_renewal(&request.body));
        let mut batch = Batch { is_renewals, ..Batch::default() };
        let permissions = self.permissions.current();
        let is_busy = self.deferred.as_ref().is_some_and(Deferred::is_busy);
        let mut next = Some(first);
        while let Some(read) = next {
            let request = match read {
                Ok(request) => request,
                Err(failure) => return Batch { decode_failure: Some(failure), ..batch },
            };
            if is_renewal(&request.body) != is_renewals {
                recv.put_back(request);
                break;
            }
            let DecodedRequest { id, cost, bytes, .. } = request;
            batch.count += 1;
            batch.cost += cost;
            batch.bytes += bytes;
            let timeout = timeout_of(&request.body);
            match is_ready(self.client, permissions, &request.body, is_busy || !batch.deferred.is_empty()) {
                Ok(true) => match to_node_request(self.client, request.body) {
                    Ok(operation) => batch.for_node.push(BatchedRequest { id, timeout, cost, operation }),
                    Err(failure) => batch.refused.push((id, cost, failure)),
                },
                Ok(false) => batch.deferred.push(request),
                Err(failure) => batch.refused.push((id, cost, failure)),
            }
            next = if batch.count < count_max && batch.cost < BATCH_BYTES_MAX { recv.ready() } else { None };
        }
        batch
    }

    /// Waits until the limit on in-flight request bytes allows `batch`, which holds the client back. Returns false if
    /// the stream has ended.
    async fn reserve(&mut self, batch: &mut Batch, recv: &mut Lookahead<impl RequestSource>) -> bool {
        let is_reserved = batch.is_renewals && self.replies.reserve_renewals(batch.cost);
        match &self.context.shard {
            None => return is_reserved || self.reserve_while_renewing(batch, recv).await,
            Some(_) if self.replies.is_closed() => return false,
            Some(_) if is_reserved || self.replies.reserve_unless_stalled(batch.cost).await => batch.count = 0,
            // A stream that is not read blocks the other streams of its connection, so a stalled shard refuses instead.
            Some(shard) => batch.refuse_all(&stalled(shard)),
        }
        true
    }

    /// Reserves the memory of `batch`, and meanwhile serves the renewals that arrive behind it.
    async fn reserve_while_renewing(&mut self, batch: &Batch, recv: &mut Lookahead<impl RequestSource>) -> bool {
        let replies = self.replies.clone();
        let mut reserved = pin!(replies.reserve(batch.cost));
        while !batch.is_renewals && batch.decode_failure.is_none() {
            let renewal = tokio::select! {
                biased;
                is_reserved = &mut reserved => return is_reserved,
                renewal = recv.next_renewal(batch.bytes) => renewal,
            };
            if !replies.reserve_renewals(renewal.cost) {
                recv.put_back(renewal);
                break;
            }
            let renewal = self.collect(Ok(renewal), 1, recv);
            if !self.submit(renewal).await {
                return false;
            }
        }
        reserved.await
    }

    /// Passes on a batch whose memory is reserved. Returns false if the stream has ended.
    async fn submit(&mut self, batch: Batch) -> bool {
        let Self { client, context, replies, .. } = self;
        let Ok(permits) = self.in_flight.acquire_many(batch.count).await else { return false };
        permits.forget();
        for (id, cost, failure) in batch.refused {
            replies.send(id, cost, Response::Failed(failure));
        }
        let for_node = RequestBatch {
            client: client.description.clone(),
            shard: context.shard.clone(),
            replies: replies.clone(),
            requests: batch.for_node,
        };
        if !for_node.requests.is_empty() && context.requests.send(for_node).await.is_err() {
            return false;
        }
        for request in batch.deferred {
            self.deferred.get_or_insert_with(|| Deferred::spawn(client, context, replies)).push(request);
        }
        let Some(failure) = batch.decode_failure else { return true };
        replies.send(0, 0, Response::Failed(failure));
        false
    }
}

fn stalled(shard: &Opening) -> Failure {
    let what = format!("too many requests of this client are waiting for shard {}", shard.key.number);
    not_applied(Code::Busy, what, "retry later")
}

pub(super) async fn write_responses(
    mut send: impl ResponseSink,
    mut responses: mpsc::UnboundedReceiver<Reply>,
    in_flight: Arc<Semaphore>,
    quota: Arc<Quota>,
    shard: Option<Arc<Opening>>,
) {
    // The reading task must not wait for permits that are never released.
    let _closer = CloseOnDrop(&in_flight);
    let mut ready = Vec::with_capacity(RESPONSE_BATCH_MAX);
    loop {
        // Batch the responses that are ready, so that they share a packet.
        let next = responses.recv_many(&mut ready, RESPONSE_BATCH_MAX);
        let count = match &shard {
            None => next.await,
            // Bound streams share their connection's stream limit, so an abandoned one must not wait for its responses.
            Some(_) => tokio::select! {
                biased;
                count = next => count,
                () = send.closed() => return,
            },
        };
        if count == 0 {
            break;
        }
        let (mut completed, mut released_bytes) = (0, 0);
        let mut released_excess = 0;
        for Reply { id, response, cost, excess, is_last } in ready.drain(..) {
            released_excess += excess;
            released_bytes += cost;
            completed += usize::from(is_last && (shard.is_none() || cost == 0));
            if send.queue(id, response).is_err() {
                return;
            }
        }
        match tokio::time::timeout(RESPONSE_SEND_TIMEOUT, send.flush()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => return send.abort(),
        }
        in_flight.add_permits(completed);
        quota.release(released_bytes);
        if let Some(quota) = quota.excess.as_ref().filter(|_| released_excess > 0) {
            quota.release(released_excess);
        }
    }
    // The node answers all requests of a replica that it closes, so this error concerns only those that were not read.
    match shard.and_then(|shard| shard.close_reason().cloned()) {
        Some(failure) => refuse(&mut send, 0, failure).await,
        None => finish_stream(&mut send).await,
    }
}

struct CloseOnDrop<'a>(&'a Semaphore);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Returns whether `request` can go to the node at once. `is_behind` means that an earlier one has not reached the node.
fn is_ready(
    client: &Caller,
    permissions: &mut Permissions,
    request: &Request,
    is_behind: bool,
) -> Result<bool, Failure> {
    // A request that cannot be pipelined is refused as invalid, whatever the caller's role.
    check_pipelined(request)?;
    Ok(match authorize(client, permissions, request)? {
        Verdict::Report => true,
        Verdict::Allowed => !is_behind,
        Verdict::Wait
        | Verdict::FilterTail(_)
        | Verdict::CheckServices(_)
        | Verdict::FilterList(..)
        | Verdict::CheckConsumer { .. } => false,
    })
}
