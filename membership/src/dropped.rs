//! Remembers the members that were dropped from the roster, so that a peer's outdated table cannot bring them back.
//!
//! A dropped member returns when it connects, or when gossip shows that it has restarted or refuted its failure.

use crate::entry::SwimState;
use crate::types::Mono;
use foca::State;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of remembered members, about 300 KiB. The oldest is forgotten first.
const DROPPED_MAX: usize = 4096;
/// How long a dropped member is remembered. The limit bounds the harm of a forged identity that outranks the real one.
const REMEMBER_FOR: Duration = Duration::from_hours(24);

/// What is remembered of a dropped member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tombstone {
    pub(crate) swim: SwimState,
    pub(crate) dropped_at: Mono,
    /// Whether the member left. Its process cannot refute that.
    pub(crate) has_left: bool,
    /// Whether this node has heard from any peer since the departure. Otherwise this node was cut off, and the member
    /// is probably alive.
    pub(crate) is_credible: bool,
}

/// How to treat a third party's update about a member that the roster does not list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The member was not dropped, or has returned.
    Accept,
    /// The update repeats that the member is down.
    Ignore,
    /// The update says that the dropped process is live. The sender should be sent this state instead.
    Correct(SwimState),
}

#[derive(Debug, Default)]
pub(crate) struct Dropped(BTreeMap<u64, Tombstone>);

impl Dropped {
    pub(crate) fn insert(&mut self, tombstone: Tombstone) {
        if self.0.len() >= DROPPED_MAX
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, it)| it.dropped_at)
        {
            self.0.remove(&oldest);
        }
        self.0.insert(tombstone.swim.identity.node, tombstone);
    }

    pub(crate) fn remove(&mut self, node: u64) {
        self.0.remove(&node);
    }

    pub(crate) fn get(&self, node: u64, now: Mono) -> Option<&Tombstone> {
        self.0.get(&node).filter(|tombstone| now.since(tombstone.dropped_at) < REMEMBER_FOR)
    }

    pub(crate) fn validate(&self, update: &SwimState, now: Mono) -> Verdict {
        let Some(tombstone) = self.get(update.identity.node, now) else { return Verdict::Accept };
        if update.liveness == State::Down {
            return Verdict::Ignore;
        }
        let known = tombstone.swim;
        let has_refuted = update.identity == known.identity && update.incarnation > known.incarnation;
        let has_returned = update.identity.rank() > known.identity.rank() || has_refuted && !tombstone.has_left;
        if has_returned || !tombstone.is_credible {
            return Verdict::Accept;
        }
        // A peer ignores a report with a lower incarnation than its own, and a leaving member announces zero.
        Verdict::Correct(SwimState { incarnation: known.incarnation.max(update.incarnation), ..known })
    }
}
