//! The feature levels that agents compare, and their place in the handshake.
//!
//! A feature level is a cluster-wide format version. Each agent reports the highest level that it supports in the
//! handshake. The level of a log is replicated, and is never lowered. A new log starts at [`LEVEL_BASE`], and its leader
//! raises it to [`LEVEL_MIN`] before it accepts requests. It rises further once all members support a higher level.
//! An agent that is too old for the log on its own disk stops at that point and reports an error.
//!
//! A feature that the latest release would not understand gets a constant here, with the value of [`FEATURE_LEVEL`]. The
//! leader refuses it while the log is below that level. The lower levels matter only for stored data, and are in the
//! node's module `machine::old_levels`.

/// The highest feature level (cluster-wide format version) that this release supports.
pub const FEATURE_LEVEL: u32 = 14;

/// The lowest feature level that an agent must support, and that a log must reach before it accepts requests.
pub const LEVEL_MIN: u32 = 13;

/// From this level on, idempotency keys are stored with a fingerprint, and callers with an agent's certificate share one
/// scope for them.
pub const LEVEL_SHARED_IDS: u32 = 14;

/// From this level on, the state says where the records of internal streams are, and whether a shard has Kafka's keys.
pub const LEVEL_LOG_CONTENTS: u32 = 14;

/// The level of a new log, and that of an agent that reports none.
pub const LEVEL_BASE: u32 = 1;

/// The position of the level within the feature bits of a handshake.
const SHIFT: u32 = 8;
const MASK: u64 = 0xff;

/// Returns the feature bits of a handshake that report `level` as the highest supported one.
#[must_use]
pub fn to_features(level: u32) -> u64 {
    (u64::from(level) & MASK) << SHIFT
}

/// Returns the highest supported level that the feature bits of a handshake report, or zero if they report none.
#[must_use]
pub fn from_features(features: u64) -> u32 {
    u32::try_from((features >> SHIFT) & MASK).unwrap_or(0)
}
