//! Keeps showing the instances of members whose failure may be this agent's own loss of contact.
//!
//! An agent that is cut off sees all others fail, and would empty every load balancer that asks it.

use quorate_protocol::services::ServiceState;
use quorate_protocol::services::directory::{AgentEntry, Directory};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After an outage, members are retained for twice its duration, because the delay between dials doubles. This limit
/// covers the longest delay, and a few more probes.
const GRACE_MAX: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Retention {
    leaderless_since: Option<Instant>,
    /// When gossip has had time to probe all members again after the last outage.
    pub(super) grace_ends: Option<Instant>,
    /// The last entry of each member from a time when it was alive and not retained.
    last_alive: BTreeMap<u64, Arc<AgentEntry>>,
}

impl Retention {
    /// Returns `current` with the retained members and instances. Call it again at `grace_ends`.
    pub(super) fn apply(&mut self, current: &Directory, now: Instant) -> Directory {
        self.grace_ends.take_if(|ends| *ends <= now);
        if current.status.leader.is_none() {
            self.leaderless_since.get_or_insert(now);
        } else if let Some(since) = self.leaderless_since.take() {
            self.grace_ends = self.grace_ends.max(Some(now + GRACE_MAX.min(2 * now.duration_since(since))));
        }
        let is_outage = self.leaderless_since.or(self.grace_ends).is_some();
        let mut shown = current.clone();
        let mut before = std::mem::take(&mut self.last_alive);
        for (node, agent) in &mut shown.agents {
            let has_failed = agent.member.failed_at.is_some();
            let last_alive = match before.remove(node) {
                Some(last) if has_failed && (is_outage || !agent.member.is_failure_confirmed) => {
                    *agent = Arc::clone(&last);
                    last
                }
                _ if has_failed => continue,
                Some(last) if is_outage && last.member.epoch != agent.member.epoch => {
                    bridge_restart(last, Arc::make_mut(agent))
                }
                _ => Arc::clone(agent),
            };
            self.last_alive.insert(*node, last_alive);
        }
        shown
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
    use quorate_protocol::services::directory::{DirectoryMember, DirectoryStatus};
    use quorate_protocol::services::registration::Registration;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Peer {
        Alive,
        Failed,
        Confirmed,
        Restarted,
    }
    use Peer::*;

    /// Each step has the time in seconds, whether there is a leader, the peer's state, and whether it must be shown as healthy.
    fn check(steps: &[(u64, bool, Peer, bool)]) {
        let (mut retention, start) = (Retention::default(), Instant::now());
        for &(seconds, has_leader, peer, expected) in steps {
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
            let status = DirectoryStatus { leader: has_leader.then_some(1), ..DirectoryStatus::default() };
            let directory =
                Directory { status, agents: [(2, AgentEntry { member: member.into(), registrations }.into())].into() };
            let shown = retention.apply(&directory, start + Duration::from_secs(seconds)).listing();
            assert_eq!(shown.items[0].state == ServiceState::Healthy, expected, "after {seconds} s");
        }
    }

    #[test]
    fn failure_counts_once_a_leader_was_heard_after_it() {
        check(&[
            (0, true, Alive, true),
            (1, true, Failed, true),
            (2, true, Confirmed, false),
            (3, false, Confirmed, false),
        ]);
    }

    #[test]
    fn member_that_was_lost_with_the_leader_is_retained_until_the_grace_ends() {
        for peer in [Confirmed, Restarted] {
            check(&[
                (0, true, Alive, true),
                (1, false, Failed, true),
                (60, true, peer, true),
                (79, true, peer, true),
                (80, true, peer, false),
            ]);
        }
    }
}
