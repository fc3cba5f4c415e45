//! The table of features and their feature levels.
//!
//! A feature level is a cluster-wide format version. Each agent reports the highest level that it supports in the
//! handshake. The level of a log is replicated, is raised once all members support a higher one, and is never lowered.
//! A new log starts at level 1, so that every cluster exercises the upgrade path.
//!
//! An entry that an older release would not understand is written only if the log has reached the feature's level. Such
//! a message is sent only to a peer that supports the level. The level is part of the registry and therefore of
//! checkpoints. An agent that is too old for the log on its own disk stops at that point and reports an error.
//!
//! | version | highest level |
//! |---|---:|
//! | 0.1.0 | 2 |
//! | 0.1.0, second release | 4 |
//! | 0.1.1 | 9 |
//! | 0.1.2 | 10 |
//! | 0.1.3 | 11 |
//! | 0.1.4 | 12 |
//! | 0.1.5 | 13 |
//!
//! The level of a released feature never changes. A new feature gets a constant here, with a level above those in the
//! table.

/// The highest feature level (cluster-wide format version) that this release supports.
pub const FEATURE_LEVEL: u32 = 14;

/// The lowest feature level that an agent must support, and that a log must reach before it accepts requests.
pub const LEVEL_MIN: u32 = 13;

/// The lowest feature level (cluster-wide format version), which has the log, the member registry and departures. An
/// agent that reports no level supports only this one.
pub const LEVEL_BASE: u32 = 1;

/// The highest level that every release supports.
pub const LEVEL_FIRST_RELEASE: u32 = 2;
/// The registry stores the autopilot's settings.
pub const LEVEL_SETTINGS: u32 = 2;
/// The registry stores drains, pinned roles and removals.
pub const LEVEL_OPERATE: u32 = 2;
/// Members report unreachable peers to the leader.
pub const LEVEL_MISSED: u32 = 2;

/// The log contains internal commands, and checkpoint markers at which it can be trimmed. Agents transfer snapshots.
pub const LEVEL_CHECKPOINT_MARKERS: u32 = 3;
/// Clients can set the retention policy, trim the log and hold its records.
pub const LEVEL_RETENTION: u32 = 3;

/// Leaders write deduplication headers into records, for append options and producers. At lower levels, the header's
/// bytes are ignored.
pub const LEVEL_DEDUP: u32 = 4;
/// The log stores the positions of consumers.
pub const LEVEL_CONSUMERS: u32 = 4;
/// Agents report statistics of streams, and apply stream policies.
pub const LEVEL_STREAMS: u32 = 4;
/// Agents can send a tail individual records instead of whole entries.
pub const LEVEL_RECORD_TAILS: u32 = 4;

/// Leaders store how far a producer has read its input, with a hash of that input.
pub const LEVEL_PRODUCER_PROGRESS: u32 = 5;
/// Agents report to a filtered tail of whole entries how far they have searched the log.
pub const LEVEL_TAIL_PROGRESS: u32 = 5;
/// The log has a command that deletes expired records, and one that records the time for stream policies.
pub const LEVEL_EXPIRY: u32 = 5;
/// A member can report that it has saved a snapshot whose state is not confirmed. Such a member does not vote.
pub const LEVEL_UNCONFIRMED_SNAPSHOTS: u32 = 5;
/// Agents report a query handler that failed or exceeded the output limit.
pub const LEVEL_PARTIAL_REPLIES: u32 = 5;
/// Agents report changes of facts as events.
pub const LEVEL_FACT_EVENTS: u32 = 5;
/// Clients can change an agent's services at run time.
pub const LEVEL_SERVICE_REQUESTS: u32 = 5;

/// Keys and locks: records in `$` streams, commands for internal state machines, and preconditions on locks.
pub const LEVEL_KEYS: u32 = 6;

/// Users' state machines: their reserved streams and snapshots, and the pins that limit trims.
pub const LEVEL_PINS: u32 = 7;

/// Topics: the commands for the catalog. Its files, frames and threads exist only after the first `topic create`.
pub const LEVEL_TOPICS: u32 = 8;

/// The access table: its commands, its checkpoint section and its distribution to all agents. `--init` needs it.
pub const LEVEL_ACCESS: u32 = 9;

