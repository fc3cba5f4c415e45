//! The fault schedule: which faults are injected and when. It is generated from the seed and printed before the run
//! starts.
//!
//! It does not depend on the cluster's state: "the leader" is resolved when the fault is injected.

use super::link::LinkPolicy;
use super::rng::Rng;
use std::fmt;
use std::time::Duration;

/// Delay before the first fault.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// Range of pauses between two rounds of faults. Some are short enough that the cluster has not recovered from the
/// previous round.
const ROUND_PAUSE_MS: (u64, u64) = (200, 4_000);
/// Range of fault durations in milliseconds.
const FAULT_DURATION_MS: (u64, u64) = (50, 30_000);
/// A fault lasts at most the length of the run divided by this.
const FAULT_DURATION_DIVISOR: u32 = 6;
/// Some faults leave the cluster one voter short for about 30 seconds. A run that is shorter than this omits those
/// faults.
const SLOW_FAULT_RUN_MIN: Duration = Duration::from_secs(90);
/// Minimum time for which the `OfflineDuringTrim` fault keeps an agent offline, so that the other agents can trim the
/// entries that it needs.
const OFFLINE_MIN: Duration = Duration::from_secs(15);
/// The range from which the log's retention limit is drawn, in records. The load needs from a few seconds to a minute
/// to append that many records.
const RETAINED_RECORDS: (u64, u64) = (500, 4_000);
/// The number of outages at the end of a run that is long enough for slow faults. It equals the default of `flaps_max`.
const OUTAGES: u32 = 3;
/// An outage lasts until gossip has declared the agent failed.
const OUTAGE_DURATION: Duration = Duration::from_secs(7);
/// The time from one outage to the next. It lets the agent return in between.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(10);
/// The range of a clone's restarts. Two give it a higher count of starts than its original in any case.
const CLONE_RESTARTS: (u64, u64) = (2, 12);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultTarget {
    /// The agent with this zero-based index.
    Nth(usize),
    /// The agent that is the leader when the fault is injected.
    Leader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PartitionKind {
    /// Separates the first `n` agents from the rest.
    Halves(usize),
    /// Isolates one agent in both directions.
    Isolate(FaultTarget),
    /// Splits the other agents into two halves that cannot reach each other, but can both reach the agent with this
    /// index.
    Bridge(usize),
    /// Drops everything that one agent sends.
    Mute(FaultTarget),
    /// Drops everything sent to one agent.
    Deaf(FaultTarget),
    /// Alternately isolates and reconnects one agent, at the given interval in milliseconds.
    Flap(FaultTarget, u32),
}

/// How the files of a stopped agent are corrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Corruption {
    /// Flips this many single bits.
    Flip(u8),
    /// Zeroes this many bytes.
    Zero(u32),
}

/// How the checkpoints (state snapshots) of a stopped agent are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckpointLoss {
    /// The newest checkpoint is deleted.
    Newest,
    /// All checkpoints are deleted.
    All,
    /// All checkpoints are overwritten with garbage.
    Overwritten,
}

