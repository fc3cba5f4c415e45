//! Admission control: decides which agents may connect, based on what this node knows.
//!
//! Admission control does not filter Raft traffic, because this node's copy of the member registry may be out of date,
//! and a lagging voter must still receive messages from its leader.

use super::boots::{Boots, KnownStarts};
use super::denied::Denied;
use super::lineage_io::{LineageInput, Question};
use super::references::Answer;
use super::starts::{Start, Starts};
use crate::machine::registry::Registry;
use quorate_protocol::levels::LEVEL_MIN;
use quorate_raft::{NodeId, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The granularity of the wait time that is reported to a rejected agent, in seconds. Rounding limits log noise,
/// because the rejected agent logs a line whenever the reported time changes.
const WAIT_GRANULARITY_S: u64 = 10;

/// A snapshot of the member registry and the gossip state. The transport uses it to accept or reject connections
/// without calling the node. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gate(Arc<AdmissionState>);

#[derive(Debug, Default, PartialEq, Eq)]
struct AdmissionState {
    known: Arc<KnownStarts>,
    /// `None` until the node has published a gate.
    lineage: Option<OwnLineage>,
    namesakes: Namesakes,
    /// Whether this agent is light.
    is_light: bool,
    /// The member names that are still reserved. A name is reserved while the node that holds it is alive, and for a
    /// limited time after that node becomes unreachable.
    held: BTreeMap<String, NameReservation>,
    /// Maps each node (data directory) that lost its member name to the node that took over the name.
    superseded: BTreeMap<NodeId, NodeId>,
    /// The nodes that an operator has forgotten or removed.
    forgotten: BTreeSet<NodeId>,
    /// This node's own name and id. `None` until the node has started.
    own: Option<(String, NodeId)>,
    /// The feature level (cluster-wide format version) that a connecting agent must support.
    level: u32,
}

/// What this agent needs to answer the questions of its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnLineage {
    pub(crate) starts: Arc<Starts>,
    pub(crate) is_namesake: bool,
}

/// What the gate needs to refuse the agents that have run beside the holders of their names.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Namesakes {
    pub(super) known: BTreeSet<NodeId>,
    /// The silent nodes that keep their names against namesakes, by name.
    pub(super) holders: BTreeMap<String, NodeId>,
}

/// The node that holds a member name, and how much longer the name stays reserved if that node remains unreachable. The
/// remaining time is `None` while the node is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NameReservation {
    pub(super) holder: NodeId,
    pub(super) remaining: Option<Duration>,
}

/// The identity of a connecting agent, from its Hello message and its certificate.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The agent's node id.
    pub node: NodeId,
    /// The member name from the agent's certificate.
    pub name: &'a str,
    /// The agent's boot epoch: how often it was started on its data directory.
    pub epoch: u64,
    /// The agent's boot id.
    pub boot: u64,
    /// The id of the log that the agent claims to belong to.
    pub log_id: Option<[u8; 16]>,
    /// The highest feature level (cluster-wide format version) that the agent supports.
    pub supports: u32,
}

impl Gate {
    /// Builds the admission snapshot from the member registry and the newest known boot (agent start) of each node. The
    /// callback `held` returns the reservation of a node's member name. The callback `needed` returns whether the Raft
    /// group still needs a removed node. `leader_level` is the feature level that an agent without the log has heard of.
    pub(super) fn build(
        own: (String, NodeId),
        boots: &Boots,
        registry: &Registry,
        held: impl Fn(NodeId) -> Option<NameReservation>,
        needed: impl Fn(NodeId) -> bool,
        (lineage, namesakes, is_light, leader_level): (Option<OwnLineage>, Namesakes, bool, Option<u32>),
    ) -> Self {
        let held = registry.nodes().filter_map(|r| Some((r.name.clone(), held(r.node)?))).collect();
        let superseded = registry.superseded().collect();
        let forgotten = registry.forgotten().map(|(node, _)| node).filter(|node| !needed(*node)).collect();
        let level = registry.level().max(leader_level.unwrap_or_default());
        let known = Arc::clone(boots.known());
        Self(Arc::new(AdmissionState {
            known,
            lineage,
            namesakes,
            is_light,
            held,
            superseded,
            forgotten,
            own: Some(own),
            level,
        }))
    }

    /// Returns the question for a caller with the id `node`.
    #[must_use]
    pub fn question(&self, node: NodeId) -> Question {
        let references = self.0.known.references(node).cloned().unwrap_or_default();
        Question { references, is_namesake: self.0.namesakes.known.contains(&node) }
    }

