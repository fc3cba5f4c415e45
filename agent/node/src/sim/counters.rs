//! Counts faults and other occurrences by kind and by the role of the affected agent, to reveal faults that never fire.
//!
//! Only faults that took effect are counted, not those that were merely planned.

use super::plan::Faults;
use std::collections::BTreeMap;
use std::fmt;

/// A machine's role in the Raft group when a fault affected it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The leader.
    Leader,
    /// A voter other than the leader.
    Follower,
    /// A learner.
    Learner,
    /// The machine was down or not in the Raft group, or no group existed yet.
    Outside,
}

impl Role {
    const ALL: [Self; 4] = [Self::Leader, Self::Follower, Self::Learner, Self::Outside];
}

/// The counter names of disk faults.
const DISK_FAULTS: &[&str] = &[
    "slow-disk",
    "hang-disk",
    "syncs failed",
    "reads failed",
    "writes on a full disk",
    "sectors lost",
    "sectors torn",
    "names lost",
    "writes lost",
    "writes misdirected",
    "writes stale",
    "bits rotted",
    "copies started",
    "older disks returned",
    "wipe",
];

/// The counter names of all faults, in groups. A batch of simulation runs is meaningful only if each fault takes effect
/// often enough.
pub const FAULTS: [&[&str]; 9] = [
    // Process faults.
    &["crash", "kill", "torn in a call", "crash-leader", "crash-all", "crash-loop", "pause", "stopped"],
    // Network faults.
    &[
        "packets lost",
        "datagrams lost",
        "datagrams doubled",
        "datagrams overtaken",
        "frames late",
        "cut",
        "deaf",
        "mute",
        "isolate",
        "isolate-leader",
        "halves",
        "bridge",
        "ring",
        "flap",
        "frames stalled",
        "reset",
        "reset-in-frame",
        "frames lost",
        "slow-reader",
        "queue full",
        "gossip replayed",
        "gossip replayed after a minute",
        "lose-gossip",
    ],
    // Clock faults.
    &["clock ahead", "clock back", "clock off by 74 years", "pace"],
    DISK_FAULTS,
    // Membership changes and faults.
    &[
        "clones refused",
        "copies refused",
        "crashed with a bootstrap vote",
        "demote",
        "departed",
        "drain",
        "forgotten",
        "founded together",
        "move",
        "move-all",
        "promote",
        "removed",
        "renumber",
        "strangers refused",
        "two formers",
        "wiped with a bootstrap vote",
    ],
    // Retention, snapshot transfers and outages.
    &[
        "keep",
        "trim",
        "lose-states",
        "outages after the storm",
        "outages for good",
        "logs begun later",
        "logs reset",
        "segments removed",
        "states taken from others",
    ],
    // Situations that clients must handle.
    &[
        "retried elsewhere",
        "appends unknown",
        "bites of slow readers",
        "repetitions recognised",
        "producers fenced",
        "producers forgotten",
        "owners fenced",
        "forgeries refused",
        "results with a position",
    ],
    // Situations that the clients of keys and locks must handle.
    &[
        "key conflicts",
        "key writes retried",
        "key writes over the limit",
        "key results forgotten",
        "key responses too large",
        "requests delayed",
        "keys expired",
        "locks handed over",
        "locks lost",
        "leases expired",
        "expiries overtaken",
        "holders fenced",
    ],
    // Situations of users' state machines and pins.
    &["machine snapshots", "machine snapshots ignored", "machine appends refused", "trims overtaken by a pin"],
];

/// The counter names of the faults and situations that runs with topics add.
const TOPIC_FAULTS: &[&str] = &[
    "topics created",
    "topics deleted",
    "shard folders deleted",
    "crashes between folder steps",
    "folder steps failed",
    "lose-shard-folder",
    "lose-catalog",
    "slow-links",
    "trim-shard",
    "shard replicas reset",
    "shard appends retried",
    "appends to the wrong shard",
    "appends to deleted shards",
    "shards without the main log",
    "shards without a minority",
    "waits for preferred leaders",
    "moves finished",
    "faults during a move",
];

/// The counter names of the faults and situations that runs with moves must exercise.
const MOVE_FAULTS: &[&str] = &[
    "moves finished",
    "moves redirected",
    "shards grown",
    "shards shrunk",
    "replicas released",
    "replicas returned",
    "lost replicas replaced",
    "lost replicas rebuilt",
    "leader changes during a move",
    "faults during a move",
    "shard replicas reset",
    "crashes between folder steps",
    "lose-shard-folder",
    "lose-catalog",
    "wipe",
    "retire",
    "removals done",
    "leaves",
    "operators refused",
    "topics deleted",
    "placements settled",
    "short restarts",
];

/// The counter names of the faults and situations that runs with an own authority must exercise.
const ACCESS_FAULTS: &[&str] = &[
    "agents joined",
    "agents renewed",
    "agents revoked",
    "revoked agents disconnected",
    "clients logged in",
    "clients renewed",
    "certificates lost",
    "enrolments refused",
    "revocations",
    "revocations with silent agents",
    "grants changed",
    "rotations",
    "signing keys deleted",
    "lose-access-table",
    "access tables not saved",
    "crash-leader",
    "crash-all",
    "isolate-leader",
    "torn in a call",
    "trim",
    "wipe",
    "removals done",
];

/// The counters of the leader's faults, in the order of the steps of a round of compaction.
pub(super) const STRUCK_STEPS: [&str; 3] = ["faults after begin", "faults after carry", "faults after seal"];

/// Occurrence counts by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    counts: BTreeMap<&'static str, u64>,
    roles: BTreeMap<(&'static str, Role), u64>,
}

