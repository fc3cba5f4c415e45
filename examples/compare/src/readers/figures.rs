//! The results of the part `readers`, and their derivation from measured windows.

use super::options::ReaderKind;
use serde::{Deserialize, Serialize};

/// The appends per second of the fan-out, and at which the total cost of a quiet append is stated.
pub(crate) const RATE: u32 = 100;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ReaderResults {
    pub(crate) quiet: Vec<Quiet>,
    pub(crate) fan_out: Vec<FanOut>,
    pub(crate) idle: Vec<Idle>,
    pub(crate) memory: Vec<Memory>,
}

impl ReaderResults {
    pub(crate) fn is_empty(&self) -> bool {
        self.quiet.is_empty() && self.fan_out.is_empty() && self.idle.is_empty() && self.memory.is_empty()
    }
}

/// The readers that were attached during a measurement.
#[derive(Serialize, Deserialize)]
pub(crate) struct Population {
    pub(crate) system: String,
    pub(crate) kind: ReaderKind,
    pub(crate) readers: u32,
    pub(crate) connections: u32,
}

/// One measured period. It ends when all appends are acknowledged and delivered.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) seconds: f64,
    pub(crate) appends: u32,
    /// The sum over all members.
    pub(crate) cpu_seconds: f64,
    pub(crate) benchmark_cpu_seconds: f64,
    /// Percentiles of the time from the start of an append to its receipt; 0 without deliveries.
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
}

impl Window {
    /// Returns the number of cores that the members used.
    pub(crate) fn cores(&self) -> f64 {
        self.cpu_seconds / self.seconds
    }

    pub(crate) fn rate(&self) -> f64 {
        f64::from(self.appends) / self.seconds
    }
}

/// The members' use of cores as a linear function of the rate of appends.
struct Line {
    intercept: f64,
    slope: f64,
}

impl Line {
    fn through([low, high]: &[Window; 2]) -> Self {
        let slope = (high.cores() - low.cores()) / (high.rate() - low.rate());
        Self { intercept: low.cores() - slope * low.rate(), slope }
    }

    /// Returns the CPU seconds for each append at [`RATE`].
    fn total(&self) -> f64 {
        self.slope + self.intercept / f64::from(RATE)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Quiet {
    #[serde(flatten)]
    pub(crate) population: Population,
    /// The CPU time for one more append.
    pub(crate) slope_us: f64,
    pub(crate) slope_ratio: f64,
    /// All CPU time at [`RATE`], divided by the appends.
    pub(crate) total_us: f64,
    pub(crate) total_ratio: f64,
    /// The CPU time for each reader and second that does not depend on the rate.
    pub(crate) remainder_us: f64,
    pub(crate) windows: [Window; 2],
}

impl Quiet {
    pub(crate) fn new(population: Population, windows: [Window; 2], baseline: &[Window; 2]) -> Self {
        let line = Line::through(&windows);
        let baseline = Line::through(baseline);
        Self {
            slope_us: line.slope * 1e6,
            slope_ratio: line.slope / baseline.slope,
            total_us: line.total() * 1e6,
            total_ratio: line.total() / baseline.total(),
            remainder_us: (line.intercept - baseline.intercept) * 1e6 / f64::from(population.readers.max(1)),
            population,
            windows,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct FanOut {
    #[serde(flatten)]
    pub(crate) population: Population,
    pub(crate) delivery_us: f64,
    pub(crate) window: Window,
    pub(crate) baseline: Window,
}

impl FanOut {
    pub(crate) fn new(population: Population, window: Window, baseline: Window) -> Self {
        let deliveries = f64::from(window.appends) * f64::from(population.readers);
        let delivery_us = (window.cpu_seconds - baseline.cpu_seconds) * 1e6 / deliveries;
        Self { population, delivery_us, window, baseline }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Idle {
    #[serde(flatten)]
    pub(crate) population: Population,
    /// What the readers add to the baseline, in percent of a core.
    pub(crate) added_percent: f64,
    pub(crate) baseline_percent: f64,
    pub(crate) seconds: f64,
}

impl Idle {
    pub(crate) fn new(population: Population, window: Window, baseline: Window) -> Self {
        let added_percent = (window.cores() - baseline.cores()) * 100.0;
        Self { population, added_percent, baseline_percent: baseline.cores() * 100.0, seconds: window.seconds }
    }
}

/// The growth of resident memory for each reader.
#[derive(Serialize, Deserialize)]
pub(crate) struct Memory {
    #[serde(flatten)]
    pub(crate) population: Population,
    pub(crate) leader_kib: f64,
    pub(crate) all_members_kib: f64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_per_second_is_separated_from_the_cost_per_append() {
        let windows = |fixed: f64, per_append: f64| {
            [100, 500].map(|appends| {
                let cpu_seconds = 2.0 * fixed + f64::from(appends) * per_append;
                Window { seconds: 2.0, appends, cpu_seconds, ..Window::default() }
            })
        };
        let population = Population { system: String::new(), kind: ReaderKind::Sse, readers: 1000, connections: 1 };
        let quiet = Quiet::new(population, windows(0.03, 600e-6), &windows(0.01, 400e-6));
        let figures = [quiet.slope_us, quiet.slope_ratio, quiet.total_us, quiet.total_ratio, quiet.remainder_us];
        assert_eq!(figures.map(|figure| format!("{figure:.1}")), ["600.0", "1.5", "900.0", "1.8", "20.0"]);
    }
}