/// How an agent is cloned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cloning {
    /// Whether the agent is stopped for the copy. Otherwise the copy is a snapshot of a running machine.
    pub(super) is_stopped: bool,
    /// How often the clone restarts while the original is down.
    pub(super) restarts: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// Kills an agent with `kill -9`, and restarts it when the fault ends.
    Kill(FaultTarget),
    /// Kills all agents in quick succession with `kill -9`, and restarts them.
    KillAll,
    /// Kills and restarts an agent the given number of times.
    CrashLoop(FaultTarget, u8),
    /// Pauses an agent with SIGSTOP and resumes it with SIGCONT.
    Pause(FaultTarget),
    /// Pauses all agents with SIGSTOP and resumes them with SIGCONT.
    PauseAll,
    /// Stops an agent with SIGTERM, and restarts it when the fault ends.
    Restart(FaultTarget),
    /// Transfers leadership.
    Transfer,
    /// Partitions the network.
    Partition(PartitionKind),
    /// Degrades all links, including those of clients.
    DegradeNetwork(LinkPolicy),
    /// Degrades all links of one agent.
    DegradeLinksOf(usize, LinkPolicy),
    /// An agent leaves the cluster permanently, and then joins again under the same name as a new Raft member.
    Leave(FaultTarget),
    /// An agent loses its data directory and restarts with an empty one.
    Wipe(FaultTarget),
    /// A second process starts on a copy of an agent's data directory, and restarts while the original is down.
    Clone(usize, Cloning),
    /// An agent restarts from an outdated copy of its data directory, taken several restarts earlier.
    Rollback(usize),
    /// Corrupts bytes in the files of a stopped agent.
    Damage(FaultTarget, Corruption),
    /// Stops all agents and corrupts a different part of each one's log.
    DamageAll(Corruption),
    /// Fills the small file system that holds the last agent's data directory, and keeps it full until the fault ends.
    DiskFull,
    /// Trims the given fraction of the log, per mille, starting with the oldest records.
    Trim(u16),
    /// Keeps an agent offline until the log is trimmed past its last entry.
    OfflineDuringTrim(FaultTarget),
    /// Deletes or overwrites the checkpoints (state snapshots) of a stopped agent.
    LoseCheckpoints(FaultTarget, CheckpointLoss),
    /// Removes the folder of one shard from a stopped agent.
    LoseReplica(FaultTarget),
    /// Isolates the agent with this index, as one of the outages with which the run ends.
    Outage(usize),
}

/// The names of the fault kinds, as used in the report and by `--without`.
pub(super) const NAMES: [&str; 22] = [
    "kill",
    "kill_all",
    "crash_loop",
    "pause",
    "pause_all",
    "restart",
    "transfer",
    "partition",
    "weather",
    "bad_cable",
    "leave",
    "wipe",
    "clone",
    "rollback",
    "damage",
    "helical",
    "disk_full",
    "trim",
    "away",
    "lose_states",
    "lose_replica",
    "outage",
];

impl FaultKind {
    /// Returns the name of this fault kind, one of [`NAMES`].
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::KillAll => "kill_all",
            Self::CrashLoop(..) => "crash_loop",
            Self::Pause(_) => "pause",
            Self::PauseAll => "pause_all",
            Self::Restart(_) => "restart",
            Self::Transfer => "transfer",
            Self::Partition(_) => "partition",
            Self::DegradeNetwork(_) => "weather",
            Self::DegradeLinksOf(..) => "bad_cable",
            Self::Leave(_) => "leave",
            Self::Wipe(_) => "wipe",
            Self::Clone(..) => "clone",
            Self::Rollback(_) => "rollback",
            Self::Damage(..) => "damage",
            Self::DamageAll(_) => "helical",
            Self::DiskFull => "disk_full",
            Self::Trim(_) => "trim",
            Self::OfflineDuringTrim(_) => "away",
            Self::LoseCheckpoints(..) => "lose_states",
            Self::LoseReplica(_) => "lose_replica",
            Self::Outage(_) => "outage",
        }
    }

    /// Returns whether the fault may destroy an agent's checkpoints (state snapshots), or log entries that the agent
    /// has acknowledged. Only one such fault runs at a time.
    pub(super) fn is_destructive(&self) -> bool {
        matches!(
            self,
            Self::Leave(_)
                | Self::Wipe(_)
                | Self::Rollback(_)
                | Self::Damage(..)
                | Self::DamageAll(_)
                | Self::OfflineDuringTrim(_)
                | Self::LoseCheckpoints(..)
                | Self::LoseReplica(_)
        )
    }

    /// Returns whether the fault targets the current leader, in which case the fault's description says "the leader"
    /// instead of an agent's name.
    pub(super) fn is_for_leader(&self) -> bool {
        *self == Self::Transfer || self.victim() == Some(FaultTarget::Leader)
    }

    /// Returns the agent whose process or files the fault affects, if the schedule names one.
    pub(super) fn victim(&self) -> Option<FaultTarget> {
        match *self {
            Self::Kill(target)
            | Self::CrashLoop(target, _)
            | Self::Pause(target)
            | Self::Restart(target)
            | Self::Leave(target)
            | Self::Wipe(target)
            | Self::OfflineDuringTrim(target)
            | Self::LoseCheckpoints(target, _)
            | Self::LoseReplica(target)
            | Self::Damage(target, _) => Some(target),
            Self::Clone(nth, _) | Self::Rollback(nth) => Some(FaultTarget::Nth(nth)),
            _ => None,
        }
    }

    /// Returns whether the fault must run alone, because a concurrent fault would change its meaning.
    pub(super) fn is_exclusive(&self) -> bool {
        matches!(self, Self::Clone(..) | Self::Rollback(_) | Self::DamageAll(_))
    }

    /// Returns whether the fault leaves the cluster one voter short for about 30 seconds.
    fn is_slow(&self) -> bool {
        matches!(self, Self::Leave(_) | Self::Wipe(_) | Self::Rollback(_) | Self::OfflineDuringTrim(_))
    }

    fn min_duration(&self) -> Duration {
        if matches!(self, Self::OfflineDuringTrim(_)) { OFFLINE_MIN } else { Duration::ZERO }
    }
}

