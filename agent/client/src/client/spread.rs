//! Spreads tails over the followers and learners that are caught up.
//!
//! Each tail has an order of preference: the followers and learners in an order of its own, then the leader, then the
//! client's agent. It reads from the first that responds to a read barrier, so it starts with every record that any
//! agent has reported. While it waits for records, it repeats that choice periodically, and moves if the result differs.

use super::connect::connect_any;
use super::error::ClientError;
use super::health::Health;
use super::nonce::new_nonce;
use super::replicas::{Replica, ReplicaList, ReplicaState};
use super::session::{Expectation, Session};
use super::{Client, Shared};
use quorate_protocol::api::{Member, RequestKind, ResponseKind};
use quorate_protocol::limits::printable;
use quorate_protocol::wire::rpc::{Request, Response};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

/// The interval at which a waiting tail repeats its choice.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for connecting, and for each request. An agent that needs longer for a read barrier is not caught up.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the list of replicas and a failed check remain valid. It bounds the requests to the leader, and the delay
/// that an unreachable agent causes.
const CACHE_TIME: Duration = Duration::from_secs(5);
/// How long a tail avoids an agent that has failed to serve it. Such an agent may still pass the checks.
const AVOID_FOR: Duration = Duration::from_secs(10);
/// The delay after which a new tail also checks its next follower.
const STAGGER: Duration = Duration::from_millis(200);

impl Client {
    /// Returns a client whose tails read from the followers and learners that are caught up, so that the leader is left
    /// with the writes. This includes the tails of its consumers, worker groups, key watches, views and state machines,
    /// and those of the topics and shards that it opens.
    ///
    /// The client discovers the other agents by itself, unless it is [`pinned`](super::ConnectOptions::pinned). A tail
    /// moves when its agent fails, falls behind or becomes the leader, and reads from the leader while no other agent
    /// qualifies. Records arrive slightly later than from the leader. All other requests use the connection that the
    /// new client shares with this one.
    #[must_use]
    pub fn spread_reads(&self) -> Self {
        Self { spreads_reads: true, ..self.clone() }
    }
}

/// An agent that is caught up, and the session with it.
type Choice = (Arc<Replica>, Arc<Session>);

/// A tail's order of preference.
#[derive(Clone)]
struct Preference {
    client: Client,
    turn: usize,
    avoided: Vec<(SocketAddr, Instant)>,
}

/// Selects the agent that serves one tail.
pub(super) struct AgentSelector {
    preference: Preference,
    /// Runs in a task, so that it completes even if the caller keeps dropping the tail's future.
    choosing: Option<JoinHandle<Option<Choice>>>,
    current: Option<Choice>,
    /// Receives the agent to which the tail should move.
    successor: Option<oneshot::Receiver<Choice>>,
}

impl AgentSelector {
    pub(super) fn new(client: &Client, follows: bool) -> Self {
        let replicas = &client.shared.replicas;
        let first = replicas.first_turn.get_or_init(|| new_nonce().unwrap_or(0) as usize);
        let turn = first.wrapping_add(replicas.turns[usize::from(follows)].fetch_add(1, Ordering::Relaxed));
        let preference = Preference { client: client.clone(), turn, avoided: Vec::new() };
        Self { preference, choosing: None, current: None, successor: None }
    }

    /// Returns the session at which the tail should be opened. That is `connected`, the client's own, if no agent
    /// qualifies within half of the remaining time. Cancel safe.
    pub(super) async fn session(&mut self, connected: Arc<Session>, deadline: Instant) -> Arc<Session> {
        if let Some((_, session)) = &self.current {
            return Arc::clone(session);
        }
        let limit = deadline.saturating_duration_since(Instant::now()) / 2;
        let choosing = self.choosing.get_or_insert_with(|| {
            let choose = tokio::time::timeout(limit, self.preference.clone().first_to_respond());
            tokio::spawn(async { choose.await.ok().flatten() })
        });
        let chosen = choosing.await.ok().flatten();
        self.choosing = None;
        let fallback = (Arc::clone(&self.preference.client.shared.replicas.connected), connected);
        Arc::clone(&self.current.insert(chosen.unwrap_or(fallback)).1)
    }

    /// Repeats the choice for as long as the result has a receiver, and reports whether the tail should leave `session`.
    pub(super) fn supervise(&mut self, session: &Arc<Session>) -> watch::Receiver<Health> {
        let ((health, receiver), (successor_tx, successor)) = (watch::channel(Health::Current), oneshot::channel());
        let (preference, session) = (self.preference.clone(), Arc::clone(session));
        self.successor = Some(successor);
        tokio::spawn(async move {
            tokio::select! {
                () = health.closed() => {}
                choice = preference.other_than(&session, &health) => {
                    drop(successor_tx.send(choice));
                    health.send_replace(Health::Replaced);
                }
            }
        });
        receiver
    }

