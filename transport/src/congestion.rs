//! Congestion control: Cubic, plus a delay-based mode in which bulk connections yield to other traffic on the path.
//!
//! Plain Cubic fills every queue until a packet is lost. Heartbeats to the same agent wait in the same queues, both in
//! the network and in the receive buffer of the agent's single socket. Bulk connections therefore treat queueing delay
//! like loss: when the RTT rises above the path's base RTT, the window is reduced. Everything else, including
//! throughput on long paths, is as in Cubic.
//!
//! Bulk connections are also rate-limited, because one thread drives all connections of an agent. A heartbeat between two
//! agents needs about ten scheduling steps, and each step can wait behind bulk work.
//!
//! Lost packets count as congestion once they add up to a full packet, as in TCP-friendly rate control for small packets
//! (RFC 4828). On a lossy link, many small appends would otherwise get a smaller window than the same bytes in few packets.
//!
//! quinn's BBR is not used because it adds as much delay as Cubic and reaches half of Cubic's throughput on a 200 ms
//! path.

mod short_queue;

pub(crate) use short_queue::ShortQueueFactory;

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;

/// Queueing delay that bulk traffic may add to the RTT on any path.
const DELAY_MIN: Duration = Duration::from_micros(500);
/// Bulk traffic may add a queueing delay of `1 / DELAY_DIVISOR` of the base RTT (the RTT without queueing), or
/// `DELAY_MIN` if that is more. With this much data queued, a long path stays nearly full even after Cubic reduces the
/// window by 30 %.
const DELAY_DIVISOR: u32 = 4;
/// Queueing delay never reduces the window below this many bytes (a few packets).
const WINDOW_MIN: u64 = 32 * 1024;
/// A bulk connection's window exceeds this only as far as the path has shown that it can carry, which bounds how far slow
/// start overshoots.
const UNPROVEN_WINDOW_MAX: u64 = 4 * 1024 * 1024;
/// How far such a window may exceed what the path has delivered in one base RTT.
const PROVEN_WINDOW_GAIN: f64 = 1.5;
/// The throughput after a window reduction, as a fraction of the throughput before it, shows whether this connection
/// caused a queueing delay. If this connection did, the fraction is at least this value, because the draining queue
/// keeps the path busy. A lower fraction means that the path has become longer, has jitter, or is filled by other
/// traffic.
const THROUGHPUT_RATIO_MIN: f64 = 0.85;
/// The packet size that every QUIC path carries.
const FULL_PACKET_BYTES: u64 = 1_200;

/// Builds `YieldingCubic` congestion controllers.
#[derive(Debug)]
pub(crate) struct YieldingCubicFactory {
    /// Initial congestion window, in bytes.
    pub(crate) initial_window: u64,
    /// Whether new connections yield to other traffic from the start.
    pub(crate) yields: bool,
    /// Rate limit, in bytes per second, for a connection that yields to other traffic.
    pub(crate) bytes_per_second: u64,
}

/// Returns a new Cubic controller that probes for bandwidth starting at `window`.
fn cubic(window: u64, now: Instant, mtu: u16) -> Box<dyn Controller> {
    let mut config = CubicConfig::default();
    config.initial_window(window);
    Arc::new(config).build(now, mtu)
}

impl ControllerFactory for YieldingCubicFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(YieldingCubic {
            cubic: cubic(self.initial_window, now, current_mtu),
            yields: Arc::new(AtomicBool::new(self.yields)),
            delay: DelayDetector::new(now),
            bytes_per_second: self.bytes_per_second,
            window_max: WINDOW_MIN,
            mtu: current_mtu,
            lost_bytes: 0,
        })
    }
}

/// Makes the connection yield to other traffic. This is a separate step because the congestion controller is built
/// before we know whether the connection will carry bulk data.
pub(crate) fn enable_yielding(conn: &quinn::Connection) {
    // `congestion_state` returns a clone of the controller, but the clone shares the `yields` flag.
    if let Ok(sender) = conn.congestion_state().into_any().downcast::<YieldingCubic>() {
        sender.yields.store(true, Ordering::Relaxed);
    }
}

/// A Cubic controller that also enforces a delay limit and a rate limit when `yields` is set.
struct YieldingCubic {
    cubic: Box<dyn Controller>,
    yields: Arc<AtomicBool>,
    delay: DelayDetector,
    bytes_per_second: u64,
    /// The largest window that `bytes_per_second` and the measured throughput allow at the current RTT, in bytes.
    window_max: u64,
    mtu: u16,
    /// The bytes that were lost since Cubic was last told of a loss.
    lost_bytes: u64,
}

impl YieldingCubic {
    fn yields(&self) -> bool {
        self.yields.load(Ordering::Relaxed)
    }
}

