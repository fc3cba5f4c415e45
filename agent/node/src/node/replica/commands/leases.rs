//! The commands that the leader writes on its own: expiries of locks, and entries that only record the lease clock.

use super::batch::Write;
use crate::machine::idle;
use crate::machine::internal_command::MachineCommand;
use crate::node::context::Context;
use quorate_protocol::api::Protocol;
use quorate_protocol::codec;
use quorate_protocol::kv::locks::{LockAction, LockCommand, LockName, LockProtocol};

/// The bounds of the interval at which the lease clock is written to the log, in microseconds. The time since the last
/// such entry is lost at a leader change for locks, and at a restart of the whole cluster for keys.
const CLOCK_INTERVAL_MIN_US: u64 = 100_000;
const CLOCK_INTERVAL_LOCKS_US: u64 = 2_000_000;
const CLOCK_INTERVAL_KEYS_US: u64 = 30_000_000;
/// Within those bounds, the interval is this fraction of the leader's time in office. Leases therefore expire even if
/// every term is short.
const CLOCK_INTERVAL_DIVISOR: u64 = 8;
/// The bounds for idle times, which are counted in days. They cost a quiet log 24 small entries a day.
const IDLE_INTERVAL_MIN_US: u64 = 10_000_000;
const IDLE_INTERVAL_MAX_US: u64 = 3_600_000_000;

/// Iterates over the commands that end expired leases of locks.
pub(super) fn expiries(cx: &Context) -> impl Iterator<Item = Write> {
    cx.state.locks.expired(cx.raft.term(), cx.lease_clock.us()).map(|command| {
        let body = codec::encode_named(&command);
        Write::Machine(MachineCommand { machine: LockProtocol::ID, client: String::new(), body })
    })
}

/// Returns whether the lease clock must be written to the log. `written_us` is its value when this term's last entry of
/// commands was applied.
pub(super) fn is_clock_due(cx: &Context, written_us: Option<u64>) -> bool {
    let has_locks = cx.state.locks.held() > 0;
    let interval_max_us = if has_locks { CLOCK_INTERVAL_LOCKS_US } else { CLOCK_INTERVAL_KEYS_US };
    let interval_us = (cx.led_for_us() / CLOCK_INTERVAL_DIVISOR).clamp(CLOCK_INTERVAL_MIN_US, interval_max_us);
    let is_due = written_us.is_none_or(|written_us| cx.lease_clock.us() >= written_us + interval_us);
    is_due && (has_locks || cx.state.keys.has_deadlines()) || is_due_for_idle_times(cx)
}

/// Returns whether the measurement of idle times must begin, or a restart would lose too much of them.
fn is_due_for_idle_times(cx: &Context) -> bool {
    let interval_us = (cx.led_for_us() / CLOCK_INTERVAL_DIVISOR).clamp(IDLE_INTERVAL_MIN_US, IDLE_INTERVAL_MAX_US);
    let is_due = cx.lease_clock.us().saturating_sub(cx.state.lease_clock_us()) >= interval_us;
    idle::is_measured(cx.state.uses()) && (is_due || cx.state.consumers.measured_since_us.is_none())
}

/// Returns the lock that `command` may take from its holder.
pub(super) fn released_by(cx: &Context, command: &MachineCommand) -> Option<LockName> {
    let body = (command.machine == LockProtocol::ID).then_some(&command.body)?;
    let command: LockCommand = codec::decode(body, "command").ok()?;
    let ends_lease =
        matches!(command.action, LockAction::Release | LockAction::ReleaseHeld { .. } | LockAction::Expire { .. });
    (ends_lease && cx.state.locks.is_about_holder(&command)).then_some(command.lock)
}
