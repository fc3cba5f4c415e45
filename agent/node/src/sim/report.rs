//! The result of a simulation run.

use super::counters::Counters;
use super::invariant::Violation;
use super::plan::Plan;

/// The trace, counters and outcome of one simulation run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The plan that was run.
    pub plan: Plan,
    /// The hash of the complete trace. The same plan always gives the same hash.
    pub trace_hash: u64,
    /// The number of trace lines.
    pub trace_lines: u64,
    /// The number of simulation events processed.
    pub events: u64,
    /// The simulated duration, in microseconds.
    pub lasted_us: u64,
    /// The last trace lines, or all of them if the full trace was requested.
    pub trace: Vec<String>,
    /// The counts of faults and other occurrences.
    pub counters: Counters,
    /// The first invariant violation, if any.
    pub violation: Option<Violation>,
}
