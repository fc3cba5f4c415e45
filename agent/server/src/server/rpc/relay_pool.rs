//! The connections on which this agent relays streams to the holders of shards, and requests to replicas of the main log.
//!
//! Streams of one connection share a flow control window, so a client that stops reading can block the others. The
//! streams of one client connection therefore share a relay connection only with each other. A relay connection without
//! streams serves the next client. A tail that would block others is ended, and its client resumes it later.
//!
//! A relay buffers at most one frame in each direction. The transport buffers at most 16 MiB for each connection.

use super::backlog::RELAYS_MAX;
use super::shard_table::unavailable;
use super::sink::Closed;
use quorate_protocol::api::{Code, Failure, not_applied};
use quorate_protocol::topics::Bind;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::rpc::{RpcClient, RpcConnection, RpcRecv, RpcStream};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::OnceCell;

/// The number of connections above which clients share connections with each other.
const UNSHARED_CONNECTIONS_MAX: usize = 64;
/// Maximum number of connections, apart from the first one to each agent.
const CONNECTIONS_MAX: usize = UNSHARED_CONNECTIONS_MAX + RELAYS_MAX.div_ceil(STREAMS_MAX);
/// The number of unread streams that a connection's flow control window can hold without blocking another stream.
const INDEPENDENT_STREAMS_MAX: usize = 3;
/// How long a tail's client may take for one frame before the tail counts as unread.
const UNREAD_AFTER: Duration = Duration::from_millis(250);
/// Maximum number of relayed streams per connection. An agent allows 64, but makes closed streams available again
/// only once there are more than eight. The rest are for probes and for streams that are closing.
const STREAMS_MAX: usize = 48;
/// The owner of the connections for this agent's own requests. No client connection has this id.
pub(super) const OWN_REQUESTS: u64 = u64::MAX;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the response to `BIND`, which the holder may delay by a second.
const BIND_TIMEOUT: Duration = Duration::from_secs(3);
/// A client cannot see that a holder has died, so a connection in use is probed, and closed if the holder does not
/// respond. The transport would take 30 s.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// A connection is closed after it has had no streams for this many probe intervals.
const IDLE_INTERVALS_MAX: u32 = 30;

/// The relay connections of an agent. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct RelayPool(Arc<Mutex<Vec<Slot>>>);

#[derive(Debug)]
struct Slot {
    addr: SocketAddr,
    /// The id of the client connection that last had this slot for itself.
    owner: u64,
    link: Arc<Link>,
}

/// A connection, which the first stream dials, or the reason why that failed. Each stream holds a reference.
type Link = OnceCell<Result<RpcConnection, String>>;

impl Slot {
    fn streams(&self) -> usize {
        Arc::strong_count(&self.link) - 1
    }

    fn is_dead(&self) -> bool {
        match self.link.get() {
            Some(Ok(connection)) => connection.close_reason().is_some(),
            Some(Err(_)) => true,
            None => self.streams() == 0,
        }
    }
}

/// Counts a stream against its connection's limit until it is dropped.
#[derive(Debug)]
pub(super) struct Lease {
    link: Arc<Link>,
}

impl Lease {
    /// Awaits `sending`, which passes frames of the tail `upstream` to its client. If that takes so long that the tail
    /// may block others on its connection, stops `upstream`, and fails once the frames are sent.
    pub(super) async fn while_sending(
        &self,
        upstream: &mut RpcRecv,
        sending: impl Future<Output = Result<(), Closed>>,
    ) -> Result<(), Closed> {
        let mut sending = pin!(sending);
        loop {
            if let Ok(sent) = tokio::time::timeout(UNREAD_AFTER, &mut sending).await {
                return sent;
            }
            // The pool holds one reference, and each stream another.
            if Arc::strong_count(&self.link) - 1 > INDEPENDENT_STREAMS_MAX {
                upstream.stop(quorate_transport::Code::Deadline);
                return sending.await.and(Err(Closed));
            }
        }
    }
}

impl RelayPool {
    /// Opens a stream to the agent at `addr` and binds it, for the client connection `owner`.
    pub(super) async fn bind(
        &self,
        rpc: RpcClient,
        addr: SocketAddr,
        owner: u64,
        bind: Bind,
    ) -> Result<(RpcStream, Lease), Failure> {
        let shard = bind.shard;
        let unreachable =
            |why: &str| unavailable(format!("the replica of shard {shard} at {addr} is unreachable ({why})"));
        let link = self.lease(addr, owner).ok_or_else(too_many_relays)?;
        let connection = connect(&link, rpc, addr).await.as_ref().map_err(|why| unreachable(why))?;
        match tokio::time::timeout(BIND_TIMEOUT, send_bind(connection, bind)).await {
            Ok(Some((stream, Response::Bound { .. }))) => Ok((stream, Lease { link })),
            Ok(Some((_, Response::Failed(failure)))) => {
                Err(Failure { what: format!("the agent at {addr} responded: {}", failure.what), ..failure })
            }
            Ok(_) => Err(unreachable("the stream failed")),
            Err(_) => Err(unreachable("it does not respond")),
        }
    }

