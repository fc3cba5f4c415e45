//! Serves tails: streams the log to one client from any offset, at the client's own pace.
//!
//! Only records that the node has published as readable are sent. An agent without a log proxies the tail from a
//! replica.
//!
//! A tail of records receives just the matching ones, without those that a stream's retention policy hides. A tail of
//! entries receives every entry that contains a match. Entries are sent whole, so they may include hidden records. A team
//! receives only individual records that it may read.

pub(in crate::server) mod catch_up;
pub(super) mod errors;
mod proxy;
mod reader;
pub(super) mod request;
mod start;
pub(super) mod team;

use super::caller::Caller;
use super::context::{Context, stopped};
use super::outbox::Outbox;
use super::sink::{ResponseSink, finish_stream, refuse};
use crate::server::access::rights::Rights;
use quorate_protocol::api::{Code, Failure, read_failed};
use reader::Reader;
use request::TailRequest;
use team::{Selection, follow_rights};
use tokio::sync::watch;

/// Serves one tail until it completes, the client disconnects, or the agent stops. `rights` are those of the client's
/// team, if it has one.
pub(super) async fn serve(
    id: u64,
    mut tail: Box<TailRequest>,
    client: Caller,
    rights: Option<Rights>,
    mut send: impl ResponseSink,
    context: Context,
) {
    // Lower the stream's priority, so that other requests on the connection do not queue behind log data.
    send.in_background();
    let mut stop = context.stop.clone();
    let team = rights.map(|rights| {
        let (rights, current) = watch::channel(rights);
        tail.rights = Some(current);
        let (from, filter, tables) = (tail.from.clone(), tail.only.clone().unwrap_or_default(), context.access.clone());
        Box::pin(async move { follow_rights(Selection::of(&from, &filter), rights, tables).await })
    });
    let grant_removed = async {
        let Some(team) = team else { return std::future::pending().await };
        team.await
    };
    let outbox = Outbox::for_tail(&mut send, &context.backlog, &client.principal);
    let result = tokio::select! {
        // A read of a closed replica fails too, but with a misleading error.
        biased;
        () = stopped(&mut stop) => Err(context.stop_reason()),
        failure = grant_removed => Err(failure),
        result = run(id, tail, &client, outbox, &context) => result,
        failure = drained(&context) => Err(failure),
    };
    // A client that does not read must not keep the files of a deleted shard open.
    drop(context);
    match result {
        Ok(()) => finish_stream(&mut send).await,
        Err(failure) => refuse(&mut send, id, failure).await,
    }
}

/// Resolves when this agent is drained or its node has exited, so that its readers must move to another agent.
async fn drained(context: &Context) -> Failure {
    match context.feed.availability().wait_for(|published| published.drained).await {
        Ok(published) if published.is_second_log => {
            read_failed(Code::Unavailable, "this agent has created a second log", "ask another agent")
        }
        Ok(_) => read_failed(Code::Unavailable, "this agent is drained", "ask another agent"),
        Err(_) => context.stop_reason(),
    }
}

/// Streams the requested records. Also returns `Ok` if the client disconnects, since no error could be delivered.
///
/// The steps that a waiting tail has left behind are boxed, so that it needs no memory for them.
async fn run(
    id: u64,
    tail: Box<TailRequest>,
    client: &Caller,
    mut outbox: Outbox<'_, impl ResponseSink>,
    context: &Context,
) -> Result<(), Failure> {
    if !context.published.borrow().has_log {
        return Box::pin(proxy::proxy(id, *tail, client.connection, &mut outbox, context)).await;
    }
    // A tail that starts at the end is not behind the feed if it has subscribed first.
    let mut subscription = context.feed.subscribe(tail.from.stream.as_deref());
    let offsets = tokio::select! {
        biased;
        offsets = Box::pin(start::offsets_of(&tail, context)) => offsets?,
        () = outbox.sink.closed() => return Ok(()),
    };
    subscription.exclude_trimmed();
    Reader::new(id, *tail, offsets, client, outbox, context).run(&subscription).await
}
