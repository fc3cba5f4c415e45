//! Moves readers and slow requests away from an agent that is connected but receives no new entries.
//!
//! A waiting reader cannot tell an idle log from an agent that has no leader, has a full disk or lacks the replicated
//! state. The client therefore probes the agent with a read barrier, a request that only an up-to-date agent responds
//! to. All readers of a session share one probe, and `probe_budget` spares most shards of an agent theirs.
//!
//! Readers move only after another agent has responded to a barrier. If the whole cluster has no quorum, moving would
//! gain nothing. It could even end a tail that would otherwise have survived the outage.

use super::connect::connect_any;
use super::connection::FrameStream;
use super::error::ClientError;
use super::health::Health;
use super::pool::{Lane, StreamSlot};
use super::probe_budget::{PROBE_INTERVAL, Turn, sleep_until_round};
use super::session::{CallError, Session};
use super::{Client, Shared, error_from_failure};
use quorate_protocol::api::{RequestKind, ResponseKind};
use quorate_protocol::limits::printable;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::NodeId;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The interval while the only agent is stalled. New readers may fail until a probe has noticed its recovery.
const STALLED_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// An agent counts as stalled if it does not confirm that it is up to date (by responding to a read barrier) within
/// this time. The time is long enough for several elections.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of other agents that are tried after each failed probe. It bounds the number of handshakes while
/// the cluster has no quorum.
const CANDIDATES_MAX: usize = 4;
/// How long after its first subscriber an agent is asked whether it has a leader. That is quicker than a probe, so a
/// short-lived client finds the majority within a short timeout.
const LEADER_CHECK_AFTER: Duration = Duration::from_millis(200);

impl Client {
    /// Subscribes to the health of the session's agent. The agent is probed only while there are subscribers.
    pub(super) fn health_of(&self, session: &Arc<Session>) -> watch::Receiver<Health> {
        let start = || {
            tokio::spawn(supervise(Arc::downgrade(&self.shared), Arc::downgrade(session)));
            watch::Sender::default()
        };
        let health = session.health.get_or_init(start).subscribe();
        if let Some(binding) = session.binding() {
            binding.activity.notify_one();
        }
        health
    }

    /// Leaves an agent that has no leader, if the client was given several addresses. It precedes requests that such an
    /// agent would answer at once from its own, outdated state.
    #[doc(hidden)]
    pub async fn prefer_majority(&self) -> Result<(), ClientError> {
        if self.shared.main().configured_addrs.len() > 1 {
            let session = self.session(Instant::now() + self.timeout).await?;
            replace_if_leaderless(&self.shared, &session, &mut 0).await;
        }
        Ok(())
    }

    /// Awaits `call`, a request in `session`. If it takes longer than `slow_after`, the agent is probed, and the call is
    /// abandoned once another agent has replaced it.
    pub(super) async fn unless_replaced(
        &self,
        session: &Arc<Session>,
        slow_after: Duration,
        call: impl Future<Output = Result<Response, CallError>>,
    ) -> Result<Response, CallError> {
        let moved = async {
            sleep(slow_after).await;
            let mut health = self.shared.has_alternatives().then(|| self.health_of(session));
            replaced(health.as_mut()).await;
        };
        tokio::select! {
            biased;
            result = call => result,
            () = moved => Err(CallError::Sent("the agent has no leader, or is behind".into())),
        }
    }
}

