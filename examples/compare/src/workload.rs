//! What every system is given, and what its clients report.

use std::time::{Duration, Instant};

/// The number of members of each cluster.
pub(crate) const MEMBERS: usize = 3;
/// The value of every record.
pub(crate) const RECORD: [u8; 256] = [b'x'; 256];
/// How long a cluster may take to start, to elect a leader or to catch up. Slow systems need ten seconds.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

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
