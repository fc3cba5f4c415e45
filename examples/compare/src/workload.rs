//! What every system is given, and what its clients report.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

/// The number of members of each cluster.
pub(crate) const MEMBERS: usize = 3;
/// The value of every record.
pub(crate) const RECORD: [u8; 256] = [b'x'; 256];
/// How long a cluster may take to start, to elect a leader or to catch up. Slow systems need ten seconds.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Packets for this address return from it after the delay of a long link; see `.ci/delayed-link.c`.
pub(crate) const FAR: Ipv4Addr = Ipv4Addr::new(10, 73, 0, 2);

/// How the members reach each other. Clients always use loopback.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Distance {
    Loopback,
    /// Through [`FAR`], with this round-trip time.
    Apart(Duration),
}

impl Distance {
    pub(crate) fn round_trip(self) -> Duration {
        match self {
            Self::Loopback => Duration::ZERO,
            Self::Apart(round_trip) => round_trip,
        }
    }

    /// For a member's port on loopback, returns the address to listen on and the one that the other members use.
    pub(crate) fn addrs(self, local: SocketAddr) -> (SocketAddr, SocketAddr) {
        match self {
            Self::Loopback => (local, local),
            Self::Apart(_) => ((Ipv4Addr::UNSPECIFIED, local.port()).into(), (FAR, local.port()).into()),
        }
    }
}

/// A measurement with a constant number of appends in flight.
#[derive(Clone, Copy)]
pub(crate) struct ClosedLoop {
    /// The total over all connections.
    pub(crate) in_flight: u32,
    pub(crate) connections: u32,
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
}

/// An acknowledged append.
#[derive(Clone, Copy)]
pub(crate) struct Ack {
    pub(crate) issued: Instant,
    pub(crate) received: Instant,
}

/// The state of a cluster whose members all respond and agree on the leader.
pub(crate) struct Survey {
    /// The index of the leader among the members.
    pub(crate) leader: usize,
    /// Whether both followers have the leader's whole log.
    pub(crate) is_caught_up: bool,
}
