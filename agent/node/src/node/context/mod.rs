//! The state of one log that the node's components share: the Raft core, the applied state, timers and pending outputs.
//!
//! This module makes no decisions. Each component keeps its private state to itself. State that other components need
//! is stored here, and is written only by the component that owns it.

mod applicants;
mod clock_observations;
mod clock_watch;
mod clocks;
mod counts;
mod dial_policy;
mod disk_usage;
mod effects;
mod groups;
mod lease_clock;
pub(crate) mod leases;
mod log_limiter;
mod names;
mod oldest_record;
mod outgoing;
mod shard;
mod time;
mod timers;

pub(crate) use applicants::{Applicant, Applicants, Finding};
pub(crate) use clock_observations::ClockWatch;
pub(crate) use clocks::{Clocks, format_skew, has_stepped, is_skewed, log_ahead_warning};
pub(crate) use counts::Counters;
pub(crate) use disk_usage::{DiskUsage, SnapshotSpace};
pub(crate) use effects::{Effects, NodeSignal, ReplicaSignal, Requester, Signal, Transfer};
pub(crate) use lease_clock::LeaseClock;
pub(crate) use log_limiter::{LOG_REPEAT_INTERVAL, LogLimiter};
pub(crate) use oldest_record::{OldestRecord, Search};
pub(crate) use shard::ShardIdentity;
pub(crate) use timers::{Timer, Timers};

use crate::checkpoint;
use crate::machine::State;
use crate::machine::bootstrap::Bootstrap;
use crate::machine::checkpoint_marker::CheckpointMarker;
use crate::machine::command::StateView;
use crate::machine::settings::{AllSettings, Settings};
use crate::node::boots::Boots;
use crate::node::host::Host;
use crate::node::log_ref::LogRef;
use crate::node::message::View;
use crate::node::replica::confirmations::Confirmations;
use crate::node::replica::raft_handle::RaftHandle;
use quorate_protocol::api::{Failure, Reason};
use quorate_protocol::codec;
use quorate_protocol::compaction::Compaction;
use quorate_protocol::kv::locks::LockName;
use quorate_protocol::levels::LEVEL_MIN;
use quorate_protocol::retention::Policy;
use quorate_raft::wal::{Entry, EntryKind};
use quorate_raft::{LogIndex, Mono, NodeId, Now, Position, Term, Wall, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The state that all components of the node share.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) raft: RaftHandle,
    pub(crate) confirmations: Confirmations,
    /// The shard that this log is, or `None` for the main log.
    pub(crate) shard: Option<ShardIdentity>,
    /// Whether this is a replica of a shard that is not a member yet, or no longer.
    pub(crate) is_outside_shard: bool,
    /// The id of the log that this agent belongs to, if any.
    pub(crate) log_id: Option<[u8; 16]>,
    /// Whether the log id was already on disk at startup. If so, every handshake message (Hello) that this process has
    /// sent included the id.
    pub(crate) had_log: bool,
    /// The maximum size of a record value in this log.
    pub(crate) record_bytes_max: usize,
    /// The replicated state, up to the entry in `applied`.
    pub(crate) state: State,
    /// The progress of the state machines. Written by `log`.
    pub(crate) applied: Applied,
    /// The leader's last summary of the Raft group, for an agent outside the group. Written by `links`.
    pub(crate) view: Option<View>,
    /// The time at which `view` arrived, or `None` once it has expired. Written by `links`.
    pub(crate) view_received_at: Option<Mono>,
    /// Whether a peer has named a leader that this agent has yet to reach. Written by `links`.
    pub(crate) has_leader_hint: bool,
    /// Whether this log exists beside the cluster's real one. Written by `second_log`.
    pub(crate) is_second_log: bool,
    pub(crate) boots: Boots,
    /// Written by `namesakes`.
    pub(crate) applicants: Applicants,
    pub(crate) clocks: Clocks,
    /// Written by `log`.
    pub(crate) clock_watch: ClockWatch,
    pub(crate) disk: DiskUsage,
    /// The size of the uncommitted entries at which the leader proposes no further records. Written by `shards`.
    pub(crate) uncommitted_bytes_max: u64,
    pub(crate) lease_clock: LeaseClock,
    /// The leader's own state about leases. Written by `commands`.
    pub(crate) leases: Leases,
    /// The members that have reported that they have the log but need a snapshot. Written by `log`.
    pub(crate) awaiting_snapshot: BTreeSet<NodeId>,
    /// The links between running members that are down, each with the lower node id first. Written by `unreachable`.
    pub(crate) links_down_since: BTreeMap<[NodeId; 2], Mono>,
    /// The commit index of one to five seconds ago, if it was sampled. Written by `tolerance`.
    pub(crate) recent_commit: Option<LogIndex>,
    /// The leader-only state. Written by `autopilot` and `leadership`.
    pub(crate) leading: LeaderState,
    pub(crate) effects: Effects,
    pub(crate) timers: Timers,
    pub(crate) notes: LogLimiter,
    pub(crate) counts: Counters,
}

