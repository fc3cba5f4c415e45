//! The invariant checker: verifies cluster-wide properties by observing messages, synced disks and responses.
//! The checker never queries a node's internal state and never modifies the simulation.

mod access;
mod access_observations;
mod claims;
mod compaction;
pub(super) mod compaction_model;
mod elections;
mod fences;
mod key_model;
mod keys;
mod leader_writes;
mod lock_model;
mod locks;
mod membership;
mod moves;
mod observations;
mod owners;
mod pin_model;
mod pin_observations;
mod pins;
mod responses;
mod retention;
mod topic_observations;
mod topics;

pub(super) use observations::Claim;
pub(super) use topic_observations::KnownShard;

use super::fence_model::FenceModel;
use super::invariant::{Invariant, Violation};
use super::logs::LogName;
use super::machine::Machine;
use super::replay::configuration;
use crate::machine::registry::{Command, PinnedRole};
use crate::machine::settings::Settings;
use crate::node::{Bootstrap, RaftMessage};
use quorate_protocol::codec;
use quorate_protocol::levels::LEVEL_MIN;
use quorate_protocol::record;
use quorate_raft::wal::{Entry, EntryKind};
use quorate_raft::{Configuration, HardState, NodeId, Term, Wall};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of voters that a Raft group may grow to. `MEMBERS_MAX` is the limit for all members of the group.
/// That limit excludes a node (one data directory) if a new node has taken over its agent name.
const VOTERS_MAX: usize = 5;
const MEMBERS_MAX: usize = 8;
/// Stands for a record of the key-value store among the committed values. No client appends this value.
const KEY_RECORD: u64 = u64::MAX;

/// An entry that some node has applied, and that is therefore committed forever.
#[derive(Clone, Copy, Debug)]
struct CommittedEntry {
    term: Term,
    chain: u64,
    next_offset: u64,
    time: Wall,
    /// The simulated time at which the entry was first applied.
    at: u64,
    lamport: u64,
    /// The total size of all entries up to and including this one.
    bytes: u64,
}

/// The invariant checker's state: what it has observed during a simulation run, and the first invariant violation that
/// it found.
#[derive(Debug, Default)]
pub(super) struct InvariantChecker {
    pub(super) compaction: compaction_model::CompactionModel,
    /// The log that this checker observes.
    log: LogName,
    seed: Option<u64>,
    leaders: BTreeMap<(u64, Term), NodeId>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    ledger: Vec<CommittedEntry>,
    retention: observations::RetentionObservations,
    configurations: BTreeMap<u64, Configuration>,
    /// The committed value at each offset. `offsets` is the inverse mapping.
    values: Vec<u64>,
    offsets: BTreeMap<u64, u64>,
    acked: BTreeMap<u64, u64>,
    acked_next: u64,
    /// The offsets for which a conditional append was refused, because another record already had the requested offset.
    taken: Vec<u64>,
    failed: BTreeSet<u64>,
    /// Node ids whose disk is gone.
    dead: BTreeSet<NodeId>,
    departed: BTreeSet<NodeId>,
    /// The nodes that an operator is draining.
    draining: BTreeSet<NodeId>,
    /// The roles (voter or learner) that operators have fixed with `promote` or `demote`, by node ID.
    pinned: BTreeMap<NodeId, PinnedRole>,
    /// The nodes whose agent name was taken over by a new node. A node is one data directory, so an agent with a new
    /// disk is a new node.
    superseded: BTreeSet<NodeId>,
    holders: BTreeMap<String, NodeId>,
    /// The highest log index at which any node has written a Raft configuration.
    newest: u64,
    elections: observations::Elections,
    writes: observations::ClockObservations,
    owners: observations::Owners,
    stores: observations::Stores,
    access: access_observations::AccessObservations,
    pins: pin_observations::PinObservations,
    pub(super) fencing: FenceModel,
    topics: topic_observations::TopicObservations,
    moves: topic_observations::MoveObservations,
    key_order: topic_observations::KeyOrder,
    /// The log's feature level (cluster-wide format version), and the index of the entry that raised the log to that
    /// level.
    ///
    /// The next field, `settings`, holds the committed autopilot settings. Until settings are committed,
    /// `replace_after` is the delay before a dead voter is replaced.
    level: Option<(u32, u64)>,
    settings: Option<Settings>,
    replace_after: Duration,
    /// The committed value of `replace_urgent_after`, if it was changed.
    replace_urgent_after: Option<Duration>,
    levels_raised: u64,
    /// The number of entries that were on the disks before the run. They may be those of an older release.
    pub(super) prebuilt_entries: u64,
    violation: Option<Violation>,
}

