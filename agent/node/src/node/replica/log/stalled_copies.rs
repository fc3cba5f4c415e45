//! Notices on the leader of the main log that a connected learner makes no progress with its copy.
//!
//! A lagging voter and the stalled move of a shard have findings of their own.

use crate::node::context::Context;
use crate::node::group::Group;
use crate::node::host::Host;
use quorate_raft::{LogIndex, Mono, NodeId, Now};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time without progress after which a copy is reported. It allows a learner to restart with a new log.
const STALLED_AFTER: Duration = Duration::from_secs(20);

/// The connected learners that lack committed entries, each with its last entry and the time at which it stored that.
#[derive(Debug, Default)]
pub(crate) struct StalledCopies(BTreeMap<NodeId, (LogIndex, Mono)>);

impl StalledCopies {
    pub(super) fn tick(&mut self, host: &Host, cx: &Context, now: Now) {
        let earlier = std::mem::take(&mut self.0);
        if !cx.raft.is_leader() || cx.shard.is_some() {
            return;
        }
        let group = Group::new(host, cx, now);
        for learner in &cx.raft.configuration().learners {
            let Some(peer) = group.status().peers.get(learner) else { continue };
            // A full disk is reported as such.
            if group.lag(*learner) > 0 && group.is_present(*learner) && !peer.full {
                let unchanged = earlier.get(learner).filter(|(matched, _)| *matched == peer.matched);
                self.0.insert(*learner, unchanged.copied().unwrap_or((peer.matched, now.mono)));
            }
        }
    }

    /// Describes each copy that has stalled.
    pub(crate) fn problems(&self, group: &Group<'_>) -> Vec<String> {
        let describe = |(learner, (_, since)): (&NodeId, &(LogIndex, Mono))| {
            let stalled_for = group.now.mono.since(*since);
            (stalled_for >= STALLED_AFTER).then(|| {
                format!(
                    "learner {} lacks {} committed entries, and has stored none for {} s",
                    group.name_of(*learner),
                    group.lag(*learner),
                    stalled_for.as_secs()
                )
            })
        };
        self.0.iter().filter_map(describe).collect()
    }
}