impl Controller for YieldingCubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        if !self.yields() {
            return self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
        }
        let base_rtt = *self.delay.base_rtt.get_or_insert(rtt.min());
        // Cap the RTT from which the window limit is computed. Otherwise queueing delay would raise the limit and cause
        // even more delay.
        let round_trip = rtt.get().min(base_rtt + tolerated_delay(base_rtt));
        let allowed = (self.bytes_per_second as f64 * round_trip.as_secs_f64()) as u64;
        let proven = (PROVEN_WINDOW_GAIN * self.delay.throughput * base_rtt.as_secs_f64()) as u64;
        self.window_max = allowed.min(proven.max(UNPROVEN_WINDOW_MAX)).max(WINDOW_MIN);
        // An underused window says nothing about the path, so Cubic must not grow it.
        let is_used = !app_limited && self.cubic.window() <= self.window_max;
        self.cubic.on_ack(now, sent, bytes, !is_used, rtt);
        match self.delay.record_ack(now, sent, bytes) {
            DelaySignal::Queue if self.window() > WINDOW_MIN => self.cubic.on_congestion_event(now, sent, false, 0),
            DelaySignal::NoQueue | DelaySignal::Queue => {}
            // Restart Cubic, because the state that it learned on the old path would keep the connection slow on the
            // new path.
            DelaySignal::PathChanged => self.cubic = cubic(self.window(), now, self.mtu),
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_packet_num_acked: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        self.lost_bytes += lost_bytes;
        // An explicit congestion notification comes without lost bytes.
        if lost_bytes == 0 || is_persistent_congestion || self.lost_bytes >= FULL_PACKET_BYTES {
            self.cubic.on_congestion_event(now, sent, is_persistent_congestion, std::mem::take(&mut self.lost_bytes));
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = new_mtu;
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        if self.yields() { self.cubic.window().min(self.window_max) } else { self.cubic.window() }
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self {
            cubic: self.cubic.clone_box(),
            yields: self.yields.clone(),
            delay: self.delay.clone(),
            ..*self
        })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Returns the queueing delay that bulk traffic may add on a path with the given base RTT.
fn tolerated_delay(base_rtt: Duration) -> Duration {
    DELAY_MIN.max(base_rtt / DELAY_DIVISOR)
}

/// The result of evaluating the RTT over one measurement interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DelaySignal {
    /// No queueing delay was detected.
    NoQueue,
    /// Packets are being queued, possibly because of this connection.
    Queue,
    /// The path's base RTT has changed.
    PathChanged,
}

/// Distinguishes queueing delay from a path that has become longer. The detector measures the minimum RTT of each
/// interval, since delayed ACKs and jitter can only increase the RTT. If that minimum rises, the detector checks how a
/// window reduction affects throughput.
#[derive(Debug, Clone)]
struct DelayDetector {
    /// Estimated RTT of the path without queueing.
    base_rtt: Option<Duration>,
    /// Minimum RTT in the current interval.
    min_rtt: Duration,
    /// Bytes acknowledged in the current interval.
    acked: u64,
    /// Start of the current interval. Only packets sent since then reflect the current window.
    interval_start: Instant,
    /// Throughput of the previous interval in bytes per second.
    throughput: f64,
    /// Whether queueing delay was detected in the previous interval.
    was_queued: bool,
}

impl DelayDetector {
    fn new(now: Instant) -> Self {
        Self {
            base_rtt: None,
            min_rtt: Duration::MAX,
            acked: 0,
            interval_start: now,
            throughput: 0.0,
            was_queued: false,
        }
    }

    /// Records an acknowledgement, and evaluates the delay once every two round trips.
    fn record_ack(&mut self, now: Instant, sent: Instant, bytes: u64) -> DelaySignal {
        self.acked += bytes;
        if sent < self.interval_start {
            return DelaySignal::NoQueue;
        }
        self.min_rtt = self.min_rtt.min(now - sent);
        if now < self.interval_start + 2 * self.min_rtt {
            return DelaySignal::NoQueue;
        }
        let min_rtt = std::mem::replace(&mut self.min_rtt, Duration::MAX);
        let acked = std::mem::take(&mut self.acked);
        let throughput = acked as f64 / (now - self.interval_start).as_secs_f64();
        let before = std::mem::replace(&mut self.throughput, throughput);
        let was_queued = std::mem::take(&mut self.was_queued);
        self.interval_start = now;
        if acked < WINDOW_MIN {
            // Skip an interval with little traffic. A few packets cannot build a queue, and the delayed ACK for a lone
            // packet would look like queueing delay.
            return DelaySignal::NoQueue;
        }
        let base_rtt = self.base_rtt.map_or(min_rtt, |base_rtt| base_rtt.min(min_rtt));
        self.base_rtt = Some(base_rtt);
        if min_rtt - base_rtt <= tolerated_delay(base_rtt) {
            return DelaySignal::NoQueue;
        }
        if was_queued && throughput < before * THROUGHPUT_RATIO_MIN {
            self.base_rtt = Some(min_rtt);
            return DelaySignal::PathChanged;
        }
        self.was_queued = true;
        DelaySignal::Queue
    }
}

#[cfg(test)]
mod tests;
