//! The timers of QUIC connections, which do not wake an idle process for a deadline that has moved.
//!
//! When a tokio timer is postponed, the runtime still wakes at the old deadline. That is the cheaper way under load. An
//! idle connection, however, moves its deadline several times for each heartbeat, and each wakeup costs more than the
//! heartbeat itself.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::{Sleep, sleep_until};

/// A timer that moves more often than this within `PERIOD` belongs to a busy connection.
const IDLE_RESETS_MAX: u32 = 16;
const PERIOD: Duration = Duration::from_millis(50);

/// Returns the runtime for an endpoint, or `None` outside a tokio runtime.
pub(crate) fn quic_runtime() -> Option<Arc<dyn Runtime>> {
    tokio::runtime::Handle::try_current().ok().map(|_| Arc::new(QuicRuntime) as _)
}

#[derive(Debug)]
struct QuicRuntime;

impl Runtime for QuicRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer { sleep: Box::pin(sleep_until(deadline.into())), period_start: self.now(), resets: 0 })
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[derive(Debug)]
struct Timer {
    sleep: Pin<Box<Sleep>>,
    period_start: Instant,
    resets: u32,
}

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        let now = TokioRuntime.now();
        if now - self.period_start > PERIOD {
            (self.period_start, self.resets) = (now, 0);
        }
        self.resets += 1;
        if self.resets <= IDLE_RESETS_MAX {
            self.sleep.set(sleep_until(deadline.into()));
        } else {
            Sleep::reset(self.sleep.as_mut(), deadline.into());
        }
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.sleep.as_mut(), cx)
    }
}
