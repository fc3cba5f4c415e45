//! The timers of QUIC connections, which do not wake an idle process for a deadline that has moved.
//!
//! When a tokio timer is postponed, the runtime still wakes at the old deadline. That is the cheaper way under load. An
//! idle connection, however, moves its deadline several times for each heartbeat, and each wakeup costs more than the
//! heartbeat itself.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, Runtime, TokioRuntime};
use tokio::time::{Sleep, sleep_until};

/// A timer that moves more often than this within `PERIOD` belongs to a busy connection.
const IDLE_RESETS_MAX: u32 = 16;
const PERIOD: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Timer {
    sleep: Pin<Box<Sleep>>,
    period_start: Instant,
    resets: u32,
}

impl Timer {
    pub(crate) fn new(deadline: Instant) -> Self {
        Self { sleep: Box::pin(sleep_until(deadline.into())), period_start: TokioRuntime.now(), resets: 0 }
    }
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