impl InvariantChecker {
    /// Creates a checker. `replace_after` is the time after which the autopilot replaces a dead voter, unless the
    /// autopilot's settings are changed during the run. `clock_rate_max` is the rate of the fastest clock.
    pub(super) fn new(replace_after: Duration, clock_rate_max: u64) -> Self {
        let stores = observations::Stores { clock_rate_max, ..Default::default() };
        Self { replace_after, stores, ..Self::default() }
    }

    /// Returns the first invariant violation, if any.
    pub(super) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    pub(super) fn report_violation(&mut self, invariant: Invariant, what: String) {
        self.violation.get_or_insert(Violation { invariant, what });
    }

    fn check(&mut self, holds: bool, invariant: Invariant, what: impl FnOnce() -> String) {
        if !holds && self.violation.is_none() {
            self.violation = Some(Violation { invariant, what: what() });
        }
    }

    // ---- accessors ----

    /// Returns the offset after the last acknowledged record.
    pub(super) fn acked_next(&self) -> u64 {
        self.acked_next
    }

    /// Returns the number of committed entries.
    pub(super) fn committed_len(&self) -> u64 {
        self.ledger.len() as u64
    }

    /// Returns the chain hash of the committed entry at `index`.
    pub(super) fn chain(&self, index: u64) -> Option<u64> {
        index.checked_sub(1).and_then(|at| self.ledger.get(at as usize)).map(|s| s.chain)
    }

    /// Returns the newest committed configuration.
    pub(super) fn configuration(&self) -> Option<&Configuration> {
        self.configurations.values().next_back()
    }

    /// Whether `configuration` was committed and has since been replaced.
    pub(super) fn is_superseded(&self, configuration: &Configuration) -> bool {
        self.configurations.values().any(|c| c == configuration) && self.configuration() != Some(configuration)
    }

    /// Iterates over all committed configurations, oldest first.
    pub(super) fn configurations(&self) -> impl Iterator<Item = &Configuration> {
        self.configurations.values()
    }

    /// Whether an operator has fixed the node's role as voter or learner, with `promote` or `demote`.
    pub(super) fn is_pinned(&self, node: NodeId) -> bool {
        self.pinned.contains_key(&node)
    }

    /// Whether an operator is draining the node.
    pub(super) fn is_draining(&self, node: NodeId) -> bool {
        self.draining.contains(&node)
    }

    /// Whether the log records that the node has left.
    pub(super) fn has_departed(&self, node: NodeId) -> bool {
        self.departed.contains(&node)
    }

    /// Returns the feature level (cluster-wide format version), and the index of the entry that raised the log to that
    /// level.
    pub(super) fn level(&self) -> Option<(u32, u64)> {
        self.level
    }

    /// Returns the number of times the feature level (cluster-wide format version) was raised.
    pub(super) fn levels_raised(&self) -> u64 {
        self.levels_raised
    }

    /// Returns the number of dead voters that were replaced.
    pub(super) fn voters_replaced(&self) -> u64 {
        let joint = self.configurations.values().filter(|c| !c.outgoing.is_empty());
        let lost = |c: &Configuration, v: &NodeId| !c.voters.contains(v) && !c.learners.contains(v);
        let dead = |v: &NodeId| !self.superseded.contains(v) && !self.departed.contains(v);
        let gone = |c: &Configuration| c.outgoing.iter().filter(|v| lost(c, v) && dead(v)).count();
        let lost = joint.filter(|c| c.voters.len() == c.outgoing.len()).map(gone).sum::<usize>();
        lost as u64
    }

    /// Returns the offset at which `value` was committed.
    pub(super) fn offset_of(&self, value: u64) -> Option<u64> {
        self.offsets.get(&value).copied()
    }

    // ---- observations ----

    /// Records that a node's disk is permanently lost. Its node ID must never be used again.
    pub(super) fn disk_gone(&mut self, node: NodeId) {
        self.dead.insert(node);
    }

