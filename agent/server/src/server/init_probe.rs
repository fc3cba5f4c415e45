//! The probes that an agent answers before it has a certificate. Agents with `--init --join` find each other by them, and
//! founders learn that the machine at a silent join address only waits to join.
//!
//! A probe is a UDP datagram to the agent's port. Its answer has the same size, so it cannot amplify traffic.
//!
//! | bytes | contents |
//! |---|---|
//! | 16 | `\0quorate-init/1?` in a probe, `\0quorate-init/1!` in an answer; `wait` replaces `init` for waiting agents |
//! | 16 | the random id of the search that has sent the probe |

use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const DATAGRAM_BYTES: usize = 32;
/// The longest time that a responder needs to notice that it should stop.
const STOP_DELAY: Duration = Duration::from_millis(20);

/// The state in which an agent answers a probe.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// It searches for a cluster before it creates one with `--init`.
    Searching,
    /// It waits for its first certificate, and has met no cluster.
    Waiting,
}

impl Kind {
    /// Returns the first half of a probe, and that of its answer.
    fn prefixes(self) -> [[u8; 16]; 2] {
        match self {
            Self::Searching => [*b"\0quorate-init/1?", *b"\0quorate-init/1!"],
            Self::Waiting => [*b"\0quorate-wait/1?", *b"\0quorate-wait/1!"],
        }
    }
}

/// Identifies one search, so that an agent recognises its own probes at any of its addresses.
#[derive(Clone, Copy, Debug)]
pub(super) struct SearchId([u8; 16], Kind);

impl SearchId {
    pub(super) fn random(kind: Kind) -> io::Result<Self> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self(id, kind))
    }

    /// Returns the answer to `datagram`, if that is a probe of another search.
    fn answer(self, datagram: &[u8]) -> Option<Vec<u8>> {
        let [probe, answer] = self.1.prefixes();
        let sender = <[u8; 16]>::try_from(datagram.strip_prefix(&probe)?).ok()?;
        (sender != self.0).then(|| [answer, sender].concat())
    }

    /// Probes `addr` at each `interval` until another search answers there.
    pub(super) async fn probe(self, addr: SocketAddr, interval: Duration) -> io::Result<()> {
        let any: IpAddr = if addr.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        // The socket is not connected, because a machine with several addresses may answer from another one.
        let socket = tokio::net::UdpSocket::bind((any, 0)).await?;
        let [probe, answer] = self.1.prefixes().map(|prefix| [prefix, self.0].concat());
        let mut ticks = tokio::time::interval(interval);
        let mut buffer = [0; DATAGRAM_BYTES + 1];
        loop {
            tokio::select! {
                // A missing route may appear before the next attempt.
                _ = ticks.tick() => drop(socket.send_to(&probe, addr).await),
                Ok((len, _)) = socket.recv_from(&mut buffer) => {
                    if buffer[..len] == answer {
                        return Ok(());
                    }
                }
            }
        }
    }
}

/// Returns whether an agent that waits for its first certificate answers at `addr`.
pub(super) async fn is_waiting(addr: SocketAddr) -> bool {
    const INTERVAL: Duration = Duration::from_millis(100);
    let Ok(id) = SearchId::random(Kind::Waiting) else { return false };
    matches!(tokio::time::timeout(3 * INTERVAL, id.probe(addr, INTERVAL)).await, Ok(Ok(())))
}

/// A thread that occupies the agent's port and answers probes, until this is dropped.
#[derive(Debug)]
pub(super) struct Responder {
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Responder {
    pub(super) fn start(socket: UdpSocket, id: SearchId) -> io::Result<Self> {
        socket.set_read_timeout(Some(STOP_DELAY))?;
        let is_stopped = Arc::new(AtomicBool::new(false));
        let should_stop = Arc::clone(&is_stopped);
        let thread = thread::Builder::new().name("init-probes".into()).spawn(move || {
            let mut buffer = [0; DATAGRAM_BYTES + 1];
            while !should_stop.load(Ordering::Relaxed) {
                if let Ok((len, from)) = socket.recv_from(&mut buffer)
                    && let Some(answer) = id.answer(&buffer[..len])
                {
                    let _ = socket.send_to(&answer, from);
                }
            }
        })?;
        Ok(Self { is_stopped, thread: Some(thread) })
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Binds `addr` as the agent will: `[::]` also covers IPv4, and only IPv4 on a machine without IPv6.
pub(super) fn bind(addr: SocketAddr) -> io::Result<UdpSocket> {
    let dual_stack = || -> io::Result<UdpSocket> {
        let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
        socket.set_only_v6(false)?;
        socket.bind(&addr.into())?;
        Ok(socket.into())
    };
    if addr.ip() == Ipv6Addr::UNSPECIFIED {
        dual_stack().or_else(|_| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, addr.port())))
    } else {
        UdpSocket::bind(addr)
    }
}

/// Keeps a responder from the end of the search until the agent listens. On a slow disk, that can outlast the whole search
/// of another agent. Clones share the responder.
#[derive(Clone, Debug, Default)]
pub(super) struct ResponderSlot(Arc<Mutex<Option<Responder>>>);

impl ResponderSlot {
    pub(super) fn keep(&self, responder: Responder) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(responder);
    }

    /// Answers the probes for waiting agents at `addr`, unless the port is not available.
    pub(super) fn announce_waiting(&self, addr: SocketAddr) {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if slot.is_none() && addr.port() != 0 {
            *slot = bind(addr).and_then(|socket| Responder::start(socket, SearchId::random(Kind::Waiting)?)).ok();
        }
    }

    pub(super) fn has_port(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    pub(super) fn release_port(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_probe_of_another_search_is_answered() {
        let (own, [probe, answer]) = (SearchId([1; 16], Kind::Searching), Kind::Searching.prefixes());
        assert_eq!(own.answer(&[probe, own.0].concat()), None);
        assert_eq!(own.answer(&[probe, [2; 16]].concat()), Some([answer, [2; 16]].concat()));
        bolero::check!().for_each(|id: &[u8]| {
            assert_eq!(own.answer(&[&probe, id].concat()).is_some(), id.len() == 16 && id != own.0);
            assert_eq!(own.answer(&[&answer, id].concat()), None);
        });
    }
}
