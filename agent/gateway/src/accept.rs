//! Accepts the connections of a TCP port up to a limit. At the limit, an open connection is closed (evicted) for each
//! new one.
//!
//! The limit reserves file descriptors for the log and the service health checks. Eviction keeps clients that send
//! nothing, read nothing or never disconnect from locking out the others (RFC 7766, section 6.2.3).

use quorate_protocol::log;
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, Id, JoinError, JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};

/// A new connection is safe from eviction for this long, so that the client can send its request. Time spent in the
/// accept queue counts toward this period.
const REQUEST_GRACE: Duration = Duration::from_millis(400);
/// Minimum time for which an accepted connection is safe from eviction. So even if idle connections fill the accept
/// queue, the server can replace all its open connections once in each such interval.
pub const GRACE: Duration = Duration::from_millis(50);
/// Length of the kernel's accept queue. Queued connections use no file descriptor, and a client that finds the queue
/// full retries only after a second.
const BACKLOG: i32 = 1024;
/// Delay after a failed `accept`, which would fail again immediately while the process has no free file descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between two warnings about one port.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// Minimum interval between two requests to close idle connections. Each request wakes all connections.
const CLOSE_IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The time until which a connection is safe from eviction.
#[derive(Clone, Debug)]
pub struct EvictionGuard(Arc<Mutex<Option<Instant>>>);

impl EvictionGuard {
    /// Makes the protection end `duration` from now. `Duration::MAX` protects forever.
    pub fn set(&self, duration: Duration) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now().checked_add(duration);
    }

    /// Returns when the protection ends, or `None` if it never does.
    pub fn end(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How a port makes room at its limit.
pub struct Eviction {
    /// The number of oldest connections that are compared. Of these, the one whose protection ended first is evicted.
    pub compared: usize,
    /// Describes the evicted connections in warnings.
    pub victims: &'static str,
    /// Asks idle connections to close when all are protected forever. New clients wait in the accept queue meanwhile.
    pub close_idle: Option<Arc<Notify>>,
}

/// A listener and its open connections. It uses at most two more file descriptors than its connection limit.
pub struct Acceptor {
    queue: AcceptQueue,
    limit: usize,
    eviction: Eviction,
    tasks: JoinSet<()>,
    /// The serial number of each task's connection.
    serials: HashMap<Id, u64>,
    next_serial: u64,
    /// The connections that may be evicted, by serial number, so the oldest comes first.
    candidates: BTreeMap<u64, (EvictionGuard, AbortHandle)>,
    close_idle_due: Instant,
}

impl Acceptor {
    /// Takes over `listener`. `protocol` names the port in warnings.
    pub fn new(
        protocol: &'static str,
        listener: std::net::TcpListener,
        limit: usize,
        eviction: Eviction,
    ) -> io::Result<Self> {
        Ok(Self {
            queue: AcceptQueue::new(protocol, listener)?,
            limit,
            eviction,
            tasks: JoinSet::new(),
            serials: HashMap::new(),
            next_serial: 0,
            candidates: BTreeMap::new(),
            close_idle_due: Instant::now(),
        })
    }

    /// Runs `serve` in a task for each connection, and aborts that task to evict it. When `stop` completes, closes the
    /// port and returns the tasks. Dropping them closes their connections.
    pub async fn run<F>(
        mut self,
        stop: impl Future<Output = ()>,
        serve: impl Fn(TcpStream, EvictionGuard) -> F,
    ) -> JoinSet<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let accept = async {
            loop {
                let stream = self.queue.next().await;
                self.wait_for_capacity().await;
                let protection = EvictionGuard(Arc::new(Mutex::new(Some(self.queue.protected_until()))));
                self.spawn(serve(stream, protection.clone()), protection);
            }
        };
        tokio::select! {
            () = accept => {}
            () = stop => {}
        }
        self.tasks
    }

    fn spawn(&mut self, connection: impl Future<Output = ()> + Send + 'static, protection: EvictionGuard) {
        assert!(self.serials.len() == self.tasks.len() && self.tasks.len() < self.limit);
        let task = self.tasks.spawn(connection);
        self.serials.insert(task.id(), self.next_serial);
        self.candidates.insert(self.next_serial, (protection, task));
        self.next_serial += 1;
    }

    /// Waits until the limit allows one more connection. Evicts another if that is needed.
    async fn wait_for_capacity(&mut self) {
        while self.is_full() {
            // Yield, so that the connections can read the data that arrived before `now`. Otherwise, after a stall of
            // this thread, connections with unread data would look idle.
            let now = Instant::now();
            yield_now().await;
            if self.is_full()
                && let Ok(Some(ended)) = timeout(self.evict(now), self.tasks.join_next_with_id()).await
            {
                self.remove(ended);
            }
        }
    }

    /// Removes the connections that have ended, and returns whether the others reach the limit.
    fn is_full(&mut self) -> bool {
        while let Some(ended) = self.tasks.try_join_next_with_id() {
            self.remove(ended);
        }
        self.tasks.len() >= self.limit
    }

    /// Evicts a connection whose protection had ended at `now`, if there is one. Returns the delay until the next try.
    fn evict(&mut self, now: Instant) -> Duration {
        while let Some(oldest) = self.candidates.first_entry().filter(|oldest| oldest.get().0.end().is_none()) {
            oldest.remove();
        }
        let compared = self.candidates.iter().take(self.eviction.compared);
        match compared.filter_map(|(serial, (protection, _))| Some((protection.end()?, *serial))).min() {
            Some((end, _)) if end > now => return GRACE.min(end - now),
            Some((_, serial)) => {
                self.candidates.remove(&serial).inspect(|(_, task)| task.abort());
                self.queue.warn_at_limit(self.limit, self.eviction.victims);
            }
            None if self.candidates.is_empty() && self.close_idle_due <= now => {
                if let Some(close_idle) = &self.eviction.close_idle {
                    self.close_idle_due = now + CLOSE_IDLE_INTERVAL;
                    close_idle.notify_waiters();
                    self.queue.warn_at_limit(self.limit, "those that are idle");
                }
            }
            None => {}
        }
        GRACE
    }

    fn remove(&mut self, ended: Result<(Id, ()), JoinError>) {
        if let Some(serial) = self.serials.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id)) {
            self.candidates.remove(&serial);
        }
    }
}