    /// Checks an outgoing Raft message against the hard state and the number of entries that the sender has synced.
    ///
    /// `counts` is whether a vote in the message counts toward the limit of one vote per term. If two processes run on
    /// copies of one disk, both may vote, but the peers reject one of them. The votes of the rejected process do not
    /// count, because they reach no other node.
    pub(super) fn on_raft_send(
        &mut self,
        from: NodeId,
        to: NodeId,
        raft: &RaftMessage,
        (hard_state, entries): (HardState, u64),
        counts: bool,
    ) {
        let (message, term) = (&raft.message, raft.message.term());
        self.check(!self.dead.contains(&from), Invariant::DeadDisk, || {
            format!("{from} sends a message although its disk is gone")
        });
        if matches!(message.kind(), "append" | "heartbeat" | "timeout-now") {
            let leader = *self.leaders.entry((raft.seed, term)).or_insert(from);
            self.check(leader == from, Invariant::OneLeader, || {
                format!("two leaders in term {term}: {leader} and {from}")
            });
        }
        if message.kind() == "vote" || message.kind() == "append" {
            let held = hard_state.term;
            self.check(held >= term, Invariant::TermDurable, || {
                format!("{from} acts in term {term}, but its disk has only term {held}")
            });
        }
        if message.kind() == "vote" {
            if counts {
                self.vote(from, term, from);
            }
            let is_persisted = hard_state.term > term || hard_state.vote == Some(from);
            self.check(is_persisted, Invariant::VoteDurable, || {
                format!("{from} requests votes in term {term} before its own vote is on disk")
            });
        }
        if message.grants_vote() {
            if counts {
                self.vote(from, term, to);
            }
            let given = hard_state.term > term || hard_state.vote == Some(to);
            self.check(given, Invariant::VoteDurable, || {
                format!("{from} gave {to} a vote in term {term} that is not on its disk")
            });
        }
        if let Some(index) = message.acknowledges() {
            self.check(index.0 <= entries, Invariant::AckDurable, || {
                format!("{from} acknowledged entry {index}, but only {entries} entries are on its disk")
            });
        }
    }

    fn vote(&mut self, node: NodeId, term: Term, candidate: NodeId) {
        let first = *self.votes.entry((node, term)).or_insert(candidate);
        let what = || format!("{node} voted twice in term {term}: for {first} and {candidate}");
        self.check(first == candidate, Invariant::OneVote, what);
    }

    /// Records that a node has applied the log up to `index`, and checks that those entries are the same on all nodes.
    pub(super) fn on_apply(&mut self, by: usize, machines: &[Machine], index: u64, readable: u64, at: u64) {
        let name = &machines[by].name;
        let Some((_, open)) = machines[by].replica(self.log) else { return };
        let Some(last) = index.checked_sub(1).and_then(|at| open.entries.get(at as usize)) else {
            return self.report_violation(
                Invariant::SameEntries,
                format!("{name} applied entry {index}, which it does not have"),
            );
        };
        let known = self.ledger.len();
        if index as usize > known {
            for entry in &open.entries[known..index as usize] {
                self.on_commit(entry, at);
            }
            self.check_on_quorum(by, machines, index);
            self.check_rotations(machines);
            self.check_claims();
        }
        self.check_offset_conflicts();
        let (chain, term) = (last.header().chain, last.header().term);
        self.check(self.chain(index) == Some(chain), Invariant::SameEntries, || {
            format!("{name} applied a different entry {index} (term {term}) than other nodes")
        });
        let next = last.header().next_offset();
        self.check(next == readable, Invariant::OffsetsDense, || {
            format!("the readable offset of {name} is {readable}, but entry {index} ends at {next}")
        });
    }

    /// Checks that a committed entry is synced on a quorum. The quorum may belong to the Raft configuration in effect
    /// at that entry, or to a later configuration.
    fn check_on_quorum(&mut self, by: usize, machines: &[Machine], index: u64) {
        let Some(chain) = self.chain(index) else { return };
        let before = self.configurations.range(..=index).next_back().map(|(_, c)| c);
        // The leader may have committed the entry under a configuration that has not reached this node yet.
        let after = machines
            .iter()
            .filter_map(|m| m.replica(self.log))
            .filter(|(_, open)| open.entries.get(index as usize - 1).is_some_and(|e| e.header().chain == chain))
            .flat_map(|(stored, _)| stored.configurations.range(index..).map(|(_, c)| c));
        let agreed = before.into_iter().chain(after).any(|c| is_synced_on_quorum(machines, self.log, c, index, chain));
        let name = &machines[by].name;
        self.check(agreed, Invariant::CommitDurable, || {
            format!("{name} applied entry {index}, which is not synced on a quorum")
        });
    }