/// A fault with its start time, relative to the start of the run, and its duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScheduledFault {
    pub(super) at: Duration,
    pub(super) duration: Duration,
    pub(super) kind: FaultKind,
}

/// The fault schedule of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The faults, sorted by start time.
    pub(super) faults: Vec<ScheduledFault>,
    /// The outages that follow all other faults. A restart would make an agent forget the failures that it has counted.
    pub(super) outages: Vec<ScheduledFault>,
    /// Retention limit in records, or `None` if the log is never trimmed.
    pub(super) retained_records: Option<u64>,
}

impl Plan {
    /// Generates a schedule of length `span` for `nodes` agents. `without` names the fault kinds to exclude.
    pub(super) fn generate(mut rng: Rng, span: Duration, nodes: usize, has_topic: bool, without: &[String]) -> Self {
        let is_without = |what: &str| without.iter().any(|name| name == what);
        let trims = !is_without("trim");
        let retained_records = trims.then(|| rng.log_between(RETAINED_RECORDS.0, RETAINED_RECORDS.1));
        let allowed =
            |kind: &FaultKind| !is_without(kind.name()) && (trims || !matches!(kind, FaultKind::OfflineDuringTrim(_)));
        // A lost replica never returns to its agent, so three agents could not replace it.
        let severe = if has_topic && nodes > 3 { severe_faults_with_topic } else { severe_faults };
        let (mut mild, mut severe) = (Deck::new(mild_faults), Deck::new(severe));
        let longest = (span / FAULT_DURATION_DIVISOR).as_millis() as u64;
        let has_slow_faults = span >= SLOW_FAULT_RUN_MIN;
        let outage_count = if has_slow_faults && !is_without("outage") { OUTAGES } else { 0 };
        let span = span - OUTAGE_INTERVAL * outage_count;
        let mut faults = Vec::new();
        let mut at = INITIAL_DELAY;
        for round in 0.. {
            let mut kinds = Vec::new();
            // Every other round includes a severe fault.
            if round % 2 == 0 {
                let fits = |kind: &FaultKind| allowed(kind) && (has_slow_faults || !kind.is_slow());
                kinds.extend(severe.deal(&mut rng, nodes, fits));
            }
            let more = rng.below(3);
            while !kinds.first().is_some_and(FaultKind::is_exclusive) && kinds.len() as u64 <= more {
                let Some(kind) = mild.deal(&mut rng, nodes, allowed) else { break };
                kinds.push(kind);
            }
            if kinds.is_empty() {
                break;
            }
            let mut end = at;
            for kind in kinds {
                let duration =
                    Duration::from_millis(rng.log_between(FAULT_DURATION_MS.0, FAULT_DURATION_MS.1.min(longest)));
                let duration = duration.max(kind.min_duration());
                let at = at + Duration::from_millis(rng.below(500));
                end = end.max(at + duration);
                faults.push(ScheduledFault { at, duration, kind });
            }
            at = end + Duration::from_millis(rng.log_between(ROUND_PAUSE_MS.0, ROUND_PAUSE_MS.1));
            if at >= span {
                break;
            }
        }
        faults.retain(|fault| fault.at < span);
        faults.sort_by_key(|fault| fault.at);
        // The two kinds of copy alternate, so that a run with two clones has both.
        let mut is_stopped = rng.chance(500);
        for fault in &mut faults {
            if let FaultKind::Clone(_, cloning) = &mut fault.kind {
                *cloning = Cloning { is_stopped, restarts: rng.log_between(CLONE_RESTARTS.0, CLONE_RESTARTS.1) };
                is_stopped = !is_stopped;
            }
        }
        // The outages hit one agent repeatedly, or several in turn.
        let first = rng.below(nodes as u64) as usize;
        let step = usize::from(rng.chance(500));
        let outage = |nth: u32| ScheduledFault {
            at: span + OUTAGE_INTERVAL * (nth + 1) - OUTAGE_DURATION,
            duration: OUTAGE_DURATION,
            kind: FaultKind::Outage((first + step * nth as usize) % nodes),
        };
        Self { faults, outages: (0..outage_count).map(outage).collect(), retained_records }
    }

