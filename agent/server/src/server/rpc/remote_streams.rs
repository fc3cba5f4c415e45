//! Lists streams for the clients of an agent that has no copy of the main log, by asking an agent that has one.

use super::context::{Context, Replies};
use super::shard_table::unavailable;
use quorate_protocol::api::RequestKind;
use quorate_protocol::streams::{STREAMS_PAGE_MAX, StreamInfo, StreamsRequest};
use quorate_protocol::wire::rpc::Response;
use std::net::SocketAddr;

/// Returns the page of streams that the receiver of `replies` may list, from the replica at `addr`.
pub(in crate::server) async fn page(
    context: &Context,
    addr: SocketAddr,
    request: StreamsRequest,
    replies: &Replies,
) -> Response {
    match fetch(context, addr, request, replies).await {
        Some(page) => Response::Streams(page),
        None => Response::Failed(unavailable(format!(
            "this agent has no copy of the log, and cannot read the one at {addr}"
        ))),
    }
}

async fn fetch(
    context: &Context,
    addr: SocketAddr,
    request: StreamsRequest,
    replies: &Replies,
) -> Option<Vec<StreamInfo>> {
    let log_id = context.published.borrow().log_id;
    let mut replica = context.peers.open(addr, log_id).await?;
    // The client may have passed a barrier at this agent, and then relies on a state that is at least as new.
    let Response::Answer(_) = replica.call(RequestKind::Barrier).await? else { return None };
    let (wanted, mut listed) = (request.page_size() as usize, Vec::new());
    let mut request = StreamsRequest { limit: request.page_size(), ..request };
    while listed.len() < wanted {
        let Response::Streams(page) = replica.call(RequestKind::Streams(request.clone())).await? else {
            return None;
        };
        let last = page.get(request.limit as usize - 1).map(|last| last.name.clone());
        listed.extend(page.into_iter().filter(|info| replies.may_list(&info.name)));
        let Some(after) = last.filter(|last| *last > request.after) else { break };
        request = StreamsRequest { after, limit: STREAMS_PAGE_MAX, ..request };
    }
    listed.truncate(wanted);
    Some(listed)
}
