//! Limits and results of a model-checking run.

use std::fmt;

/// How much agents know about their peers before they bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// Agents see the current state of every peer that responds.
    True,
    /// Agents do not check their peers: any set of initial members may be proposed and signed at any time.
    Blind,
}

/// Limits of a model-checking run.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Number of machines.
    pub machines: usize,
    /// The `--expect` value of every machine.
    pub expect: usize,
    /// Maximum total number of crashes. In [`super::explore`], a crash counts only if the agent loses state that it had
    /// already reported to peers.
    pub crashes: u8,
    /// Maximum total number of lost disks.
    pub wipes: u8,
    /// Maximum total number of timeouts that start an abort ballot.
    pub call_offs: u8,
    /// Highest proposal round. Without this limit, agents that do not check their peers could propose forever.
    pub rounds: u64,
    /// How much agents know about their peers.
    pub looking: Visibility,
    /// Whether a wiped machine returns with the lowest node id instead of the highest.
    pub reborn_low: bool,
    /// Number of states after which the search stops, incomplete.
    pub states_max: usize,
    /// The liveness check runs on one state out of this many. Zero disables the check.
    pub probe_every: u64,
}

/// The results of a model-checking run.
#[derive(Clone, Debug, Default)]
pub struct Explored {
    /// Number of distinct states visited.
    pub states: usize,
    /// Number of state transitions taken.
    pub steps: u64,
    /// Largest distance of a visited state from the initial state, in steps.
    pub depth: u32,
    /// Depth to which the search is complete. Every state up to this depth was visited. For every state at a smaller
    /// depth, all successors were generated.
    pub whole_to: u32,
    /// Number of states in which a log exists.
    pub founded: u64,
    /// Number of states that passed the liveness check.
    pub formed: u64,
    /// Number of states that need an operator, because most initial members of an undecided proposal have lost their
    /// disks.
    pub blocked: u64,
    /// Number of proposals skipped because their round exceeds the limit.
    pub late: u64,
    /// Whether every state within the bounds was visited.
    pub is_whole: bool,
    /// The first violated property, with the steps that led to it.
    pub violation: Option<String>,
}

impl fmt::Display for Explored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, steps, depth, whole_to, founded, formed, blocked, late, is_whole, .. } = self;
        match is_whole {
            true => write!(f, "complete: yes, {states} states, {steps} steps, depth {depth}, {founded} with a log")?,
            false => write!(f, "complete: no (every state to depth {whole_to}), {states} states, {steps} steps")?,
        }
        if *late > 0 {
            write!(f, ", {late} proposals beyond the last round")?;
        }
        if formed + blocked > 0 {
            write!(f, "; liveness checks: {formed} formed a group, {blocked} need an operator")?;
        }
        Ok(())
    }
}
