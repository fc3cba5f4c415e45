//! Merges the leader's status of the Raft group into the status that other agents report. Only the leader knows which
//! members have a full disk or a lagging log, and operators must see the same status on every agent.
//!
//! Requests to the leader have a short timeout, and the result is cached for one second.

use crate::server::rpc::relay_pool::{OWN_REQUESTS, RelayPool};
use quorate_protocol::api::{RequestKind, ResponseKind, Status};
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::topics::Bind;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::rpc::{RpcClient, RpcConnection, RpcStream};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout for the leader's status. An agent must report its own status even if the leader hangs.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for the offsets from which readers start. It includes a handshake, which takes several round trips.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a response or a failure is cached. Each request may cost a handshake.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// How long an agent of a large cluster reuses a connection. Probes and scrapes of 1,000 agents then cost the leader
/// about three handshakes a second.
const REUSE_FOR: Duration = Duration::from_mins(5);

/// A cache of the leader's most recent status. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct LeaderStatusCache(Arc<CacheState>);

#[derive(Debug, Default)]
struct CacheState {
    /// The shard whose status is cached, or `None` for the main log.
    shard: Option<(Bind, RelayPool)>,
    /// Locked during a request, so that concurrent callers share its result.
    cached: Mutex<Option<CachedStatus>>,
    /// The log offsets from the most recent status that any replica reported.
    offsets: watch::Sender<Option<Offsets>>,
    is_large: AtomicBool,
    reusable: Mutex<Option<Reusable>>,
}

/// A connection that stays open for [`REUSE_FOR`], or until this is dropped.
#[derive(Debug)]
struct Reusable {
    source: SocketAddr,
    connection: Weak<RpcConnection>,
    _owner: JoinSet<()>,
}

impl Reusable {
    fn new(source: SocketAddr, connection: RpcConnection) -> Self {
        let (owned, mut owner) = (Arc::new(connection), JoinSet::new());
        let connection = Arc::downgrade(&owned);
        owner.spawn(async move {
            let _ = timeout(REUSE_FOR, owned.closed()).await;
        });
        Self { source, connection, _owner: owner }
    }
}

#[derive(Debug)]
struct Offsets {
    log_id: Option<String>,
    first: u64,
    next: u64,
}

#[derive(Debug)]
struct CachedStatus {
    source: SocketAddr,
    requested_at: Instant,
    received_at: Instant,
    status: Option<Box<Status>>,
}

impl CachedStatus {
    fn is_recent(&self, source: SocketAddr) -> bool {
        self.source == source && self.received_at.elapsed() < CACHE_TTL
    }
}

impl CacheState {
    async fn request(&self, rpc: &RpcClient, source: SocketAddr, limit: Duration) -> Option<Box<Status>> {
        if let Some((bind, connections)) = &self.shard {
            let (stream, _lease) = connections.bind(rpc.clone(), source, OWN_REQUESTS, bind.clone()).await.ok()?;
            return fetch_status(stream).await;
        }
        let mut slot = self.reusable.lock().await;
        // The slot is empty during the request, so that a timeout discards the connection.
        if let Some(reusable) = slot.take().filter(|reusable| reusable.source == source)
            && let Some(connection) = reusable.connection.upgrade()
            && let Ok(stream) = connection.open().await
            && let Some(status) = fetch_status(stream).await
        {
            *slot = Some(reusable);
            return Some(status);
        }
        let connection = rpc.connect(source, limit).await.ok()?;
        let status = fetch_status(connection.open().await.ok()?).await?;
        *slot = self.is_large.load(Ordering::Relaxed).then(|| Reusable::new(source, connection));
        Some(status)
    }

    async fn fetch(&self, rpc: &RpcClient, source: SocketAddr, limit: Duration) -> CachedStatus {
        let requested_at = Instant::now();
        let status = timeout(limit, self.request(rpc, source, limit)).await.ok().flatten();
        if let Some(status) = &status {
            let offsets = Offsets { log_id: status.log_id.clone(), first: status.first, next: status.next };
            self.offsets.send_replace(Some(offsets));
        }
        CachedStatus { source, requested_at, received_at: Instant::now(), status }
    }

