//! Accepts TCP connections up to a limit. When a new connection arrives at the limit, the one that has been idle
//! longest is closed (evicted).
//!
//! The limit reserves file descriptors for the log and the service health checks. Eviction keeps clients that send
//! nothing, read nothing or never disconnect from locking out the others (RFC 7766, section 6.2.3).

use crate::accept::{AcceptQueue, GRACE};
use crate::server::data_dir::files::open_files_max;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, timeout};

/// The usual limit on open files, for which the connection limits are chosen.
const USUAL_FILE_LIMIT: usize = 1024;

/// Returns `connections`, reduced in proportion if the process may open fewer files than usual.
pub(super) fn scaled_to_file_limit(connections: usize) -> usize {
    let files = open_files_max().unwrap_or(USUAL_FILE_LIMIT);
    (connections * files.min(USUAL_FILE_LIMIT) / USUAL_FILE_LIMIT).max(2)
}

/// The time until which a connection is safe from eviction. The connection whose protection ended first is evicted first.
#[derive(Clone, Debug)]
pub(super) struct EvictionGuard(Arc<Mutex<Instant>>);

impl EvictionGuard {
    /// Makes the protection end `duration` from now.
    pub(super) fn set(&self, duration: Duration) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now() + duration;
    }

    fn end(&self) -> Instant {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A listener and its open connections. It uses at most two more file descriptors than its connection limit.
pub(super) struct Acceptor {
    queue: AcceptQueue,
    limit: usize,
    permits: Arc<Semaphore>,
    open: Vec<(EvictionGuard, JoinHandle<()>)>,
}

impl Acceptor {
    /// Takes over `listener`. `protocol` names the port in warnings.
    pub(super) fn new(protocol: &'static str, listener: std::net::TcpListener, limit: usize) -> io::Result<Self> {
        let (queue, permits) = (AcceptQueue::new(protocol, listener)?, Arc::new(Semaphore::new(limit)));
        Ok(Self { queue, limit, permits, open: Vec::new() })
    }

    /// Accepts connections forever and runs `serve` for each in its own task. When a connection is evicted, its `serve`
    /// future is dropped.
    pub(super) async fn run<F>(mut self, serve: impl Fn(TcpStream, EvictionGuard) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        loop {
            let stream = self.queue.next().await;
            let permit = self.admit().await;
            let protection = EvictionGuard(Arc::new(Mutex::new(self.queue.protected_until())));
            let connection = serve(stream, protection.clone());
            let task = tokio::spawn(async move {
                connection.await;
                drop(permit);
            });
            self.open.push((protection, task));
        }
    }

    /// Waits until the limit allows one more connection. Evicts an open connection if that is needed to make room.
    async fn admit(&mut self) -> OwnedSemaphorePermit {
        loop {
            // Yield, so that the connections can read the data that arrived before `now`. Otherwise, after a stall of
            // this thread, connections with unread data would look idle.
            let now = Instant::now();
            yield_now().await;
            self.open.retain(|(_, task)| !task.is_finished());
            if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
                return permit;
            }
            let first = self.open.iter().map(|(protection, _)| protection.end()).zip(0..).min();
            let mut wait = GRACE;
            match first {
                Some((end, index)) if end <= now => self.evict(index),
                Some((end, _)) => wait = wait.min(end - now),
                None => {}
            }
            if let Ok(Ok(permit)) = timeout(wait, Arc::clone(&self.permits).acquire_owned()).await {
                return permit;
            }
        }
    }

    fn evict(&mut self, index: usize) {
        self.open.swap_remove(index).1.abort();
        self.queue.warn_at_limit(self.limit, "the longest idle ones");
    }
}
