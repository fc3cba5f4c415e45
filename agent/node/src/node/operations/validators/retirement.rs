//! Completes a `remove` or `leave` once the agent's replicas have moved. Its request may have timed out long before.

use super::{leave, remove};
use crate::machine::catalog_command::Departure;
use crate::machine::registry::Command;
use crate::node::group::Group;
use crate::node::message::LeaderResponse;
use crate::node::queue::Verdict;
use std::collections::BTreeSet;

/// Returns the command with which an agent that has released all its replicas departs, if that is safe now.
pub(in super::super) fn next_departure(group: &Group<'_>) -> Option<(Command, String)> {
    let catalog = group.state.catalog.content();
    let mut finished = catalog.retiring.iter().filter(|(node, _)| catalog.held_by(**node).next().is_none());
    finished.find_map(|(&node, departure)| {
        let name = &group.state.registry.node(node)?.name;
        let remove = |replace_with| remove::remove(group, (name, node), replace_with, true, || LeaderResponse::Removed);
        let verdict = match departure {
            Departure::Leave => leave::leave(group, node, &BTreeSet::new()),
            // The named successor may have failed or become a voter meanwhile.
            Departure::Remove { replace_with } => match remove(replace_with.as_deref()) {
                Verdict::Refused(_) => remove(None),
                verdict => verdict,
            },
        };
        if let Verdict::Write(command, why) = verdict { Some((command, why)) } else { None }
    })
}
