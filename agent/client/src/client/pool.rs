//! The connections that the shards of one client share, and which addresses respond.
//!
//! The streams of a connection share its flow control windows. Each connection therefore serves one [`Lane`], so that a
//! reader that falls behind cannot block requests or other readers.

use super::connect::connect_any;
use super::connection::{Connection, Connector};
use super::error::ClientError;
use super::probe_budget::ProbeBudget;
use crate::mutex::lock;
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The maximum number of streams in use on one connection. An agent allows 64, but makes closed streams available again
/// only in batches.
const STREAMS_MAX: usize = 48;
/// The delay after which the next agent is tried while earlier attempts are still pending.
const STAGGER: Duration = Duration::from_millis(200);
/// The delay after which a connected agent gets another attempt while one is pending. An agent that relays may be
/// waiting for a failed leader, and know the new one by then.
const REPEAT_AFTER: Duration = Duration::from_millis(500);
/// The timeout for one attempt at one agent, including connecting.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection without streams is kept.
const UNUSED_MAX: Duration = Duration::from_secs(30);

/// The kind of streams that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// Requests, whose responses the client always reads at once.
    Requests,
    /// Streams that the application reads at its own pace.
    Readers,
    /// Streams that the application reads together, identified by a number.
    Group(u64),
}

/// The right to use one stream of a connection.
pub(super) type StreamSlot = Arc<Connection>;

/// An endpoint that opens connections with one identity.
#[derive(Clone)]
pub(super) struct Dialler {
    pub(super) rpc: Connector,
    /// How often the client's identity had been replaced when the endpoint was created.
    pub(super) generation: usize,
}

/// The agents that the shards of one client use, by address.
#[derive(Default)]
pub(super) struct Pool(Mutex<BTreeMap<String, Arc<Link>>>);

/// The connections to one address.
pub(super) struct Link {
    pub(super) addr: String,
    state: Mutex<LinkState>,
    /// Held while connecting, so that concurrent callers share the new connection.
    connecting: tokio::sync::Mutex<()>,
    probes: Mutex<ProbeBudget>,
}

#[derive(Default)]
struct LinkState {
    connections: Vec<Pooled>,
    /// The name of the agent that was last reached at this address.
    name: Option<String>,
    /// The start of the first attempt since the agent's last response.
    unanswered_since: Option<Instant>,
    last_attempt: Option<Instant>,
    /// The boot id of the agent that has last responded to a request for one of its own shards, and the time.
    last_response: Option<(u64, Instant)>,
}

struct Pooled {
    connection: StreamSlot,
    lane: Lane,
    generation: usize,
    used_at: Instant,
}

impl Pooled {
    fn streams(&self) -> usize {
        Arc::strong_count(&self.connection) - 1
    }
}

impl Pool {
    pub(super) fn link(&self, addr: &str) -> Arc<Link> {
        let new = || {
            Arc::new(Link {
                addr: addr.into(),
                state: Mutex::default(),
                connecting: Default::default(),
                probes: Mutex::default(),
            })
        };
        Arc::clone(lock(&self.0).entry(addr.into()).or_insert_with(new))
    }

    /// Drops unused connections, and forgets the addresses that are no longer tried.
    pub(super) fn prune(&self) {
        lock(&self.0).retain(|_, link| {
            let mut state = lock(&link.state);
            state.connections.retain(|pooled| pooled.streams() > 0 || pooled.used_at.elapsed() < UNUSED_MAX);
            let was_tried = state.last_attempt.is_some_and(|at| at.elapsed() < 10 * UNUSED_MAX);
            was_tried || !state.connections.is_empty() || Arc::strong_count(link) > 1
        });
    }

    /// Closes all connections, including those of earlier identities.
    pub(super) fn close(&self) {
        for link in lock(&self.0).values() {
            lock(&link.state).connections.drain(..).for_each(|pooled| pooled.connection.close());
        }
    }
}

