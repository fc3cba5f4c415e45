//! Serves `quorate join` and `quorate reload`.
//!
//! A join only connects. The node then meets the peer as it meets one at a join address, and remembers it.

use super::context::{Context, stopped};
use super::sink::{ResponseSink, finish_stream};
use crate::config::SEEDS_MAX;
use quorate_client::resolver;
use quorate_protocol::address::join_address;
use quorate_protocol::api::control::{Contact, ControlRequest};
use quorate_protocol::api::{Code, Failure, not_applied};
use quorate_protocol::codec::encode_named;
use quorate_protocol::log;
use quorate_protocol::wire::rpc::Response;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;

/// The longest wait for a name to resolve, and then for an agent to answer.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of addresses that are dialled for one name. Gossip finds the other agents.
const ADDRESSES_MAX: usize = 16;

/// Serves one request, whose client waits for `timeout`.
pub(super) async fn serve(
    id: u64,
    request: ControlRequest,
    timeout: Duration,
    mut send: impl ResponseSink,
    context: Context,
) {
    let body = async {
        match request {
            // Both steps must end in time for the response.
            ControlRequest::Join(addresses) => {
                join(&addresses, STEP_TIMEOUT.min(timeout * 2 / 5), &context).await.map(|all| encode_named(&all))
            }
            ControlRequest::Reload => context.reload_requests.reload().await.map(|report| encode_named(&report)),
        }
    };
    let mut stop = context.stop.clone();
    let body = tokio::select! {
        body = body => body,
        () = stopped(&mut stop) => return send.abort(),
    };
    let _ = send.send(id, body.map_or_else(Response::Failed, |body| Response::Machine(body.into()))).await;
    finish_stream(&mut send).await;
}

/// Connects to all agents at `addresses` at once.
async fn join(addresses: &[String], timeout: Duration, context: &Context) -> Result<Vec<Contact>, Failure> {
    if addresses.len() > SEEDS_MAX {
        return Err(not_applied(Code::Invalid, format!("at most {SEEDS_MAX} addresses are allowed"), "give fewer"));
    }
    let mut lookups = JoinSet::new();
    for address in addresses {
        let address = join_address(address).map_err(|why| not_applied(Code::Invalid, why, "correct it"))?;
        lookups.spawn(async move { (look_up(&address, timeout).await, address) });
    }
    let mut contacts = Vec::new();
    let mut addrs = BTreeSet::new();
    for (found, address) in lookups.join_all().await {
        match found {
            Ok(found) => addrs.extend(found.into_iter().take(ADDRESSES_MAX)),
            Err(failure) => contacts.push(Contact { address, result: Err(failure) }),
        }
    }
    let dials: JoinSet<Contact> = addrs.into_iter().map(|addr| contact(addr, timeout, context.clone())).collect();
    contacts.extend(dials.join_all().await);
    contacts.sort_by(|a, b| a.address.cmp(&b.address));
    Ok(contacts)
}

async fn look_up(address: &str, timeout: Duration) -> Result<Vec<SocketAddr>, Failure> {
    let found = tokio::time::timeout(timeout, resolver::resolve(address)).await.unwrap_or_else(|late| Err(late.into()));
    found.map_err(|error| {
        not_applied(Code::Unavailable, format!("{address} does not resolve ({error})"), "check the name")
    })
}

async fn contact(addr: SocketAddr, timeout: Duration, context: Context) -> Contact {
    let log_id = context.published.borrow().log_id;
    let result = context.peers.join(addr, log_id, timeout).await;
    if let Ok(name) = &result {
        log::info!("quorate join: connected with {name} at {addr}");
    }
    Contact { address: addr.to_string(), result }
}
