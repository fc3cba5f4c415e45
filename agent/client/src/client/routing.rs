//! Chooses the agent that serves a shard's client, and moves its session when the leader changes or fails.

use super::error::ClientError;
use super::health::Health;
use super::pool::{Lane, Link, first_success};
use super::probe_budget::sleep_until_round;
use super::routes::{Route, is_leader};
use super::session::{Session, UNRESPONSIVE_AFTER};
use super::shard_stream::{ShardTarget, list};
use super::{ADDRESSES_MAX, Client, Shared};
use quorate_protocol::topics::{Bind, TopicFilter};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// The interval at which the routes of a topic are refreshed while it is in use.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The interval that applies instead while a new session is not at the leader, as after a failure.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a session in use is checked for missing responses.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// An agent that does not accept a new stream for this long, after its session fell silent, may have failed.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for a request that only improves the route.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long new requests wait for those in flight when a session moves to the leader.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Returns whether the `error` of a read means that records were trimmed. A deleted shard has the same error code.
    #[doc(hidden)]
    pub fn is_trim(&self, error: &ClientError) -> bool {
        error.is_not_found() && self.shared.route().is_none_or(|route| route.routes.deleted.get().is_none())
    }
}

impl Shared {
    /// Returns the agents that the client may use, apart from the holders of a shard.
    pub(super) fn known_links(&self) -> Vec<Arc<Link>> {
        let addrs = self.main().addrs().clone();
        addrs.iter().map(|addr| self.common.pool.link(addr)).collect()
    }

    /// Returns the agents that can serve the shard, best first.
    pub(super) fn candidates(&self, route: &Route) -> Vec<Arc<Link>> {
        let mut links = self.known_links();
        if !self.pinned {
            let topic = route.routes.topic();
            let mut addrs: Vec<_> = topic.shards.iter().flat_map(|shard| &shard.addrs).collect();
            addrs.sort_unstable();
            addrs.dedup();
            for addr in addrs.into_iter().filter(|addr| !addr.ip().is_unspecified()).map(ToString::to_string) {
                if !links.iter().any(|link| link.addr == addr) {
                    links.push(self.common.pool.link(&addr));
                }
            }
        }
        route.sort(&mut links);
        links.truncate(ADDRESSES_MAX);
        links
    }

    pub(super) fn target(&self, route: &Route, link: Arc<Link>) -> ShardTarget {
        let log_id = route.routes.topic().shards[route.index].log_id;
        let bind = Bind { shard: route.number, log_id, relayed_for: None };
        ShardTarget { link, dialler: self.pooled_dialler(), bind, routes: Arc::clone(&route.routes) }
    }