    /// Returns the part of a run of length `span` that precedes the outages.
    pub(super) fn span_before_outages(&self, span: Duration) -> Duration {
        span - OUTAGE_INTERVAL * self.outages.len() as u32
    }
}

/// A shuffled deck of faults. Each is dealt once before any repeats, so that even a short run covers many kinds.
struct Deck {
    refill: fn(&mut Rng, usize) -> Vec<FaultKind>,
    cards: Vec<FaultKind>,
}

impl Deck {
    fn new(refill: fn(&mut Rng, usize) -> Vec<FaultKind>) -> Self {
        Self { refill, cards: Vec::new() }
    }

    /// Returns the next allowed fault, or `None` if no fault is allowed.
    fn deal(&mut self, rng: &mut Rng, nodes: usize, allowed: impl Fn(&FaultKind) -> bool) -> Option<FaultKind> {
        for _ in 0..2 {
            while let Some(card) = self.cards.pop() {
                if allowed(&card) {
                    return Some(card);
                }
            }
            self.cards = (self.refill)(rng, nodes);
            rng.shuffle(&mut self.cards);
        }
        None
    }
}

fn mild_faults(rng: &mut Rng, nodes: usize) -> Vec<FaultKind> {
    let mut nth = || rng.below(nodes as u64) as usize;
    let [a, b, c, d, e, f, g] = [nth(), nth(), nth(), nth(), nth(), nth(), nth()];
    let half = 1 + rng.below(nodes as u64 - 1) as usize;
    let flap_ms = rng.log_between(100, 3_000) as u32;
    let kills = rng.between(2, 6) as u8;
    let or_leader =
        |nth: usize, rng: &mut Rng| if rng.chance(400) { FaultTarget::Leader } else { FaultTarget::Nth(nth) };
    vec![
        FaultKind::Kill(FaultTarget::Nth(a)),
        FaultKind::Kill(FaultTarget::Leader),
        FaultKind::KillAll,
        FaultKind::CrashLoop(or_leader(b, rng), kills),
        FaultKind::Pause(FaultTarget::Nth(c)),
        FaultKind::Pause(FaultTarget::Leader),
        FaultKind::PauseAll,
        FaultKind::Restart(or_leader(d, rng)),
        FaultKind::Transfer,
        FaultKind::Partition(PartitionKind::Halves(half)),
        FaultKind::Partition(PartitionKind::Isolate(FaultTarget::Nth(e))),
        FaultKind::Partition(PartitionKind::Isolate(FaultTarget::Leader)),
        FaultKind::Partition(PartitionKind::Bridge(f)),
        FaultKind::Partition(PartitionKind::Mute(or_leader(a, rng))),
        FaultKind::Partition(PartitionKind::Deaf(or_leader(b, rng))),
        FaultKind::Partition(PartitionKind::Flap(or_leader(c, rng), flap_ms)),
        FaultKind::DegradeNetwork(degraded_policy(rng)),
        FaultKind::DegradeNetwork(degraded_policy(rng)),
        FaultKind::DegradeLinksOf(g, degraded_policy(rng)),
        FaultKind::Trim(rng.between(300, 1_000) as u16),
        FaultKind::Trim(rng.between(300, 1_000) as u16),
    ]
}

