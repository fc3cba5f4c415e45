//! Keeps showing the instances of members whose failure may be this agent's own loss of contact.
//!
//! An agent that is cut off sees all others fail, and would empty every load balancer that asks it.

use super::directory::{AgentEntry, Directory};
use super::instance::ServiceState;
use crate::listing::Completeness;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After an outage, members are retained for twice its duration, because the delay between dials doubles. This limit
/// covers the longest delay, and a few more probes.
const GRACE_MAX: Duration = Duration::from_secs(20);
/// How long a failure that no leader has confirmed is hidden, if [`Outage::NoContact`] applies. An agent that is cut off
/// notices that a second sooner.
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(6);

/// The condition under which lost members are retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The agent has no leader. Consul's catalog does not change then.
    NoLeader,
    /// The agent also reaches no majority of the members. Agents that only lack a quorum still notice crashes.
    NoContact,
}

/// Turns the versions of a directory into those that load balancers see.
#[derive(Debug)]
pub struct OutageFilter {
    outage: Outage,
    outage_since: Option<Instant>,
    /// When gossip has had time to probe all members again after the last outage.
    grace_ends: Option<Instant>,
    /// The last entry of each member from a time when it was alive and not retained.
    last_alive: BTreeMap<u64, Arc<AgentEntry>>,
    /// When each failure that is unconfirmed, outside an outage, will be shown.
    unconfirmed: BTreeMap<u64, Instant>,
}

impl OutageFilter {
    /// Creates a filter that retains lost members under the condition `outage`.
    #[must_use]
    pub fn new(outage: Outage) -> Self {
        Self { outage, outage_since: None, grace_ends: None, last_alive: BTreeMap::new(), unconfirmed: BTreeMap::new() }
    }

    /// Returns when [`apply`](Self::apply) must be called again, even for the same version.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        self.unconfirmed.values().copied().chain(self.grace_ends).min()
    }

    /// Returns `current` with the retained members and instances.
    pub fn apply(&mut self, current: &Directory, now: Instant) -> Directory {
        let is_outage = self.update_outage(current, now);
        let mut shown = current.clone();
        let (mut before, unconfirmed) = (std::mem::take(&mut self.last_alive), std::mem::take(&mut self.unconfirmed));
        for (node, agent) in &mut shown.agents {
            let has_failed = agent.member.failed_at.is_some();
            let last_alive = match before.remove(node) {
                Some(last) if has_failed => {
                    let shown_at = unconfirmed.get(node).copied().unwrap_or(now + UNCONFIRMED_TIMEOUT);
                    if !is_outage && (agent.member.is_failure_confirmed || now >= shown_at) {
                        continue;
                    }
                    if !is_outage && self.outage == Outage::NoContact {
                        self.unconfirmed.insert(*node, shown_at);
                    }
                    *agent = Arc::clone(&last);
                    last
                }
                None if has_failed => continue,
                Some(last) if is_outage && last.member.epoch != agent.member.epoch => {
                    bridge_restart(last, Arc::make_mut(agent))
                }
                _ => Arc::clone(agent),
            };
            self.last_alive.insert(*node, last_alive);
        }
        shown
    }

    /// Returns whether an outage or its grace period is in progress.
    fn update_outage(&mut self, current: &Directory, now: Instant) -> bool {
        self.grace_ends.take_if(|ends| *ends <= now);
        let is_in_contact = current.status.completeness == Some(Completeness::Complete);
        if current.status.leader.is_none() && !(self.outage == Outage::NoContact && is_in_contact) {
            self.outage_since.get_or_insert(now);
        } else if let Some(since) = self.outage_since.take() {
            self.grace_ends = self.grace_ends.max(Some(now + GRACE_MAX.min(2 * now.duration_since(since))));
        }
        self.outage_since.or(self.grace_ends).is_some()
    }
}

/// Adds the instances of `last` that the restarted `agent` has not announced or checked yet. Returns the entry with which
/// to continue.
fn bridge_restart(last: Arc<AgentEntry>, agent: &mut AgentEntry) -> Arc<AgentEntry> {
    let has_announced = !agent.registrations.is_empty();
    let mut is_bridging = false;
    for old in &last.registrations {
        if agent.get(old.id()).map_or(!has_announced, |new| new.state == Some(ServiceState::Starting)) {
            agent.update(Arc::clone(old));
            is_bridging = true;
        }
    }
    let member = Arc::clone(if is_bridging { &last.member } else { &agent.member });
    Arc::new(AgentEntry { member, registrations: agent.registrations.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::directory::{DirectoryMember, DirectoryStatus};
    use crate::services::registration::Registration;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Peer {
        Alive,
        Failed,
        Confirmed,
        Restarted,
    }
    use Peer::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Contact {
        Leader,
        NoQuorum,
        CutOff,
    }
    use Contact::*;

    /// Each step has the time in seconds, the agent's contact, the peer's state, and whether it must be shown as healthy.
    #[track_caller]
    fn check(outage: Outage, steps: &[(u64, Contact, Peer, bool)]) {
        let (mut filter, start) = (OutageFilter::new(outage), Instant::now());
        for &(seconds, contact, peer, expected) in steps {
            let member = DirectoryMember {
                node: 2,
                name: "n2".into(),
                addr: ([127, 0, 0, 1], 1).into(),
                tags: BTreeMap::new(),
                epoch: u64::from(peer == Restarted),
                failed_at: matches!(peer, Failed | Confirmed).then_some(0),
                is_failure_confirmed: peer == Confirmed,
            };
            let state = Some(if peer == Restarted { ServiceState::Starting } else { ServiceState::Healthy });
            let registrations = vec![Registration { state, ..Registration::tombstone("web") }.into()];
            let completeness = Some(if contact == CutOff { Completeness::Stale } else { Completeness::Complete });
            let status = DirectoryStatus {
                leader: (contact == Leader).then_some(1),
                completeness,
                ..DirectoryStatus::default()
            };
            let directory =
                Directory { status, agents: [(2, AgentEntry { member: member.into(), registrations }.into())].into() };
            let shown = filter.apply(&directory, start + Duration::from_secs(seconds)).listing();
            assert_eq!(shown.items[0].state == ServiceState::Healthy, expected, "after {seconds} s");
        }
    }

    #[test]
    fn failure_counts_once_a_leader_was_heard_after_it() {
        for outage in [Outage::NoLeader, Outage::NoContact] {
            check(
                outage,
                &[
                    (0, Leader, Alive, true),
                    (1, Leader, Failed, true),
                    (2, Leader, Confirmed, false),
                    (3, CutOff, Confirmed, false),
                ],
            );
        }
    }

    #[test]
    fn member_that_was_lost_in_an_outage_is_retained_until_the_grace_ends() {
        for outage in [Outage::NoLeader, Outage::NoContact] {
            for peer in [Confirmed, Restarted] {
                check(
                    outage,
                    &[
                        (0, Leader, Alive, true),
                        (1, NoQuorum, Failed, true),
                        (5, CutOff, Failed, true),
                        (60, Leader, peer, true),
                        (79, Leader, peer, true),
                        (80, Leader, peer, false),
                    ],
                );
            }
        }
    }

    #[test]
    fn crash_among_connected_agents_without_a_quorum_counts_unless_the_leader_decides() {
        for (outage, is_retained) in [(Outage::NoLeader, true), (Outage::NoContact, false)] {
            check(
                outage,
                &[(0, NoQuorum, Alive, true), (30, NoQuorum, Failed, true), (36, NoQuorum, Failed, is_retained)],
            );
        }
    }
}
