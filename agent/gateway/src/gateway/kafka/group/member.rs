//! One member of a consumer group: its session, and the requests that it waits for.

use super::activity::{Activity, ActivityGuard};
use super::shares::Charge;
use super::store::StoredMember;
use crate::gateway::kafka::codec::admin::MemberDescription;
use crate::gateway::kafka::codec::request::{Join, subscribed_topics};
use crate::gateway::kafka::codec::response::Generation;
use crate::gateway::kafka::error::{Error, ErrorCode};
use crate::gateway::quota::Permit;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The protocol type of consumers, and of a group without members.
pub(super) const CONSUMER: &str = "consumer";

/// The response to a request that may have to wait. Dropping the sender means that the agent no longer coordinates.
pub(super) type Awaited<T> = oneshot::Receiver<Result<T, Error>>;

/// The memory of a subscription or of assignments, within the caller's quota and its team's share.
pub(super) type Memory = (Permit, Charge);

/// A request that may be waiting for its response.
pub(super) struct Waiter<T>(Option<oneshot::Sender<Result<T, Error>>>);

impl<T> Waiter<T> {
    /// Makes a request wait.
    pub(super) fn wait(&mut self) -> Awaited<T> {
        assert!(!self.is_waiting(), "an earlier request would be told that the coordinator has changed");
        let (sender, receiver) = oneshot::channel();
        self.0 = Some(sender);
        receiver
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.0.is_some()
    }

    /// Answers the request, if one waits.
    pub(super) fn answer(&mut self, result: Result<T, Error>) {
        if let Some(sender) = self.0.take() {
            // The client may have disconnected.
            let _ = sender.send(result);
        }
    }
}

pub(super) struct Member {
    /// The name of the caller that has joined. No other may use the member's id.
    pub(super) owner: String,
    /// Its last JoinGroup request.
    pub(super) request: Join,
    pub(super) join: Waiter<Generation>,
    pub(super) sync: Waiter<Bytes>,
    pub(super) assignment: Bytes,
    /// Whether this coordinator has had a request of the member.
    pub(super) has_appeared: bool,
    /// Whether it has replaced an earlier process without a rebalance, and that is not stored yet.
    pub(super) awaits_save: bool,
    /// The end of its session.
    expires_at: Instant,
    /// Its commits, until [`renew_during_commits`](Self::renew_during_commits) has seen them end.
    commits: Option<Activity>,
    /// A restored member has none, and is bounded by the limit on keys.
    _subscription_memory: Option<Memory>,
}

impl Member {
    /// Returns a member that has just sent `request`.
    pub(super) fn joined(now: Instant, owner: &str, request: Join, memory: Memory) -> Self {
        Self { has_appeared: true, _subscription_memory: Some(memory), ..Self::new(now, owner.into(), request) }
    }

    /// Returns a member of an earlier coordinator, with a new session.
    pub(super) fn restored(now: Instant, stored: StoredMember) -> Self {
        let (client_id, client_host) = stored.client;
        let request = Join {
            client_id,
            client_host,
            member: stored.id,
            instance: stored.instance,
            accepts_id: false,
            session_timeout_ms: stored.session_timeout_ms,
            rebalance_timeout_ms: stored.rebalance_timeout_ms,
            protocol_type: stored.protocol_type,
            protocols: stored.protocols.into_iter().map(|name| (name, stored.subscription.clone())).collect(),
        };
        Self { assignment: stored.assignment, ..Self::new(now, stored.owner, request) }
    }

    fn new(now: Instant, owner: String, request: Join) -> Self {
        Self {
            owner,
            expires_at: now + milliseconds(request.session_timeout_ms),
            request,
            join: Waiter(None),
            sync: Waiter(None),
            assignment: Bytes::new(),
            has_appeared: false,
            awaits_save: false,
            commits: None,
            _subscription_memory: None,
        }
    }