fn severe_faults(rng: &mut Rng, nodes: usize) -> Vec<FaultKind> {
    let target = |rng: &mut Rng| match rng.below(nodes as u64 + 1) as usize {
        n if n == nodes => FaultTarget::Leader,
        n => FaultTarget::Nth(n),
    };
    let nth = |rng: &mut Rng| rng.below(nodes as u64) as usize;
    vec![
        FaultKind::Damage(target(rng), corruption(rng)),
        FaultKind::Wipe(target(rng)),
        FaultKind::Clone(nth(rng), Cloning::default()),
        FaultKind::Damage(target(rng), corruption(rng)),
        FaultKind::DiskFull,
        FaultKind::Leave(target(rng)),
        FaultKind::Damage(target(rng), corruption(rng)),
        FaultKind::Rollback(nth(rng)),
        FaultKind::DamageAll(corruption(rng)),
        FaultKind::DiskFull,
        FaultKind::OfflineDuringTrim(target(rng)),
        FaultKind::LoseCheckpoints(target(rng), loss(rng)),
        FaultKind::LoseCheckpoints(target(rng), loss(rng)),
    ]
}

fn severe_faults_with_topic(rng: &mut Rng, nodes: usize) -> Vec<FaultKind> {
    let mut faults = severe_faults(rng, nodes);
    faults.extend([(); 3].map(|()| FaultKind::LoseReplica(FaultTarget::Nth(rng.below(nodes as u64) as usize))));
    faults
}

fn loss(rng: &mut Rng) -> CheckpointLoss {
    match rng.below(3) {
        0 => CheckpointLoss::Newest,
        1 => CheckpointLoss::All,
        _ => CheckpointLoss::Overwritten,
    }
}

fn corruption(rng: &mut Rng) -> Corruption {
    if rng.chance(600) {
        Corruption::Flip(rng.between(1, 8) as u8)
    } else {
        Corruption::Zero(rng.log_between(1, 65_536) as u32)
    }
}

/// Returns a random policy for a degraded link. Fixed delay, jitter, loss, duplication and reordering are each enabled
/// with probability one half.
fn degraded_policy(rng: &mut Rng) -> LinkPolicy {
    let mut maybe = |most: u64| if rng.chance(500) { rng.log_between(1, most) as u32 } else { 0 };
    let policy = LinkPolicy {
        delay_ms: maybe(80),
        jitter_ms: maybe(60),
        loss: maybe(300),
        duplicate: maybe(300),
        reorder: maybe(300),
        ..LinkPolicy::default()
    };
    let rate = if rng.chance(250) { rng.log_between(50_000, 5_000_000) } else { 0 };
    match (LinkPolicy { rate, ..policy }) == LinkPolicy::default() {
        true => LinkPolicy { loss: 100, ..policy },
        false => LinkPolicy { rate, ..policy },
    }
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nth(nth) => write!(f, "n{}", nth + 1),
            Self::Leader => write!(f, "the leader"),
        }
    }
}

