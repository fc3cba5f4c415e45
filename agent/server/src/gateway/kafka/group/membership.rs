//! The members, generations and assignments of one consumer group: Kafka's classic rebalance protocol, without I/O or a
//! clock.
//!
//! A rebalance has two phases. All members join; then the leader among them sends the assignments, which the others wait
//! for until the group is saved. The coordinator reads neither subscriptions nor assignments.

use super::store::{Snapshot, Stored, StoredMember};
use crate::gateway::kafka::codec::admin::{GroupDescription, MemberDescription};
use crate::gateway::kafka::codec::request::{Join, Sender};
use crate::gateway::kafka::codec::response::Generation;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::quota::Permit;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The maximum number of members. As many ids may be issued to clients that have not joined yet.
const MEMBERS_MAX: usize = 256;
/// The maximum number of assignors that a member supports. Clients have at most four.
const PROTOCOLS_MAX: usize = 16;
/// The length of the member ids that coordinators issue.
pub(super) const ID_BYTES: usize = 16;
/// The protocol type of a group without members.
pub(super) const CONSUMER: &str = "consumer";
const SESSION_TIMEOUTS_MS: RangeInclusive<i32> = 1_000..=30 * 60_000;

/// The response to a request that may have to wait. Dropping the sender means that the agent no longer coordinates.
pub(super) type Awaited<T> = oneshot::Receiver<Result<T, Error>>;
/// A commit in progress. Its member does not expire meanwhile, because its heartbeats wait behind the commit.
pub(super) type Committing = Arc<()>;
type Waiter<T> = Option<oneshot::Sender<Result<T, Error>>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// All members have their assignments, or there are none.
    #[default]
    Stable,
    /// Members that have not joined by the deadline are removed.
    Joining { deadline: Instant },
    /// The leader is removed unless it sends the assignments by the deadline.
    Syncing { deadline: Instant },
    /// The members get their assignments once the next coordinator would know them.
    Saving,
}

/// The period in which nothing is assigned, because unknown members of an earlier coordinator may own partitions.
struct Grace {
    since: Instant,
    /// The unknown members that have appeared, and have not yet tried to join again or to leave.
    unknown: BTreeSet<String>,
}

struct Member {
    /// The name of the caller that has joined. No other may use the member's id.
    owner: String,
    request: Join,
    /// The end of its session. It does not apply while the member waits for a response.
    expires_at: Instant,
    joining: Waiter<Generation>,
    syncing: Waiter<Bytes>,
    assignment: Bytes,
    committing: Option<Committing>,
    /// Whether this coordinator has had a request of the member.
    has_appeared: bool,
    /// A restored member has none, and is bounded by the limit on keys.
    _subscription_memory: Option<Permit>,
}

impl Member {
    fn new(now: Instant, owner: String, request: Join, memory: Option<Permit>) -> Self {
        Self {
            owner,
            expires_at: now + milliseconds(request.session_timeout_ms),
            request,
            joining: None,
            syncing: None,
            assignment: Bytes::new(),
            committing: None,
            has_appeared: memory.is_some(),
            _subscription_memory: memory,
        }
    }

    fn renew(&mut self, now: Instant) {
        self.expires_at = now + milliseconds(self.request.session_timeout_ms);
    }

    fn expiry(&self) -> Option<Instant> {
        (self.joining.is_none() && self.syncing.is_none()).then_some(self.expires_at)
    }

    fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        self.request.protocols.iter().find(|(name, _)| name == protocol).map(|(_, subscription)| subscription)
    }

    /// Answers the requests that the member waits for with `code`.
    fn interrupt(&mut self, code: ErrorCode) {
        answer(&mut self.joining, Err(code.into()));
        answer(&mut self.syncing, Err(code.into()));
    }
}

#[derive(Default)]
pub(super) struct Membership {
    phase: Phase,
    generation: i32,
    leader: String,
    members: BTreeMap<String, Member>,
    /// The ids that were sent with `MEMBER_ID_REQUIRED`, each with its owner and its expiry.
    issued: BTreeMap<String, (String, Instant)>,
    assignments_memory: Option<Permit>,
    grace: Option<Grace>,
    may_have_offsets: bool,
    is_unsaved: bool,
    /// Shared with a deletion in progress.
    deleting: Arc<()>,
}

