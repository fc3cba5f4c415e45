//! Feature levels. The level of a log identifies the features that all its members support. It is replicated, is raised
//! once all members support a higher one, and is never lowered.
//!
//! An agent that does not report a level is assumed to support only level 1.
//!
//! | level | adds |
//! |---:|---|
//! | 1 | the log, the member registry, departures |
//! | 2 | drains, pins, removals and autopilot settings in the registry; members report unreachable peers to the leader |
//! | 3 | checkpoint markers and internal commands in the log, retention, trimmed logs, snapshot transfer |
//! | 4 | dedup headers in records for idempotent appends; producers, consumers, stream statistics and stream policies |
//! | 5 | a producer's progress includes a hash of its input; readers of filtered entries are sent their position; unconfirmed snapshots do not vote; internal commands that delete expired records and record the stream policy clock; replies of failed query handlers; service changes at run time; events for fact changes |
//! | 6 | keys and locks: records in `$` streams, commands for state machines, and preconditions on locks |
//! | 7 | users' state machines: their reserved streams and snapshots, and pins that limit trims |
//! | 8 | topics: commands for the catalog. Its files, frames and threads exist only after the first `topic create` |
//! | 9 | the access table: its commands, its checkpoint section, and its distribution to all agents |
//! | 10 | retention by age measures elapsed time; the autopilot setting `replace_urgent_after`; consumers' leases of other durations |
//! | 11 | producers' epochs and recent batches; conditional commits; each stream's last deleted offset; topics' Kafka names; DNS names in API certificates |
//! | 12 | the time of each event; absences in the registry; the completeness of member and service lists; idle times of consumers; compact renewals; appending to the files `access` and `facts.json`; resting shards, and higher limits on shards; the Kafka ports' settings, deleted names, producers' timestamps and the metadata of commits; compaction; ids, labels and several checks of services |
//! | 13 | agents' reports of failures and graceful stops |
//!
//! Version 0.1.0 was released at level 2 and again at level 4; version 0.1.1 at level 9; version 0.1.2 at level 10;
//! version 0.1.3 at level 11; version 0.1.4 at level 12. A format that version 0.1.4 cannot read needs level 13.
//!
//! A new log still starts at level 1, so that every cluster exercises the upgrade path.
//!
//! An entry or message that an older release would not understand is written or sent only if the level of the log or
//! the peer is known to be high enough. The level is part of the registry and therefore of checkpoints. An agent that
//! is too old for the log on its own disk stops at that point and reports an error.
//!
//! The feature bits of a Hello: bit 0 means that the agent is configured to bootstrap a log, bit 1 that it was ever
//! started with `--expect`, and bit 2 that it understands events and queries. Bits 8 to 15 hold the highest supported
//! level (zero means level 1).

use crate::machine::registry::LEVEL_BASE;

/// The highest feature level (cluster-wide format version) that this release supports.
pub const FEATURE_LEVEL: u32 = 13;
/// The lowest feature level (cluster-wide format version) at which the replicated member registry stores the autopilot
/// settings.
pub(super) const LEVEL_SETTINGS: u32 = 2;
/// The lowest feature level (cluster-wide format version) at which the replicated member registry stores drains, pinned
/// roles and removals.
pub(super) const LEVEL_OPERATE: u32 = 2;
/// The lowest feature level (cluster-wide format version) at which members report unreachable peers to the leader.
pub(super) const LEVEL_MISSED: u32 = 2;

/// The lowest feature level (cluster-wide format version) at which the log contains internal commands and checkpoint
/// markers. A marker is an entry at which the log can be trimmed.
pub(super) const LEVEL_CHECKPOINT_MARKERS: u32 = 3;
/// The lowest feature level (cluster-wide format version) that has two further internal log commands. One deletes
/// expired records. The other records the time against which per-stream retention policies are evaluated.
pub(super) const LEVEL_EXPIRY: u32 = 5;
/// The lowest feature level (cluster-wide format version) at which agents understand partial replies. Such a reply
/// comes from a query handler that failed or exceeded the output limit.
pub(super) const LEVEL_PARTIAL_REPLIES: u32 = 5;
/// The lowest feature level (cluster-wide format version) at which the leader reports steps of the clocks and inaccurate
/// timestamps in the log.
pub(super) const LEVEL_CLOCK_REPORTS: u32 = 10;

/// The lowest feature level at which agents understand a member's report of the voters that it cannot reach.
pub(super) const LEVEL_UNREACHABLE_VOTERS: u32 = 10;

/// The lowest feature level whose agents do not return a shard to a preferred leader that has a broken link.
pub(super) const LEVEL_BROKEN_LINKS: u32 = 13;

/// The lowest feature level at which agents send the time of each event along with it.
pub(super) const LEVEL_DATED_EVENTS: u32 = 12;

/// The lowest feature level at which agents append changes to the file of the facts.
pub(super) const LEVEL_APPENDED_FACTS: u32 = 12;

/// The lowest feature level at which agents understand a peer's counts of failures.
pub(super) const LEVEL_STABILITY_REPORTS: u32 = 13;

pub(super) use crate::machine::dedup::LEVEL_DEDUP;

const BOOTSTRAP_BIT: u64 = 1;
/// The Hello feature bit of an agent that was started with `--expect`.
pub const EXPECTS: u64 = 2;
/// The Hello feature bit of an agent that understands broadcast messages (events and queries).
pub const HEARS_NEWS: u64 = 4;
const SHIFT: u32 = 8;
const MASK: u64 = 0xff;

/// Encodes the feature bits of the Hello message. They state whether the agent is configured to bootstrap a log, and
/// the highest feature level (cluster-wide format version) that it supports.
#[must_use]
pub fn features(initial_member: bool, level: u32) -> u64 {
    (u64::from(initial_member) * BOOTSTRAP_BIT) | ((u64::from(level) & MASK) << SHIFT)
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

/// Returns whether the feature bits indicate support for broadcast messages (events and queries).
#[must_use]
pub fn hears_news(features: u64) -> bool {
    features & HEARS_NEWS != 0
}

/// Extracts the highest supported feature level (cluster-wide format version) from the feature bits of a Hello message.
#[must_use]
pub fn supported(features: u64) -> u32 {
    u32::try_from((features >> SHIFT) & MASK).unwrap_or(0).max(LEVEL_BASE)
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