impl fmt::Display for PartitionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Halves(half) => write!(f, "partition: n1 to n{half} from the others"),
            Self::Isolate(target) => write!(f, "partition: {target} alone"),
            Self::Bridge(nth) => write!(f, "partition: two halves, and n{} reaches both", nth + 1),
            Self::Mute(target) => write!(f, "partition: {target} cannot send to any agent"),
            Self::Deaf(target) => write!(f, "partition: {target} cannot receive from any agent"),
            Self::Flap(target, ms) => write!(f, "partition: {target} alone, on and off every {ms} ms"),
        }
    }
}

impl fmt::Display for LinkPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let per_cent = |name: &str, n: u32| (n > 0).then(|| format!("{name} {:.1} %", f64::from(n) / 10.0));
        let mut parts = Vec::new();
        if self.delay_ms + self.jitter_ms > 0 {
            parts.push(format!("delay {}+{} ms", self.delay_ms, self.jitter_ms));
        }
        parts.extend(per_cent("loss", self.loss));
        parts.extend(per_cent("twice", self.duplicate));
        parts.extend(per_cent("out of order", self.reorder));
        if self.rate > 0 {
            parts.push(format!("{} kB/s", self.rate / 1_000));
        }
        write!(f, "{}", parts.join(", "))
    }
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flip(1) => write!(f, "a flipped bit"),
            Self::Flip(bits) => write!(f, "{bits} flipped bits"),
            Self::Zero(bytes) => write!(f, "{bytes} zeroed bytes"),
        }
    }
}

impl fmt::Display for CheckpointLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Newest => "the newest is gone",
            Self::All => "all are gone",
            Self::Overwritten => "all are overwritten",
        })
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(target) => write!(f, "kill -9 {target}"),
            Self::KillAll => write!(f, "kill -9 all"),
            Self::CrashLoop(target, kills) => write!(f, "kill -9 {target}, {kills} times"),
            Self::Pause(target) => write!(f, "stop {target} (SIGSTOP)"),
            Self::PauseAll => write!(f, "stop all (SIGSTOP)"),
            Self::Restart(target) => write!(f, "restart {target} (SIGTERM)"),
            Self::Transfer => write!(f, "transfer leadership"),
            Self::Partition(cut) => write!(f, "{cut}"),
            Self::DegradeNetwork(policy) => write!(f, "weather: {policy}"),
            Self::DegradeLinksOf(nth, policy) => write!(f, "bad cable of n{}: {policy}", nth + 1),
            Self::Leave(target) => write!(f, "{target} leaves and joins again"),
            Self::Wipe(target) => write!(f, "wipe the directory of {target}"),
            Self::Clone(nth, Cloning { is_stopped, restarts }) => {
                let state = if *is_stopped { "stopped" } else { "running" };
                write!(f, "start a clone of the {state} n{}, {restarts} more times without the original", nth + 1)
            }
            Self::Rollback(nth) => write!(f, "start n{} from an old copy", nth + 1),
            Self::Damage(target, corruption) => write!(f, "damage {target}: {corruption}"),
            Self::DamageAll(corruption) => write!(f, "damage all in different places: {corruption}"),
            Self::DiskFull => write!(f, "fill the disk of the last agent"),
            Self::Trim(per_mille) => write!(f, "trim the oldest {:.1} % of the log", f64::from(*per_mille) / 10.0),
            Self::OfflineDuringTrim(target) => write!(f, "{target} is offline while the log is trimmed"),
            Self::LoseCheckpoints(target, loss) => write!(f, "checkpoints of {target}: {loss}"),
            Self::LoseReplica(target) => write!(f, "remove the folder of a shard from {target}"),
            Self::Outage(nth) => write!(f, "outage: n{} loses its network", nth + 1),
        }
    }
}

