//! The timers of all components, which schedule the node's next tick.
//!
//! Any timer that expires triggers a tick of all components, so a component only has to register its next deadline.

use quorate_raft::Mono;
use std::time::Duration;

/// The interval between ticks when the node is idle. It is slightly longer than the idle heartbeat interval, so that
/// the wakeup for a heartbeat can also run the tick.
const TICK_INTERVAL: Duration = Duration::from_millis(125);
/// The longest interval between the ticks of an agent that is at rest. It is slightly longer than the interval of gossip
/// probes, so that their wakeup can also run the tick.
const REST_INTERVAL: Duration = Duration::from_millis(1100);
/// The shortest interval between ticks for changes that can be batched.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);
/// The timer granularity. It prevents a busy loop on a deadline that has passed but is not handled yet.
const GRANULARITY: Duration = Duration::from_millis(1);

/// Identifies a timer by the component or purpose that its deadline belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// The periodic tick itself.
    Tick,
    /// An append is due for a timeout or a retry.
    Appends,
    /// A pending read or forwarded request is due for a timeout.
    LeaderRequests,
    /// An operator's request is due for a timeout or a retry.
    Operations,
    /// The agent is leaving, stopping or drained, and polls for unfinished work.
    Shutdown,
    /// A requester is waiting for a leadership transfer.
    Transfer,
    /// A client is waiting for the replies to a query.
    Queries,
    /// A queued command must be proposed or answered.
    Commands,
    /// A write of keys is due for a timeout.
    Keys,
    /// A request about the access table is due for a timeout.
    Access,
}

const TIMERS: usize = 10;

/// The next deadline of each timer.
#[derive(Debug)]
pub(crate) struct Timers {
    due: [Option<Mono>; TIMERS],
    last_tick: Mono,
}

impl Timers {
    /// Creates the timers, with the first tick due immediately.
    pub(crate) fn new(now: Mono) -> Self {
        let mut timers = Self { due: [None; TIMERS], last_tick: now };
        timers.wake(Timer::Tick, now);
        timers
    }

    /// Schedules a tick no later than `at`.
    pub(crate) fn wake(&mut self, timer: Timer, at: Mono) {
        let due = &mut self.due[timer as usize];
        *due = Some(due.map_or(at, |due| due.min(at)));
    }

    /// Schedules a tick as soon as the last one is `BATCH_INTERVAL` ago.
    pub(crate) fn wake_soon(&mut self, now: Mono) {
        self.wake(Timer::Tick, self.last_tick.after(BATCH_INTERVAL).max(now));
    }

    /// Postpones the next periodic tick, unless a component has requested an earlier one.
    pub(crate) fn rest(&mut self) {
        self.set_periodic_tick(None, Some(self.last_tick.after(REST_INTERVAL)));
    }

    /// Moves the next periodic tick from `previous` to `at`, unless a component has requested an earlier one. `None` means
    /// the regular time.
    pub(crate) fn set_periodic_tick(&mut self, previous: Option<Mono>, at: Option<Mono>) {
        let regular = self.last_tick.after(TICK_INTERVAL);
        let due = &mut self.due[Timer::Tick as usize];
        if *due == Some(previous.unwrap_or(regular)) {
            *due = Some(at.unwrap_or(regular));
        }
    }

    pub(crate) fn last_tick(&self) -> Mono {
        self.last_tick
    }

    /// Re-arms a timer during a tick. The deadline is moved to at least one millisecond after that tick.
    pub(crate) fn rearm(&mut self, timer: Timer, deadline: Option<Mono>) {
        if let Some(deadline) = deadline {
            self.wake(timer, deadline.max(self.last_tick.after(GRANULARITY)));
        }
    }

    /// Returns when the next tick is due.
    pub(crate) fn next(&self) -> Option<Mono> {
        self.due.iter().flatten().min().copied()
    }

    /// Returns when the next tick is due for another reason than its interval, such as the timeout of a request.
    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        self.due[Timer::Tick as usize + 1..].iter().flatten().min().copied()
    }

    /// Returns whether a tick is due. A tick that is due soon runs early if the agent is awake anyway, so that only
    /// heartbeats wake an idle agent.
    pub(crate) fn is_due(&self, now: Mono) -> bool {
        let Some(next) = self.next() else { return false };
        let half = TICK_INTERVAL.max(next.since(self.last_tick)) / 2;
        now >= next || now.since(self.last_tick) >= half && now.after(half) >= next
    }

    /// Starts a tick and clears all timers. Each component re-arms its own.
    pub(crate) fn begin_tick(&mut self, now: Mono) {
        *self = Self { due: [None; TIMERS], last_tick: now };
        self.wake(Timer::Tick, now.after(TICK_INTERVAL));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earliest_timer_triggers_tick_and_tick_clears_timers() {
        let mut timers = Timers::new(Mono(0));
        assert!(timers.is_due(Mono(0)));
        timers.begin_tick(Mono(1_000));
        timers.wake(Timer::Appends, Mono(50_000));
        timers.wake(Timer::Appends, Mono(60_000));
        assert_eq!((timers.next(), timers.is_due(Mono(49_999))), (Some(Mono(50_000)), false));
        assert!(timers.is_due(Mono(50_000)));
        timers.begin_tick(Mono(50_000));
        assert_eq!(timers.next(), Some(Mono(50_000).after(TICK_INTERVAL)));
    }

    #[test]
    fn past_deadline_does_not_cause_busy_loop() {
        let mut timers = Timers::new(Mono(0));
        timers.begin_tick(Mono(10_000));
        timers.rearm(Timer::LeaderRequests, Some(Mono(5)));
        assert_eq!(timers.next(), Some(Mono(11_000)));
    }

    #[test]
    fn tick_runs_early_when_agent_is_already_awake() {
        let mut timers = Timers::new(Mono(0));
        timers.begin_tick(Mono(0));
        assert!(!timers.is_due(Mono(50_000)));
        assert!(timers.is_due(Mono(62_500)));
    }
}