impl Link {
    pub(super) fn probes(&self) -> MutexGuard<'_, ProbeBudget> {
        lock(&self.probes)
    }

    /// Reserves a stream in `lane`, and connects if no connection has one available.
    pub(super) async fn slot(
        &self,
        dialler: &Dialler,
        lane: Lane,
        deadline: Instant,
    ) -> Result<StreamSlot, ClientError> {
        if let Some(slot) = self.available_slot(dialler, lane) {
            return Ok(slot);
        }
        let Ok(_connecting) = timeout_at(deadline, self.connecting.lock()).await else {
            return Err(ClientError::Unreachable { why: format!("still connecting to {}", self.addr) });
        };
        if let Some(slot) = self.available_slot(dialler, lane) {
            return Ok(slot);
        }
        let rpc = dialler.rpc.clone().with_short_queue();
        let connection = Arc::new(connect_any(&rpc, std::slice::from_ref(&self.addr), deadline).await?.1);
        let mut state = lock(&self.state);
        state.name = Some(connection.welcome().name.clone());
        let (generation, used_at) = (dialler.generation, Instant::now());
        state.connections.push(Pooled { connection: Arc::clone(&connection), lane, generation, used_at });
        Ok(connection)
    }

    fn available_slot(&self, dialler: &Dialler, lane: Lane) -> Option<StreamSlot> {
        let mut state = lock(&self.state);
        state.connections.retain(|pooled| pooled.connection.is_open());
        let fits = |pooled: &&mut Pooled| {
            pooled.generation == dialler.generation
                && (pooled.streams() == 0 || pooled.lane == lane && pooled.streams() < STREAMS_MAX)
        };
        let pooled = state.connections.iter_mut().filter(fits).min_by_key(|pooled| pooled.streams() == 0)?;
        (pooled.lane, pooled.used_at) = (lane, Instant::now());
        Some(Arc::clone(&pooled.connection))
    }

    /// Returns whether the agent `name` was last reached at this address.
    pub(super) fn leads_to(&self, name: &str) -> bool {
        lock(&self.state).name.as_deref() == Some(name)
    }

    pub(super) fn is_connected(&self) -> bool {
        lock(&self.state).connections.iter().any(|pooled| pooled.connection.is_open())
    }

    /// Records that the agent's process `boot_id` has responded to a request for one of its own shards.
    pub(super) fn record_response(&self, boot_id: u64, at: Instant) {
        lock(&self.state).last_response = Some((boot_id, at));
    }

    /// Returns the time of the last such response of the process `boot_id`.
    pub(super) fn last_response(&self, boot_id: u64) -> Option<Instant> {
        lock(&self.state).last_response.filter(|(responder, _)| *responder == boot_id).map(|(_, at)| at)
    }

    /// Returns for how long attempts have gone unanswered.
    pub(super) fn silence(&self) -> Duration {
        lock(&self.state).unanswered_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns whether the address should be tried only after all others.
    pub(super) fn is_suspect(&self) -> bool {
        self.silence() >= STAGGER
    }

    /// Returns whether the address is suspect, and the last attempt may still be pending.
    pub(super) fn is_backing_off(&self) -> bool {
        self.is_suspect() && self.was_tried_within(ATTEMPT_TIMEOUT)
    }

    pub(super) fn was_tried_within(&self, time: Duration) -> bool {
        lock(&self.state).last_attempt.is_some_and(|at| at.elapsed() < time)
    }

    /// Runs an exchange with the agent, and records whether it responded. `exchange` gets the link and a deadline.
    ///
    /// The exchange continues in the background if the returned future is dropped, because a late response still shows
    /// that the address is reachable.
    pub(super) fn attempt<T, F, A>(
        self: &Arc<Self>,
        exchange: F,
    ) -> Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send>>
    where
        T: Send + 'static,
        F: FnOnce(Arc<Self>, Instant) -> A,
        A: Future<Output = Result<T, ClientError>> + Send + 'static,
    {
        let (link, now) = (Arc::clone(self), Instant::now());
        let mut state = lock(&self.state);
        state.unanswered_since.get_or_insert(now);
        state.last_attempt = Some(now);
        drop(state);
        let exchange = exchange(Arc::clone(self), now + ATTEMPT_TIMEOUT);
        let task = tokio::spawn(async move {
            let result = exchange.await;
            if !matches!(result, Err(ClientError::Unreachable { .. })) {
                lock(&link.state).unanswered_since = None;
            }
            result
        });
        Box::pin(async { task.await.unwrap_or_else(|error| Err(ClientError::Unreachable { why: error.to_string() })) })
    }
}

/// Runs `exchange` with the `candidates` in order, with staggered concurrent attempts, and returns the first success.
///
/// Starts again with the first candidate until `deadline`, unless all of them have failed permanently.
pub(super) async fn first_success<T, A>(
    candidates: impl Fn() -> Vec<Arc<Link>>,
    exchange: impl Fn(Arc<Link>, Instant) -> A,
    deadline: Instant,
) -> Result<T, ClientError>
where
    T: Send + 'static,
    A: Future<Output = Result<T, ClientError>> + Send + 'static,
{
    let (results_tx, mut results) = mpsc::unbounded_channel();
    let (mut queue, mut next_at) = (VecDeque::new(), Instant::now());
    // The start of each address's latest pending attempt, and the addresses that have failed permanently.
    let (mut pending, mut rejected) = (BTreeMap::<String, Instant>::new(), Vec::new());
    let mut last_error = None;
    loop {
        if next_at <= Instant::now() {
            if queue.is_empty() {
                queue.extend(candidates());
                queue.retain(|link: &Arc<Link>| {
                    let is_due = |started: &Instant| started.elapsed() >= REPEAT_AFTER && link.is_connected();
                    pending.get(&link.addr).is_none_or(is_due) && !rejected.contains(&link.addr)
                });
            }
            if let Some(link) = queue.pop_front() {
                pending.insert(link.addr.clone(), Instant::now());
                let (attempt, results_tx) = (link.attempt(&exchange), results_tx.clone());
                tokio::spawn(async move { drop(results_tx.send((link, attempt.await))) });
            } else if pending.is_empty() {
                break;
            }
            next_at = Instant::now() + STAGGER;
        }
        tokio::select! {
            biased;
            Some((link, result)) = results.recv() => {
                let error = match result {
                    Ok(found) => return Ok(found),
                    Err(error) => error,
                };
                pending.remove(&link.addr);
                if !error.is_temporary() {
                    rejected.push(link.addr.clone());
                }
                if !queue.is_empty() || !error.is_temporary() {
                    next_at = Instant::now();
                }
                // An agent's reason is more informative than the failure to reach another one.
                if last_error.is_none() || !matches!(error, ClientError::Unreachable { .. }) {
                    last_error = Some(error);
                }
            }
            () = sleep_until(deadline) => break,
            () = sleep_until(next_at) => {}
        }
    }
    Err(last_error.unwrap_or_else(|| ClientError::Unreachable {
        why: format!("no response from {}", Vec::from_iter(pending.into_keys()).join(", ")),
    }))
}