impl Membership {
    /// Continues the group of an earlier coordinator. Each member gets a new session.
    pub(super) fn restore(now: Instant, stored: Stored) -> Self {
        let mut this = Self { may_have_offsets: true, ..Self::default() };
        let group = match stored {
            Stored::Unused => return Self::default(),
            Stored::Unknown => return Self { grace: Some(Grace { since: now, unknown: BTreeSet::new() }), ..this },
            Stored::Known(group) => group,
        };
        (this.generation, this.leader) = (group.generation, group.leader);
        for stored in group.members {
            let request = Join {
                client_id: stored.client.0,
                client_host: stored.client.1,
                member: stored.id.clone(),
                instance: stored.instance,
                accepts_id: false,
                session_timeout_ms: stored.session_timeout_ms,
                rebalance_timeout_ms: stored.rebalance_timeout_ms,
                protocol_type: stored.protocol_type,
                protocols: stored.protocols.into_iter().map(|name| (name, Bytes::new())).collect(),
            };
            let member = Member { assignment: stored.assignment, ..Member::new(now, stored.owner, request, None) };
            this.members.insert(stored.id, member);
        }
        if group.is_rebalancing {
            this.rebalance(now);
        }
        this
    }

    pub(super) fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    /// Returns what the next coordinator needs. Call [`end_save`](Self::end_save) once it is stored.
    pub(super) fn begin_save(&mut self) -> Stored {
        self.is_unsaved = false;
        let members = self.members.iter().map(|(id, Member { owner, request, assignment, .. })| StoredMember {
            id: id.clone(),
            owner: owner.clone(),
            instance: request.instance.clone(),
            client: (request.client_id.clone(), request.client_host.clone()),
            session_timeout_ms: request.session_timeout_ms,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            protocol_type: request.protocol_type.clone(),
            protocols: request.protocols.iter().map(|(name, _)| name.clone()).collect(),
            assignment: assignment.clone(),
        });
        let (generation, leader) = (self.generation, self.leader.clone());
        let is_rebalancing = !matches!(self.phase, Phase::Stable | Phase::Saving);
        match self.grace {
            Some(_) => Stored::Unknown,
            None if self.is_empty() && !self.may_have_offsets => Stored::Unused,
            None => Stored::Known(Snapshot { generation, leader, is_rebalancing, members: members.collect() }),
        }
    }

