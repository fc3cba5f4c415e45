//! Serves a tail from another agent's copy of the log.

use super::errors::no_log;
use super::request::TailRequest;
use super::team::filter_proxied;
use crate::server::rpc::caller::Caller;
use crate::server::rpc::context::Context;
use crate::server::rpc::outbox::Outbox;
use crate::server::rpc::sink::ResponseSink;
use quorate_node::node::Published;
use quorate_protocol::api::Failure;
use quorate_protocol::topics::Bind;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Proxies a tail from a replica, for an agent that has no copy of the log. `connection` is that of the client.
pub(super) async fn proxy(
    id: u64,
    mut tail: TailRequest,
    connection: u64,
    outbox: &mut Outbox<'_, impl ResponseSink>,
    context: &Context,
) -> Result<(), Failure> {
    if tail.from.hops > 0 {
        return Err(no_log());
    }
    tail.from.hops = 1;
    if tail.rights.is_some() {
        // The replica serves this agent, which may read everything. Without any filter it would send whole entries. An
        // empty prefix matches every record.
        tail.only.get_or_insert_default().key_prefix.get_or_insert_default();
    }
    let (mut published, mut leaders) = (context.published.clone(), context.published.clone());
    let (replicas, log_id) = {
        let published = published.borrow();
        (Arc::clone(&published.replicas), published.log_id)
    };
    // If the client follows the log, end its read when the leader changes, because a former leader may be partitioned
    // and receive no new entries.
    let leader = replicas.first().copied().filter(|_| tail.from.follow);
    for addr in replicas.iter().copied() {
        let shard = context.shard.as_ref().map(|shard| {
            let relayed_for = Some(Caller::own_identity(&context.name));
            Bind { shard: shard.key.number, log_id: shard.log_id, relayed_for }
        });
        let opened = Box::pin(context.peers.open_tail(addr, connection, log_id, shard, id, tail.to_request())).await;
        let Some(mut upstream) = opened else { continue };
        let mut has_forwarded = false;
        loop {
            let frame = tokio::select! {
                frame = upstream.recv() => frame,
                // A replica that is being followed may send nothing for a long time, so silence proves nothing. Rely on
                // gossip, which detects a dead replica long before the connection times out.
                () = replica_removed(&mut published, addr) => break,
                () = leader_changed(&mut leaders, leader) => return Ok(()),
                () = outbox.sink.closed() => return Ok(()),
            };
            let Some(frame) = frame else { break };
            has_forwarded = true;
            let frame = match tail.rights.as_ref().map(|rights| rights.borrow().clone()) {
                Some(rights) => filter_proxied(frame, &rights)?.encode(id).concat().into(),
                None => frame,
            };
            if upstream.while_sending(outbox.forward(vec![frame])).await.is_err() {
                return Ok(());
            }
        }
        // Don't try the next replica if frames were already forwarded, because only the client knows where to resume.
        if has_forwarded {
            return Ok(());
        }
    }
    Err(no_log())
}

/// Resolves when the first address in the published list of replicas is no longer `leader`. Never resolves if `leader`
/// is `None`.
async fn leader_changed(published: &mut watch::Receiver<Arc<Published>>, leader: Option<SocketAddr>) {
    let has_changed = |published: &Arc<Published>| leader.is_some() && published.replicas.first() != leader.as_ref();
    let _ = published.wait_for(has_changed).await;
}

/// Resolves when `addr` is removed from the published list of replicas.
async fn replica_removed(published: &mut watch::Receiver<Arc<Published>>, addr: SocketAddr) {
    let _ = published.wait_for(|published| !published.replicas.contains(&addr)).await;
}