    /// Records that the tail has left its agent. Unless it moves to a successor, that agent has failed to serve it.
    pub(super) fn disconnected(&mut self) {
        let successor = self.successor.take().and_then(|mut successor| successor.try_recv().ok());
        let left = std::mem::replace(&mut self.current, successor).and_then(|(replica, _)| replica.addr);
        self.preference.avoided.retain(|(_, since)| since.elapsed() < AVOID_FOR);
        self.preference.avoided.extend(left.filter(|_| self.current.is_none()).map(|addr| (addr, Instant::now())));
    }
}

impl Preference {
    /// Returns the followers and learners, best first, and the leader.
    async fn candidates(&self) -> (Vec<Arc<Replica>>, Option<Arc<Replica>>) {
        let mut list = self.client.shared.replicas.list.lock().await;
        list.refresh(&self.client.shared).await;
        let is_allowed = |replica: &Arc<Replica>| {
            !self.avoided.iter().any(|(addr, since)| replica.addr == Some(*addr) && since.elapsed() < AVOID_FOR)
        };
        let followers = permutation(list.followers.clone(), self.turn).into_iter().filter(is_allowed).collect();
        // Without followers, the client's agent is the leader or relays to it.
        (followers, list.leader.clone().filter(|leader| is_allowed(leader) && !list.followers.is_empty()))
    }

    /// Checks the followers in order, with staggered concurrent attempts, and the leader once all of them have failed.
    async fn first_to_respond(self) -> Option<Choice> {
        let since = Instant::now();
        let (followers, leader) = self.candidates().await;
        let (results_tx, mut results) = mpsc::unbounded_channel();
        for follower in followers {
            let (shared, results_tx) = (Arc::clone(&self.client.shared), results_tx.clone());
            // The check is completed in any case, so that later tails skip an agent that is unreachable.
            tokio::spawn(async move { drop(results_tx.send(follower.check(&shared, since).await)) });
            if let Ok(Some(Ok(choice))) = timeout_at(Instant::now() + STAGGER, results.recv()).await {
                return Some(choice);
            }
        }
        drop(results_tx);
        while let Some(result) = results.recv().await {
            if let Ok(choice) = result {
                return Some(choice);
            }
        }
        leader?.check(&self.client.shared, since).await.ok()
    }

    /// Waits until the best agent that is caught up is not that of `current`. Reports to `health` if none is caught up.
    async fn other_than(&self, current: &Arc<Session>, health: &watch::Sender<Health>) -> Choice {
        let (shared, mut _failover) = (&self.client.shared, None);
        loop {
            let since = Instant::now();
            sleep(CHECK_INTERVAL).await;
            let (followers, leader) = self.candidates().await;
            let mut stall = None;
            for replica in followers.into_iter().chain(leader).chain([Arc::clone(&shared.replicas.connected)]) {
                match replica.check(shared, since).await {
                    Ok(choice) if !Arc::ptr_eq(&choice.1, current) => return choice,
                    result => stall = result.err(),
                }
                if stall.is_none() {
                    break;
                }
            }
            // The client's agent may be cut off, and report an outdated list. The client replaces it only while its
            // health has a subscriber.
            let connected =
                if stall.is_some() { shared.session(Instant::now() + CHECK_TIMEOUT).await.ok() } else { None };
            _failover = connected.map(|session| self.client.health_of(&session));
            health.send_replace(stall.map_or(Health::Current, Health::Stalled));
        }
    }
}

/// Returns the order of `items` for this `turn`. Consecutive turns begin with different items. Those with the same first
/// item differ in the second, so that the tails of a failed agent are spread too.
fn permutation<T>(mut items: Vec<T>, mut turn: usize) -> Vec<T> {
    let mut order = Vec::with_capacity(items.len());
    for left in (1..=items.len()).rev() {
        order.push(items.remove(turn % left));
        turn /= left;
    }
    order
}

impl ReplicaList {
    /// Requests the list again if it is outdated. Keeps the old one if that fails.
    async fn refresh(&mut self, shared: &Arc<Shared>) {
        if self.requested_at.is_some_and(|at| at.elapsed() < CACHE_TIME) {
            return;
        }
        let listed = list_replicas(shared).await;
        self.requested_at = Some(Instant::now());
        let Some(mut listed) = listed else { return };
        listed.retain(|(addr, _)| {
            !addr.ip().is_unspecified()
                && (!shared.pinned || shared.main().configured_addrs.contains(&addr.to_string()))
        });
        listed.sort_unstable();
        let known: Vec<_> = self.followers.drain(..).chain(self.leader.take()).collect();
        for (addr, is_leader) in listed {
            let replica = known.iter().find(|replica| replica.addr == Some(addr)).cloned();
            let replica = replica.unwrap_or_else(|| Arc::new(Replica { addr: Some(addr), state: Mutex::default() }));
            if is_leader { self.leader = Some(replica) } else { self.followers.push(replica) }
        }
    }
}