impl Context {
    /// Returns whether this agent has seen an existing log but has not joined one yet.
    pub(crate) fn awaits_log(&self, host: &Host) -> bool {
        host.has_seen_log && self.log_id.is_none()
    }

    /// Returns the address that the outputs and messages of this log carry.
    pub(crate) fn log_ref(&self) -> LogRef {
        self.shard.as_ref().map_or(LogRef::Main, |shard| LogRef::Shard(shard.seed))
    }

    /// Returns whether this log is a shard of a compacted topic.
    pub(crate) fn is_compacted(&self) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.is_compacted)
    }

    /// Returns the settings of compaction according to this agent's catalog, if this log is compacted.
    pub(crate) fn compaction(&self, host: &Host) -> Option<Compaction> {
        let shard = self.shard.as_ref().filter(|shard| shard.is_compacted)?;
        host.shards.content().compaction_of(&shard.topic, shard.first_shard)
    }

    /// Returns whether this disk is full, and only entries that use its reserve can free space.
    pub(crate) fn needs_reserve(&self) -> bool {
        self.disk.is_low() && (self.state.pins.has_machines() || self.state.keep.compaction.round.is_some())
    }
}

/// The progress of the state machines.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    pub(crate) index: LogIndex,
    /// The term of the last applied entry.
    pub(crate) term: Term,
    /// The Lamport timestamp of the last applied record.
    pub(crate) lamport: u64,
    /// The reason why this agent has stopped applying entries until its next restart, or `None` if it is applying them
    /// normally.
    pub(crate) halted: Option<String>,
    /// Whether the log is trimmed and the state at its start is missing. Nothing can be applied until a snapshot
    /// arrives.
    pub(crate) lacks_state: bool,
    /// On the leader, the encoded results of the commands just applied, each with the position of its entry.
    pub(crate) results: Vec<(Position, Vec<u8>)>,
}

/// Whether a leader may start an automatic transfer, or a round of compaction. The shards of an agent take turns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SharedTurn {
    #[default]
    Granted,
    Withheld,
    /// It is withheld, and the leader waits for it.
    Awaited,
}

impl SharedTurn {
    /// Returns whether the work may start now, and otherwise records that it is waiting.
    pub(crate) fn claim(&mut self) -> bool {
        if *self == Self::Withheld {
            *self = Self::Awaited;
        }
        *self == Self::Granted
    }
}

/// The state that this agent tracks while it is the leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderState {
    /// The Kafka name of the last topic whose creation this node has proposed, and the position of that entry.
    pub(crate) proposed_topic: Option<(String, quorate_raft::Position)>,
    /// The term and time at which this leadership began. A peer's silence before that time is not evidence of a
    /// failure.
    pub(crate) since: Option<(Term, Mono)>,
    /// The time at which this leadership began, measured on the clock that is used to track the peers' liveness.
    pub(crate) watched_from: Duration,
    /// The time since which each learner has been in the configuration.
    pub(crate) learners_since: BTreeMap<NodeId, Mono>,
    pub(crate) is_transferring: bool,
    pub(crate) transfer_turn: SharedTurn,
    /// The error for rejected appends. Set while the leader's own disk is full and no quorum of the other voters has
    /// free space.
    pub(crate) no_space: Option<Failure>,
    /// The time at which the cluster ran out of disk space.
    pub(crate) no_space_since: Option<Mono>,
    /// A retention policy, and the offset before which all records are known to exceed it. Written by `log`.
    pub(crate) expired: (Policy, u64),
    /// The voters with full disks that the leader has asked to accept more entries into their reserved disk space. Each
    /// voter counts as full until the given time, even if it reports free space.
    pub(crate) using_reserve: BTreeMap<NodeId, Mono>,
    /// The recent reports of the members whose disks are full, including this one.
    pub(crate) snapshot_space: BTreeMap<NodeId, SnapshotSpace>,
    /// The voters that failed to take over in a leadership transfer, with the time of that failure.
    pub(crate) declined: BTreeMap<NodeId, Mono>,
    /// The reason why each connected agent has not been added to the Raft group.
    pub(crate) not_admitted: BTreeMap<NodeId, String>,
    /// The agents that a peer refuses as copies, and that have not been registered since.
    pub(crate) disputed: BTreeSet<NodeId>,
    /// The members that requested entries to repair their own log, with the time of the last request.
    pub(crate) damaged: BTreeMap<NodeId, Mono>,
    /// Written by `access`.
    pub(crate) signing_key: KeyCopies,
    pub(crate) compaction_turn: SharedTurn,
    /// The last search for the oldest record of a compacted shard. Written by `log`.
    pub(crate) oldest_record: OldestRecord,
}

