//! The members, generations and assignments of one consumer group: Kafka's classic rebalance protocol, without I/O or a
//! clock.
//!
//! ```text
//!          a member joins,          all have         the leader has sent
//!          leaves or expires        joined           the assignments           stored
//! Stable ───────────────────► Joining ──────► Syncing ───────────────► Saving ────────► Stable
//! ```
//!
//! A change of members restarts the rebalance from any phase. The leader is one of the members: it computes the
//! assignments, which the coordinator does not read.

use super::activity::{Activity, ActivityGuard};
use super::member::{Awaited, CONSUMER, Member, Memory, milliseconds};
use super::store::{Snapshot, Stored};
use crate::gateway::kafka::codec::admin::GroupDescription;
use crate::gateway::kafka::codec::request::{Join, Sender};
use crate::gateway::kafka::codec::response::{Generation, JoinedMember};
use crate::gateway::kafka::error::{Error, ErrorCode};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of members. As many ids may be issued to clients that have not joined yet.
const MEMBERS_MAX: usize = 256;
/// The maximum number of assignors that a member supports. Clients have at most four.
const PROTOCOLS_MAX: usize = 16;
/// The length of the random part of a member id.
pub(super) const ID_BYTES: usize = 16;
/// The lengths of issued ids, most of which begin with a client id.
const ID_LENGTHS: RangeInclusive<usize> = ID_BYTES..=1024;
const SESSION_TIMEOUTS_MS: RangeInclusive<i32> = 1_000..=30 * 60_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// All members have their assignments, or there are none.
    #[default]
    Stable,
    /// Members that have not joined by the deadline are removed.
    Joining { deadline: Instant },
    /// The leader is removed unless it sends the assignments by the deadline.
    Syncing { deadline: Instant },
    /// The members get their assignments once they are stored. Otherwise the next coordinator could give away
    /// partitions that a member is processing.
    Saving,
}

impl Phase {
    fn is_joining(self) -> bool {
        matches!(self, Self::Joining { .. })
    }

    /// Returns whether a generation has begun whose members have no assignments yet.
    fn awaits_assignments(self) -> bool {
        matches!(self, Self::Syncing { .. } | Self::Saving)
    }

    fn deadline(self) -> Option<Instant> {
        match self {
            Self::Joining { deadline } | Self::Syncing { deadline } => Some(deadline),
            Self::Stable | Self::Saving => None,
        }
    }
}

/// The period in which nothing is assigned, because unknown members of an earlier coordinator may own partitions.
struct Grace {
    since: Instant,
    /// The unknown members that have appeared, and have not yet tried to join again or to leave.
    unknown: BTreeSet<String>,
}

/// An id that was sent with `MEMBER_ID_REQUIRED`, and with which its client has not joined yet.
struct IssuedId {
    owner: String,
    expires_at: Instant,
}

/// One consumer group. In its methods, `owner` is the name of the caller that has sent the request.
#[derive(Default)]
pub(super) struct Membership {
    phase: Phase,
    generation: i32,
    /// The id of the member that computes the assignments.
    leader: String,
    members: BTreeMap<String, Member>,
    issued: BTreeMap<String, IssuedId>,
    assignments_memory: Option<Memory>,
    grace: Option<Grace>,
    /// An empty group is stored only if it may have offsets. Its next coordinator then needs no grace period.
    may_have_offsets: bool,
    is_unsaved: bool,
    deletion: Activity,
    offset_deletion: Activity,
    /// How long the first member of an empty group waits for others, and until when it does.
    initial_delay: Duration,
    delayed_until: Option<Instant>,
}

impl Membership {
    /// Continues the group of an earlier coordinator. Each member gets a new session.
    pub(super) fn restore(now: Instant, stored: Stored) -> Self {
        let mut this = Self { may_have_offsets: !matches!(stored, Stored::Unused), ..Self::default() };
        match stored {
            Stored::Unused => {}
            Stored::Unknown => this.grace = Some(Grace { since: now, unknown: BTreeSet::new() }),
            Stored::Known(group) => {
                this.generation = group.generation;
                this.leader = group.leader;
                for member in group.members {
                    this.members.insert(member.id.clone(), Member::restored(now, member));
                }
                if group.is_rebalancing {
                    this.rebalance(now);
                }
            }
        }
        this
    }

