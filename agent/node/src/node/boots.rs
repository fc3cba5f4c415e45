//! The table of the known starts of each node. `references.rs` has the rule that uses them.
//!
//! The table is filled before any connection is accepted, and evicts only light agents while the agent runs. Its sources are
//! its own file, the log's entries, committed or not, and the saved peer addresses, which earlier versions write too.

use super::options::Boot;
use super::references::{Answer, References};
use super::starts::{Rank, Start};
use crate::checkpoint::{self, Checkpoint};
use crate::machine::bootstrap::Bootstrap;
use crate::machine::registry::{Command, Registration};
use quorate_raft::wal::{Entry, EntryKind};
use quorate_raft::{NodeId, Position};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of nodes that are added from connections and saved addresses. This is far above the largest
/// cluster size. The limit does not apply to nodes that are registered in the log, because the log already bounds their
/// number.
const NODES_MAX: usize = 16_384;

/// The part of the table that is published and stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownStarts(BTreeMap<NodeId, KnownNode>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct KnownNode {
    references: References,
    /// The start that the registry lists, or has listed last. The registry ignores a registration with a lower epoch.
    listed: Option<Start>,
    /// Whether the node was a light agent at its last handshake or registration.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_light: bool,
}

impl KnownNode {
    fn list(&mut self, start: Start) {
        self.listed = self.listed.filter(|listed| listed.epoch > start.epoch).or(Some(start));
    }
}

impl KnownStarts {
    pub(crate) fn references(&self, node: NodeId) -> Option<&References> {
        self.0.get(&node).map(|known| &known.references)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn retain(&mut self, is_wanted: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| is_wanted(*node));
    }
}

/// The known starts of each node, and the answers of the connected ones.
#[derive(Debug, Default)]
pub(crate) struct Boots {
    known: Arc<KnownStarts>,
    answers: BTreeMap<NodeId, Answer>,
    /// The nodes that have changed since `take_changed`.
    changed: BTreeSet<NodeId>,
}

/// Returns the node registrations in a log entry, and whether they are of light agents: one for a command, or those of the
/// initial members for a bootstrap entry.
pub(crate) fn registrations(entry: &Entry) -> (Vec<Registration>, bool) {
    match entry.header().kind {
        EntryKind::Registry => match quorate_protocol::codec::decode(&entry.payload(), "control entry") {
            Ok(Command::Register(registration)) => (vec![registration], false),
            Ok(Command::RegisterLight(registration)) => (vec![registration], true),
            _ => (Vec::new(), false),
        },
        EntryKind::Founding => {
            let bootstrap_entry = quorate_protocol::codec::decode::<Bootstrap>(&entry.payload(), "bootstrap entry");
            (bootstrap_entry.iter().flat_map(Bootstrap::founders).cloned().collect(), false)
        }
        _ => (Vec::new(), false),
    }
}

/// Returns the rank of a registration. Epoch zero names no start.
fn rank_of(registration: &Registration, log_id: Option<[u8; 16]>, at: Position) -> Option<Rank> {
    let start = Start { epoch: registration.epoch, boot: registration.boot };
    let log = checkpoint::seed(&log_id?);
    (start.epoch > 0).then_some(Rank { log, term: at.term.0, index: at.index.0, start })
}

impl Boots {
    /// Builds the table from the `stored` one and the rest of the data directory.
    pub(crate) fn on_disk(stored: KnownStarts, boot: &Boot) -> Self {
        let mut boots = Self { known: Arc::new(stored), ..Self::default() };
        boot.checkpoints.checkpoint.iter().for_each(|checkpoint| boots.load_checkpoint(checkpoint));
        boot.control.iter().for_each(|entry| boots.observe_entry(boot.meta.log_id, entry));
        for known in &boot.known {
            boots.update(known.node, |references| references.observe(Start { epoch: known.epoch, boot: known.boot }));
        }
        boots
    }

    pub(crate) fn known(&self) -> &Arc<KnownStarts> {
        &self.known
    }