/// Retention by age measures elapsed time. The leader records steps of the clocks and inaccurate timestamps in the log.
pub const LEVEL_CLOCK_REPORTS: u32 = 10;
/// Leaders answer the query for the records that have reached an age.
pub const LEVEL_RECORD_AGES: u32 = 10;
/// The autopilot has the setting `replace_urgent_after`.
pub const LEVEL_URGENT: u32 = 10;
/// Agents understand a member's report of the voters that it cannot reach.
pub const LEVEL_UNREACHABLE_VOTERS: u32 = 10;
/// A consumer can choose the duration of its lease.
pub const LEVEL_LEASES: u32 = 10;
/// Agents count each append of a merged request.
pub const LEVEL_MERGED_APPENDS: u32 = 10;
/// Agents can decode a strict idempotency key.
pub const LEVEL_STRICT_IDS: u32 = 10;
/// An admin can end the lock of another client.
pub const LEVEL_UNLOCK: u32 = 10;
/// The replica of a user's state machine can report that it has stopped.
pub const LEVEL_STOP_REPORTS: u32 = 10;
/// The access table keeps expired credentials, and the revocation of a key covers its renewals.
pub const LEVEL_RENEWAL_CHAINS: u32 = 10;

/// A log fences producers by epoch and commits by token. It records producers' recent batches, each stream's last
/// deleted offset, and the Kafka names of topics.
pub const LEVEL_FENCING: u32 = 11;
/// API certificates can have DNS names.
pub const LEVEL_DNS_NAMES: u32 = 11;

/// Topics can be compacted.
pub const LEVEL_COMPACTION: u32 = 12;
/// Idle shards rest, and the limits on shards are higher.
pub const LEVEL_MANY_SHARDS: u32 = 12;
/// The log stores the Kafka ports' settings, deleted names, producers' timestamps and the metadata of commits.
pub const LEVEL_KAFKA_TOPICS: u32 = 12;
/// Leaders answer whether a team may have another Kafka group.
pub const LEVEL_GROUP_ADMISSION: u32 = 12;
/// A log records when its consumers are used.
pub const LEVEL_IDLE: u32 = 12;
/// Leaders gather the renewals of leases, and write them in a shorter form.
pub const LEVEL_COMPACT_RENEWALS: u32 = 12;
/// A client can limit the length of a page of consumers.
pub const LEVEL_SHORT_PAGES: u32 = 12;
/// A relay ends an unread tail before that tail blocks others.
pub const LEVEL_SHARED_RELAYS: u32 = 12;
/// The registry records absent members.
pub const LEVEL_ABSENCES: u32 = 12;
/// Agents report whether their lists of members and services are complete.
pub const LEVEL_COMPLETENESS: u32 = 12;
/// Services have ids, labels, metadata and several checks.
pub const LEVEL_SERVICE_DETAILS: u32 = 12;
/// Agents send the time of each event along with it.
pub const LEVEL_DATED_EVENTS: u32 = 12;
/// Agents append changes to the file `access`.
pub const LEVEL_APPENDED_ACCESS: u32 = 12;
/// Agents append changes to the file `facts.json`.
pub const LEVEL_APPENDED_FACTS: u32 = 12;

/// Agents understand a peer's counts of failures and graceful stops.
pub const LEVEL_STABILITY_REPORTS: u32 = 13;
/// A client can make an agent join others, or reload its configuration.
pub const LEVEL_CONTROL: u32 = 13;
/// `services.json` records the team that has registered a check.
#[doc(hidden)]
pub const LEVEL_CHECK_OWNERS: u32 = 13;
/// Agents do not return a shard to a preferred leader that has a broken link.
pub const LEVEL_BROKEN_LINKS: u32 = 13;
/// A member can request a trim point at the end of a segment, which need not precede a checkpoint marker.
pub const LEVEL_TRIM_POINTS: u32 = 13;
/// A round of compaction that frees too little does not restart the maximum lag.
pub const LEVEL_POSTPONED_ROUNDS: u32 = 13;
/// A new consumer that starts inside the base of a compacted shard needs all tombstones after its start.
pub const LEVEL_STORED_OFFSETS: u32 = 13;
/// An agent can get a shard again after it has lost its replica.
pub const LEVEL_REBUILDS: u32 = 13;
/// The access table lists cluster tokens, and agents can found a cluster with one.
pub const LEVEL_CLUSTER_TOKENS: u32 = 13;
/// The registry lists light agents, and drops those that stay away.
pub const LEVEL_LIGHT_AGENTS: u32 = 13;
/// The settings of compaction can change, and the log stores the settings that Kafka clients have set.
pub const LEVEL_TOPIC_SETTINGS: u32 = 13;
/// The value of one header may take all the space of a record's metadata.
pub const LEVEL_LONG_HEADERS: u32 = 13;
/// The stored state of a Kafka group lists the partitions in which it has offsets.
#[doc(hidden)]
pub const LEVEL_OFFSET_INDEX: u32 = 13;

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