/// The queue of a listening socket.
struct AcceptQueue {
    protocol: &'static str,
    listener: TcpListener,
    /// The earliest time at which a queued connection can have arrived. The kernel does not report arrival times, so
    /// every queued connection is assumed to have arrived then.
    queued_since: Instant,
    warned_at: Option<Instant>,
}

impl AcceptQueue {
    fn new(protocol: &'static str, listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        socket2::SockRef::from(&listener).listen(BACKLOG)?;
        Ok(Self { protocol, listener: TcpListener::from_std(listener)?, queued_since: Instant::now(), warned_at: None })
    }

    /// Waits for the next connection. Errors are logged and retried.
    async fn next(&mut self) -> TcpStream {
        loop {
            let mut was_empty = false;
            let accepted = poll_fn(|context| {
                let poll = self.listener.poll_accept(context);
                was_empty |= poll.is_pending();
                poll
            })
            .await;
            if was_empty {
                self.queued_since = Instant::now();
            }
            match accepted {
                Ok((stream, _)) => return stream,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if self.may_warn() {
                        log::warn!("cannot accept {} connections ({error}); retrying", self.protocol);
                    }
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Returns until when the connection that was accepted last is safe from eviction, if it is served from now on.
    fn protected_until(&self) -> Instant {
        (self.queued_since + REQUEST_GRACE).max(Instant::now() + GRACE)
    }

    /// Warns that the port has `limit` connections, and that it closes those that `victims` describes.
    fn warn_at_limit(&mut self, limit: usize, victims: &str) {
        if self.may_warn() {
            log::warn!("the {} port is at its limit of {limit} connections; closing {victims}", self.protocol);
        }
    }

    fn may_warn(&mut self) -> bool {
        let is_due = self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.warned_at = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    /// Returns a full acceptor. The protection of each connection ends after its duration.
    fn full(compared: usize, protections: &[Duration]) -> Acceptor {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let eviction = Eviction { compared, victims: "some", close_idle: Some(Arc::default()) };
        let mut acceptor = Acceptor::new("test", listener, protections.len(), eviction).unwrap();
        for duration in protections {
            acceptor.spawn(pending(), guard(*duration));
        }
        acceptor
    }

    fn guard(duration: Duration) -> EvictionGuard {
        let guard = EvictionGuard(Arc::default());
        guard.set(duration);
        guard
    }

    fn open(acceptor: &Acceptor) -> Vec<u64> {
        let mut serials: Vec<u64> = acceptor.serials.values().copied().collect();
        serials.sort_unstable();
        serials
    }

    #[tokio::test(start_paused = true)]
    async fn compared_connection_whose_protection_ends_first_is_evicted() {
        let protections = [Duration::MAX, Duration::from_secs(2), Duration::from_secs(1)];
        for (compared, seconds, remaining) in [(usize::MAX, 1, [0, 1]), (1, 2, [0, 2])] {
            let (start, mut acceptor) = (Instant::now(), full(compared, &protections));
            acceptor.wait_for_capacity().await;
            assert_eq!((start.elapsed().as_secs(), open(&acceptor)), (seconds, remaining.to_vec()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_are_asked_to_close_if_all_are_protected_forever() {
        let mut acceptor = full(1, &[Duration::MAX]);
        let close_idle = acceptor.eviction.close_idle.clone().unwrap();
        acceptor.limit = 2;
        acceptor.spawn(async move { close_idle.notified().await }, guard(Duration::MAX));
        acceptor.wait_for_capacity().await;
        assert_eq!(open(&acceptor), [0]);
    }

    #[tokio::test(start_paused = true)]
    async fn no_connection_is_evicted_if_another_ends_meanwhile() {
        let mut acceptor = full(1, &[Duration::ZERO]);
        acceptor.limit = 2;
        acceptor.spawn(async {}, guard(Duration::MAX));
        acceptor.wait_for_capacity().await;
        assert!(acceptor.candidates.contains_key(&0));
    }
}