    pub(super) fn with_initial_delay(self, initial_delay: Duration) -> Self {
        Self { initial_delay, ..self }
    }

    pub(super) fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    /// Returns what the next coordinator needs. Call [`end_save`](Self::end_save) once it is stored.
    pub(super) fn begin_save(&mut self) -> Stored {
        self.is_unsaved = false;
        if self.grace.is_some() {
            return Stored::Unknown;
        }
        if self.is_empty() && !self.may_have_offsets {
            return Stored::Unused;
        }
        let protocol = self.elect_protocol();
        Stored::Known(Snapshot {
            generation: self.generation,
            leader: self.leader.clone(),
            is_rebalancing: !matches!(self.phase, Phase::Stable | Phase::Saving),
            members: self.members.iter().map(|(id, member)| member.to_stored(id, &protocol)).collect(),
            offset_index: None,
        })
    }

    /// Sends the assignments, unless they are newer than the save.
    pub(super) fn end_save(&mut self, now: Instant) {
        if !matches!(self.phase, Phase::Saving | Phase::Stable) || self.is_unsaved {
            return;
        }
        self.phase = Phase::Stable;
        self.members.values_mut().for_each(|member| member.awaits_save = false);
        for member in self.members.values_mut().filter(|member| member.sync.is_waiting()) {
            member.send_assignment();
            member.renew(now);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.members.contains_key(id)
    }

    /// Describes the group if it has had members. As on Kafka, only a stable one shows its assignor and assignments.
    pub(super) fn describe(&self) -> Option<GroupDescription> {
        let protocol_type = match self.members.values().next() {
            Some(member) => member.request.protocol_type.clone(),
            None if self.generation > 0 => CONSUMER.into(),
            None => return None,
        };
        let state = match self.phase {
            _ if self.is_empty() => "Empty",
            Phase::Stable => "Stable",
            Phase::Joining { .. } => "PreparingRebalance",
            Phase::Syncing { .. } | Phase::Saving => "CompletingRebalance",
        };
        let protocol = (self.phase == Phase::Stable).then(|| self.elect_protocol());
        let members = self.members.iter().map(|(id, member)| member.describe(id, protocol.as_deref())).collect();
        Some(GroupDescription { state, protocol_type, protocol: protocol.unwrap_or_default(), members })
    }

    /// Begins to delete an empty group. Joins and commits fail retriably until the guard is dropped, because the
    /// deletion could remove the offsets that they read or write.
    pub(super) fn begin_delete(&self) -> Result<ActivityGuard, Error> {
        self.check_not_deleting()?;
        if self.is_empty() { Ok(self.deletion.begin()) } else { Err(ErrorCode::NonEmptyGroup.into()) }
    }

    /// Forgets a group whose offsets are deleted. Returns whether it has had members.
    pub(super) fn end_delete(&mut self) -> bool {
        let has_had_members = self.generation > 0;
        self.generation = 0;
        self.may_have_offsets = false;
        self.is_unsaved = true;
        has_had_members
    }

    /// Returns the topics whose offsets must stay. Joins fail retriably until the guard is dropped, so that no other is read.
    pub(super) fn begin_offset_delete(&self) -> Result<(BTreeSet<String>, ActivityGuard), Error> {
        if self.is_empty() && self.generation == 0 && !self.may_have_offsets {
            return Err(ErrorCode::GroupIdNotFound.into());
        }
        let mut subscribed = BTreeSet::new();
        for member in self.members.values() {
            subscribed.extend(member.topics().ok_or(ErrorCode::NonEmptyGroup)?);
        }
        Ok((subscribed, self.offset_deletion.begin()))
    }

    fn check_not_deleting(&self) -> Result<(), Error> {
        if self.deletion.is_running() { Err(ErrorCode::CoordinatorLoadInProgress.into()) } else { Ok(()) }
    }

    /// Adds a member or updates it, and starts a rebalance if necessary. `id` is the request's member id, or a new one
    /// if it has none.
    pub(super) fn join(
        &mut self,
        now: Instant,
        owner: &str,
        id: &str,
        request: Join,
        memory: Memory,
    ) -> Result<Awaited<Generation>, Error> {
        self.check_not_deleting()?;
        if self.offset_deletion.is_running() {
            return Err(ErrorCode::CoordinatorLoadInProgress.into());
        }
        if !SESSION_TIMEOUTS_MS.contains(&request.session_timeout_ms) {
            let why = "session.timeout.ms must be 1 second to 30 minutes";
            return Err(Error::new(ErrorCode::InvalidSessionTimeout, why));
        }
        self.forget_unknown(id);
        let replaced = self.replaced_by(owner, id, &request)?;
        self.check_compatible(&request, replaced.as_deref())?;
        // A client that disconnects before it has learned its id would otherwise leave a member behind at each attempt.
        // A static member needs no such care, because its next attempt replaces it.
        if request.member.is_empty() && request.accepts_id && request.instance.is_none() {
            return Err(self.issue_id(now, owner, id, &request).into());
        }
        self.issued.remove(id);
        if self.is_empty() {
            self.delayed_until = Some(now + self.initial_delay);
        }
        let mut member = Member::joined(now, owner, request, memory);
        let joined = member.join.wait();
        if let Some((old_id, mut old)) = replaced.and_then(|old| self.members.remove_entry(&old)) {
            old.interrupt(if old_id == id { ErrorCode::RebalanceInProgress } else { ErrorCode::FencedInstanceId });
            let is_unchanged = match old_id == id {
                // A running member joins again to release partitions, and a leader also because a topic has changed.
                true => id != self.leader && member.request.protocols == old.request.protocols,
                false => member.subscribes_like(&old),
            };
            if is_unchanged && member.request.instance.is_some() && self.phase == Phase::Stable {
                member.assignment = old.assignment;
                self.replace_static(&old_id, id, member);
                return Ok(joined);
            }
        }
        self.members.insert(id.into(), member);
        self.rebalance(now);
        Ok(joined)
    }

    /// Lets a static member continue in the current generation under the id `id`. It gets its assignment once that id is
    /// stored, because the next coordinator would otherwise accept the earlier process.
    fn replace_static(&mut self, old_id: &str, id: &str, mut member: Member) {
        member.awaits_save = true;
        self.is_unsaved = true;
        self.members.insert(id.into(), member);
        // The answer names the earlier process as the leader, so that the new one computes no assignments.
        let leader =
            if self.leader == old_id { std::mem::replace(&mut self.leader, id.into()) } else { self.leader.clone() };
        let generation =
            Generation { number: self.generation, protocol: self.elect_protocol(), leader, members: vec![] };
        self.members.entry(id.into()).and_modify(|member| member.join.answer(Ok(generation)));
    }

    /// Returns the id of the member that a join replaces: the same one, or an earlier process of a static member.
    fn replaced_by(&mut self, owner: &str, id: &str, request: &Join) -> Result<Option<String>, Error> {
        let instance = request.instance.as_deref();
        let is_issued = self.issued.get(id).is_some_and(|issued| issued.owner == owner);
        if request.member.is_empty() || is_issued {
            return Ok(self.with_instance(instance).cloned());
        }
        self.member(owner, id, instance)?;
        Ok(Some(id.into()))
    }

    /// Checks that the group has a place for the sender of `request`, and an assignor in common with it.
    fn check_compatible(&self, request: &Join, replaced: Option<&str>) -> Result<(), Error> {
        let others = self.members.iter().filter(|(id, _)| Some(id.as_str()) != replaced);
        let others: Vec<&Member> = others.map(|(_, member)| member).collect();
        let is_common = |protocol: &str| others.iter().all(|other| other.supports(protocol));
        if request.protocols.len() > PROTOCOLS_MAX
            || !request.protocols.iter().any(|(protocol, _)| is_common(protocol))
            || others.iter().any(|other| other.request.protocol_type != request.protocol_type)
        {
            let why =
                "the members of a group have no assignor in common; give them the same partition.assignment.strategy";
            return Err(Error::new(ErrorCode::InconsistentGroupProtocol, why));
        }
        if others.len() >= MEMBERS_MAX {
            return Err(Error::new(ErrorCode::GroupMaxSizeReached, format!("a group may have {MEMBERS_MAX} members")));
        }
        Ok(())
    }

    /// Reserves `id` for a client's next attempt to join, and returns the error that makes it try again.
    fn issue_id(&mut self, now: Instant, owner: &str, id: &str, request: &Join) -> ErrorCode {
        if self.issued.len() >= MEMBERS_MAX {
            return ErrorCode::CoordinatorLoadInProgress;
        }
        let expires_at = now + milliseconds(request.session_timeout_ms);
        self.issued.insert(id.into(), IssuedId { owner: owner.into(), expires_at });
        ErrorCode::MemberIdRequired
    }

    /// Returns the sender's assignment once the leader has sent all `assignments`, and they are saved.
    pub(super) fn sync(
        &mut self,
        now: Instant,
        owner: &str,
        sender: &Sender,
        assignments: Vec<(String, Bytes)>,
        memory: Memory,
    ) -> Result<Awaited<Bytes>, Error> {
        self.heartbeat(now, owner, sender)?;
        let phase = self.phase;
        let member = self.member(owner, &sender.member, None)?;
        // A client repeats its request after a timeout, on a new connection.
        member.interrupt(ErrorCode::RebalanceInProgress);
        let synced = member.sync.wait();
        match phase {
            Phase::Stable if !member.awaits_save => member.send_assignment(),
            Phase::Syncing { .. } if sender.member == self.leader => self.assign(assignments, memory),
            Phase::Stable | Phase::Syncing { .. } | Phase::Saving => {}
            Phase::Joining { .. } => unreachable!("the heartbeat fails while members join"),
        }
        Ok(synced)
    }

    fn assign(&mut self, assignments: Vec<(String, Bytes)>, memory: Memory) {
        for (id, assignment) in assignments {
            if let Some(member) = self.members.get_mut(&id) {
                member.assignment = assignment;
            }
        }
        self.assignments_memory = Some(memory);
        self.phase = Phase::Saving;
        self.is_unsaved = true;
    }

    /// Renews the sender's session. The error of a heartbeat is how a member learns that it must join again.
    pub(super) fn heartbeat(&mut self, now: Instant, owner: &str, sender: &Sender) -> Result<(), Error> {
        self.renew(now, owner, sender)?;
        if self.phase.is_joining() { Err(ErrorCode::RebalanceInProgress.into()) } else { Ok(()) }
    }

    /// Checks that the sender may commit offsets. Members commit before they join again, so that is allowed.
    ///
    /// If the sender is a member, it does not expire until the guard is dropped.
    pub(super) fn begin_commit(
        &mut self,
        now: Instant,
        owner: &str,
        sender: &Sender,
    ) -> Result<Option<ActivityGuard>, Error> {
        self.check_not_deleting()?;
        // Tools, and consumers that choose their own partitions, commit without a generation.
        if sender.generation < 0 && self.is_empty() {
            return Ok(None);
        }
        self.renew(now, owner, sender)?;
        if self.phase.awaits_assignments() {
            return Err(ErrorCode::RebalanceInProgress.into());
        }
        Ok(Some(self.member(owner, &sender.member, None)?.begin_commit()))
    }

    /// Records whether the group may have offsets, and returns whether that has changed.
    pub(super) fn set_may_have_offsets(&mut self, value: bool) -> bool {
        let has_changed = std::mem::replace(&mut self.may_have_offsets, value) != value;
        self.is_unsaved |= has_changed && self.is_empty();
        has_changed
    }

    pub(super) fn leave(&mut self, now: Instant, owner: &str, id: &str) -> Result<(), Error> {
        self.forget_unknown(id);
        self.member(owner, id, None)?.interrupt(ErrorCode::UnknownMemberId);
        self.members.remove(id);
        self.rebalance(now);
        Ok(())
    }

    /// Removes the members whose session or deadline has ended, and returns when to call this again.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        self.issued.retain(|_, issued| now < issued.expires_at);
        let count_before = self.members.len();
        self.members.retain(|id, member| {
            member.renew_during_commits(now);
            let is_late = match self.phase {
                Phase::Joining { deadline } => deadline <= now && !member.join.is_waiting(),
                Phase::Syncing { deadline } => deadline <= now && *id == self.leader,
                Phase::Stable | Phase::Saving => false,
            };
            !is_late && member.expiry().is_none_or(|expiry| now < expiry)
        });
        let is_grace_over = self.grace_end().is_some_and(|end| end <= now);
        if is_grace_over {
            self.grace = None;
        }
        let is_delay_over = self.delayed_until.take_if(|until| *until <= now).is_some();
        if self.members.len() < count_before || is_grace_over || is_delay_over {
            self.rebalance(now);
        }
        self.assert_invariants();
        // The deadline for joining may pass during the grace period, when all known members have joined already.
        let deadline = self.grace_end().or(self.delayed_until).or(self.phase.deadline());
        self.members.values().filter_map(Member::expiry).chain(deadline).min()
    }

