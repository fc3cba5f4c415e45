//! The feature level: what every member of a log understands, replicated, raised when all of them do, never lowered.
//!
//! It never guesses: who does not say what it supports supports the first level only.
//!
//! | level | brought |
//! |---:|---|
//! | 1 | the log, the registry of names, departures |
//! | 2 | in the registry: what operators want of single agents, settings of the autopilot; a member tells its leader whom it misses |
//! | 3 | milestones and service entries in the log, retention, logs that begin later, states that members give each other |
//! | 4 | marks in records, by which a repeated append is known; producers, consumers, facts and policies of streams |
//! | 5 | a producer's progress includes a hash of its input; readers of filtered entries are sent their position; unconfirmed states have no vote; service entries that delete expired records and record the clock of stream policies; replies of failed query handlers; changes to services at run time; events of facts |
//!
//! Version 0.1.0 was released at level 2 and again at level 4; version 0.1.1 supports level 5. A new log begins at level 1
//! all the same, so that every cluster goes the way by which later levels come.
//!
//! An entry or message that an older program would not understand is written or sent only where the level, or the peer,
//! is known to be high enough. The level is in the registry, so it stands in checkpoints, and a program that is too old
//! for the log on its own disk stops there and says so.
//!
//! The feature bits of a Hello: bit 0 says that the agent was told to found a log, bit 1 that it was told to expect others, now or once, bit 2 that
//! it understands what is said about events and queries, bits 8 to 15 the level that its program supports (zero: the first).

use crate::machine::registry::LEVEL_BASE;

/// What this program understands.
pub const FEATURE_LEVEL: u32 = 5;
/// From this level on the registry holds the settings of the autopilot.
pub(super) const LEVEL_SETTINGS: u32 = 2;
/// From this level on the registry holds what operators want of single agents: drained, pinned, removed.
pub(super) const LEVEL_OPERATE: u32 = 2;
/// From this level on a member tells its leader whom it misses.
pub(super) const LEVEL_MISSED: u32 = 2;

/// From this level on the log has milestones and service entries.
pub(super) const LEVEL_MILESTONES: u32 = 3;
/// From this level on service entries delete expired records and record the clock of stream policies.
pub(super) const LEVEL_EXPIRY: u32 = 5;
/// Agents that support this level understand the reply of a handler that failed or printed too much.
pub(super) const LEVEL_PARTIAL_REPLIES: u32 = 5;

pub(super) use crate::machine::once::LEVEL_ONCE;

const FOUNDER: u64 = 1;
/// The bit of an agent that was told to expect others.
pub const EXPECTS: u64 = 2;
/// The bit of an agent that understands what is said about events and queries.
pub const HEARS_NEWS: u64 = 4;
const SHIFT: u32 = 8;
const MASK: u64 = 0xff;

/// The feature bits of a Hello.
#[must_use]
pub fn features(founder: bool, level: u32) -> u64 {
    (u64::from(founder) * FOUNDER) | ((u64::from(level) & MASK) << SHIFT)
}

/// Was the agent with these bits told to found a log?
#[must_use]
pub fn is_founder(features: u64) -> bool {
    features & FOUNDER != 0
}

/// Was the agent with these bits told to expect others, now or once?
#[must_use]
pub fn expects(features: u64) -> bool {
    features & EXPECTS != 0
}

/// Does the agent with these bits understand what is said about events and queries?
#[must_use]
pub fn hears_news(features: u64) -> bool {
    features & HEARS_NEWS != 0
}

/// The level that the program with these bits supports.
#[must_use]
pub fn supported(features: u64) -> u32 {
    u32::try_from((features >> SHIFT) & MASK).unwrap_or(0).max(LEVEL_BASE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_say_what_was_put_in_and_older_programs_are_of_the_first_level() {
        for founder in [false, true] {
            let bits = features(founder, FEATURE_LEVEL);
            assert_eq!((is_founder(bits), supported(bits)), (founder, FEATURE_LEVEL));
        }
        assert_eq!((supported(0), supported(1)), (1, 1));
    }
}
