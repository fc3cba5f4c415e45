//! The links between members that are down, and whether the voters that remain after an operation can do without them.

use super::Group;
use crate::node::shard_message::DownLinks;
use quorate_protocol::quorum;
use quorate_raft::{NodeId, mutant};
use std::collections::BTreeSet;
use std::time::Duration;

/// A link counts as broken once it has been down for this long. That exceeds the time to reconnect after a restart, and
/// the time until the leader reports a voter that has died.
pub(crate) const BROKEN_AFTER: Duration = Duration::from_secs(7);

/// The links without which some voters may be unable to elect a leader.
#[derive(Debug)]
pub(crate) struct MissingLinks {
    pub(crate) links: Vec<[NodeId; 2]>,
    /// Whether they are broken, and not just down for a moment.
    pub(crate) are_broken: bool,
}

impl DownLinks {
    /// Returns the links that `remaining`, a majority of `voters`, lack. They lack none while `leader` is among them.
    pub(crate) fn missing(&self, voters: usize, remaining: &[NodeId], leader: NodeId) -> Option<MissingLinks> {
        if remaining.contains(&leader) || mutant!(OperationsIgnoreLinks) {
            return None;
        }
        [(&self.broken, true), (&self.all, false)].into_iter().find_map(|(links, are_broken)| {
            let links: Vec<_> =
                links.iter().copied().filter(|it| it.iter().all(|end| remaining.contains(end))).collect();
            let are_needed = !links.is_empty() && quorum::tolerated(voters, remaining, &links).is_none();
            are_needed.then_some(MissingLinks { links, are_broken })
        })
    }
}

impl Group<'_> {
    /// Returns the links of this log that are down. A link that neither of its ends reports counts as up.
    pub(crate) fn down_links(&self) -> DownLinks {
        self.down_links_broken_after(BROKEN_AFTER)
    }

    /// Returns whether a link is down, but did not count as broken at the last tick.
    pub(crate) fn has_link_about_to_break(&self) -> bool {
        self.links_down_since.values().any(|since| self.timers.last_tick().since(*since) < BROKEN_AFTER)
    }

    /// Returns for how long `node` has lacked a link to a running member, if it lacks one.
    pub(crate) fn link_down_for(&self, node: NodeId) -> Option<Duration> {
        let own = self.links_down_since.iter().filter(|(link, _)| link.contains(&node));
        own.map(|(_, since)| self.now.mono.since(*since)).max()
    }

    pub(crate) fn down_links_broken_after(&self, time: Duration) -> DownLinks {
        let broken = self.links_down_since.iter().filter(|(_, since)| self.now.mono.since(**since) >= time);
        DownLinks {
            all: self.links_down_since.keys().copied().collect(),
            broken: broken.map(|(link, _)| *link).collect(),
        }
    }

    /// On the leader, returns those of `down` that a configuration of `voters` would need.
    pub(crate) fn missing_links(&self, down: &DownLinks, voters: &BTreeSet<NodeId>) -> Option<MissingLinks> {
        let healthy: Vec<NodeId> = voters.iter().filter(|v| self.is_healthy(**v)).copied().collect();
        down.missing(voters.len(), &healthy, self.host.me)
    }

    /// On the leader, returns whether a configuration of `voters` would have the links that it needs.
    pub(crate) fn are_connected(&self, voters: &BTreeSet<NodeId>) -> bool {
        self.missing_links(&self.down_links(), voters).is_none()
    }

    /// Names the ends of a link, as in "n2 and n3".
    pub(crate) fn name_link(&self, link: [NodeId; 2]) -> String {
        let mut names = link.map(|end| self.name_of(end));
        names.sort();
        names.join(" and ")
    }
}
