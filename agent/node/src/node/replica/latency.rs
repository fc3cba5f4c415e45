//! Latency histograms over a sliding window of the last 30 to 60 seconds.

use hdrhistogram::Histogram;
use quorate_protocol::api::{Histogram as Lasting, Latency as Picture};
use quorate_raft::Mono;
use std::time::Duration;

/// The length of one window. Samples are kept for one to two windows.
const WINDOW: Duration = Duration::from_secs(30);
/// The highest latency that the histogram can distinguish, in microseconds.
const LONGEST_US: u64 = 60_000_000;
/// The histogram's precision in significant digits. 1% is sufficient, and a window then takes about 20 KiB.
const DIGITS: u8 = 2;

/// Latency samples of the current and the previous window.
#[derive(Debug, Default)]
pub(crate) struct Latency {
    /// A window is allocated with its first sample, because an agent may have thousands of idle logs.
    now: Option<Box<Histogram<u32>>>,
    previous: Option<Box<Histogram<u32>>>,
    /// The start of the current window.
    since: Mono,
    /// The cumulative histogram since the agent started.
    all: Lasting,
}

fn empty_window() -> Box<Histogram<u32>> {
    Box::new(Histogram::new_with_bounds(1, LONGEST_US, DIGITS).expect("the histogram bounds are valid constants"))
}

impl Latency {
    pub(crate) fn add(&mut self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.now.get_or_insert_with(empty_window).saturating_record(took_us);
        self.all.add(took_us);
    }

    pub(crate) fn clear_windows(&mut self) {
        (self.now, self.previous) = (None, None);
    }

    pub(crate) fn histogram(&self) -> &Lasting {
        &self.all
    }

    /// Starts a new window if the current one has ended.
    pub(crate) fn tick(&mut self, now: Mono) {
        if now.since(self.since) >= WINDOW {
            self.since = now;
            self.previous = self.now.take();
        }
    }

    pub(crate) fn summary(&self) -> Picture {
        let mut both = empty_window();
        for window in self.previous.iter().chain(&self.now) {
            // Merging cannot fail, because all histograms have the same bounds.
            let _ = both.add(&**window);
        }
        let at = |q: f64| both.value_at_quantile(q);
        let max = if both.is_empty() { 0 } else { both.max() };
        Picture { count: both.len(), p50_us: at(0.5), p90_us: at(0.9), p99_us: at(0.99), max_us: max }
    }
}