/// Resolves when the client has replaced the session that `health` belongs to.
pub(super) async fn replaced(health: Option<&mut watch::Receiver<Health>>) {
    if let Some(health) = health
        && health.wait_for(|health| *health == Health::Replaced).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

/// Probes the agent of a session until the session ends or is replaced.
async fn supervise(shared: Weak<Shared>, session: Weak<Session>) {
    let (mut probe, mut tried) = (Probe::default(), 0);
    sleep(LEADER_CHECK_AFTER).await;
    if let (Some(shared), Some(session)) = (shared.upgrade(), session.upgrade())
        && let Some(health) = session.health.get().filter(|health| health.receiver_count() > 0)
        && replace_if_leaderless(&shared, &session, &mut tried).await
    {
        health.send_replace(Health::Replaced);
        return;
    }
    let (mut pause, mut probed_at) = (PROBE_INTERVAL, Instant::now());
    loop {
        sleep_until_round(std::mem::replace(&mut pause, PROBE_INTERVAL)).await;
        let (Some(shared), Some(session)) = (shared.upgrade(), session.upgrade()) else { return };
        let Some(health) = session.health.get() else { return };
        if !session.connection().is_open() || *health.borrow() == Health::Replaced {
            return;
        }
        if health.receiver_count() == 0 {
            probe = Probe::default();
            health.send_replace(Health::Current);
            continue;
        }
        // A slow request needs its own probe, and a relay says nothing about the other holders.
        let is_waiting = *health.borrow() == Health::Current && !session.awaits_response() && !session.is_relayed();
        let link = session.binding().filter(|_| is_waiting).map(|binding| &binding.target.link);
        let turn = link.map_or(Turn::Alone, |link| link.probes().turn(probed_at, Instant::now()));
        if turn == Turn::Skip {
            continue;
        }
        probed_at = Instant::now();
        let Err(why) = probe.check(&session).await else {
            link.into_iter().filter(|_| turn == Turn::Sample).for_each(|link| link.probes().confirm());
            update(health, Health::Current);
            continue;
        };
        if let Some((addr, other)) = find_up_to_date_agent(&shared, &session, &mut tried).await {
            shared.adopt(&addr, other).await;
            health.send_replace(Health::Replaced);
            return;
        }
        update(health, Health::Stalled(why));
        if !shared.has_alternatives() {
            pause = STALLED_PROBE_INTERVAL;
        }
    }
}

/// Moves the client to an up-to-date agent if that of `session` has no leader. Returns whether it has moved.
async fn replace_if_leaderless(shared: &Arc<Shared>, session: &Session, tried: &mut usize) -> bool {
    if shared.has_alternatives()
        && session.status(Instant::now() + PROBE_TIMEOUT).await.is_ok_and(|status| status.leader.is_none())
        && let Some((addr, other)) = find_up_to_date_agent(shared, session, tried).await
    {
        shared.adopt(&addr, other).await;
        return true;
    }
    false
}

/// Publishes the result of a probe, unless the session was replaced in the meantime.
fn update(health: &watch::Sender<Health>, probed: Health) {
    // An unchanged result must not wake the readers, of which there may be thousands.
    health.send_if_modified(|health| {
        let is_changed = *health != Health::Replaced && *health != probed;
        if is_changed {
            *health = probed;
        }
        is_changed
    });
}

/// Checks whether an agent is up to date by sending it read barriers, which only an up-to-date agent answers. The
/// barriers use a dedicated stream. On the shared stream, an unanswered barrier would make the session look dead to
/// other requests.
#[derive(Default)]
struct Probe {
    /// The probe's stream, and whether a read barrier on it is still unanswered. Only one barrier is sent at a time,
    /// because an agent may hold each one for up to a minute.
    stream: Option<((FrameStream, StreamSlot), bool)>,
}

impl Probe {
    async fn check(&mut self, session: &Session) -> Result<(), ClientError> {
        let Ok(response) = timeout(PROBE_TIMEOUT, self.barrier(session)).await else {
            let name = printable(&session.connection().welcome().name);
            let why = format!("{name} does not confirm that it is up to date: it has no leader, or is behind");
            return Err(ClientError::TimedOut { why });
        };
        match response {
            Some(Response::Answer(ResponseKind::Readable { .. })) => Ok(()),
            Some(Response::Failed(failure)) => Err(error_from_failure(failure)),
            _ => {
                self.stream = None;
                Err(ClientError::Unreachable { why: "the agent ended the stream".into() })
            }
        }
    }

    async fn barrier(&mut self, session: &Session) -> Option<Response> {
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let ((stream, _), is_pending) = match &mut self.stream {
            Some(stream) => stream,
            empty => empty.insert((session.open_stream(Lane::Requests, deadline).await.ok()?, false)),
        };
        if !std::mem::replace(is_pending, true) {
            stream.send(Request::Ask(RequestKind::Barrier).encode(0)).await.ok()?;
        }
        let frame = stream.recv().await.ok()??;
        *is_pending = false;
        Response::decode(frame).ok().map(|(_, response)| response)
    }
}

/// Connects to an up-to-date agent other than the `stalled` one. `tried` is a cursor into the known addresses, so that
/// each call tries different candidates.
async fn find_up_to_date_agent(
    shared: &Arc<Shared>,
    stalled: &Session,
    tried: &mut usize,
) -> Option<(String, Session)> {
    if !shared.has_alternatives() {
        return None;
    }
    let (remote, node) = (stalled.connection().remote().to_string(), stalled.connection().welcome().node);
    let mut others: Vec<String> = match shared.route() {
        Some(route) => shared.candidates(route).iter().map(|link| link.addr.clone()).collect(),
        None => shared.addrs().clone(),
    };
    // An agent that relays may choose another holder for a new stream.
    let node = (!stalled.is_relayed()).then_some(node);
    others.retain(|addr| *addr != remote || node.is_none());
    if shared.route().is_none() {
        others.sort_unstable();
    }
    let skip = tried.checked_rem(others.len())?;
    *tried = skip + CANDIDATES_MAX;
    others.rotate_left(skip);
    let mut attempts = JoinSet::new();
    for addr in others.into_iter().take(CANDIDATES_MAX) {
        attempts.spawn(connect_if_up_to_date(Arc::clone(shared), addr, node));
    }
    while let Some(attempt) = attempts.join_next().await {
        if let Ok(Some(found)) = attempt {
            return Some(found);
        }
    }
    None
}

async fn connect_if_up_to_date(
    shared: Arc<Shared>,
    addr: String,
    stalled: Option<NodeId>,
) -> Option<(String, Session)> {
    let deadline = Instant::now() + 2 * PROBE_TIMEOUT;
    let session = match shared.route() {
        Some(route) => shared.bind_at(route, shared.common.pool.link(&addr), deadline).await.ok()?,
        None => {
            let (_, connection) = connect_any(&shared.dialler(), std::slice::from_ref(&addr), deadline).await.ok()?;
            Session::start(connection).await.ok()?
        }
    };
    if Some(session.connection().welcome().node) == stalled {
        return None;
    }
    // Check that the agent knows a leader before sending the read barrier. An agent without a leader would keep the
    // barrier pending long after this attempt has ended.
    session.status(deadline).await.ok()?.leader?;
    let answer = session.call(|id| Request::Ask(RequestKind::Barrier).encode(id), deadline).await;
    matches!(answer, Ok(Response::Answer(ResponseKind::Readable { .. }))).then_some((addr, session))
}