/// Returns the address of each agent that has a replica of the log, and whether it is the leader.
async fn list_replicas(shared: &Arc<Shared>) -> Option<Vec<(SocketAddr, bool)>> {
    if let Some(route) = shared.route() {
        shared.refresh_routes(route, CHECK_INTERVAL).await;
        let topic = route.routes.topic();
        let shard = &topic.shards[route.index];
        return Some(
            shard.addrs.iter().enumerate().map(|(i, addr)| (*addr, i == 0 && shard.leader.is_some())).collect(),
        );
    }
    let session = shared.session(Instant::now() + CHECK_TIMEOUT).await.ok()?;
    let ResponseKind::Members(members) = request(&session, RequestKind::Members).await? else { return None };
    let has_replica = |member: &&Member| member.raft != "none" && matches!(&*member.state, "alive" | "suspect");
    let listed = |member: &Member| Some((member.addr.parse::<SocketAddr>().ok()?, member.raft == "leader"));
    Some(members.iter().filter(has_replica).filter_map(listed).collect())
}

impl Replica {
    /// Checks that the agent has every record that was acknowledged before `since`, and is not being drained.
    async fn check(self: Arc<Self>, shared: &Arc<Shared>, since: Instant) -> Result<Choice, ClientError> {
        let mut state = self.state.lock().await;
        let result = match &state.checked {
            Some((at, Ok(session))) if *at >= since && session.is_open() => Ok(Arc::clone(session)),
            Some((at, Err(error))) if at.elapsed() < CACHE_TIME => Err(error.clone()),
            _ => {
                let started = Instant::now();
                let result = async { confirm_caught_up(state.connect(shared, self.addr).await?).await }.await;
                state.checked = Some((if result.is_ok() { started } else { Instant::now() }, result.clone()));
                result
            }
        };
        drop(state);
        result.map(|session| (self, session))
    }
}

impl ReplicaState {
    /// Returns the session with the agent at `addr`, and opens one if necessary.
    async fn connect(&mut self, shared: &Arc<Shared>, addr: Option<SocketAddr>) -> Result<Arc<Session>, ClientError> {
        let deadline = Instant::now() + CHECK_TIMEOUT;
        let Some(addr) = addr.map(|addr| addr.to_string()) else { return shared.session(deadline).await };
        let identity = shared.common.identity_changes.load(Ordering::Acquire);
        if let Some((session, _)) =
            self.session.as_ref().filter(|(it, opened_as)| it.is_open() && *opened_as == identity)
        {
            return Ok(Arc::clone(session));
        }
        let session = match shared.route() {
            Some(route) => shared.bind_at(route, shared.common.pool.link(&addr), deadline).await?,
            None => {
                Session::start(connect_any(&shared.dialler(), std::slice::from_ref(&addr), deadline).await?.1).await?
            }
        };
        if session.is_relayed() {
            return Err(ClientError::Unreachable { why: format!("{addr} has no replica of the shard") });
        }
        Ok(Arc::clone(&self.session.insert((Arc::new(session), identity)).0))
    }
}

async fn confirm_caught_up(session: Arc<Session>) -> Result<Arc<Session>, ClientError> {
    let responses = tokio::join!(request(&session, RequestKind::Barrier), request(&session, RequestKind::Status));
    if let (Some(ResponseKind::Readable { .. }), Some(ResponseKind::Status(status))) = responses
        && !status.draining.contains(&status.name)
    {
        return Ok(session);
    }
    let name = printable(&session.connection().welcome().name);
    let why = format!("{name} does not confirm that it is up to date: it has no leader, is behind or is drained");
    Err(ClientError::TimedOut { why })
}

/// Sends a request to one agent. A late response does not make the session unusable for other requests.
async fn request(session: &Session, kind: RequestKind) -> Option<ResponseKind> {
    let frame = |id| Request::Ask(kind).encode(id);
    match session.call_expecting(frame, Instant::now() + CHECK_TIMEOUT, Expectation::Delayed).await {
        Ok(Response::Answer(response)) => Some(response),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_turns_spread_evenly_even_without_one_follower() {
        for failed in [None, Some(0), Some(2)] {
            let mut tails = [0; 4];
            for turn in 1_000..1_012 {
                let chosen = permutation(vec![0, 1, 2, 3], turn).into_iter().find(|it| Some(*it) != failed);
                tails[chosen.unwrap()] += 1;
            }
            let share = if failed.is_some() { 4 } else { 3 };
            assert_eq!(tails, [0, 1, 2, 3].map(|follower| if Some(follower) == failed { 0 } else { share }));
        }
    }
}