    /// Returns the end of the grace period, if members wait for it. Their timeouts are assumed for the unknown ones.
    ///
    /// An unknown member that stays silent has stopped after a session. One that has appeared may process its records
    /// until its rebalance timeout.
    fn grace_end(&self) -> Option<Instant> {
        let grace = self.grace.as_ref()?;
        let timeouts = self.members.values().map(|member| match grace.unknown.is_empty() {
            true => member.session_timeout(),
            false => member.session_timeout().max(member.rebalance_timeout()),
        });
        Some(grace.since + timeouts.max()?)
    }

    fn forget_unknown(&mut self, id: &str) {
        if let Some(grace) = &mut self.grace {
            grace.unknown.remove(id);
        }
    }

    /// Returns the id of the static member with this `group.instance.id`.
    fn with_instance(&self, instance: Option<&str>) -> Option<&String> {
        let instance = instance?;
        let found = self.members.iter().find(|(_, member)| member.request.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id)
    }

    /// Returns the member `id`, unless it is another caller's or was replaced.
    fn member(&mut self, owner: &str, id: &str, instance: Option<&str>) -> Result<&mut Member, Error> {
        // A restored member may itself have been replaced after the last save, and clients treat this error as fatal.
        if self.with_instance(instance).is_some_and(|current| current != id && self.members[current].has_appeared) {
            return Err(ErrorCode::FencedInstanceId.into());
        }
        self.members.get_mut(id).filter(|member| member.owner == owner).ok_or(ErrorCode::UnknownMemberId.into())
    }

