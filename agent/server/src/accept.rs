//! Accepts the connections of a TCP port that closes (evicts) old connections at its limit.

use quorate_protocol::log;
use std::future::poll_fn;
use std::io;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};

/// A new connection is safe from eviction for this long, so that the client can send its request. Time spent in the
/// accept queue counts toward this period.
const REQUEST_GRACE: Duration = Duration::from_millis(400);
/// Minimum time for which an accepted connection is safe from eviction. So even if idle connections fill the accept
/// queue, the server can replace all its open connections once in each such interval.
pub(crate) const GRACE: Duration = Duration::from_millis(50);
/// Length of the kernel's accept queue. Queued connections use no file descriptor, and a client that finds the queue
/// full retries only after a second.
const BACKLOG: i32 = 1024;
/// Delay after a failed `accept`, which would fail again immediately while the process has no free file descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between two warnings about one port.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The queue of a listening socket.
pub(crate) struct AcceptQueue {
    protocol: &'static str,
    listener: TcpListener,
    /// The earliest time at which a queued connection can have arrived. The kernel does not report arrival times, so
    /// every queued connection is assumed to have arrived then.
    queued_since: Instant,
    warned_at: Option<Instant>,
}

impl AcceptQueue {
    /// Takes over `listener`. `protocol` names the port in warnings.
    pub(crate) fn new(protocol: &'static str, listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        socket2::SockRef::from(&listener).listen(BACKLOG)?;
        Ok(Self { protocol, listener: TcpListener::from_std(listener)?, queued_since: Instant::now(), warned_at: None })
    }

    /// Waits for the next connection. Errors are logged and retried.
    pub(crate) async fn next(&mut self) -> TcpStream {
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
    pub(crate) fn protected_until(&self) -> Instant {
        (self.queued_since + REQUEST_GRACE).max(Instant::now() + GRACE)
    }

    /// Warns that the port has `limit` connections, and that it closes those that `victims` describes.
    pub(crate) fn warn_at_limit(&mut self, limit: usize, victims: &str) {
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
