//! Relays a bound stream to an agent that holds a replica of its shard. That agent authorizes the requests.

use super::backlog::Quota;
use super::caller::Caller;
use super::context::{Context, stopped};
use super::outbox::Outbox;
use super::relay_pool::{Lease, too_many_relays};
use super::shard_table::unavailable;
use super::sink::{ResponseSink, finish_stream, refuse};
use super::source::RequestSource;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::topics::Bind;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::rpc::{RpcRecv, RpcSend, RpcStream};
use std::net::SocketAddr;
use std::pin::pin;
use tokio::sync::oneshot;

/// Maximum number of frames written before a stream is flushed.
const FRAMES_PER_FLUSH_MAX: usize = 64;

/// Responds to the `BIND` request `id`, and relays the stream to the first of the `holders` that accepts it. Returns
/// when either side has ended the stream.
pub(super) async fn serve(
    client: &Caller,
    (id, bind): (u64, Bind),
    holders: &[SocketAddr],
    recv: impl RequestSource,
    mut send: impl ResponseSink,
    context: &Context,
) {
    let Some(_permit) = context.backlog.relay(&client.principal) else {
        return refuse(&mut send, id, too_many_relays()).await;
    };
    let connected = tokio::select! {
        connected = Box::pin(connect(client, bind, holders, context)) => connected,
        () = send.closed() => return,
    };
    let (upstream, lease) = match connected {
        Ok(connected) => connected,
        Err(failure) => return refuse(&mut send, id, failure).await,
    };
    if send.send(id, Response::Bound { is_relayed: true }).await.is_err() {
        return;
    }
    let (responses, requests) = upstream.split();
    let (tail_notifier, starts_with_tail) = oneshot::channel();
    let failure = {
        let mut responses = pin!(forward_responses(client, responses, &mut send, &lease, starts_with_tail, context));
        tokio::select! {
            () = &mut responses => None,
            failure = forward_requests(client, recv, requests, tail_notifier, context) => {
                responses.await;
                failure
            }
        }
    };
    match failure {
        Some(failure) => refuse(&mut send, 0, failure).await,
        None => finish_stream(&mut send).await,
    }
}

async fn connect(
    client: &Caller,
    bind: Bind,
    holders: &[SocketAddr],
    context: &Context,
) -> Result<(RpcStream, Lease), Failure> {
    let bind = Bind { relayed_for: Some(client.as_relayed()), ..bind };
    let mut first_failure = None;
    for addr in holders {
        match context.peers.bind(*addr, client.connection, bind.clone()).await {
            Ok(connected) => return Ok(connected),
            Err(failure) if failure.code == Code::NotFound => return Err(failure),
            Err(failure) => drop(first_failure.get_or_insert(failure)),
        }
    }
    Err(first_failure.unwrap_or_else(|| unavailable(format!("no agent has a replica of shard {}", bind.shard))))
}

/// Sends the client's requests to the holder until the client has sent its last one or this agent stops. Returns the
/// error if a request cannot be decoded, or is a tail beyond the limit on readers. If the first request is a tail,
/// `starts_with_tail` gets its permit.
async fn forward_requests(
    client: &Caller,
    mut recv: impl RequestSource,
    mut holder: RpcSend,
    starts_with_tail: oneshot::Sender<Quota>,
    context: &Context,
) -> Option<Failure> {
    let mut stop = context.stop.clone();
    let mut starts_with_tail = Some(starts_with_tail);
    let mut failure = None;
    while failure.is_none() {
        let first = tokio::select! {
            next = recv.next() => next,
            () = stopped(&mut stop) => None,
        };
        let Some(first) = first else { break };
        for request in std::iter::once(first).chain(std::iter::from_fn(|| recv.ready())).take(FRAMES_PER_FLUSH_MAX) {
            let request = match request {
                Ok(request) => request,
                Err(malformed) => {
                    failure = Some(malformed);
                    break;
                }
            };
            let is_tail =
                matches!(request.body, Request::Tail(_) | Request::TailWithProgress(_) | Request::Records(..));
            if let Some(starts_with_tail) = starts_with_tail.take().filter(|_| is_tail) {
                match context.backlog.reader(&client.principal, false) {
                    Ok(permit) => drop(starts_with_tail.send(permit)),
                    Err(refusal) => {
                        failure = Some(refusal);
                        break;
                    }
                }
            }
            holder.queue(request.body.encode(request.id)).ok()?;
        }
        holder.flush().await.ok()?;
    }
    // The holder then responds to the outstanding requests, and ends the stream. Dropping `holder` finishes it without
    // waiting, so that the caller learns of a failure before that end.
    if failure.is_none() {
        let _ = holder.finish().await;
    }
    failure
}

/// Sends the holder's responses to the client until either of them ends the stream. A tail also ends when this agent
/// stops, whereas other requests may still get their responses.
async fn forward_responses(
    client: &Caller,
    mut holder: RpcRecv,
    send: &mut impl ResponseSink,
    lease: &Lease,
    mut starts_with_tail: oneshot::Receiver<Quota>,
    context: &Context,
) {
    let mut stop = context.stop.clone();
    let mut outbox = Outbox::for_responses(send, &context.backlog, &client.principal);
    let mut reader_permit = None;
    loop {
        let first = tokio::select! {
            frame = holder.recv() => frame,
            () = outbox.sink.closed() => return,
            () = stopped(&mut stop), if reader_permit.is_some() => return,
        };
        let Ok(Some(first)) = first else { return };
        if let Ok(permit) = starts_with_tail.try_recv() {
            reader_permit = Some(permit);
            outbox = Outbox::for_tail(outbox.sink, &context.backlog, &client.principal);
            outbox.sink.in_background();
        }
        let frames = std::iter::once(first).chain(std::iter::from_fn(|| holder.ready())).take(FRAMES_PER_FLUSH_MAX);
        let sending = outbox.forward(frames.collect());
        let sent =
            if reader_permit.is_some() { lease.while_sending(&mut holder, sending).await } else { sending.await };
        if sent.is_err() {
            return;
        }
    }
}