    /// Answers a peer's question, unless the node has not started yet. Also returns what the node must learn from it.
    #[must_use]
    pub fn answer(&self, question: &Question) -> Option<(Answer, Option<LineageInput>)> {
        let own = self.0.lineage.as_ref()?;
        let mut answer = Answer::to(&question.references, &own.starts, own.is_namesake);
        answer.is_light = self.0.is_light;
        let input = if question.is_namesake && !own.is_namesake {
            Some(LineageInput::Namesake)
        } else {
            question.references.check(&answer).is_err().then_some(LineageInput::Disputed)
        };
        Some((answer, input))
    }

    /// Checks whether `caller` may connect. `answer` is its answer to the [question](Self::question), if it was asked.
    pub fn admit(&self, caller: &Caller<'_>, answer: Option<&Answer>) -> Result<(), Denied> {
        let unknown = Answer::unknown(Start { epoch: caller.epoch, boot: caller.boot });
        let answer = answer.unwrap_or(&unknown);
        let AdmissionState { known, namesakes, held, superseded, forgotten, own, level, .. } = &*self.0;
        let node = caller.node;
        if forgotten.contains(&node) {
            return Err(Denied::Forgotten);
        }
        known.references(node).map_or(Ok(()), |references| references.check(answer))?;
        if caller.supports < LEVEL_MIN && !mutant!(OldProgramAdmittedToOldLog) {
            return Err(Denied::Unsupported { supports: caller.supports });
        }
        if caller.supports < *level && !mutant!(OldProgramAdmitted) {
            return Err(Denied::Level { needed: *level, supports: caller.supports });
        }
        let is_namesake = caller.log_id.is_none() && (answer.is_namesake || namesakes.known.contains(&node));
        if let Some(&holder) = namesakes.holders.get(caller.name).filter(|holder| is_namesake && **holder != node) {
            return Err(Denied::Namesake { holder });
        }
        let own = own.as_ref().filter(|(name, _)| caller.name == name);
        let ours = own.map(|(_, me)| NameReservation { holder: *me, remaining: None });
        let held = ours.as_ref().or_else(|| held.get(caller.name));
        let Some(held) = held.filter(|held| held.holder != node) else { return Ok(()) };
        let holder = held.holder;
        if superseded.contains_key(&node) {
            return Err(Denied::Superseded { holder });
        }
        // Admit a caller that has a log, despite the name conflict. Only registered nodes ever receive a log.
        //
        // If the caller has our log, it may have taken over the name in an entry that this node has not seen. The
        // caller may even be the leader. If the caller has another log, the names in our registry do not apply. A
        // caller that falsely claims to have a log gains only gossip membership.
        if caller.log_id.is_some() {
            return Ok(());
        }
        match held.remaining {
            None => Err(Denied::NameHeld { holder }),
            Some(left) => {
                let left = Duration::from_secs((left.as_secs() / WAIT_GRANULARITY_S + 1) * WAIT_GRANULARITY_S);
                Err(Denied::NameKept { holder, left })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;
    use crate::machine::registry::{Command, Registration};

    const LOG: [u8; 16] = [7; 16];

    fn caller(node: NodeId, name: &str, epoch: u64, boot: u64) -> Caller<'_> {
        Caller { node, name, epoch, boot, log_id: None, supports: LEVEL_MIN }
    }

    fn registry(names: &[(NodeId, &str)]) -> (Registry, Boots) {
        let (mut registry, mut boots) = (Registry::default(), Boots::default());
        for (node, name) in names {
            registry.command(Command::Register(Registration { node: *node, name: (*name).into(), epoch: 5, boot: 50 }));
            boots.update(*node, |references| references.observe((5, 50).into()));
        }
        (registry, boots)
    }

    #[test]
    fn stale_boots_and_reserved_names_are_rejected() {
        let (registry, boots) = registry(&[(node_id(1), "a"), (node_id(2), "b"), (node_id(4), "d")]);
        let left = Some(Duration::from_secs(11));
        let gate = Gate::build(
            ("a".into(), node_id(1)),
            &boots,
            &registry,
            |holder| match holder.get() {
                1 => Some(NameReservation { holder, remaining: None }),
                4 => Some(NameReservation { holder, remaining: left }),
                _ => None,
            },
            |_| false,
            Default::default(),
        );
        let admit = |node, name, epoch, boot| gate.admit(&caller(node, name, epoch, boot), None);
        assert_eq!(admit(node_id(2), "b", 4, 40), Err(Denied::Stale { got: 4, known: 5 }));
        assert_eq!(admit(node_id(2), "b", 5, 50), Ok(()));
        assert_eq!(admit(node_id(2), "b", 5, 51), Err(Denied::Copy { epoch: 5 }));
        assert_eq!(admit(node_id(2), "b", 6, 60), Ok(()));
        assert_eq!(admit(node_id(3), "a", 1, 9), Err(Denied::NameHeld { holder: node_id(1) }));
        assert_eq!(admit(node_id(3), "b", 1, 9), Ok(()), "its holder is gone");
        assert_eq!(admit(node_id(3), "c", 1, 9), Ok(()));
        let kept = admit(node_id(3), "d", 1, 9).unwrap_err();
        assert_eq!(kept, Denied::NameKept { holder: node_id(4), left: Duration::from_secs(20) });
        assert!(kept.to_string().contains("in about 20 s"), "{kept}");
    }

    /// An agent is rejected if it does not support the cluster's feature level (format version). The error states the
    /// cluster's level and the agent's level.
    #[test]
    fn agent_below_cluster_feature_level_is_rejected() {
        let (mut registry, boots) = registry(&[(node_id(2), "b")]);
        let draw = |registry: &Registry| {
            Gate::build(("a".into(), node_id(1)), &boots, registry, |_| None, |_| false, Default::default())
        };
        let old = caller(node_id(2), "b", 5, 50);
        assert_eq!(draw(&registry).admit(&old, None), Ok(()));
        registry.command(Command::RaiseLevel { level: 14 });
        let why = draw(&registry).admit(&old, None).unwrap_err();
        assert_eq!(why, Denied::Level { needed: 14, supports: 13 });
        assert!(why.to_string().contains("feature level 14") && why.to_string().contains("upgrade it"), "{why}");
        assert_eq!(draw(&registry).admit(&Caller { supports: 14, ..old }, None), Ok(()));
    }

    #[test]
    fn agent_below_minimum_level_is_rejected_whatever_the_level_of_the_log() {
        let (mut registry, boots) = registry(&[(node_id(2), "b")]);
        let (old, refused) =
            (Caller { supports: 12, ..caller(node_id(2), "b", 5, 50) }, Denied::Unsupported { supports: 12 });
        assert_eq!(Gate::default().admit(&old, None), Err(refused.clone()));
        for level in [1, 12, 13, 14] {
            registry.command(Command::RaiseLevel { level });
            let gate =
                Gate::build(("a".into(), node_id(1)), &boots, &registry, |_| None, |_| false, Default::default());
            assert_eq!(gate.admit(&old, None), Err(refused.clone()), "level {level}");
        }
    }

    /// A node that the member registry lists as removed may still connect while it is in the current Raft
    /// configuration.
    #[test]
    fn removed_node_is_admitted_while_raft_group_needs_it() {
        let (mut registry, boots) = registry(&[(node_id(1), "a"), (node_id(2), "b")]);
        registry.command(Command::Remove { node: node_id(2), name: "b".into(), heir: None });
        let draw = |needed| {
            Gate::build(("a".into(), node_id(1)), &boots, &registry, |_| None, move |_| needed, Default::default())
        };
        assert_eq!(draw(true).admit(&caller(node_id(2), "b", 5, 50), None), Ok(()));
        assert_eq!(draw(false).admit(&caller(node_id(2), "b", 5, 50), None), Err(Denied::Forgotten));
    }

    /// A node can take over the member name of another node. An out-of-date member registry must not lock out a current
    /// leader that gained its name this way. An up-to-date registry must lock out a former leader that lost its name
    /// this way.
    #[test]
    fn agent_with_log_is_admitted_unless_superseded() {
        let alive = |holder| Some(NameReservation { holder, remaining: None });
        let (mut registry, boots) = registry(&[(node_id(2), "b")]);
        let draw = |registry: &Registry| {
            Gate::build(("a".into(), node_id(1)), &boots, registry, alive, |_| false, Default::default())
        };
        let new = Caller { log_id: Some(LOG), ..caller(node_id(9), "b", 1, 9) };
        assert_eq!(draw(&registry).admit(&new, None), Ok(()));
        assert_eq!(
            draw(&registry).admit(&Caller { log_id: Some([8; 16]), ..new }, None),
            Ok(()),
            "a history of its own"
        );
        assert_eq!(
            draw(&registry).admit(&Caller { log_id: None, ..new }, None),
            Err(Denied::NameHeld { holder: node_id(2) })
        );
        registry.command(Command::Register(Registration { node: node_id(9), name: "b".into(), epoch: 1, boot: 9 }));
        let old = Caller { log_id: Some(LOG), ..caller(node_id(2), "b", 6, 60) };
        assert_eq!(draw(&registry).admit(&old, None), Err(Denied::Superseded { holder: node_id(9) }));
        assert_eq!(draw(&registry).admit(&new, None), Ok(()));
    }
}
