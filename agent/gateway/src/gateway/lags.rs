//! Asks the leader how far each member lags behind, which no other agent knows.
//!
//! Behind a load balancer, a caller cannot choose to ask the leader.

use quorate_protocol::api::{Member, RequestKind, ResponseKind};
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::rpc::RpcClient;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// The list of members must be served even if the leader hangs.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a response or a failure is cached. Each request costs a handshake.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// The leader's most recent list of members.
#[derive(Default)]
pub(super) struct LagCache(Mutex<Option<Cached>>);

struct Cached {
    leader: SocketAddr,
    received_at: Instant,
    members: Vec<Member>,
}

impl LagCache {
    /// Fills in the lags of `members`, unless the leader has listed them. They stay unknown if it does not respond.
    pub(super) async fn fill(&self, members: &mut [Member], dialler: impl FnOnce() -> Option<RpcClient>) {
        let leader = members.iter().find(|member| member.raft == "leader" && member.state == "alive");
        let Some(leader) = leader.and_then(|leader| leader.addr.parse().ok()) else { return };
        if members.len() == 1 || members.iter().any(|member| member.lag.is_some()) {
            return;
        }
        let mut cache = self.0.lock().await;
        let cached = match cache.take() {
            Some(cached) if cached.leader == leader && cached.received_at.elapsed() < CACHE_TTL => cached,
            _ => {
                let Some(rpc) = dialler() else { return };
                let members = timeout(REQUEST_TIMEOUT, fetch(&rpc, leader)).await.ok().flatten().unwrap_or_default();
                Cached { leader, received_at: Instant::now(), members }
            }
        };
        for reported in cached.members.iter().filter(|reported| reported.lag.is_some()) {
            members.iter_mut().filter(|member| member.id == reported.id).for_each(|member| member.lag = reported.lag);
        }
        *cache = Some(cached);
    }
}

async fn fetch(rpc: &RpcClient, leader: SocketAddr) -> Option<Vec<Member>> {
    let connection = rpc.connect(leader, REQUEST_TIMEOUT).await.ok()?;
    let mut stream = connection.open().await.ok()?;
    stream.send(Request::Ask(RequestKind::Members).encode(1)).await.ok()?;
    match Response::decode(stream.recv().await.ok()??) {
        Ok((1, Response::Answer(ResponseKind::Members(members)))) => Some(members),
        _ => None,
    }
}
