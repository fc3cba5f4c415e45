//! Applies operators' promotions, demotions and drains, with one configuration change each.
//!
//! These commands were already validated before they were appended to the log.

use super::step::Step;
use crate::machine::registry::PinnedRole;
use crate::node::group::Group;

pub(super) fn operator_change(group: &Group<'_>) -> Option<Step> {
    let registry = &group.state.registry;
    let voters = group.status().configuration.voters.iter().copied();
    let mut drained = voters.filter(|v| registry.is_draining(*v)).filter_map(|v| group.demote_drained(v));
    if let Some(change) = drained.next() {
        return Some(change.into());
    }
    let mut pinned = registry.pins().filter_map(|(node, role)| match role {
        PinnedRole::Voter { even } => group.promote_pinned_voter(node, even),
        PinnedRole::Learner { even } => group.demote_pinned_learner(node, even),
    });
    pinned.next().map(Step::from)
}
