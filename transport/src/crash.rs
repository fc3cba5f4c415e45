//! Decides whether an agent has crashed, after its host has reported its port as closed.
//!
//! The report alone proves nothing, because a firewall or anyone who sees the traffic can send it. The agent is
//! therefore pinged, and counts as crashed only if nothing authentic arrives from it for a short time.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use quinn::udp::Transmit;
use quinn::{AsyncUdpSocket, Connection};
use tokio::time::{Instant, sleep, timeout};

use crate::lock::lock;
use crate::stall::frames_received;
use crate::{Code, Refused};

/// How long an agent has to respond to the ping, in addition to two round trips. It doubles with each false report.
const PING_TIMEOUT: Duration = Duration::from_millis(20);
/// Enough time for this process to read the packets that it has already received.
const READ_DELAY: Duration = Duration::from_millis(2);
/// The shortest interval between two probes of a port. Each stream of a connection asks for its own.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(8);
/// After this many false reports, a connection relies on timeouts alone.
const FALSE_REPORTS_MAX: u32 = 3;

/// What is known about the crash of the agent at the other end of one connection.
#[derive(Debug, Default)]
pub(crate) struct CrashDetector {
    is_checking: AtomicBool,
    false_reports: AtomicU32,
    has_crashed: AtomicBool,
    probed_at: Mutex<Option<Instant>>,
}

impl CrashDetector {
    pub(crate) fn has_crashed(&self) -> bool {
        self.has_crashed.load(Ordering::Relaxed)
    }

    /// Returns whether the port may be probed now. If so, the caller must do that.
    pub(crate) fn begin_probe(&self) -> bool {
        let mut probed_at = lock(&self.probed_at);
        let is_due = probed_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL_MIN);
        if is_due {
            *probed_at = Some(Instant::now());
        }
        is_due
    }

    /// Returns whether a report of a closed port should be checked. If so, the caller must run [`check`](Self::check).
    pub(crate) fn begin_check(&self) -> bool {
        self.false_reports.load(Ordering::Relaxed) < FALSE_REPORTS_MAX
            && !self.is_checking.swap(true, Ordering::Relaxed)
    }

    /// Closes `conn` unless its peer responds.
    pub(crate) async fn check(&self, conn: &Connection) {
        let ping_timeout = (PING_TIMEOUT + 2 * conn.rtt()) * (1 << self.false_reports.load(Ordering::Relaxed));
        match responds(conn, ping_timeout).await {
            Some(false) if conn.close_reason().is_none() => {
                self.has_crashed.store(true, Ordering::Relaxed);
                let why = Refused::new(Code::Deadline, "its port was reported as closed, and it did not respond");
                return conn.close(why.code.to_varint(), why.reason_bytes());
            }
            Some(true) => {
                tracing::debug!("the port of {} was reported as closed, but it responds", conn.remote_address());
                self.false_reports.fetch_add(1, Ordering::Relaxed);
            }
            _ => {}
        }
        self.is_checking.store(false, Ordering::Relaxed);
    }
}

/// Returns whether anything arrives within `limit` after a ping, or `None` if no ping can be sent.
pub(crate) async fn responds(conn: &Connection, limit: Duration) -> Option<bool> {
    // The last packets of a crashed agent may still be unread.
    sleep(READ_DELAY).await;
    let before = frames_received(&conn.stats());
    // quinn cannot send a PING frame on request. An empty stream is acknowledged too, and every version ignores it.
    drop(timeout(Duration::ZERO, conn.open_bi()).await.ok()?.ok()?);
    sleep(limit).await;
    // If this process was stalled, the timer has fired before the response could be read.
    sleep(READ_DELAY).await;
    Some(frames_received(&conn.stats()) != before)
}

/// Sends the peer of `conn` a datagram that its endpoint discards, and that its host reports if the port is closed.
pub(crate) fn probe_port(socket: &dyn AsyncUdpSocket, conn: &Connection) {
    let mut packet = [0; 32];
    if SystemRandom::new().fill(&mut packet).is_ok() {
        // The flags of a short-header packet. The connection id that follows is invalid.
        packet[0] = 0x40;
        let (destination, src_ip) = (conn.remote_address(), conn.local_ip());
        let _ = socket.try_send(&Transmit { destination, ecn: None, contents: &packet, segment_size: None, src_ip });
    }
}