impl Counters {
    /// Increments the counter `kind`.
    pub(super) fn count(&mut self, kind: &'static str) {
        self.add(kind, 1);
    }

    /// Adds `n` to the counter `kind`.
    pub(super) fn add(&mut self, kind: &'static str, n: u64) {
        *self.counts.entry(kind).or_default() += n;
    }

    /// Increments the counter `kind`, both in total and for `role`.
    pub(super) fn count_for(&mut self, kind: &'static str, role: Role) {
        self.count(kind);
        *self.roles.entry((kind, role)).or_default() += 1;
    }

    /// Returns the count for `kind`.
    #[must_use]
    pub fn get(&self, kind: &str) -> u64 {
        self.counts.get(kind).copied().unwrap_or(0)
    }

    /// Returns the count for `kind` on machines in `role`.
    #[must_use]
    pub fn in_role(&self, kind: &'static str, role: Role) -> u64 {
        self.roles.get(&(kind, role)).copied().unwrap_or(0)
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        for (kind, n) in &other.counts {
            self.add(kind, *n);
        }
        for (key, n) in &other.roles {
            *self.roles.entry(*key).or_default() += n;
        }
    }

    /// Iterates over all counters, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.counts.iter().map(|(kind, n)| (*kind, *n))
    }

    /// Returns the names of the fault counters that a batch of runs with these faults must exercise.
    fn faults(faults: Faults) -> Vec<&'static str> {
        match faults {
            Faults::All | Faults::Membership => FAULTS.concat(),
            Faults::Topics => TOPIC_FAULTS.to_vec(),
            Faults::Access => ACCESS_FAULTS.to_vec(),
            Faults::Moves => MOVE_FAULTS.to_vec(),
            Faults::Large => vec!["crash-leader", "isolate-leader", "suspicions", "topics created", "rotations"],
            Faults::Links => vec![
                "tolerated failures",
                "shards with cut links",
                "operations beside cut links",
                "refusals beside cut links",
            ],
            Faults::Compaction => Vec::from_iter(STRUCK_STEPS.into_iter().chain([
                "tables compared",
                "readers that missed a tombstone",
                "readers passed by a trim",
                "rounds on full disks",
            ])),
            Faults::Rest => vec![
                "requests to resting shards",
                "kills at rest",
                "crashes at rest",
                "pauses at rest",
                "partitions at rest",
                "one-way partitions at rest",
                "pulses lost",
                "leader changes at rest",
            ],
            Faults::Booting => vec![
                "unplug",
                "edit-tokens",
                "remove-stranger",
                "slow-names",
                "starts with an unset clock",
                "lossy leaders replaced",
                "servers renumbered",
                "light agents replaced",
                "first machines wiped",
            ],
            Faults::Fleet => vec![
                "pause",
                "unplug",
                "crash-all",
                "take-address",
                "members dropped",
                "missing members listed",
                "quiet periods checked",
            ],
            Faults::Fences => vec![
                "epochs fenced",
                "batches repeated",
                "batches refused as early",
                "batches forgotten",
                "commits acked",
                "commits revoked",
                "coordinators fenced",
                "deletions looked up",
            ],
            Faults::Outages => vec![
                "isolate",
                "stopped",
                "pause",
                "empty logs restored",
                "trimmed logs restored",
                "flap windows watched",
                "copies to new agents",
            ],
            Faults::Slow => vec!["crash-leader", "crash-all", "isolate-leader", "slow topics", "slow failovers"],
        }
    }

    /// Returns the number of disk faults that took effect.
    #[must_use]
    pub fn storage_faults(&self) -> u64 {
        DISK_FAULTS.iter().map(|kind| self.get(kind)).sum()
    }

    /// Returns the faults that took effect fewer than `least` times.
    #[must_use]
    pub fn rarer_than(&self, least: u64) -> Vec<&'static str> {
        self.rarer_than_for(Faults::All, least)
    }

    /// Returns the faults that took effect fewer than `least` times, of those that runs with `faults` must exercise.
    #[must_use]
    pub fn rarer_than_for(&self, faults: Faults, least: u64) -> Vec<&'static str> {
        Self::faults(faults).into_iter().filter(|kind| self.get(kind) < least).collect()
    }

    /// Formats a table with one row per fault: its total, its count per role, and whether the total reaches `least`.
    #[must_use]
    pub fn table(&self, least: u64) -> String {
        self.table_for(Faults::All, least)
    }

    /// Formats the [table](Self::table) for the faults that runs with `faults` must exercise.
    #[must_use]
    pub fn table_for(&self, faults: Faults, least: u64) -> String {
        let mut out = format!(
            "{:<32} {:>9} {:>9} {:>9} {:>9} {:>9}  at least {least}\n",
            "fault that took effect", "all", "leader", "follower", "learner", "outside"
        );
        for kind in Self::faults(faults) {
            let of = |role| match self.in_role(kind, role) {
                0 => "-".to_owned(),
                n => n.to_string(),
            };
            let [leader, follower, learner, outside] = Role::ALL.map(of);
            let verdict = if self.get(kind) >= least { "yes" } else { "NO" };
            let all = self.get(kind);
            out += &format!("{kind:<32} {all:>9} {leader:>9} {follower:>9} {learner:>9} {outside:>9}  {verdict}\n");
        }
        out
    }
}

impl fmt::Display for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (kind, n)) in self.counts.iter().enumerate() {
            let gap = if at == 0 { "" } else { ", " };
            write!(f, "{gap}{kind} {n}")?;
        }
        Ok(())
    }
}