    /// Opens a stream to the agent at `addr` for the client connection `owner`, if that agent's main log is `log_id`.
    pub(super) async fn open(
        &self,
        rpc: RpcClient,
        addr: SocketAddr,
        owner: u64,
        log_id: Option<[u8; 16]>,
    ) -> Option<(RpcStream, Lease)> {
        let link = self.lease(addr, owner)?;
        let connection = connect(&link, rpc, addr).await.as_ref().ok()?;
        if connection.welcome().log() != log_id {
            return None;
        }
        let stream = connection.open().await.ok()?;
        Some((stream, Lease { link }))
    }

    /// Selects the connection for one more stream. Returns `None` if the limits allow none.
    fn lease(&self, addr: SocketAddr, owner: u64) -> Option<Arc<Link>> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        slots.retain(|slot| !slot.is_dead());
        let has_capacity = |slot: &Slot| slot.addr == addr && slot.streams() < STREAMS_MAX;
        let own = slots.iter().position(|slot| has_capacity(slot) && slot.owner == owner);
        if let Some(at) = own.or_else(|| slots.iter().position(|slot| slot.addr == addr && slot.streams() == 0)) {
            slots[at].owner = owner;
            return Some(Arc::clone(&slots[at].link));
        }
        if slots.len() >= UNSHARED_CONNECTIONS_MAX {
            slots.retain(|slot| slot.streams() > 0);
        }
        if slots.len() >= UNSHARED_CONNECTIONS_MAX
            && let Some(shared) = slots.iter().filter(|slot| has_capacity(slot)).min_by_key(|slot| slot.streams())
        {
            return Some(Arc::clone(&shared.link));
        }
        // Every holder can have one connection, so that clients of other holders cannot make it unreachable.
        if slots.len() >= CONNECTIONS_MAX && slots.iter().any(|slot| slot.addr == addr) {
            return None;
        }
        let link = Arc::<Link>::default();
        slots.push(Slot { addr, owner, link: Arc::clone(&link) });
        Some(link)
    }
}

/// Returns the connection of `link`, and dials it if this is its first stream.
async fn connect(link: &Arc<Link>, rpc: RpcClient, addr: SocketAddr) -> &Result<RpcConnection, String> {
    let dial = async {
        let connection = rpc.connect(addr, CONNECT_TIMEOUT).await.map_err(|error| error.to_string())?;
        tokio::spawn(monitor(connection.clone(), Arc::downgrade(link)));
        Ok(connection)
    };
    link.get_or_init(|| dial).await
}

pub(super) fn too_many_relays() -> Failure {
    let what = "this agent relays too many streams to other agents";
    not_applied(Code::Busy, what, "retry later, or let the client reach the agents that hold the shard")
}

/// Opens a stream, sends `bind`, and returns the stream with the response.
async fn send_bind(connection: &RpcConnection, bind: Bind) -> Option<(RpcStream, Response)> {
    let mut stream = connection.open().await.ok()?;
    stream.send(Request::Bind(bind).encode(1)).await.ok()?;
    let (_, response) = Response::decode(stream.recv().await.ok()??).ok()?;
    Some((stream, response))
}

/// Closes `connection` when its agent stops responding, or when it has been idle for long or has left the pool.
async fn monitor(connection: RpcConnection, link: Weak<Link>) {
    let mut idle_intervals = 0;
    while idle_intervals < IDLE_INTERVALS_MAX && link.strong_count() > 0 && connection.close_reason().is_none() {
        tokio::time::sleep(PROBE_INTERVAL).await;
        // The pool holds one reference, and each stream another.
        if link.strong_count() <= 1 {
            idle_intervals += 1;
            continue;
        }
        idle_intervals = 0;
        // An agent refuses shard 0 at once, without involving its node.
        let probe = send_bind(&connection, Bind { shard: 0, log_id: [0; 16], relayed_for: None });
        if tokio::time::timeout(PROBE_TIMEOUT, probe).await.is_err() {
            break;
        }
    }
    connection.close();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    /// quinn raises the stream limit only once more than an eighth of it has been closed.
    #[test]
    fn probes_of_a_full_connection_never_wait_for_a_stream() {
        let allowed = quorate_transport::Limits::default().streams_max as usize;
        assert!(STREAMS_MAX + allowed / 8 < allowed);
    }

    #[test]
    fn clients_share_connections_only_at_the_limit() {
        let pool = RelayPool::default();
        let mut links: Vec<_> =
            (0..UNSHARED_CONNECTIONS_MAX as u64).map(|client| pool.lease(addr(1), client).unwrap()).collect();
        assert!(links.iter().all(|link| Arc::strong_count(link) == 2));
        assert!(Arc::ptr_eq(&pool.lease(addr(1), 7).unwrap(), &links[7]));
        links.extend(std::iter::from_fn(|| pool.lease(addr(1), 1_000)));
        assert_eq!(links.len(), CONNECTIONS_MAX * STREAMS_MAX);
        assert!(pool.lease(addr(2), 1_000).is_some(), "another holder stays reachable");
    }
}
