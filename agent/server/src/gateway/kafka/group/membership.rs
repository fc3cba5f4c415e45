//! The members, generations and assignments of one consumer group: Kafka's classic rebalance protocol, without I/O or a
//! clock.
//!
//! A rebalance has two phases. All members join; then the leader among them sends the assignments, which the others wait
//! for. The coordinator reads neither subscriptions nor assignments.

use crate::gateway::kafka::codec::request::{Join, Sender};
use crate::gateway::kafka::codec::response::Generation;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::quota::Permit;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The maximum number of members. As many ids may be issued to clients that have not joined yet.
const MEMBERS_MAX: usize = 256;
/// The maximum number of assignors that a member supports. Clients have at most four.
const PROTOCOLS_MAX: usize = 16;
const SESSION_TIMEOUTS_MS: RangeInclusive<i32> = 1_000..=30 * 60_000;

/// The response to a request that may have to wait. Dropping the sender means that the agent no longer coordinates.
pub(super) type Awaited<T> = oneshot::Receiver<Result<T, Error>>;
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
    _subscription_memory: Permit,
}

impl Member {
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
}

impl Membership {
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Adds a member or updates it, and starts a rebalance. `id` is the request's member id, or a new one if it has none.
    pub(super) fn join(
        &mut self,
        now: Instant,
        (owner, id): (&str, &str),
        request: Join,
        memory: Permit,
    ) -> Result<Awaited<Generation>, Error> {
        if !SESSION_TIMEOUTS_MS.contains(&request.session_timeout_ms) {
            return Err(Error::new(
                ErrorCode::InvalidSessionTimeout,
                "session.timeout.ms must be 1 second to 30 minutes",
            ));
        }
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
        let member = Member {
            owner: owner.into(),
            request,
            expires_at: now,
            joining: Some(joining),
            syncing: None,
            assignment: Bytes::new(),
            _subscription_memory: memory,
        };
        self.members.insert(id.into(), member);
        self.rebalance(now);
        Ok(joined)
    }

    /// Returns the sender's assignment once the leader has sent all `assignments`.
    pub(super) fn sync(
        &mut self,
        now: Instant,
        (owner, sender): (&str, &Sender),
        assignments: Vec<(String, Bytes)>,
        memory: Permit,
    ) -> Result<Awaited<Bytes>, Error> {
        self.heartbeat(now, owner, sender)?;
        let (member, (syncing, synced)) = (self.member(owner, &sender.member, None)?, oneshot::channel());
        member.interrupt(ErrorCode::RebalanceInProgress);
        member.syncing = Some(syncing);
        if self.phase != Phase::Stable && sender.member == self.leader {
            (self.phase, self.assignments_memory) = (Phase::Stable, Some(memory));
            for (id, assignment) in assignments {
                self.members.entry(id).and_modify(|member| member.assignment = assignment);
            }
        }
        if self.phase == Phase::Stable {
            for member in self.members.values_mut().filter(|member| member.syncing.is_some()) {
                answer(&mut member.syncing, Ok(member.assignment.clone()));
                member.renew(now);
            }
        }
        Ok(synced)
    }

    pub(super) fn heartbeat(&mut self, now: Instant, owner: &str, sender: &Sender) -> Result<(), Error> {
        self.renew(now, owner, sender)?;
        if matches!(self.phase, Phase::Joining { .. }) { Err(ErrorCode::RebalanceInProgress.into()) } else { Ok(()) }
    }

    /// Checks that the sender may commit offsets. Members commit before they join again, so that is allowed.
    pub(super) fn check_commit(&mut self, now: Instant, owner: &str, sender: &Sender) -> Result<(), Error> {
        if sender.generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        self.renew(now, owner, sender)?;
        if matches!(self.phase, Phase::Syncing { .. }) { Err(ErrorCode::RebalanceInProgress.into()) } else { Ok(()) }
    }

    pub(super) fn leave(&mut self, now: Instant, owner: &str, id: &str) -> Result<(), Error> {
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
            let is_late = match self.phase {
                Phase::Joining { deadline } => deadline <= now && member.joining.is_none(),
                Phase::Syncing { deadline } => deadline <= now && *id == self.leader,
                Phase::Stable => false,
            };
            !is_late && member.expiry().is_none_or(|expiry| now < expiry)
        });
        if self.members.len() < before {
            self.rebalance(now);
        }
        let deadline = match self.phase {
            Phase::Joining { deadline } | Phase::Syncing { deadline } => Some(deadline),
            Phase::Stable => None,
        };
        self.members.values().filter_map(Member::expiry).chain(deadline).min()
    }

    fn with_instance(&self, instance: Option<&str>) -> Option<&String> {
        let has_it = |member: &Member| instance.is_some() && member.request.instance.as_deref() == instance;
        self.members.iter().find(|(_, member)| has_it(member)).map(|(id, _)| id)
    }

    /// Returns the member `id`, unless it is another caller's or was replaced.
    fn member(&mut self, owner: &str, id: &str, instance: Option<&str>) -> Result<&mut Member, Error> {
        if self.with_instance(instance).is_some_and(|current| current != id) {
            return Err(ErrorCode::FencedInstanceId.into());
        }
        self.members.get_mut(id).filter(|member| member.owner == owner).ok_or(ErrorCode::UnknownMemberId.into())
    }

    /// Renews the session of a member of the current generation.
    fn renew(&mut self, now: Instant, owner: &str, sender: &Sender) -> Result<(), Error> {
        let generation = self.generation;
        let member = self.member(owner, &sender.member, sender.instance.as_deref())?;
        if sender.generation != generation {
            return Err(ErrorCode::IllegalGeneration.into());
        }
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
        if self.members.values().all(|member| member.joining.is_some()) {
            self.begin_generation(now, deadline);
        }
    }

    fn begin_generation(&mut self, now: Instant, deadline: Instant) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        let Some((leader, _)) = self.members.get_key_value(&self.leader).or(self.members.first_key_value()) else {
            self.phase = Phase::Stable;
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
            *votes.entry(preferred.expect("a member without a common assignor is refused")).or_default() += 1;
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
