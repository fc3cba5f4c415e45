//! Decides when a member's silence in Raft is reported as a fault of its link.

use crate::node::group::Group;
use quorate_raft::{Mono, NodeId};
use std::time::Duration;

/// The time that a member has to respond after it was added or has returned.
const GRACE: Duration = Duration::from_secs(3);

/// Returns how long `node` has not responded to this leader, without the time in which it was down or not a member.
pub(super) fn unanswered_for(group: &Group<'_>, node: NodeId) -> Option<Duration> {
    let (mut silence, now) = (group.unresponsive_for(node)?, group.now.mono);
    if group.raft.configuration().learners.contains(&node) {
        silence = silence.min(now.since(*group.leading.learners_since.get(&node)?));
    }
    if let Some(member) = group.host.members.member(node).filter(|_| group.is_present(node)) {
        silence = silence.min(now.since(Mono(member.since.0)));
    }
    (silence >= GRACE).then_some(silence)
}