    /// Sends the assignments, unless they are newer than the save.
    pub(super) fn end_save(&mut self, now: Instant) {
        if self.phase == Phase::Saving && !self.is_unsaved {
            self.phase = Phase::Stable;
            for member in self.members.values_mut().filter(|member| member.syncing.is_some()) {
                answer(&mut member.syncing, Ok(member.assignment.clone()));
                member.renew(now);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns the protocol type if the group has had members.
    pub(super) fn protocol_type(&self) -> Option<&str> {
        let current = self.members.values().next().map(|member| member.request.protocol_type.as_str());
        current.or((self.generation > 0).then_some(CONSUMER))
    }

    /// Describes the group if it has had members. As on Kafka, only a stable one shows its assignor and assignments.
    pub(super) fn describe(&self) -> Option<GroupDescription> {
        let (state, protocol) = match self.phase {
            _ if self.is_empty() => ("Empty", None),
            Phase::Stable => ("Stable", Some(self.elect_protocol())),
            Phase::Joining { .. } => ("PreparingRebalance", None),
            Phase::Syncing { .. } | Phase::Saving => ("CompletingRebalance", None),
        };
        let members = self.members.iter().map(|(id, member)| MemberDescription {
            id: id.clone(),
            instance: member.request.instance.clone(),
            client_id: member.request.client_id.clone(),
            client_host: member.request.client_host.clone(),
            subscription: protocol.as_ref().and_then(|name| member.subscription(name)).cloned().unwrap_or_default(),
            assignment: if protocol.is_some() { member.assignment.clone() } else { Bytes::new() },
        });
        let (members, protocol_type) = (members.collect(), self.protocol_type()?.into());
        Some(GroupDescription { state, protocol_type, protocol: protocol.unwrap_or_default(), members })
    }

    /// Begins to delete an empty group. Joins and commits fail retriably until the result is dropped.
    pub(super) fn begin_delete(&self) -> Result<Arc<()>, Error> {
        self.check_not_deleting()?;
        if self.is_empty() { Ok(Arc::clone(&self.deleting)) } else { Err(ErrorCode::NonEmptyGroup.into()) }
    }

    /// Forgets a group whose offsets are deleted. Returns whether it has had members.
    pub(super) fn end_delete(&mut self) -> bool {
        (self.may_have_offsets, self.is_unsaved) = (false, true);
        std::mem::take(&mut self.generation) > 0
    }

    fn check_not_deleting(&self) -> Result<(), Error> {
        if Arc::strong_count(&self.deleting) == 1 { Ok(()) } else { Err(ErrorCode::CoordinatorLoadInProgress.into()) }
    }

    /// Adds a member or updates it, and starts a rebalance. `id` is the request's member id, or a new one if it has none.
    pub(super) fn join(
        &mut self,
        now: Instant,
        (owner, id): (&str, &str),
        request: Join,
        memory: Permit,
    ) -> Result<Awaited<Generation>, Error> {
        self.check_not_deleting()?;
        if !SESSION_TIMEOUTS_MS.contains(&request.session_timeout_ms) {
            return Err(Error::new(
                ErrorCode::InvalidSessionTimeout,
                "session.timeout.ms must be 1 second to 30 minutes",
            ));
        }
        self.forget_unknown(id);
        let (is_new, is_issued) = (request.member.is_empty(), self.issued.get(id).is_some_and(|(to, _)| to == owner));
        let replaced = match self.with_instance(request.instance.as_deref()) {
            predecessor if is_new || is_issued => predecessor.cloned(),
            _ => self.member(owner, id, request.instance.as_deref()).map(|_| Some(id.to_owned()))?,
        };
        let others: Vec<_> =
            self.members.iter().filter(|(id, _)| Some(*id) != replaced.as_ref()).map(|(_, it)| it).collect();
        let is_common =
            |(protocol, _): &(String, Bytes)| others.iter().all(|other| other.subscription(protocol).is_some());
        if request.protocols.len() > PROTOCOLS_MAX
            || !request.protocols.iter().any(is_common)
            || others.iter().any(|other| other.request.protocol_type != request.protocol_type)
        {
            let why =
                "the members of a group have no assignor in common; give them the same partition.assignment.strategy";
            return Err(Error::new(ErrorCode::InconsistentGroupProtocol, why));
        }
        let needs_id = is_new && request.accepts_id && request.instance.is_none();
        if others.len() >= MEMBERS_MAX {
            return Err(Error::new(ErrorCode::GroupMaxSizeReached, format!("a group may have {MEMBERS_MAX} members")));
        }
        // A client that disconnects before it has learned its id would otherwise leave a member behind at each attempt.
        if needs_id {
            if self.issued.len() >= MEMBERS_MAX {
                return Err(ErrorCode::CoordinatorLoadInProgress.into());
            }
            self.issued.insert(id.into(), (owner.into(), now + milliseconds(request.session_timeout_ms)));
            return Err(ErrorCode::MemberIdRequired.into());
        }
        self.issued.remove(id);
        if let Some((old_id, mut old)) = replaced.and_then(|old| self.members.remove_entry(&old)) {
            old.interrupt(if old_id == id { ErrorCode::RebalanceInProgress } else { ErrorCode::FencedInstanceId });
        }
        let (joining, joined) = oneshot::channel();
        let member = Member { joining: Some(joining), ..Member::new(now, owner.into(), request, Some(memory)) };
        self.members.insert(id.into(), member);
        self.rebalance(now);
        Ok(joined)
    }

    /// Returns the sender's assignment once the leader has sent all `assignments`, and they are saved.
    pub(super) fn sync(
        &mut self,
        now: Instant,
        (owner, sender): (&str, &Sender),
        assignments: Vec<(String, Bytes)>,
        memory: Permit,
    ) -> Result<Awaited<Bytes>, Error> {
        self.heartbeat(now, owner, sender)?;
        let phase = self.phase;
        let (member, (syncing, synced)) = (self.member(owner, &sender.member, None)?, oneshot::channel());
        member.interrupt(ErrorCode::RebalanceInProgress);
        member.syncing = Some(syncing);
        if phase == Phase::Stable {
            answer(&mut member.syncing, Ok(member.assignment.clone()));
        } else if phase != Phase::Saving && sender.member == self.leader {
            (self.phase, self.is_unsaved, self.assignments_memory) = (Phase::Saving, true, Some(memory));
            for (id, assignment) in assignments {
                self.members.entry(id).and_modify(|member| member.assignment = assignment);
            }
        }
        Ok(synced)
    }

    pub(super) fn heartbeat(&mut self, now: Instant, owner: &str, sender: &Sender) -> Result<(), Error> {
        self.renew(now, owner, sender)?;
        if matches!(self.phase, Phase::Joining { .. }) { Err(ErrorCode::RebalanceInProgress.into()) } else { Ok(()) }
    }

    /// Checks that the sender may commit offsets. Members commit before they join again, so that is allowed.
    pub(super) fn check_commit(&mut self, now: Instant, owner: &str, sender: &Sender) -> Result<Committing, Error> {
        self.check_not_deleting()?;
        if sender.generation < 0 && self.members.is_empty() {
            self.is_unsaved |= !std::mem::replace(&mut self.may_have_offsets, true);
            return Ok(Committing::default());
        }
        self.renew(now, owner, sender)?;
        if matches!(self.phase, Phase::Syncing { .. } | Phase::Saving) {
            return Err(ErrorCode::RebalanceInProgress.into());
        }
        self.may_have_offsets = true;
        Ok(Arc::clone(self.member(owner, &sender.member, None)?.committing.get_or_insert_default()))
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
        self.issued.retain(|_, (_, expires_at)| now < *expires_at);
        let before = self.members.len();
        self.members.retain(|id, member| {
            if member.committing.is_some() {
                member.renew(now);
                member.committing.take_if(|committing| Arc::strong_count(committing) == 1);
            }
            let is_late = match self.phase {
                Phase::Joining { deadline } => deadline <= now && member.joining.is_none(),
                Phase::Syncing { deadline } => deadline <= now && *id == self.leader,
                Phase::Stable | Phase::Saving => false,
            };
            !is_late && member.expiry().is_none_or(|expiry| now < expiry)
        });
        let is_grace_over = self.grace_end().is_some_and(|end| end <= now);
        self.grace.take_if(|_| is_grace_over);
        if self.members.len() < before || is_grace_over {
            self.rebalance(now);
        }
        let deadline = match self.phase {
            Phase::Joining { deadline } | Phase::Syncing { deadline } => Some(deadline),
            Phase::Stable | Phase::Saving => None,
        };
        self.members.values().filter_map(Member::expiry).chain(self.grace_end().or(deadline)).min()
    }

    /// Returns the end of the grace period, if members wait for it. Their timeouts are assumed for the unknown ones.
    fn grace_end(&self) -> Option<Instant> {
        let grace = self.grace.as_ref()?;
        let timeouts = self.members.values().map(|Member { request, .. }| {
            request.session_timeout_ms.max(if grace.unknown.is_empty() { 0 } else { request.rebalance_timeout_ms })
        });
        Some(grace.since + milliseconds(timeouts.max()?))
    }

    fn forget_unknown(&mut self, id: &str) {
        if let Some(grace) = &mut self.grace {
            grace.unknown.remove(id);
        }
    }

    fn with_instance(&self, instance: Option<&str>) -> Option<&String> {
        let has_it = |member: &Member| instance.is_some() && member.request.instance.as_deref() == instance;
        self.members.iter().find(|(_, member)| has_it(member)).map(|(id, _)| id)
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
            && sender.member.len() == ID_BYTES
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
        let timeout = self.members.values().map(|member| member.request.rebalance_timeout_ms).max();
        let deadline = now + milliseconds(timeout.unwrap_or(0));
        if !matches!(self.phase, Phase::Joining { .. }) {
            (self.phase, self.assignments_memory) = (Phase::Joining { deadline }, None);
            for member in self.members.values_mut() {
                member.assignment = Bytes::new();
                if member.syncing.is_some() {
                    member.interrupt(ErrorCode::RebalanceInProgress);
                    member.renew(now);
                }
            }
        }
        if self.grace_end().is_none() && self.members.values().all(|member| member.joining.is_some()) {
            self.begin_generation(now, deadline);
        }
    }

    fn begin_generation(&mut self, now: Instant, deadline: Instant) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        let Some((leader, _)) = self.members.get_key_value(&self.leader).or(self.members.first_key_value()) else {
            (self.phase, self.is_unsaved) = (Phase::Stable, true);
            return;
        };
        (self.phase, self.leader) = (Phase::Syncing { deadline }, leader.clone());
        let (number, protocol) = (self.generation, self.elect_protocol());
        let describe = |(id, member): (&String, &Member)| {
            (id.clone(), member.request.instance.clone(), member.subscription(&protocol).cloned().unwrap_or_default())
        };
        let mut all: Vec<_> = self.members.iter().map(describe).collect();
        for (id, member) in &mut self.members {
            let members = if *id == self.leader { std::mem::take(&mut all) } else { Vec::new() };
            answer(
                &mut member.joining,
                Ok(Generation { number, protocol: protocol.clone(), leader: self.leader.clone(), members }),
            );
            member.renew(now);
        }
    }

    /// Returns the assignor that most members prefer among those that all support.
    fn elect_protocol(&self) -> String {
        let is_common =
            |protocol: &&String| self.members.values().all(|member| member.subscription(protocol).is_some());
        let mut votes = BTreeMap::<&String, usize>::new();
        for member in self.members.values() {
            let preferred = member.request.protocols.iter().map(|(protocol, _)| protocol).find(is_common);
            preferred.into_iter().for_each(|protocol| *votes.entry(protocol).or_default() += 1);
        }
        votes.into_iter().max_by_key(|(_, count)| *count).map(|(protocol, _)| protocol.clone()).unwrap_or_default()
    }
}

fn answer<T>(waiter: &mut Waiter<T>, result: Result<T, Error>) {
    if let Some(waiter) = waiter.take() {
        let _ = waiter.send(result);
    }
}

fn milliseconds(count: i32) -> Duration {
    Duration::from_millis(count.max(0) as u64)
}

#[cfg(test)]
mod tests;
