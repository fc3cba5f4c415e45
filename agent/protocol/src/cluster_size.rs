//! The cluster sizes at which agents and the operator's tools change their behaviour.

use crate::api::Member;

/// Up to this many members, agents connect to each other at once, so a missing connection indicates a fault.
pub const IMMEDIATE_MESH_MAX: usize = 16;
/// Above this many live members, most pairs of agents are never connected.
pub const MESH_MAX: usize = 64;
/// The largest tested number of live members. `quorate doctor` warns above it.
pub const TESTED_MAX: usize = 1_000;

/// Counts the members that have neither failed nor left.
#[must_use]
pub fn live(members: &[Member]) -> usize {
    members.iter().filter(|member| matches!(member.state.as_str(), "alive" | "suspect" | "leaving")).count()
}