    /// Fetches the offsets again, unless a request started after this call or `replica` is unresponsive.
    async fn refresh_offsets(&self, rpc: &RpcClient, replica: SocketAddr) {
        let called = Instant::now();
        let mut cached = self.cached.lock().await;
        let is_stale = |cached: &CachedStatus| {
            !cached.is_recent(replica) || cached.status.is_some() && cached.requested_at < called
        };
        if cached.as_ref().is_none_or(is_stale) {
            *cached = Some(self.fetch(rpc, replica, OFFSETS_TIMEOUT).await);
        }
    }

    fn copy_offsets(&self, own: &mut Status) {
        if let Some(offsets) = self.offsets.borrow().as_ref().filter(|offsets| offsets.log_id == own.log_id) {
            (own.first, own.next) = (own.first.max(offsets.first), own.next.max(offsets.next));
        }
    }
}

impl LeaderStatusCache {
    /// Creates a cache for the status of the shard that `bind` names. The default is one for the main log.
    ///
    /// All shards must share `connections`. A handshake for each of a thousand would overload the leader.
    pub(in crate::server) fn of_shard(bind: Bind, connections: RelayPool) -> Self {
        Self(Arc::new(CacheState { shard: Some((bind, connections)), ..CacheState::default() }))
    }

    /// Sets whether the cluster is so large that requests should share a connection. An open connection takes a part of
    /// the leader's flow control windows, so small clusters pay for a handshake instead.
    pub(in crate::server) fn set_large(&self, is_large: bool) {
        self.0.is_large.store(is_large, Ordering::Relaxed);
    }

    /// Merges the status of the leader at address `leader` into `own`.
    pub(in crate::server) async fn merge_into(&self, rpc: &RpcClient, leader: SocketAddr, own: &mut Status) {
        if let Some(status) = self.status(rpc, leader).await {
            merge(own, &status);
        }
    }

    /// Fills in the log's first and next offset for an agent that has no copy of the log. The offsets are taken from
    /// `replica`, which serves reads on this agent's behalf.
    ///
    /// Readers compute their start position from the first offset, so that offset must be current. A response cached
    /// before this call is therefore used only if the replica is unresponsive.
    pub(in crate::server) async fn fill_offsets(&self, rpc: &RpcClient, replica: SocketAddr, own: &mut Status) {
        self.0.refresh_offsets(rpc, replica).await;
        self.0.copy_offsets(own);
    }

    /// Takes the offsets from `replica`, and the fault tolerance and the broken links from `leader`. Liveness probes call
    /// this, so it does without the response of a slow agent.
    pub(in crate::server) async fn fill_overview(
        &self,
        rpc: &RpcClient,
        replica: Option<SocketAddr>,
        leader: Option<SocketAddr>,
        own: &mut Status,
    ) {
        let fetch = async {
            if let Some(replica) = replica {
                self.0.refresh_offsets(rpc, replica).await;
            }
            self.status(rpc, leader?).await
        };
        if let Ok(Some(status)) = timeout(REQUEST_TIMEOUT, fetch).await {
            merge(own, &only_broken_links(*status));
        }
        if replica.is_some() {
            self.0.copy_offsets(own);
        }
    }

    /// Returns the leader's status, or `None` if it does not respond.
    pub(in crate::server) async fn status(&self, rpc: &RpcClient, leader: SocketAddr) -> Option<Box<Status>> {
        let mut cached = self.0.cached.lock().await;
        if cached.as_ref().is_none_or(|cached| !cached.is_recent(leader)) {
            *cached = Some(self.0.fetch(rpc, leader, REQUEST_TIMEOUT).await);
        }
        cached.as_ref().and_then(|cached| cached.status.clone())
    }
}

async fn fetch_status(mut stream: RpcStream) -> Option<Box<Status>> {
    stream.send(Request::Ask(RequestKind::Status).encode(1)).await.ok()?;
    match Response::decode(stream.recv().await.ok()??) {
        Ok((1, Response::Answer(ResponseKind::Status(status)))) => Some(status),
        _ => None,
    }
}