    /// Renews the session of a member of the current generation.
    fn renew(&mut self, now: Instant, owner: &str, sender: &Sender) -> Result<(), Error> {
        // Unlike `UNKNOWN_MEMBER_ID`, this error makes a member join with its id, which shows that its work has ended.
        if let Some(Grace { unknown, .. }) = &mut self.grace
            && ID_LENGTHS.contains(&sender.member.len())
            && unknown.len() < MEMBERS_MAX
            && !self.members.contains_key(&sender.member)
        {
            unknown.insert(sender.member.clone());
            return Err(ErrorCode::RebalanceInProgress.into());
        }
        let generation = self.generation;
        let member = self.member(owner, &sender.member, sender.instance.as_deref())?;
        if sender.generation != generation {
            return Err(ErrorCode::IllegalGeneration.into());
        }
        member.has_appeared = true;
        member.renew(now);
        Ok(())
    }

    /// Starts a rebalance unless members are joining already, and begins the next generation once all have joined.
    fn rebalance(&mut self, now: Instant) {
        let deadline = now + self.members.values().map(Member::rebalance_timeout).max().unwrap_or_default();
        if !self.phase.is_joining() {
            self.phase = Phase::Joining { deadline };
            self.assignments_memory = None;
            for member in self.members.values_mut() {
                member.assignment = Bytes::new();
                if member.sync.is_waiting() {
                    member.interrupt(ErrorCode::RebalanceInProgress);
                    member.renew(now);
                }
            }
        }
        self.delayed_until.take_if(|until| *until <= now || self.members.is_empty());
        if self.grace_end().or(self.delayed_until).is_none()
            && self.members.values().all(|member| member.join.is_waiting())
        {
            self.begin_generation(now, deadline);
        }
        self.assert_invariants();
    }

