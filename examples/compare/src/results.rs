//! The samples of a comparison, as `--json` writes them.

use crate::readers::figures::ReaderResults;
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) machine: String,
    pub(crate) programs: Vec<Program>,
    pub(crate) seconds_per_run: f64,
    pub(crate) appends: Vec<AppendRun>,
    pub(crate) failovers: Vec<Failover>,
    pub(crate) starts: Vec<Start>,
    #[serde(default)]
    pub(crate) readers: ReaderResults,
    #[serde(default)]
    pub(crate) hard_loads: Vec<HardFigure>,
}

/// One figure of one run under hard conditions.
#[derive(Serialize, Deserialize)]
pub(crate) struct HardFigure {
    pub(crate) system: String,
    pub(crate) load: String,
    pub(crate) unit: String,
    pub(crate) value: f64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Program {
    pub(crate) label: String,
    pub(crate) version: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AppendRun {
    pub(crate) system: String,
    pub(crate) load: Load,
    #[serde(flatten)]
    pub(crate) figures: Figures,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Load {
    InFlight(u32),
    /// Connections with one append in flight each.
    Connections(u32),
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InFlight(count) => write!(f, "{} in flight", grouped(f64::from(*count))),
            Self::Connections(count) => write!(f, "{count} connections"),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) records_per_s: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// The number of appends that ended with an error.
    pub(crate) failed: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Failover {
    pub(crate) system: String,
    pub(crate) fault: Fault,
    pub(crate) client_at: Attachment,
    pub(crate) seconds: f64,
}

/// How the leader is lost.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fault {
    /// The process crashes, and the kernel closes its sockets.
    Kill,
    /// The process falls silent, like a host that is gone.
    Stop,
}

impl Fault {
    pub(crate) const ALL: [Self; 2] = [Self::Kill, Self::Stop];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kill => "SIGKILL",
            Self::Stop => "SIGSTOP",
        }
    }
}

/// The members that a client is connected to before the fault.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Attachment {
    Leader,
    Follower,
    All,
}

impl Attachment {
    pub(crate) const ALL: [Self; 3] = [Self::Leader, Self::Follower, Self::All];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Leader => "the leader",
            Self::Follower => "a follower",
            Self::All => "all members",
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) system: String,
    pub(crate) seconds: f64,
}

impl Results {
    pub(crate) fn is_empty(&self) -> bool {
        self.appends.is_empty()
            && self.failovers.is_empty()
            && self.starts.is_empty()
            && self.readers.is_empty()
            && self.hard_loads.is_empty()
    }

    /// Returns the measured loads in ascending order.
    pub(crate) fn loads(&self) -> Vec<Load> {
        let loads: std::collections::BTreeSet<_> = self.appends.iter().map(|run| run.load).collect();
        loads.into_iter().collect()
    }

    pub(crate) fn runs(&self, system: &str, load: Load) -> impl Iterator<Item = &Figures> {
        self.appends.iter().filter(move |run| run.system == system && run.load == load).map(|run| &run.figures)
    }

    pub(crate) fn failover(&self, system: &str, fault: Fault, client_at: Attachment) -> Option<Spread> {
        let is_match =
            |trial: &&Failover| trial.system == system && trial.fault == fault && trial.client_at == client_at;
        Spread::of(self.failovers.iter().filter(is_match).map(|trial| trial.seconds))
    }
}

/// The median and the range of some samples.
#[derive(Debug, PartialEq)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
    pub(crate) count: usize,
}

impl Spread {
    /// Returns `None` if there are no samples.
    pub(crate) fn of(samples: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = samples.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        let (min, max, count) = (*sorted.first()?, *sorted.last()?, sorted.len());
        Some(Self { median: sorted[(count - 1) / 2].midpoint(sorted[count / 2]), min, max, count })
    }
}

/// Formats a whole number with commas between its thousands.
pub(crate) fn grouped(value: f64) -> String {
    let mut text = format!("{value:.0}");
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// Formats a positive number with three significant digits, and at most three decimals.
pub(crate) fn rounded(value: f64) -> String {
    let exponent = (value.max(0.1).log10().floor() as i32).saturating_sub(2);
    match usize::try_from(-exponent) {
        Ok(decimals) => format!("{value:.decimals$}"),
        Err(_) => grouped((value / 10f64.powi(exponent)).round() * 10f64.powi(exponent)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_is_the_middle_sample_or_the_mean_of_two() {
        assert_eq!(Spread::of([9.0, 1.0, 2.0]), Some(Spread { median: 2.0, min: 1.0, max: 9.0, count: 3 }));
        assert_eq!(Spread::of([9.0, 1.0, 4.0, 2.0]).map(|spread| spread.median), Some(3.0));
        assert_eq!(Spread::of([]), None);
    }

    #[test]
    fn numbers_have_three_significant_digits() {
        let texts = [0.0, 0.0421, 0.4567, 1.234, 56.78, 912.3, 2024.0, 1_278_400.0].map(rounded);
        assert_eq!(texts, ["0.000", "0.042", "0.457", "1.23", "56.8", "912", "2,020", "1,280,000"]);
    }
}
