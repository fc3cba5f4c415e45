//! When the leader writes a milestone: a state is due, something has expired, or an operator wants it.
//!
//! At most one a second, and one at a time.

use super::holders::{holders, is_given_up};
use crate::machine::milestone::Milestone;
use crate::node::context::Context;
use crate::node::io::Level;
use crate::node::level::LEVEL_MILESTONES;
use crate::retention::{HolderKind, Policy};
use quorate_raft::{LogIndex, Mono, NodeId, Now, Outcome, PeerStatus, Wall};
use std::time::Duration;

/// Between two of them.
const PAUSE: Duration = Duration::from_secs(1);
/// A member without a state waits for a milestone that most others have saved; after so long there is another one.
const HELP_AFTER_US: u64 = 10_000_000;
/// Deleting by age that is behind by less than this hour has caught up before anybody could react.
const OVERDUE_TOLD_US: u64 = 3_600_000_000;

/// What operators want changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Change {
    /// The first record that stays.
    pub(crate) first: Option<u64>,
    /// The policy.
    pub(crate) keep: Option<Policy>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Milestones {
    under_way: Option<u64>,
    not_before: Mono,
    /// The first record that a consumer holds back, as it was at the last look.
    consumed: Option<u64>,
    look_at: Mono,
}

impl Milestones {
    /// The next one, if it is time for one, and its ticket. `time`: that of an entry written now; `is_state_due`: enough was written
    /// since the last state was saved.
    pub(crate) fn next(
        &mut self,
        cx: &mut Context,
        now: Now,
        (time, is_state_due): (Wall, bool),
        wanted: Option<Change>,
    ) -> Option<(u64, Milestone)> {
        let is_allowed = cx.state.registry.level() >= LEVEL_MILESTONES;
        if !is_allowed || self.under_way.is_some() || now.mono < self.not_before {
            return None;
        }
        let (keep, running) = (&cx.state.keep, cx.running.us());
        let mut expired = keep.expired(time, running, self.consumed);
        if expired.is_some() || self.consumed.is_some() && now.mono >= self.look_at {
            // There may be thousands, so this is not done in each round.
            let waits = !is_given_up(cx, now, HolderKind::Consumer);
            self.consumed = cx.state.consumers.held_back(&cx.state.log).filter(|_| waits);
            self.look_at = now.mono.after(PAUSE);
            expired = keep.expired(time, running, self.consumed);
        }
        if is_given_up(cx, now, HolderKind::Backup) {
            expired = keep.passed(time, running, 10).filter(|first| *first > keep.first());
        }
        let is_due = wanted.is_some()
            || expired.is_some()
            || is_state_due
            || keep.wants_milestone(time, running)
            || is_needed(cx);
        if !is_due {
            return None;
        }
        let Change { first, keep: policy } = wanted.unwrap_or_default();
        let milestone = Milestone {
            first: first.max(expired),
            aged_us: keep.aged_until(time, running),
            keep: policy,
            ..Milestone::new(cx.record_bytes_max as u64, running)
        };
        if let Some(first) = milestone.first {
            let going = cx.state.keep.first()..first;
            for holder in holders(cx).iter().filter(|holder| holder.from.is_some_and(|from| going.contains(&from))) {
                cx.note(
                    Level::Warn,
                    format!("records before offset {first} are deleted, although {holder} needs them"),
                );
            }
        }
        if let Some(text) = overdue(cx, time) {
            cx.note(Level::Warn, format!("{text}; if the clocks are wrong, run `quorate log keep --off`"));
        }
        let ticket = cx.token();
        self.under_way = Some(ticket);
        self.not_before = now.mono.after(PAUSE);
        Some((ticket, milestone))
    }

    /// The end of one, if `ticket` is one. Whatever was the reason for it is looked at again.
    pub(crate) fn ended(&mut self, cx: &mut Context, now: Now, ticket: u64, _outcome: Outcome) -> bool {
        let is_one = self.under_way.take_if(|own| *own == ticket).is_some();
        if is_one {
            cx.hurry(now);
        }
        is_one
    }
}

/// What to tell while records go faster than time passes. `time`: that of an entry written now.
pub(crate) fn overdue(cx: &Context, time: Wall) -> Option<String> {
    let overdue = cx.state.keep.overdue_us(time, cx.running.us()).filter(|us| *us >= OVERDUE_TOLD_US)?;
    Some(format!(
        "the clocks have moved {} h further than the cluster has had a leader, so up to a day of old records is deleted each hour",
        overdue / OVERDUE_TOLD_US
    ))
}

/// Files go behind the older of two states. And who has no state needs one that most members have saved, as soon as its log reaches
/// the newest milestone: until then all would save their states for nothing.
fn is_needed(cx: &Context) -> bool {
    let keep = &cx.state.keep;
    let goes_on = keep.first() > 0 && keep.places().count() == 1;
    let (since, index) = keep.places().next_back().map_or((0, LogIndex::ZERO), |last| (last.running_us, last.index()));
    let waits = |(node, peer): (&NodeId, &PeerStatus)| {
        cx.stateless.contains(&node.get()) && cx.peers.is_up(node.get()) && peer.matched >= index
    };
    let is_time = !cx.stateless.is_empty() && cx.running.us().saturating_sub(since) >= HELP_AFTER_US;
    goes_on || is_time && cx.raft.status().peers.iter().any(waits)
}