    /// Checks, when a node writes a new Raft configuration, that the previous one is committed. At most one
    /// configuration may be uncommitted at a time.
    pub(super) fn on_configuration_write(&mut self, by: usize, machines: &[Machine], index: u64) {
        let machine = &machines[by];
        if index <= self.newest {
            return;
        }
        self.newest = index;
        let Some((stored, open)) = machine.replica(self.log) else { return };
        let Some((before, configuration)) = stored.configurations.range(..index).next_back() else { return };
        let Some(entry) = before.checked_sub(1).and_then(|at| open.entries.get(at as usize)) else { return };
        let held = is_synced_on_quorum(machines, self.log, configuration, *before, entry.header().chain);
        self.check(held, Invariant::OneConfiguration, || {
            format!(
                "{} writes the configuration of entry {index} before that of entry {before} is committed",
                machine.name
            )
        });
    }

    fn on_commit(&mut self, entry: &Entry, at: u64) {
        let header = entry.header();
        let index = header.index.0;
        let seed = *self.seed.get_or_insert(header.seed);
        self.check(seed == header.seed, Invariant::OneHistory, || "a second log was bootstrapped".into());
        let last = self.ledger.last().copied();
        let (offset, time, lamport) = last.map_or((0, Wall(i64::MIN), 0), |l| (l.next_offset, l.time, l.lamport));
        self.check(header.base_offset == offset, Invariant::OffsetsDense, || {
            format!("entry {index} starts at {}, not {offset}", header.base_offset)
        });
        self.check(header.time >= time, Invariant::TimeGrows, || format!("log time goes back at entry {index}"));
        self.check(header.lamport >= lamport, Invariant::TimeGrows, || {
            format!("Lamport time goes back at entry {index}")
        });
        self.elections.on_commit(header.term);
        self.count_leader_change(header.term);
        self.ledger.push(CommittedEntry {
            term: header.term,
            chain: header.chain,
            next_offset: header.next_offset(),
            time: header.time,
            at,
            lamport: header.lamport,
            bytes: last.map_or(0, |last| last.bytes) + header.encoded_len() as u64,
        });
        if let Ok(bootstrap_entry) = codec::decode::<Bootstrap>(&entry.payload(), "bootstrap entry")
            && header.kind == EntryKind::Founding
        {
            self.holders.extend(bootstrap_entry.founders().map(|member| (member.name.clone(), member.node)));
        }
        self.check_min_level(entry);
        self.check_deletion(entry, at);
        self.check_compaction(entry, at);
        match header.kind {
            // Internal commands contain no records.
            EntryKind::Normal if header.count == 0 => {
                self.check_lock_commands(entry, at);
                self.check_pin_commands(entry);
            }
            EntryKind::Normal => self.check_records(entry, at),
            EntryKind::Configuration | EntryKind::Founding => match configuration(entry) {
                Some(next) => self.on_configuration_commit((header.term, index), next),
                None => self.report_violation(
                    Invariant::Decodes,
                    format!("the configuration in entry {index} does not decode"),
                ),
            },
            EntryKind::Registry => self.on_registry_entry(entry),
            EntryKind::Noop => {}
        }
        self.record_pins(index);
        self.record_fences(entry);
        self.record_catalog(entry);
        self.record_access(entry);
    }

