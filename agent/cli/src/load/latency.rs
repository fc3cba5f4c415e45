//! A fixed-size latency histogram and its percentiles.
//!
//! Percentiles are never averaged: histograms are merged first and queried afterwards.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Histogram resolution in nanoseconds. No measured operation is faster.
const LOWEST_NS: u64 = 100;
/// Upper bound of the histogram in nanoseconds (two minutes). Longer latencies are clamped to it.
const HIGHEST_NS: u64 = 120_000_000_000;
/// Histogram precision in significant decimal digits.
const DIGITS: u8 = 3;

/// A latency histogram. Serialized as (nanoseconds, count) pairs for transfer between processes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Vec<(u64, u64)>", into = "Vec<(u64, u64)>")]
pub struct Latencies(Histogram<u64>);

/// Percentiles, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Percentiles {
    pub p50_us: f64,
    pub p90_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub max_us: f64,
    pub mean_us: f64,
    pub samples: u64,
}

impl Default for Latencies {
    fn default() -> Self {
        let bounded = Histogram::new_with_bounds(LOWEST_NS, HIGHEST_NS, DIGITS);
        // This cannot fail: the bounds are valid constants, and the tests of this module would catch invalid ones.
        Self(bounded.unwrap_or_else(|_| unreachable!("the histogram bounds are valid")))
    }
}

impl Latencies {
    pub fn record(&mut self, span: Duration) {
        self.0.saturating_record(u64::try_from(span.as_nanos()).unwrap_or(HIGHEST_NS));
    }

    /// Merges the latencies of another process or run into this histogram.
    pub fn add(&mut self, other: &Self) {
        // Both histograms have the same bounds, so this cannot fail.
        let _ = self.0.add(&other.0);
    }

    pub fn percentiles(&self) -> Percentiles {
        if self.0.is_empty() {
            return Percentiles::default();
        }
        let us = |ns: u64| ns as f64 / 1e3;
        let at = |quantile| us(self.0.value_at_quantile(quantile));
        Percentiles {
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: us(self.0.max()),
            mean_us: us(self.0.mean() as u64),
            samples: self.0.len(),
        }
    }

    /// Returns a copy that is corrected for coordinated omission.
    /// A client that waits for each acknowledgement sends nothing during a stall, so it records the stall only once.
    /// The copy adds the samples that a client sending at a constant rate would have recorded, taking the median
    /// latency as the interval between its appends.
    pub fn corrected(&self) -> Self {
        let interval = self.0.value_at_quantile(0.5);
        Self(self.0.clone_correct(interval))
    }
}

impl From<Latencies> for Vec<(u64, u64)> {
    fn from(all: Latencies) -> Self {
        all.0.iter_recorded().map(|at| (at.value_iterated_to(), at.count_at_value())).collect()
    }
}

impl From<Vec<(u64, u64)>> for Latencies {
    fn from(counts: Vec<(u64, u64)>) -> Self {
        let mut all = Self::default();
        for (value, count) in counts {
            all.0.saturating_record_n(value, count);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(spans: impl IntoIterator<Item = Duration>) -> Latencies {
        let mut all = Latencies::default();
        spans.into_iter().for_each(|span| all.record(span));
        all
    }

    #[test]
    fn percentiles_match_recorded_samples() {
        let actual = of((1..=1_000).map(Duration::from_micros)).percentiles();
        assert_eq!(actual.samples, 1_000);
        for (actual, expected) in [
            (actual.p50_us, 500.0),
            (actual.p90_us, 900.0),
            (actual.p99_us, 990.0),
            (actual.p999_us, 999.0),
            (actual.max_us, 1e3),
        ] {
            assert!((actual - expected).abs() <= expected / 500.0, "{actual} is not {expected}");
        }
        assert_eq!(Latencies::default().percentiles(), Percentiles::default());
    }

    /// One client, 1 ms per append, and a single stall of one second. The client records only one slow append among
    /// 2,000, whereas a client sending at a constant rate would have recorded 1,000 slow appends.
    #[test]
    fn corrected_p99_reveals_stall_hidden_by_closed_loop() {
        let seen = of((0..2_000).map(|i| Duration::from_millis(if i == 1_000 { 1_000 } else { 1 })));
        assert!(seen.percentiles().p99_us < 1_100.0);
        assert!(seen.corrected().percentiles().p99_us > 900_000.0);
    }

    #[test]
    fn histogram_survives_json_round_trip_and_merges() {
        let original = of((1..=500).map(|i| Duration::from_micros(i * 37)));
        let decoded: Latencies = serde_json::from_str(&serde_json::to_string(&original).unwrap()).unwrap();
        assert_eq!(decoded.percentiles(), original.percentiles());
        let mut both = original.clone();
        both.add(&decoded);
        assert_eq!(both.percentiles().samples, 1_000);
    }

    #[test]
    fn latency_above_histogram_bound_is_clamped() {
        let actual = of([Duration::from_hours(1)]).percentiles();
        assert!((actual.max_us - 120e6).abs() < 1e6, "{}", actual.max_us);
    }
}