impl fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>7.2} s  {} for {:.2} s", self.at.as_secs_f64(), self.kind, self.duration.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn plan(seed: u64, seconds: u64, without: &[&str]) -> Plan {
        let without: Vec<_> = without.iter().map(|name| (*name).to_owned()).collect();
        Plan::generate(Rng::new(seed), Duration::from_secs(seconds), 3, false, &without)
    }

    fn names(plan: &Plan) -> BTreeSet<&'static str> {
        plan.faults.iter().chain(&plan.outages).map(|fault| fault.kind.name()).collect()
    }

    #[test]
    fn same_seed_generates_same_fault_schedule() {
        assert_eq!(plan(7, 300, &[]), plan(7, 300, &[]));
        assert_ne!(plan(7, 300, &[]), plan(8, 300, &[]));
    }

    #[test]
    fn ten_minute_schedule_contains_every_fault_kind() {
        let plan = plan(7, 600, &[]);
        assert_eq!(names(&plan), NAMES.into_iter().filter(|name| *name != "lose_replica").collect());
        let with_topic = Plan::generate(Rng::new(7), Duration::from_mins(10), 5, true, &[]);
        assert!(names(&with_topic).contains("lose_replica"));
        assert!(plan.faults.iter().all(|fault| fault.at < Duration::from_mins(10)));
        assert!(plan.faults.is_sorted_by_key(|fault| fault.at));
    }

    /// Short runs exclude faults from which a voter needs 30 seconds to recover, and `--without` excludes the named
    /// faults.
    #[test]
    fn schedule_omits_excluded_faults_and_slow_faults_in_short_runs() {
        for seed in 0..50 {
            assert!(plan(seed, 20, &[]).faults.iter().all(|fault| !fault.kind.is_slow()), "{seed}");
            let without = plan(seed, 300, &["wipe", "helical", "kill"]);
            assert!(["wipe", "helical", "kill"].iter().all(|name| !names(&without).contains(name)), "{seed}");
        }
        assert!(plan(1, 300, &NAMES).faults.is_empty());
        // Excluding `trim` also excludes the `away` fault, which keeps an agent offline while the log is trimmed.
        let untrimmed = plan(1, 600, &["trim"]);
        assert!(
            untrimmed.retained_records.is_none()
                && !names(&untrimmed).contains("away")
                && plan(1, 600, &[]).retained_records.is_some()
        );
    }

    #[test]
    fn long_run_ends_with_outages_unless_they_are_excluded() {
        let long = plan(7, 90, &[]);
        assert_eq!(Vec::from_iter(long.outages.iter().map(|it| (it.at + it.duration).as_secs())), [70, 80, 90]);
        assert!(long.faults.iter().all(|fault| fault.at < long.span_before_outages(Duration::from_secs(90))));
        assert!(plan(7, 89, &[]).outages.is_empty() && plan(7, 90, &["outage"]).outages.is_empty());
    }

    /// Destructive faults never overlap, because three replicas cannot tolerate two simultaneous losses.
    #[test]
    fn destructive_faults_never_overlap() {
        for seed in 0..50 {
            let plan = plan(seed, 600, &[]);
            for (i, fault) in plan.faults.iter().enumerate().filter(|(_, fault)| fault.kind.is_destructive()) {
                let end = fault.at + fault.duration;
                let others = plan.faults[i + 1..].iter().take_while(|other| other.at < end);
                assert!(others.clone().all(|other| !other.kind.is_destructive()), "{seed}: {fault}");
                assert!(!fault.kind.is_exclusive() || others.count() == 0, "{seed}: {fault}");
            }
        }
    }

    #[test]
    fn scheduled_fault_displays_time_description_and_duration() {
        let fault = ScheduledFault {
            at: Duration::from_millis(12_340),
            duration: Duration::from_millis(500),
            kind: FaultKind::Partition(PartitionKind::Isolate(FaultTarget::Leader)),
        };
        assert_eq!(fault.to_string(), "  12.34 s  partition: the leader alone for 0.50 s");
        let policy = LinkPolicy { delay_ms: 5, loss: 25, rate: 50_000, ..LinkPolicy::default() };
        assert_eq!(FaultKind::DegradeNetwork(policy).to_string(), "weather: delay 5+0 ms, loss 2.5 %, 50 kB/s");
    }
}