fn only_broken_links(status: Status) -> Status {
    let broken = Some(Cause::LinkBroken.code());
    let (problems, codes) = status.problems.into_iter().zip(status.codes).filter(|(_, code)| *code == broken).unzip();
    Status { problems, codes, ..status }
}

/// Merges the leader's status into `own`: adds the leader's problems, and keeps the lower number of tolerated failures.
/// Does nothing if the status in `leader` comes from an agent that no longer leads this log.
fn merge(own: &mut Status, leader: &Status) {
    let is_removed = own.raft == "none" && own.codes.iter().flatten().any(|code| *code == Cause::NodeRemoved.code());
    if is_removed
        || own.leader.as_ref() != Some(&leader.name)
        || leader.leader != own.leader
        || leader.log_id != own.log_id
    {
        return;
    }
    own.tolerates = own.tolerates.min(leader.tolerates);
    // The two lists must stay parallel.
    own.codes.resize(own.problems.len(), None);
    let (full, removed) = (Cause::DiskFull.code(), Cause::NodeRemoved.code());
    for (at, text) in leader.problems.iter().enumerate() {
        let code = leader.codes.get(at).cloned().flatten();
        // Prefer this agent's own, more detailed report about its disk.
        let is_own_disk =
            own.space.full && code.as_ref() == Some(&full) && text.starts_with(&format!("the disk of {} ", own.name));
        // Skip the leader's "node removed" problem, which concerns other nodes. In this agent's status, that problem's
        // code would wrongly mean that this agent was removed.
        let concerns_other_node = code.as_ref() == Some(&removed);
        if !is_own_disk && !concerns_other_node && !own.problems.contains(text) {
            // Name the source, because the text may refer to the leader as "this agent".
            own.problems.push(format!("{text} (reported by the leader, {})", leader.name));
            own.codes.push(code);
        }
    }
    own.healthy = own.problems.is_empty();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(name: &str, problems: &[(&str, Option<Cause>)], tolerates: u32) -> Status {
        let text = serde_json::json!({
            "cluster": "c", "log_id": "10", "name": name, "node": 1, "version": "0", "leader": "a", "term": 1, "raft": "voter",
            "healthy": problems.is_empty(), "voters": ["a", "b", "c"], "learners": [], "tolerates": tolerates, "first": 0,
            "next": 0, "committed_index": 0, "applied_index": 0, "bytes": 0, "record_bytes_max": 1,
            "problems": problems.iter().map(|(text, _)| text).collect::<Vec<_>>(),
            "codes": problems.iter().map(|(_, code)| code.map(Cause::code)).collect::<Vec<_>>(),
        });
        serde_json::from_value(text).unwrap()
    }

    #[test]
    fn follower_status_includes_problems_reported_by_leader() {
        let full = ("the disk of c is nearly full", Some(Cause::DiskFull));
        let down = ("voter c is failed", Some(Cause::VoterDown));
        let mut own = status("b", &[down], 1);
        merge(&mut own, &status("a", &[down, full], 0));
        assert_eq!((own.tolerates, own.healthy, own.problems.len(), own.codes.len()), (0, false, 2, 2));
        assert_eq!(own.problems[1], "the disk of c is nearly full (reported by the leader, a)");
        assert_eq!(own.codes[1].as_deref(), Some("E0120"));
        // The agent with the full disk keeps its own, more detailed message.
        let mut own = status("c", &[("the disk of c has 1 B free", Some(Cause::DiskFull))], 1);
        own.space.full = true;
        merge(&mut own, &status("a", &[full], 0));
        assert_eq!((own.tolerates, own.problems.len()), (0, 1));
    }

    #[test]
    fn status_from_former_leader_or_other_log_is_ignored() {
        let mut own = status("b", &[], 1);
        let other = Status { leader: Some("c".into()), ..status("a", &[("x", None)], 0) };
        merge(&mut own, &other);
        merge(&mut own, &status("c", &[("x", None)], 0));
        merge(&mut own, &Status { log_id: Some("11".into()), ..status("a", &[("x", None)], 0) });
        assert_eq!((own.healthy, own.tolerates), (true, 1));
    }
}
