//! Serves a stream of pipelined requests: passes them to the node in batches, and writes the responses as they complete.

use super::authorize::{Verdict, authorize};
use super::backlog::{CLIENT_BYTES_MAX, Quota};
use super::caller::Caller;
use super::context::{BatchedRequest, Context, Replies, Reply, RequestBatch, stopped};
use super::deferred::Deferred;
use super::node_request::{check_pipelined, timeout_of, to_node_request};
use super::permissions::{Permissions, PermissionsWatch};
use super::shard_table::Opening;
use super::sink::{RESPONSE_SEND_TIMEOUT, ResponseSink, finish_stream, refuse};
use super::source::{DecodedRequest, RequestSource, is_renewal};
use quorate_protocol::api::{Code, Failure, not_applied};
use quorate_protocol::wire::rpc::{Request, Response};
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
    mut recv: impl RequestSource,
    send: impl ResponseSink,
    mut context: Context,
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
    let (mut permissions, mut deferred) = (PermissionsWatch::new(client, &context), None::<Deferred>);
    let mut request = Some(Ok(first));
    while let Some(read) = request {
        let (mut requests, mut refused, mut decode_failure) = (Vec::new(), Vec::new(), None);
        let mut read = Some(read);
        let mut has_only_renewals = true;
        let (mut taken, mut cost, mut waiting) = (0, 0, Vec::new());
        let (permissions, is_busy) = (permissions.current(), deferred.as_ref().is_some_and(Deferred::is_busy));
        // Collect the requests that are already buffered, and pass them to the node as one batch.
        while let Some(item) = read {
            match item {
                Ok(DecodedRequest { id, cost: request_cost, body: what }) => {
                    taken += 1;
                    cost += request_cost;
                    has_only_renewals &= is_renewal(&what);
                    let timeout = timeout_of(&what);
                    match is_ready(client, permissions, &what, is_busy || !waiting.is_empty()) {
                        Ok(true) => match to_node_request(client, what) {
                            Ok(operation) => {
                                requests.push(BatchedRequest { id, timeout, cost: request_cost, operation })
                            }
                            Err(failure) => refused.push((id, request_cost, failure)),
                        },
                        Ok(false) => waiting.push(DecodedRequest { id, cost: request_cost, body: what }),
                        Err(failure) => refused.push((id, request_cost, failure)),
                    }
                }
                Err(failure) => {
                    decode_failure = Some(failure);
                    break;
                }
            }
            read = if taken < REQUEST_BATCH_MAX && cost < BATCH_BYTES_MAX { recv.ready() } else { None };
        }
        let is_reserved = has_only_renewals && replies.reserve_renewals(cost);
        // Backpressure: stop reading from the client until the limit on in-flight request bytes allows this batch.
        match &context.shard {
            None if is_reserved || replies.reserve(cost).await => {}
            None => break,
            Some(_) if replies.is_closed() => break,
            Some(_) if is_reserved || replies.reserve_unless_stalled(cost).await => taken = 0,
            // A stream that is not read blocks the other streams of its connection, so a stalled shard refuses instead.
            Some(shard) => {
                let ids =
                    requests.drain(..).map(|request| request.id).chain(waiting.drain(..).map(|request| request.id));
                let busy = ids.map(|id| (id, 0, stalled(shard)));
                refused = refused.into_iter().map(|(id, _, failure)| (id, 0, failure)).chain(busy).collect();
            }
        }
        let Ok(permits) = in_flight.acquire_many(taken).await else { break };
        permits.forget();
        for (id, cost, failure) in refused {
            replies.send(id, cost, Response::Failed(failure));
        }
        let batch = RequestBatch {
            client: client.description.clone(),
            shard: context.shard.clone(),
            replies: replies.clone(),
            requests,
        };
        if !batch.requests.is_empty() && context.requests.send(batch).await.is_err() {
            break;
        }
        for request in waiting {
            deferred.get_or_insert_with(|| Deferred::spawn(client, &context, &replies)).push(request);
        }
        if let Some(failure) = decode_failure {
            replies.send(0, 0, Response::Failed(failure));
            break;
        }
        request = tokio::select! {
            next = recv.next() => next,
            _ = stopped(&mut context.stop) => None,
        };
    }
    // The writer exits once the last outstanding response has been sent.
    drop((replies, context, deferred));
    let _ = writer.await;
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
        Verdict::Wait | Verdict::FilterTail(_) | Verdict::FilterList(..) | Verdict::CheckConsumer { .. } => false,
    })
}