    /// Answers all joins. The leader must send the assignments by `deadline`.
    fn begin_generation(&mut self, now: Instant, deadline: Instant) {
        // Clients take a negative generation for none.
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        // The leader stays if it can, because a sticky assignor remembers its last result.
        let Some((leader, _)) = self.members.get_key_value(&self.leader).or(self.members.first_key_value()) else {
            self.phase = Phase::Stable;
            self.is_unsaved = true;
            return;
        };
        self.leader = leader.clone();
        self.phase = Phase::Syncing { deadline };
        let protocol = self.elect_protocol();
        let all = self.members.iter().map(|(id, member)| JoinedMember {
            id: id.clone(),
            instance: member.request.instance.clone(),
            subscription: member.subscription(&protocol).cloned().unwrap_or_default(),
        });
        let mut for_leader: Vec<JoinedMember> = all.collect();
        let generation = Generation { number: self.generation, protocol, leader: self.leader.clone(), members: vec![] };
        for (id, member) in &mut self.members {
            let members = if *id == self.leader { std::mem::take(&mut for_leader) } else { Vec::new() };
            member.join.answer(Ok(Generation { members, ..generation.clone() }));
            member.renew(now);
        }
    }

    /// Returns the assignor that most members prefer among those that all support.
    fn elect_protocol(&self) -> String {
        let is_common = |protocol: &&str| self.members.values().all(|member| member.supports(protocol));
        let mut votes = BTreeMap::<&str, usize>::new();
        for preferred in self.members.values().filter_map(|member| member.protocols().find(is_common)) {
            *votes.entry(preferred).or_default() += 1;
        }
        let winner = votes.into_iter().max_by_key(|(_, count)| *count);
        winner.map(|(protocol, _)| protocol.to_owned()).unwrap_or_default()
    }

    /// These hold for any stored group too, which a client with the right to write its key could have made up.
    fn assert_invariants(&self) {
        let phase = self.phase;
        for member in self.members.values() {
            // A waiting member never expires, so it must wait for something that the phase will end with.
            assert!(!member.join.is_waiting() || phase.is_joining(), "a join waits in {phase:?}");
            let is_due = phase.awaits_assignments() || phase == Phase::Stable && member.awaits_save;
            assert!(!member.sync.is_waiting() || is_due, "a sync waits in {phase:?}");
        }
        assert!(!self.is_empty() || phase == Phase::Stable, "an empty group is in {phase:?}");
        if phase.awaits_assignments() {
            assert!(self.members.contains_key(&self.leader), "the leader of a generation is a member");
            assert!(self.grace.is_none(), "nothing is assigned during the grace period");
        }
        assert!(self.issued.len() <= MEMBERS_MAX);
        assert!(self.grace.as_ref().is_none_or(|grace| grace.unknown.len() <= MEMBERS_MAX));
    }
}

#[cfg(test)]
mod tests;
