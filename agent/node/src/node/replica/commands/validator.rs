//! The state that the leader reads while it validates commands.

use super::shares::CommandShares;
use crate::machine::command::StateView;
use crate::machine::consumers::Consumer;
use crate::node::context::Context;
use crate::node::host::Host;
use quorate_raft::Now;
use std::cell::{OnceCell, RefCell};

/// Read-only access to all the state that the leader needs to validate a command.
pub(super) struct Validator<'a> {
    pub(super) host: &'a Host,
    pub(super) cx: &'a Context,
    pub(super) now: Now,
    free_producer_slots: OnceCell<usize>,
    state_view: OnceCell<StateView<'a>>,
    pub(super) shares: RefCell<CommandShares>,
}

impl<'a> Validator<'a> {
    pub(super) fn new(host: &'a Host, cx: &'a Context, now: Now) -> Self {
        Self {
            host,
            cx,
            now,
            free_producer_slots: OnceCell::new(),
            state_view: OnceCell::new(),
            shares: RefCell::default(),
        }
    }

    /// Returns the state that a command machine may read.
    pub(super) fn state_view(&self) -> &StateView<'a> {
        self.state_view.get_or_init(|| self.cx.state_view(self.host, self.now))
    }

    /// Returns whether the lease of `consumer` is still valid, allowing for a new leader's grace period.
    pub(super) fn is_owned(&self, consumer: &Consumer) -> bool {
        // A released lease has the deadline zero.
        consumer.until_us > self.cx.overdue_us()
    }

    /// Returns how many more producers can be registered.
    pub(super) fn free_producer_slots(&self) -> usize {
        let (dedup, now_s) = (&self.cx.state.once, (self.cx.lease_clock.us() / 1_000_000) as u32);
        *self.free_producer_slots.get_or_init(|| dedup.producers.free_slots(dedup.memory, now_s))
    }
}