    /// Opens a session for the shard at one agent.
    pub(super) fn bind_at(
        &self,
        route: &Route,
        link: Arc<Link>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Session, ClientError>> + use<> {
        let target = self.target(route, link);
        async move { Ok(Session::of_shard(target.open(Lane::Requests, deadline).await?, target)) }
    }

    /// Replaces a shard's session, which is missing or unusable, with one at the best agent that responds.
    pub(super) async fn rebind(
        self: &Arc<Self>,
        route: &Route,
        slot: &mut Option<Arc<Session>>,
        deadline: Instant,
    ) -> Result<Arc<Session>, ClientError> {
        self.closing.error().or_else(|| route.routes.deleted.get().cloned()).map_or(Ok(()), Err)?;
        let bind = |link, deadline| {
            let binding = self.bind_at(route, link, deadline);
            async move {
                match binding.await {
                    // The shard was deleted, so asking other agents cannot help.
                    Err(error) if error.is_not_found() => Ok(Err(error)),
                    result => result.map(Ok),
                }
            }
        };
        let session = first_success(|| self.candidates(route), bind, deadline).await??;
        // The agent is alive and only slow. A second stream would let new requests overtake those in flight.
        if let Some(old) = slot.as_ref().filter(|old| old.is_open() && !old.is_relayed() && !session.is_relayed())
            && old.connection().welcome().boot_id == session.connection().welcome().boot_id
        {
            old.reset_silence();
            return Ok(Arc::clone(old));
        }
        Ok(self.install(slot, session))
    }

    /// Makes a shard's next request go to another holder, because the agent of `session` may be cut off from the leader.
    /// A new session is kept, so that a shard without a leader is not bound again for each attempt.
    pub(super) async fn on_no_quorum(&self, session: &Arc<Session>) {
        if session.binding().is_some_and(|binding| binding.since.elapsed() >= SEARCH_INTERVAL) {
            self.rotate(session).await;
        }
    }

    /// Starts the task that supervises a shard's session.
    pub(super) fn supervise_route(self: &Arc<Self>, session: &Arc<Session>) {
        let (Some(route), Some(binding)) = (self.route(), session.binding()) else { return };
        let activity = Arc::clone(&binding.activity);
        tokio::spawn(supervise(Arc::downgrade(self), Arc::downgrade(session), activity, route.leader()));
    }

    /// Requests the routes of all shards of the topic, unless that was done within `age_max`.
    pub(super) async fn refresh_routes(&self, route: &Route, age_max: Duration) {
        let mut requested_at = route.routes.requested_at.lock().await;
        if requested_at.elapsed() < age_max {
            return;
        }
        self.common.pool.prune();
        let request = |link: Arc<Link>, deadline| {
            let (dialler, filter) = (self.pooled_dialler(), TopicFilter::Shard(route.number));
            async move { list(&link, &dialler, filter, deadline).await }
        };
        let response = first_success(|| self.candidates(route), request, Instant::now() + LOOKUP_TIMEOUT).await;
        response.into_iter().flat_map(|response| response.topics).for_each(|topic| route.routes.update(topic));
        *requested_at = Instant::now();
    }
}

/// Supervises a shard's session until it ends, and sleeps while it is not used. `leader` is the shard's leader at the
/// start of the session.
async fn supervise(shared: Weak<Shared>, session: Weak<Session>, activity: Arc<Notify>, leader: Option<String>) {
    let (started, mut followed_at) = (Instant::now(), Instant::now());
    let mut following: Option<JoinHandle<()>> = None;
    loop {
        sleep_until_round(CHECK_INTERVAL).await;
        let (Some(shared), Some(session)) = (shared.upgrade(), session.upgrade()) else { return };
        let Some(route) = shared.route().filter(|_| session.is_open()) else { return };
        if session.silence() >= UNRESPONSIVE_AFTER && has_failed(&shared, route, &session, leader.as_deref()).await {
            session.abandon("the agent stopped responding, and another one leads the shard");
            if let Some(health) = session.health.get() {
                health.send_replace(Health::Replaced);
            }
            return;
        }
        if has_readers(&session) && !session.is_relayed() {
            move_readers_if_silent(&shared, route, &session).await;
        }
        if followed_at.elapsed() >= SEARCH_INTERVAL && following.as_ref().is_none_or(JoinHandle::is_finished) {
            let is_at_leader = is_at(&session, route.leader().as_deref());
            let is_searching = started.elapsed() < REFRESH_INTERVAL && !is_at_leader;
            let age_max = if is_searching { SEARCH_INTERVAL } else { REFRESH_INTERVAL };
            // This runs in a task of its own, because connecting to an unreachable leader must not delay the checks.
            if !is_at_leader || route.routes.requested_at.try_lock().is_ok_and(|at| at.elapsed() >= age_max) {
                following = Some(tokio::spawn(follow_leader(Arc::clone(&shared), Arc::clone(&session), age_max)));
            }
            followed_at = Instant::now();
        }
        let is_idle = !session.awaits_response() && !has_readers(&session);
        drop((shared, session));
        if is_idle {
            activity.notified().await;
        }
    }
}

/// Returns whether a tail waits for new records from the session's agent.
fn has_readers(session: &Session) -> bool {
    session.health.get().is_some_and(|health| health.receiver_count() > 0 && *health.borrow() != Health::Replaced)
}

/// Moves the tails of `session` to another agent if its own has stopped responding. Waiting tails send no requests, so
/// the agent is probed, once for all shards.
async fn move_readers_if_silent(shared: &Arc<Shared>, route: &Route, session: &Arc<Session>) {
    let Some((binding, health)) = session.binding().zip(session.health.get()) else { return };
    let link = &binding.target.link;
    let bind = |link, deadline| shared.bind_at(route, link, deadline);
    if !link.was_tried_within(PROBE_TIMEOUT) {
        drop(link.attempt(bind));
    }
    if link.silence() < PROBE_TIMEOUT {
        return;
    }
    let others = || shared.candidates(route).into_iter().filter(|other| !other.is_suspect()).collect();
    let Ok(new) = first_success(others, bind, Instant::now() + PROBE_TIMEOUT).await else { return };
    let mut slot = shared.session.lock().await;
    if slot.as_ref().is_none_or(|current| Arc::ptr_eq(current, session)) {
        shared.install(&mut slot, new);
    }
    health.send_replace(Health::Replaced);
}

fn is_at(session: &Session, agent: Option<&str>) -> bool {
    !session.is_relayed() && agent == Some(&session.connection().welcome().name)
}

/// Returns whether the requests of a silent session should fail before the connection's idle timeout.
///
/// That makes the outcome of appends unknown, so silence is not enough: the shard must have a leader elsewhere. If that
/// is still `old_leader`, no election confirms the failure, and the agent gets more time.
async fn has_failed(shared: &Arc<Shared>, route: &Route, session: &Arc<Session>, old_leader: Option<&str>) -> bool {
    let Some(link) = session.binding().map(|binding| &binding.target.link) else { return false };
    let is_silent = || match session.is_relayed() {
        // A probe says nothing about the holder at the other end of a relay.
        true => session.silence() >= UNRESPONSIVE_AFTER + PROBE_TIMEOUT,
        false => session.silence() >= UNRESPONSIVE_AFTER && link.silence() >= PROBE_TIMEOUT,
    };
    if !session.is_relayed() && !is_silent() {
        let probe = link.attempt(|link, deadline| shared.bind_at(route, link, deadline));
        if timeout(PROBE_TIMEOUT, probe).await.is_ok_and(|bound| bound.is_ok()) {
            session.reset_silence();
        }
    }
    if !is_silent() {
        return false;
    }
    let Ok(other) = shared.session(Instant::now() + LOOKUP_TIMEOUT).await else { return false };
    let Ok(status) = other.status(Instant::now() + PROBE_TIMEOUT).await else { return false };
    let leader = status.leader.as_deref();
    let is_confirmed = leader != old_leader || !session.is_relayed() && link.silence() >= 2 * PROBE_TIMEOUT;
    leader.is_some() && is_confirmed && !is_at(session, leader) && is_silent()
}

/// Refreshes the routes if they are older than `age_max`, and replaces `session` with one at the leader if possible.
async fn follow_leader(shared: Arc<Shared>, session: Arc<Session>, age_max: Duration) {
    let Some(route) = shared.route() else { return };
    let is_current = |slot: &Option<Arc<Session>>| slot.as_ref().is_some_and(|current| Arc::ptr_eq(current, &session));
    if !is_current(&*shared.session.lock().await) {
        return;
    }
    shared.refresh_routes(route, age_max).await;
    let topic = route.routes.topic();
    let shard = &topic.shards[route.index];
    if shard.leader.is_none() || is_at(&session, shard.leader.as_deref()) {
        return;
    }
    let mut candidates = shared.candidates(route).into_iter();
    let Some(link) = candidates.find(|link| is_leader(shard, link) && !link.is_backing_off()) else { return };
    let Ok(new) = link.attempt(|link, deadline| shared.bind_at(route, link, deadline)).await else { return };
    // The routes may be stale, and name a leader that has stepped down.
    let status = new.status(Instant::now() + LOOKUP_TIMEOUT).await;
    if !status.is_ok_and(|status| is_at(&new, status.leader.as_deref())) {
        return;
    }
    // New requests queue for this lock in order, so they cannot overtake those that the old agent still forwards.
    let mut slot = shared.session.lock().await;
    if is_current(&slot) {
        let deadline = Instant::now() + DRAIN_TIMEOUT.min(shared.timeout / 4);
        // A silent agent may be dead, and waiting for it would delay the failover.
        while session.awaits_response() && session.is_usable() && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
        shared.install(&mut slot, new);
    }
}