    /// Treats entries that were on the disks before the run as committed, each at the time of its timestamp.
    #[cfg(test)]
    pub(super) fn commit_prebuilt(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.on_commit(entry, entry.header().time.0.abs_diff(entries[0].header().time.0));
        }
    }

    /// Checks that the leader of a log below the minimum feature level does nothing but raise it.
    fn check_min_level(&mut self, entry: &Entry) {
        let (level, index) = (self.level.map_or(1, |(level, _)| level), entry.header().index.0);
        if level >= LEVEL_MIN || index <= self.prebuilt_entries {
            return;
        }
        let is_allowed = match entry.header().kind {
            EntryKind::Founding | EntryKind::Noop => true,
            EntryKind::Registry => {
                matches!(codec::decode(&entry.payload(), "registry"), Ok(Command::RaiseLevel { .. }))
            }
            EntryKind::Normal | EntryKind::Configuration => false,
        };
        self.check(is_allowed, Invariant::LevelForAll, || format!("entry {index} is written at feature level {level}"));
    }

    fn on_departure(&mut self, node: NodeId) {
        self.departed.insert(node);
        self.draining.remove(&node);
        self.pinned.remove(&node);
    }

    fn on_registry_entry(&mut self, entry: &Entry) {
        match codec::decode(&entry.payload(), "registry") {
            Ok(Command::Depart { node } | Command::Forget { node, .. } | Command::Remove { node, .. }) => {
                self.on_departure(node);
            }
            Ok(Command::Drain { node, on: true }) => drop(self.draining.insert(node)),
            Ok(Command::Drain { node, on: false }) => drop(self.draining.remove(&node)),
            Ok(Command::Pin { node, seat: Some(role) }) => drop(self.pinned.insert(node, role)),
            Ok(Command::Pin { node, seat: None }) => drop(self.pinned.remove(&node)),
            Ok(Command::Register(new)) => {
                let former = self.holders.insert(new.name, new.node).filter(|former| *former != new.node);
                if let Some(former) = former {
                    self.draining.remove(&former);
                    self.pinned.remove(&former);
                }
                self.superseded.extend(former);
            }
            Ok(Command::Access(change)) => {
                if let Some((node, _)) = change.removed_agent() {
                    self.on_departure(node);
                }
            }
            Ok(Command::Catalog(_) | Command::Kafka(_)) => {}
            Ok(Command::Place(placement)) => self.on_placement(placement),
            Ok(Command::Configure(settings)) => self.settings = Some(settings),
            Ok(Command::ConfigureUrgent { settings, replace_urgent_after_ms }) => {
                self.settings = Some(settings);
                self.replace_urgent_after = Some(Duration::from_millis(replace_urgent_after_ms));
            }
            Ok(Command::RecordAbsences(_) | Command::RegisterLight(_) | Command::DropLight(_)) => {}
            Ok(Command::RaiseLevel { level }) => {
                let before = self.level.replace((level, entry.header().index.0)).map_or(0, |(level, _)| level);
                self.check(level > before, Invariant::LevelForAll, || format!("feature level {level} is no raise"));
                self.levels_raised += 1;
            }
            Err(_) => self.report_violation(
                Invariant::Decodes,
                format!("the registration in entry {} does not decode", entry.header().index),
            ),
        }
    }

    fn check_records(&mut self, entry: &Entry, at: u64) {
        let Ok(records) = record::decode_batch(&entry.payload()) else {
            return self.report_violation(
                Invariant::Decodes,
                format!("the batch in entry {} does not decode", entry.header().index),
            );
        };
        for (offset, stored) in (entry.header().base_offset..).zip(&records) {
            self.fencing.streams.entry(stored.record.stream.clone()).or_default().push(offset);
        }
        if records.iter().all(|stored| stored.record.stream.starts_with('$')) {
            self.values.extend(records.iter().map(|_| KEY_RECORD));
            return self.check_key_records(entry.header(), &records, at);
        }
        for (offset, stored) in (entry.header().base_offset..).zip(records) {
            let number = compaction_model::origin(&stored.record).map_or(&*stored.record.value, str::as_bytes);
            let Some(value) = value_of(number) else {
                return self.report_violation(
                    Invariant::Decodes,
                    format!("the value at offset {offset} was never written by a client"),
                );
            };
            if let Some(twice) = self.offsets.insert(value, offset) {
                self.report_violation(
                    Invariant::Once,
                    format!("value {value} is committed twice: at {twice} and {offset}"),
                );
            }
            let failed = self.failed.contains(&value);
            self.check(!failed, Invariant::FailedStaysOut, || {
                format!("value {value} is committed at {offset}, but its append was reported as not applied")
            });
            let acked = self.acked.get(&offset).copied();
            self.check(acked.is_none_or(|a| a == value), Invariant::AckedStands, || {
                format!(
                    "value {value} is committed at {offset}, which was acknowledged for value {}",
                    acked.unwrap_or(0)
                )
            });
            self.check_record_key(&stored.record.key, value);
            self.produced(value);
            self.check_epoch(value);
            self.check_fenced_value(value);
            self.check_machine_record(offset, value, &stored.record);
            self.values.push(value);
        }
    }

    /// Checks that a committed configuration is a valid successor of the previous one, and records it.
    fn on_configuration_commit(&mut self, (term, index): (Term, u64), next: Configuration) {
        let before = self.configurations.values().next_back().cloned();
        let had = before.as_ref().map_or(0, |before| before.voters.len());
        if let Some(before) = before {
            let legal = match (before.outgoing.is_empty(), next.outgoing.is_empty()) {
                (true, true) => before.voters == next.voters,
                (true, false) => next.outgoing == before.voters,
                (false, true) => next.voters == before.voters,
                (false, false) => false,
            };
            self.check(legal, Invariant::ConfigurationFollows, || {
                format!("the configuration of entry {index} does not follow from the one before")
            });
            match self.log {
                LogName::Main => self.check_main_members(index, &before, &next),
                LogName::Shard(_) => self.check_move((term, index), &before, &next),
            }
        }
        let (voters, members) = (next.voters.len(), next.members().len());
        // A bootstrap makes all initial members voters, even if they exceed the target number of voters. After that,
        // the group never grows beyond the target.
        let is_bootstrap = index == 1 && voters <= crate::bootstrap::EXPECT_MAX;
        let has_not_grown = (1..=had).contains(&voters);
        self.check(
            (1..=VOTERS_MAX).contains(&voters) || is_bootstrap || has_not_grown,
            Invariant::SafeMembership,
            || format!("entry {index} makes {voters} voters"),
        );
        self.check(members <= MEMBERS_MAX + VOTERS_MAX, Invariant::SafeMembership, || {
            format!("entry {index} makes {members} members")
        });
        self.configurations.insert(index, next);
    }

    /// Checks a change to the members of the main log against the rules of the autopilot.
    fn check_main_members(&mut self, index: u64, before: &Configuration, next: &Configuration) {
        let drained = next.voters.difference(&before.voters).find(|v| self.draining.contains(v));
        self.check(drained.is_none(), Invariant::SafeMembership, || {
            format!("entry {index} gives a vote to {drained:?}, which is drained")
        });
        let mut gone = before.members().into_iter().filter(|m| !next.is_member(*m));
        let wrong = gone.find(|m| !self.may_be_removed(*m, before, next));
        self.check(wrong.is_none(), Invariant::SafeMembership, || {
            format!("entry {index} removes {wrong:?}, which neither left nor lost its disk nor was replaced")
        });
        let back = next.members().into_iter().find(|m| !before.is_member(*m) && self.departed.contains(m));
        self.check(back.is_none(), Invariant::SafeMembership, || {
            format!("entry {index} readmits {back:?}, which has left permanently")
        });
        let grows = before.outgoing.is_empty() && next.voters.len() > before.voters.len();
        let odd = next.voters.len() % 2 == 1;
        let grown: Vec<_> = next.voters.difference(&before.voters).copied().collect();
        let pinned = |n: &NodeId| matches!(self.pinned.get(n), Some(PinnedRole::Voter { even: true }));
        let allows_even = grown.iter().all(pinned);
        self.check(!grows || odd || allows_even, Invariant::SafeMembership, || {
            format!("entry {index} grows the group to {} voters", next.voters.len())
        });
    }

    /// Returns the term of the newest committed entry.
    pub(super) fn term(&self) -> Term {
        self.ledger.last().map_or(Term::ZERO, |s| s.term)
    }
}

/// Whether the entry is synced on a quorum of `configuration`. A lost disk counts, because it may have had the entry.
fn is_synced_on_quorum(
    machines: &[Machine],
    log: LogName,
    configuration: &Configuration,
    index: u64,
    chain: u64,
) -> bool {
    // If a disk was copied, an entry on either the original or the copy counts. The peers decide which of the two to
    // admit, and the admitted process acknowledges the entries on its own disk. If the original disk is lost, the copy
    // is not checked in its place: the lost disk counts as having the entry.
    let holds = |node: &NodeId| {
        let mut disks = machines.iter().filter(|m| m.node == *node && !m.retired).peekable();
        let copy = || machines.iter().any(|m| m.node == *node && m.retired && m.holds(log, index, chain));
        disks.peek().is_none() || disks.any(|m| m.holds(log, index, chain)) || copy()
    };
    let majority = |voters: &BTreeSet<NodeId>| voters.iter().filter(|v| holds(v)).count() > voters.len() / 2;
    majority(&configuration.voters) && (configuration.outgoing.is_empty() || majority(&configuration.outgoing))
}

/// Parses the number that a client wrote into a record's value.
fn value_of(bytes: &[u8]) -> Option<u64> {
    let digits = bytes.split(|b| *b == b'.').next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}