    pub(crate) fn take_changed(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.changed)
    }

    /// Changes the references of `node`, unless it is new and the table is full.
    pub(crate) fn update(&mut self, node: NodeId, change: impl FnOnce(&mut References)) {
        self.update_known(node, |known| change(&mut known.references));
    }

    fn update_known(&mut self, node: NodeId, change: impl FnOnce(&mut KnownNode)) {
        if self.known.len() < NODES_MAX || self.known.0.contains_key(&node) {
            self.update_unbounded(node, change);
        }
    }

    fn update_unbounded(&mut self, node: NodeId, change: impl FnOnce(&mut KnownNode)) {
        let before = self.known.0.get(&node).cloned().unwrap_or_default();
        let mut after = before.clone();
        change(&mut after);
        if after != before {
            Arc::make_mut(&mut self.known).0.insert(node, after);
            self.changed.insert(node);
        }
    }

    /// Records the registrations of an entry that may not be committed.
    pub(crate) fn observe_entry(&mut self, log_id: Option<[u8; 16]>, entry: &Entry) {
        let (registrations, is_light) = registrations(entry);
        for registration in registrations {
            let Some(rank) = rank_of(&registration, log_id, entry.header().position()) else { continue };
            self.update_unbounded(registration.node, |known| {
                known.references.register(rank);
                known.is_light |= is_light;
            });
        }
    }

    /// Records the registrations of a committed entry.
    pub(crate) fn apply_entry(&mut self, log_id: Option<[u8; 16]>, entry: &Entry) {
        let (registrations, is_light) = registrations(entry);
        for registration in registrations {
            let Some(rank) = rank_of(&registration, log_id, entry.header().position()) else { continue };
            self.update_unbounded(registration.node, |known| {
                known.references.register(rank);
                known.list(rank.start);
                known.is_light |= is_light;
            });
        }
    }

    /// Records the registrations of a checkpoint. It lacks their positions, so the new ones get its own.
    pub(crate) fn load_checkpoint(&mut self, checkpoint: &Checkpoint) {
        for registration in checkpoint.state.registry.nodes() {
            let Some(rank) = rank_of(registration, Some(checkpoint.log_id), checkpoint.last.position()) else {
                continue;
            };
            self.update_unbounded(registration.node, |known| {
                let registered = known.references.registered.filter(|known| known.applies_to(rank.log));
                if registered.is_none_or(|it| it.start != rank.start && known.listed != Some(rank.start)) {
                    known.references.register(rank);
                }
                known.list(rank.start);
                known.is_light |= checkpoint.state.registry.is_light(registration.node);
            });
        }
        for &(node, epoch, boot) in &checkpoint.boots {
            // These are the observations of the checkpoint's writer, which a rank may have overruled.
            if !self.known.references(node).is_some_and(References::has_rank) {
                self.update_unbounded(node, |known| known.references.observe(Start { epoch, boot }));
            } else if checkpoint.state.registry.node(node).is_none() {
                // Nothing else records the last registration of a node that has left the registry.
                self.update_unbounded(node, |known| known.list(Start { epoch, boot }));
            }
        }
    }

    /// Discards the ranks of other logs than the one with the seed `log`.
    pub(crate) fn forget_other_logs(&mut self, log: u64) {
        for node in Vec::from_iter(self.known.0.keys().copied()) {
            self.update(node, |references| references.forget_other_logs(log));
        }
    }

    /// Evicts the light agents that `is_gone` selects. Returns whether there were any.
    pub(crate) fn evict_light(&mut self, is_gone: impl Fn(NodeId) -> bool) -> bool {
        let light = self.known.0.iter().filter(|(_, known)| known.is_light).map(|(node, _)| *node);
        let gone: BTreeSet<NodeId> = light.filter(|node| is_gone(*node)).collect();
        if !gone.is_empty() {
            Arc::make_mut(&mut self.known).retain(|node| !gone.contains(&node));
            self.answers.retain(|node, _| !gone.contains(node));
        }
        !gone.is_empty()
    }

    /// Returns whether `node` is a light agent, by the answer of its connected process if there is one.
    pub(crate) fn is_light(&self, node: NodeId) -> bool {
        let is_marked = || self.known.0.get(&node).is_some_and(|known| known.is_light);
        self.answers.get(&node).map_or_else(is_marked, |answer| answer.is_light)
    }

    /// Records a caller that has passed the check.
    pub(crate) fn admit(&mut self, node: NodeId, answer: &Answer) {
        self.update_known(node, |known| {
            known.references.admit(answer);
            known.is_light = answer.is_light;
        });
    }

    pub(crate) fn set_answer(&mut self, node: NodeId, answer: Answer) {
        self.answers.insert(node, answer);
    }

    /// Returns the answer of the connected process `start`, or `None` if it was not asked.
    pub(crate) fn answer(&self, node: NodeId, start: Start) -> Option<&Answer> {
        self.answers.get(&node).filter(|answer| answer.start == start)
    }

    pub(crate) fn forget_answer(&mut self, node: NodeId, start: Start) {
        if self.answer(node, start).is_some() {
            self.answers.remove(&node);
        }
    }

    /// Returns whether the connected process `start` still passes the check, without another question.
    pub(crate) fn admits(&self, node: NodeId, start: Start) -> bool {
        self.known.references(node).is_none_or(|references| match self.answer(node, start) {
            Some(answer) => references.check(answer).is_ok() && references.are_covered_by(answer),
            None => references.check(&Answer::unknown(start)).is_ok(),
        })
    }

    /// Returns the newest registration of `node`.
    pub(crate) fn registered(&self, node: NodeId) -> Option<Rank> {
        self.known.references(node)?.registered
    }

    /// Returns the start with the highest count of each node as `(node id, epoch, boot id)`, ordered by node id.
    ///
    /// Light agents are omitted, because the reader of a checkpoint could not tell that it may evict them.
    pub(crate) fn all(&self) -> impl Iterator<Item = (NodeId, u64, u64)> {
        self.known.0.iter().filter(|(_, known)| !known.is_light).filter_map(|(node, known)| {
            let start = known.listed.into_iter().chain(known.references.newest()).max_by_key(|start| start.epoch)?;
            Some((*node, start.epoch, start.boot))
        })
    }

    /// Returns the epoch and id of the newest known boot of `node`.
    pub(crate) fn of(&self, node: NodeId) -> Option<(u64, u64)> {
        self.known.references(node)?.newest().map(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    #[test]
    fn boot_table_keeps_newest_boot_and_is_bounded() {
        let mut boots = Boots::default();
        for start in [(5, 50), (4, 40), (5, 51)] {
            boots.update(node_id(1), |references| references.observe(start.into()));
        }
        assert_eq!(boots.of(node_id(1)), Some((5, 50)));
        for node in 2..19_000 {
            boots.update(node_id(node), |references| references.observe((1, 1).into()));
        }
        assert_eq!(boots.known.len(), NODES_MAX);
        boots.update_unbounded(node_id(20_000), |known| known.references.observe((1, 1).into()));
        assert_eq!(boots.of(node_id(20_000)), Some((1, 1)), "the log is believed all the same");
        boots.update(node_id(1), |references| references.observe((6, 60).into()));
        assert!(!boots.admits(node_id(1), (5, 50).into()));
    }
}
