//! Reserves ports for agents that restart, or whose address must be known before they start.
//!
//! A port that the system has chosen is not safe for that: while the agent is down, the system can assign it to a socket
//! of another test. These ports are below the system's ephemeral range. `.ci/local_agents.py` uses the same scheme.

use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

const PORTS: Range<u16> = 18_000..24_000;
/// A process owns a port of [`PORTS`] while it has bound the UDP port that is this much higher.
const LOCK_OFFSET: u16 = 6_000;

/// A loopback port, for UDP and TCP, that no other test uses until this value is dropped.
pub(super) struct ReservedPort {
    pub(super) addr: SocketAddr,
    _lock: UdpSocket,
}

impl ReservedPort {
    pub(super) fn new() -> Self {
        let first = RandomState::new().hash_one(()) as usize % PORTS.len();
        PORTS.cycle().skip(first).take(PORTS.len()).find_map(Self::try_new).expect("all ports are reserved")
    }

    fn try_new(port: u16) -> Option<Self> {
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, port + LOCK_OFFSET)).ok()?;
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // A program other than the tests may use the port.
        UdpSocket::bind(addr).ok()?;
        TcpListener::bind(addr).ok()?;
        Some(Self { addr, _lock: lock })
    }
}
