//! The feature bits that an agent sends in its Hello. [`quorate_protocol::levels`] lists the feature levels.
//!
//! Bit 0 means that the agent is configured to bootstrap a log, bit 1 that it was ever started with `--expect`, and
//! bit 2 is always set. Bits 8 to 15 hold the highest supported level (zero means level 1).

pub use quorate_protocol::levels::FEATURE_LEVEL;
use quorate_protocol::levels::{self, LEVEL_BASE};

const BOOTSTRAP_BIT: u64 = 1;
/// The Hello feature bit of an agent that was started with `--expect`.
pub const EXPECTS: u64 = 2;
/// The Hello feature bit that every agent sets. An agent of 0.1.5 sends no events, queries, facts or services without it.
pub const HEARS_NEWS: u64 = 4;

/// Encodes the feature bits of the Hello message. They state whether the agent is configured to bootstrap a log, and
/// the highest feature level (cluster-wide format version) that it supports.
#[must_use]
pub fn features(initial_member: bool, level: u32) -> u64 {
    (u64::from(initial_member) * BOOTSTRAP_BIT) | levels::to_features(level)
}

/// Returns whether the feature bits indicate an agent that is configured to bootstrap a log.
#[must_use]
pub fn is_founder(features: u64) -> bool {
    features & BOOTSTRAP_BIT != 0
}

/// Returns whether the feature bits indicate an agent that was ever started with `--expect`.
#[must_use]
pub fn expects(features: u64) -> bool {
    features & EXPECTS != 0
}

/// Extracts the highest supported feature level (cluster-wide format version) from the feature bits of a Hello message.
#[must_use]
pub fn supported(features: u64) -> u32 {
    levels::from_features(features).max(LEVEL_BASE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feature_bits_round_trip_and_default_to_level_one() {
        for initial_member in [false, true] {
            let bits = features(initial_member, FEATURE_LEVEL);
            assert_eq!((is_founder(bits), supported(bits)), (initial_member, FEATURE_LEVEL));
        }
        assert_eq!((supported(0), supported(1)), (1, 1));
    }
}