/// The agents that have the signing key of the cluster's own authority. Both sets are empty with an outside authority.
#[derive(Debug, Default)]
pub(crate) struct KeyCopies {
    /// The agents that have confirmed that they have stored it.
    pub(crate) stored: BTreeSet<NodeId>,
    /// These, and the connected holders that have not reported yet.
    pub(crate) possible: BTreeSet<NodeId>,
    /// Whether the leader lacks the key, and cannot fetch it.
    pub(crate) is_missing: bool,
}

impl KeyCopies {
    /// Returns whether the key can be fetched, and fewer than two of several `voters` have stored it.
    pub(crate) fn awaits_second_copy(&self, voters: &BTreeSet<NodeId>) -> bool {
        !self.possible.is_empty() && self.stored.intersection(voters).count() < voters.len().min(2)
    }

    /// Returns whether `leaving` may have the key while none of the `remaining` voters is known to have it.
    pub(crate) fn is_last_source(&self, leaving: NodeId, remaining: &BTreeSet<NodeId>) -> bool {
        self.possible.contains(&leaving) && !remaining.iter().any(|voter| self.stored.contains(voter))
    }
}

/// The leader's own state about leases.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The last term in which this agent has served as the leader, and the lease clock when it began to.
    began: (Term, u64),
    /// The last entry of commands that this agent has proposed, and the locks whose holders that entry may change.
    pub(crate) releasing: Option<(Position, Vec<LockName>)>,
    /// For how long no key expires once the disks have space.
    refresh_time: Duration,
    /// The time of the last tick, and whether the disks were full then.
    space_observed: (Mono, bool),
}

/// How long a member counts as damaged after its last repair request.
const DAMAGED_FOR: Duration = Duration::from_secs(10);

impl LeaderState {
    pub(crate) fn is_damaged(&self, now: Mono, node: NodeId) -> bool {
        self.damaged.get(&node).is_some_and(|at| now.since(*at) < DAMAGED_FOR)
    }

    /// Returns the error for a change of keys or locks if the disks are full.
    pub(crate) fn no_space_for_keys(&self) -> Option<Failure> {
        let hint = "free space with `quorate log trim`, or on that machine; if the keys take more than 1 MiB, deleting some frees space too";
        self.no_space.clone().map(|failure| Reason::NoSpaceForKeys.refusal(failure.code, failure.what, hint))
    }

    /// Removes the members that have not sent a repair request recently.
    pub(crate) fn forget_repaired(&mut self, now: Mono) {
        self.damaged.retain(|_, at| now.since(*at) < DAMAGED_FOR);
    }
}

impl Context {
    /// Returns whether this node may accept requests: it is an [established leader](Self::is_established_leader), and
    /// the log has reached [`LEVEL_MIN`]. Until then, requests wait or are retried.
    pub(crate) fn is_ready_leader(&self) -> bool {
        self.is_established_leader() && !self.is_second_log && (self.has_min_level() || mutant!(ServesBelowMinLevel))
    }

    /// Returns whether this node is the leader and has applied the first entry of its term, so that its state is
    /// complete. Returns `false` during a leadership transfer, so that requests wait for the next leader.
    pub(crate) fn is_established_leader(&self) -> bool {
        let leads = self.raft.is_leader() && !self.leading.is_transferring;
        let has_state = self.applied.halted.is_none() && !self.applied.lacks_state;
        leads && self.applied.term == self.raft.term() && has_state
    }

    /// Returns whether the log has reached [`LEVEL_MIN`]. Below it, the leader only raises the level.
    pub(crate) fn has_min_level(&self) -> bool {
        self.state.registry.level() >= LEVEL_MIN
    }

