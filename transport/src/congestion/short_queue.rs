//! Cubic that keeps the queue in front of the receiver short, for senders that can saturate an agent's link.
//!
//! An agent's heartbeats arrive through the same queue as the appends of its clients. The usual controller starts with a
//! window of a megabyte, and so overflows the queue of a slow link for longer than an election timeout. This one starts
//! small, grows half as fast, and treats a long queue like loss. Unlike a bulk connection, it tolerates the delays of a
//! busy host and has no rate limit.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;

/// The initial window, in bytes. Queueing delay never reduces the window below it.
const WINDOW_MIN: u64 = 16 * 1024;
/// The queueing delay that is tolerated on any path. A long path may have half of its round-trip time.
const DELAY_MAX: Duration = Duration::from_millis(30);

/// Builds `ShortQueueCubic` congestion controllers.
#[derive(Debug)]
pub(crate) struct ShortQueueFactory;

impl ControllerFactory for ShortQueueFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let mut config = CubicConfig::default();
        config.initial_window(WINDOW_MIN);
        Box::new(ShortQueueCubic(Arc::new(config).build(now, current_mtu)))
    }
}

struct ShortQueueCubic(Box<dyn Controller>);

impl Controller for ShortQueueCubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.0.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        if rtt.get() <= rtt.min() + DELAY_MAX.max(rtt.min() / 2) {
            self.0.on_ack(now, sent, bytes / 2, app_limited, rtt);
        } else if self.0.window() > WINDOW_MIN && !app_limited {
            // Cubic reduces the window at most once in a round trip.
            self.0.on_congestion_event(now, sent, false, 0);
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_packet_num_acked: Option<u64>) {
        self.0.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        self.0.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.0.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.0.window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self(self.0.clone_box()))
    }

    fn initial_window(&self) -> u64 {
        WINDOW_MIN
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
