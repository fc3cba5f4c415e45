//! Measures the traffic of an agent's socket, to tell bulk transfers from small messages.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::lock::lock;

/// The length of one measurement.
const INTERVAL: Duration = Duration::from_millis(100);
/// Traffic becomes bulk at this rate in both directions together, if its batches of packets are this large on average.
/// It remains so down to half of each.
const BULK_BYTES_PER_SECOND: u64 = 20 << 20;
const BULK_BATCH_BYTES: u64 = 6 << 10;
/// Bulk traffic also has this many bytes for each record that the application writes. With smaller records, the
/// application's own work dominates, and a second thread lowers their rate.
const BULK_RECORD_BYTES: u64 = 4 << 10;

/// The recent traffic of one socket.
#[derive(Debug, Default)]
pub(crate) struct SocketLoad {
    traffic: Mutex<Traffic>,
    has_unread: AtomicBool,
}

#[derive(Debug, Default)]
struct Traffic {
    since: Option<Instant>,
    bytes: u64,
    batches: u64,
    records: u64,
    /// The result of the previous measurement.
    is_bulk: bool,
}

impl Traffic {
    fn is_bulk(&mut self, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(*self.since.get_or_insert(now));
        if elapsed >= INTERVAL {
            let bytes = if self.is_bulk { self.bytes * 2 } else { self.bytes };
            let is_fast = u128::from(bytes) * 1_000 >= u128::from(BULK_BYTES_PER_SECOND) * elapsed.as_millis();
            let is_bulk =
                is_fast && bytes >= BULK_BATCH_BYTES * self.batches && bytes >= BULK_RECORD_BYTES * self.records;
            *self = Self { since: Some(now), bytes: 0, batches: 0, records: 0, is_bulk };
        }
        self.is_bulk
    }
}

#[cfg_attr(not(any(target_os = "linux", test)), expect(dead_code))]
impl SocketLoad {
    /// Counts `batches` of packets that were sent or received, with `bytes` in total.
    pub(crate) fn record(&self, batches: usize, bytes: usize) {
        let mut traffic = lock(&self.traffic);
        traffic.batches += batches as u64;
        traffic.bytes += bytes as u64;
    }

    /// Records whether a read has left datagrams in the socket.
    pub(crate) fn set_has_unread(&self, has_unread: bool) {
        self.has_unread.store(has_unread, Ordering::Relaxed);
    }
}

impl SocketLoad {
    pub(crate) fn count_records(&self, records: u64) {
        lock(&self.traffic).records += records;
    }

    pub(crate) fn take_has_unread(&self) -> bool {
        self.has_unread.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn is_bulk(&self) -> bool {
        let mut traffic = lock(&self.traffic);
        // Light traffic is measured over longer times, which spares it the clock.
        let may_change =
            traffic.is_bulk || traffic.bytes >= BULK_BYTES_PER_SECOND * INTERVAL.as_millis() as u64 / 1_000;
        may_change && traffic.is_bulk(Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fast_traffic_in_large_batches_is_bulk() {
        let (mut traffic, mut now) = (Traffic::default(), Instant::now());
        assert!(!traffic.is_bulk(now));
        let mut after = |batches: u64, batch_kib: u64| {
            (traffic.batches, traffic.bytes) = (batches, batches * (batch_kib << 10));
            now += INTERVAL;
            traffic.is_bulk(now)
        };
        assert!(!after(10_000, 2), "many small batches");
        assert!(!after(20, 64), "few large batches");
        assert!(after(200, 14));
        assert!(after(300, 4), "a slightly lighter load does not end it");
        assert!(!after(0, 0));
    }

    #[test]
    fn large_batches_of_small_records_are_not_bulk() {
        let now = Instant::now();
        let traffic = |records| Traffic { since: Some(now), bytes: 16 << 20, batches: 500, records, is_bulk: false };
        assert!(traffic(256).is_bulk(now + INTERVAL));
        assert!(!traffic(20_000).is_bulk(now + INTERVAL));
    }
}