    /// Returns the state that a command machine may read to answer a query.
    pub(crate) fn state_view(&self, host: &Host, now: Now) -> StateView<'_> {
        let (policy, before) = self.leading.expired;
        let expired_before = if self.raft.is_leader() && policy == self.state.keep.policy() { before } else { 0 };
        let present = self.present(host, now).unwrap_or(Wall(i64::MIN));
        StateView { expired_before, ..self.state.view(present, self.lease_clock.us()) }
    }

    /// Returns whether all committed entries are applied. Policy decisions must not use older state.
    pub(crate) fn is_applied(&self) -> bool {
        self.applied.index == self.raft.committed()
    }

    /// Returns the first eight bytes of the log id (the log's seed), which every entry and Raft message of this log
    /// carries.
    pub(crate) fn log_seed(&self) -> Option<u64> {
        self.log_id.as_ref().map(checkpoint::seed)
    }

    /// Returns the autopilot settings from the log, or the defaults.
    pub(crate) fn settings<'a>(&'a self, host: &'a Host) -> &'a Settings {
        let stored =
            if self.shard.is_some() { host.shards.content().settings.as_ref() } else { self.state.registry.settings() };
        stored.unwrap_or(&host.options.autopilot)
    }

    /// Returns the autopilot settings of the main log, including those that shards do not use.
    pub(crate) fn all_settings(&self, host: &Host) -> AllSettings {
        self.state.registry.all_settings(&host.options.autopilot)
    }

    /// Records when this agent's current leadership began, and when learners were added. Returns whether the leadership
    /// has begun or ended since the last call.
    pub(crate) fn track_leadership_start(&mut self, host: &Host, now: Now) -> bool {
        let term = self.raft.is_leader().then(|| self.raft.term());
        let has_changed = self.leading.since.map(|(term, _)| term) != term;
        if has_changed {
            (self.leading.since, self.leading.watched_from) =
                (term.map(|term| (term, now.mono)), host.liveness.clock());
            self.leading.not_admitted.clear();
            self.leading.disputed.clear();
        }
        let learners = &self.raft.configuration().learners;
        self.leading.learners_since.retain(|node, _| learners.contains(node));
        for node in learners {
            self.leading.learners_since.entry(*node).or_insert(now.mono);
        }
        has_changed
    }

    /// Returns the highest feature level that all members and all connected agents support, or `None` if a member is
    /// disconnected.
    pub(crate) fn common_level(&self, host: &Host) -> Option<u32> {
        let members = self.raft.configuration().members().into_iter();
        let others = host.peers.up().map(|peer| peer.node).filter(|node| !self.is_of_another_log(host, *node));
        members.chain(others).map(|node| host.supports(node)).min()?
    }

    /// Returns an error message if the log's feature level (the cluster-wide format version) is higher than this
    /// release supports.
    pub(crate) fn why_too_old(&self, host: &Host) -> Option<String> {
        let (needs, supports) = (self.state.registry.level(), host.options.feature_level);
        (needs > supports).then(|| {
            format!(
                "the log is at feature level {needs}, and this program supports only {supports}; upgrade this agent"
            )
        })
    }

    /// Reads the log's options from `entry` if it is the bootstrap entry or a checkpoint marker (an entry at which all
    /// members save a checkpoint). Other entries are ignored. Checkpoint markers repeat the options, because the
    /// bootstrap entry may be trimmed.
    pub(crate) fn read_log_options(&mut self, entry: &Entry) {
        let record_bytes_max = match entry.header().kind {
            EntryKind::Founding => {
                codec::decode::<Bootstrap>(&entry.payload(), "bootstrap entry").ok().map(|f| f.record_bytes_max)
            }
            EntryKind::Configuration => {
                CheckpointMarker::of(&entry.payload()).ok().flatten().map(|m| m.record_bytes_max)
            }
            EntryKind::Normal | EntryKind::Noop | EntryKind::Registry => None,
        };
        if let Some(bytes) = record_bytes_max {
            self.record_bytes_max = bytes as usize;
        }
    }

    /// Schedules a tick for a change of the member `node`. In a large cluster, many changes share one tick.
    pub(crate) fn request_tick_for(&mut self, host: &Host, now: Now, node: NodeId) {
        if host.members.is_sparse() && !self.is_in_configuration(node) {
            return self.timers.wake_soon(now.mono);
        }
        self.request_tick(now);
    }

    /// Schedules an immediate tick, because state that the components act on has changed.
    pub(crate) fn request_tick(&mut self, now: Now) {
        self.timers.wake(Timer::Tick, now.mono);
    }
}