    pub(super) fn to_stored(&self, id: &str, protocol: &str) -> StoredMember {
        let request = &self.request;
        StoredMember {
            id: id.into(),
            owner: self.owner.clone(),
            instance: request.instance.clone(),
            client: (request.client_id.clone(), request.client_host.clone()),
            session_timeout_ms: request.session_timeout_ms,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            protocol_type: request.protocol_type.clone(),
            protocols: self.protocols().map(str::to_owned).collect(),
            assignment: self.assignment.clone(),
            subscription: self.subscription(protocol).cloned().unwrap_or_default(),
        }
    }

    /// Describes the member. It has a subscription and an assignment only if the group has settled on a `protocol`.
    pub(super) fn describe(&self, id: &str, protocol: Option<&str>) -> MemberDescription {
        MemberDescription {
            id: id.into(),
            instance: self.request.instance.clone(),
            client_id: self.request.client_id.clone(),
            client_host: self.request.client_host.clone(),
            subscription: protocol.and_then(|name| self.subscription(name)).cloned().unwrap_or_default(),
            assignment: if protocol.is_some() { self.assignment.clone() } else { Bytes::new() },
        }
    }

    pub(super) fn session_timeout(&self) -> Duration {
        milliseconds(self.request.session_timeout_ms)
    }

    pub(super) fn rebalance_timeout(&self) -> Duration {
        milliseconds(self.request.rebalance_timeout_ms)
    }

    pub(super) fn renew(&mut self, now: Instant) {
        self.expires_at = now + self.session_timeout();
    }

    /// Returns the end of the session. There is none while the member waits, because it sends no heartbeats then.
    pub(super) fn expiry(&self) -> Option<Instant> {
        let is_waiting = self.join.is_waiting() || self.sync.is_waiting();
        (!is_waiting).then_some(self.expires_at)
    }

    /// Keeps the session alive until the guard is dropped, because heartbeats wait behind a commit on its connection.
    pub(super) fn begin_commit(&mut self) -> ActivityGuard {
        self.commits.get_or_insert_default().begin()
    }

    /// Renews the session while a commit runs, and once more after the last has ended.
    pub(super) fn renew_during_commits(&mut self, now: Instant) {
        if self.commits.is_some() {
            self.renew(now);
            self.commits.take_if(|commits| !commits.is_running());
        }
    }

    /// Returns the assignors that the member supports, the preferred one first.
    pub(super) fn protocols(&self) -> impl Iterator<Item = &str> {
        self.request.protocols.iter().map(|(name, _)| name.as_str())
    }

    pub(super) fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        self.request.protocols.iter().find(|(name, _)| name == protocol).map(|(_, subscription)| subscription)
    }

    /// Returns the topics that the member reads, unless it is no consumer or they are unknown.
    pub(super) fn topics(&self) -> Option<BTreeSet<String>> {
        let (_, subscription) = self.request.protocols.first().filter(|_| self.request.protocol_type == CONSUMER)?;
        subscribed_topics(subscription).ok()
    }

    /// Returns whether the assignment of `earlier` suits this member. After a restart, a consumer's subscription no longer
    /// lists the partitions that it owns, so only the topics count.
    pub(super) fn subscribes_like(&self, earlier: &Self) -> bool {
        let has_same_topics = || self.topics().is_some_and(|topics| Some(topics) == earlier.topics());
        self.request.protocol_type == earlier.request.protocol_type
            && self.protocols().eq(earlier.protocols())
            && (self.request.protocols == earlier.request.protocols || has_same_topics())
    }

    pub(super) fn supports(&self, protocol: &str) -> bool {
        self.subscription(protocol).is_some()
    }

    /// Answers a waiting SyncGroup with the assignment.
    pub(super) fn send_assignment(&mut self) {
        self.sync.answer(Ok(self.assignment.clone()));
    }

    /// Answers the requests that the member waits for with `code`.
    pub(super) fn interrupt(&mut self, code: ErrorCode) {
        self.join.answer(Err(code.into()));
        self.sync.answer(Err(code.into()));
    }
}

/// Converts a timeout of a request. A negative one counts as zero.
pub(super) fn milliseconds(count: i32) -> Duration {
    Duration::from_millis(count.max(0) as u64)
}
