//! The member registry, a replicated state machine. It records which node (data directory) holds each member name, and
//! which nodes have left permanently. It also stores the autopilot settings and the feature level (cluster-wide format
//! version).
//!
//! The registry controls the admission of connections. It never filters Raft traffic, because the registry may lag
//! behind the log.

use super::absences::{AbsenceChanges, Absences};
use super::access_command::AccessChange;
use super::bootstrap::Bootstrap;
pub use super::bootstrap::Registration;
use super::catalog_command::{CatalogCommand, Placement};
use super::kafka_command::KafkaCommand;
use super::sections::ExtraSection;
use super::settings::{AllSettings, REPLACE_URGENT_AFTER_MS_DEFAULT, Settings};
use super::traits::{ApplyContext, Machine};
use quorate_protocol::codec;
use quorate_protocol::levels::LEVEL_BASE;
use quorate_raft::wal::{Entry, EntryKind};
use quorate_raft::{NodeId, mutant};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A change to the replicated registry of members, as stored in a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Assigns a member name to a node (a data directory). Also records the node's boot epoch (start count) and the
    /// random id of its latest start. Any node that had the name before is marked as superseded.
    Register(Registration),
    /// Records that a node has left. Its id is never admitted again.
    Depart {
        /// The id of the node that left.
        node: NodeId,
    },
    /// Records that an operator ran `forget` for a failed node. The node is treated as having left. If the node
    /// reconnects, it is rejected with an error that says that the node was forgotten.
    Forget {
        /// The id of the forgotten node.
        node: NodeId,
        /// The node's name, which becomes available again.
        name: String,
    },
    /// Starts or ends a drain, with which an operator moves work away from a node.
    Drain {
        /// The id of the node to drain.
        node: NodeId,
        /// `true` starts the drain and `false` ends it.
        on: bool,
    },
    /// Pins a node as a voter or a learner, or returns that decision to the autopilot.
    Pin {
        /// The id of the node to pin or unpin.
        node: NodeId,
        /// The pinned role, or `None` to unpin.
        seat: Option<PinnedRole>,
    },
    /// Records that an operator removed a node, dead or alive, from the cluster. The node is never admitted again, as
    /// after `Forget`, and is notified of the removal.
    Remove {
        /// The id of the removed node.
        node: NodeId,
        /// The node's name, which becomes available again.
        name: String,
        /// The node that replaces the removed node as a voter, in the same membership change.
        heir: Option<NodeId>,
    },
    /// Replaces the autopilot settings.
    Configure(Settings),
    /// Raises the feature level (cluster-wide format version) to one that every member supports. The level is never
    /// lowered.
    RaiseLevel {
        /// The new feature level (cluster-wide format version).
        level: u32,
    },
    /// Changes the catalog of topics, and leaves the registry as it is. Requires feature level 8.
    Catalog(CatalogCommand),
    /// In the log of a shard, records the agents that should hold its replicas. An older placement is ignored.
    Place(Placement),
    /// Changes the access table. A revoked agent is also removed from the registry. Requires feature level 9.
    Access(Box<AccessChange>),
    /// Like `Configure`, and also sets `replace_urgent_after`. Requires feature level 10.
    ConfigureUrgent {
        /// The other settings.
        settings: Settings,
        /// The new value, in milliseconds.
        replace_urgent_after_ms: u64,
    },
    /// Records which agents outside the Raft group have become absent or have returned. Requires feature level 12.
    RecordAbsences(AbsenceChanges),
    /// Changes what Kafka clients see, and leaves the registry as it is. Requires feature level 12.
    Kafka(KafkaCommand),
    /// Like `Register`, for a light agent. Requires feature level 13.
    RegisterLight(Registration),
    /// Deletes the registrations of absent light agents, which may register again. Requires feature level 13.
    DropLight(Vec<NodeId>),
}

impl Command {
    /// Returns the registration that this command records.
    pub(crate) fn registration(&self) -> Option<&Registration> {
        match self {
            Self::Register(registration) | Self::RegisterLight(registration) => Some(registration),
            _ => None,
        }
    }

    /// Returns what this command changes in the catalog.
    pub fn into_catalog_change(self) -> Option<CatalogCommand> {
        match self {
            Self::Catalog(change) => Some(change),
            Self::Kafka(KafkaCommand::BeginDeletion { first_shard: Some(first_shard), .. }) => {
                Some(CatalogCommand::Delete { first_shard })
            }
            _ => None,
        }
    }
}

/// A Raft role that an operator has pinned. The autopilot does not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PinnedRole {
    /// The node is a voter.
    Voter {
        /// Whether this pin may result in an even number of voters.
        even: bool,
    },
    /// The node is a learner and does not vote.
    Learner {
        /// Whether this pin may result in an even number of voters.
        even: bool,
    },
}

impl PinnedRole {
    /// Returns the name of the role: `voter` or `learner`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Voter { .. } => "voter",
            Self::Learner { .. } => "learner",
        }
    }
}

/// One item of the registry's checkpoint section. Together, they describe all but `replace_urgent_after`, the
/// absences and which nodes are light.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistryItem {
    /// A registered node, with its member name.
    Holds(Registration),
    /// The node has left the cluster.
    Departed(NodeId),
    /// The node with the first id lost its member name to the node with the second id.
    Superseded(NodeId, NodeId),
    /// An operator ran `forget` for this failed node. The string is the node's former member name.
    Forgotten(NodeId, String),
    /// An operator is draining the node.
    Draining(NodeId),
    /// An operator pinned the node's role.
    Pinned(NodeId, PinnedRole),
    /// An operator removed the node. The second field is the node that replaces it as a voter, if any. A removed node
    /// also has a `Forgotten` item.
    Removed(NodeId, Option<NodeId>),
    /// The autopilot settings, if they were ever changed.
    Settings(Settings),
    /// The feature level (cluster-wide format version), if it was ever raised.
    Level(u32),
    /// The placement of a shard, if it has ever moved.
    Placed(Placement),
}

/// The member registry after the commands applied so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registry {
    nodes: BTreeMap<NodeId, Registration>,
    departed: BTreeSet<NodeId>,
    superseded: BTreeMap<NodeId, NodeId>,
    /// The departed nodes that an operator forgot or removed, with their former names.
    forgotten: BTreeMap<NodeId, String>,
    draining: BTreeSet<NodeId>,
    pinned: BTreeMap<NodeId, PinnedRole>,
    /// The nodes in `forgotten` that an operator removed explicitly, each with the node that replaces it as a voter, if
    /// any.
    removed: BTreeMap<NodeId, Option<NodeId>>,
    settings: Option<Settings>,
    /// `None` if it was never changed. Older releases reject an unknown [`RegistryItem`], so checkpoints store it in
    /// another section.
    pub replace_urgent_after_ms: Option<u64>,
    /// Checkpoints store these in a section of their own.
    pub(crate) absences: Absences,
    /// The registered nodes that are light agents. Checkpoints store these in a section of their own.
    light: BTreeSet<NodeId>,
    /// The feature level (cluster-wide format version), or zero if it was never raised.
    level: u32,
    /// In the log of a shard, the newest placement.
    placement: Placement,
}

impl Machine for Registry {
    const SECTION: u16 = 5;

    fn apply(&mut self, _at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        let malformed = |error: codec::Malformed| error.to_string();
        match entry.header().kind {
            EntryKind::Founding => {
                let bootstrap_entry: Bootstrap =
                    codec::decode(&entry.payload(), "bootstrap entry").map_err(malformed)?;
                bootstrap_entry
                    .founders()
                    .cloned()
                    .for_each(|initial_member| self.command(Command::Register(initial_member)));
            }
            EntryKind::Registry => {
                self.command(codec::decode(&entry.payload(), "control entry").map_err(malformed)?);
            }
            EntryKind::Normal | EntryKind::Noop | EntryKind::Configuration => {}
        }
        Ok(())
    }

    fn items(&self) -> usize {
        self.facts().count()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.facts().try_for_each(|registry_item| sink(&codec::encode(&registry_item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        self.learn(codec::decode(item, "fact").ok()?);
        Some(())
    }
}

/// An item is the node id of a light agent (8 bytes, little-endian).
impl ExtraSection<0x801B> for Registry {
    fn items(&self) -> usize {
        self.light.len()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.light.iter().try_for_each(|node| sink(&node.get().to_le_bytes()))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        self.light.insert(NodeId::new(u64::from_le_bytes(item.try_into().ok()?))?);
        Some(())
    }
}

impl Registry {
    /// Returns the items of the registry's checkpoint section, in a deterministic order.
    pub fn facts(&self) -> impl Iterator<Item = RegistryItem> {
        let holds = self.nodes.values().cloned().map(RegistryItem::Holds);
        let departed = self.departed.iter().copied().map(RegistryItem::Departed);
        let superseded = self.superseded.iter().map(|(old, new)| RegistryItem::Superseded(*old, *new));
        let forgotten = self.forgotten.iter().map(|(node, name)| RegistryItem::Forgotten(*node, name.clone()));
        let draining = self.draining.iter().copied().map(RegistryItem::Draining);
        let pinned = self.pinned.iter().map(|(node, seat)| RegistryItem::Pinned(*node, *seat));
        let removed = self.removed.iter().map(|(node, heir)| RegistryItem::Removed(*node, *heir));
        let settings = self.settings.clone().map(RegistryItem::Settings);
        let level = Some(self.level).filter(|level| *level > 0).map(RegistryItem::Level);
        let node_items = holds.chain(departed).chain(superseded).chain(forgotten);
        let placed = (self.placement.version > 0).then(|| RegistryItem::Placed(self.placement.clone()));
        node_items.chain(draining).chain(pinned).chain(removed).chain(settings).chain(level).chain(placed)
    }

    /// Loads one item from a checkpoint.
    pub fn learn(&mut self, registry_item: RegistryItem) {
        match registry_item {
            RegistryItem::Holds(registration) => drop(self.nodes.insert(registration.node, registration)),
            RegistryItem::Departed(node) => drop(self.departed.insert(node)),
            RegistryItem::Superseded(old, new) => drop(self.superseded.insert(old, new)),
            RegistryItem::Forgotten(node, name) => drop(self.forgotten.insert(node, name)),
            RegistryItem::Draining(node) => drop(self.draining.insert(node)),
            RegistryItem::Pinned(node, seat) => drop(self.pinned.insert(node, seat)),
            RegistryItem::Removed(node, heir) => drop(self.removed.insert(node, heir)),
            RegistryItem::Settings(settings) => self.settings = Some(settings),
            RegistryItem::Level(level) => self.level = level,
            RegistryItem::Placed(placement) => self.placement = placement,
        }
    }

    /// Applies one command.
    pub fn command(&mut self, command: Command) {
        match command {
            Command::Register(new) => self.register(new, false),
            Command::RegisterLight(new) => self.register(new, true),
            Command::DropLight(nodes) => {
                for node in nodes {
                    if self.is_light(node) {
                        self.nodes.remove(&node);
                        self.clear_marks(node);
                    }
                }
            }
            Command::Depart { node } => {
                if !mutant!(DepartedAdmitted) {
                    self.nodes.remove(&node);
                }
                self.clear_marks(node);
                self.departed.insert(node);
            }
            Command::Forget { node, name } => self.forget(node, name),
            Command::Remove { node, name, heir } => {
                // If the removal was proposed twice, the first command wins. The replacement node named in the first
                // command may already be a voter.
                if !self.departed.contains(&node) {
                    self.removed.insert(node, heir);
                }
                self.forget(node, name);
            }
            // Drains and pins are ignored for nodes that are not registered.
            Command::Drain { node, on } => {
                self.draining.remove(&node);
                if on && self.nodes.contains_key(&node) {
                    self.draining.insert(node);
                }
            }
            Command::Pin { node, seat } => {
                self.pinned.remove(&node);
                if let Some(seat) = seat.filter(|_| self.nodes.contains_key(&node)) {
                    self.pinned.insert(node, seat);
                }
            }
            Command::Configure(settings) => self.settings = Some(settings),
            Command::ConfigureUrgent { settings, replace_urgent_after_ms } => {
                (self.settings, self.replace_urgent_after_ms) = (Some(settings), Some(replace_urgent_after_ms));
            }
            Command::RecordAbsences(AbsenceChanges { absent, returned }) => {
                returned.into_iter().for_each(|node| self.absences.remove(node));
                let registered = absent.into_iter().filter(|absence| self.nodes.contains_key(&absence.node));
                registered.for_each(|absence| self.absences.insert(absence));
            }
            Command::RaiseLevel { level } => self.level = self.level.max(level),
            Command::Place(placement) if placement.version > self.placement.version => self.placement = placement,
            Command::Access(change) => {
                if let Some((node, name)) = change.removed_agent() {
                    self.command(Command::Remove { node, name: name.to_owned(), heir: None });
                }
            }
            Command::Catalog(_) | Command::Kafka(_) | Command::Place(_) => {}
        }
    }

    fn register(&mut self, new: Registration, is_light: bool) {
        // The leader proposed this registration before learning that the node had left. Ignore the registration,
        // because a departed node never returns.
        if self.departed.contains(&new.node) && !mutant!(DepartedAdmitted) {
            return;
        }
        let former = self.holder(&new.name).filter(|r| r.node != new.node).map(|r| r.node);
        if let Some(former) = former {
            // A light agent has no vote or replica to pass on, and a fleet may reuse its name without end.
            if !self.is_light(former) {
                self.superseded.insert(former, new.node);
            }
            self.nodes.remove(&former);
            self.clear_marks(former);
        }
        // The node holds a member name again, so it no longer counts as replaced by another node. Removing the
        // entry also prevents a cycle in the `superseded` map.
        self.superseded.remove(&new.node);
        self.absences.remove(new.node);
        if is_light {
            self.light.insert(new.node);
        } else {
            self.light.remove(&new.node);
        }
        if self.nodes.get(&new.node).is_none_or(|known| known.epoch <= new.epoch) {
            self.nodes.insert(new.node, new);
        }
    }

    fn forget(&mut self, node: NodeId, name: String) {
        self.nodes.remove(&node);
        self.clear_marks(node);
        self.departed.insert(node);
        self.forgotten.insert(node, name);
    }

    /// Clears the node's drain flag, its pinned Raft role, its absence and its mark as a light agent. A new node that
    /// takes over the member name does not inherit them.
    fn clear_marks(&mut self, node: NodeId) {
        self.draining.remove(&node);
        self.pinned.remove(&node);
        self.absences.remove(node);
        self.light.remove(&node);
    }

    /// Returns whether `node` is registered as a light agent.
    pub(crate) fn is_light(&self, node: NodeId) -> bool {
        self.light.contains(&node)
    }

    /// Returns whether an operator has requested a drain of this node.
    #[must_use]
    pub fn is_draining(&self, node: NodeId) -> bool {
        self.draining.contains(&node)
    }

    /// Returns all nodes that are draining or drained.
    pub fn draining(&self) -> impl Iterator<Item = NodeId> {
        self.draining.iter().copied()
    }

    /// Returns the role that an operator pinned for this node.
    #[must_use]
    pub fn pinned(&self, node: NodeId) -> Option<PinnedRole> {
        self.pinned.get(&node).copied()
    }

    /// Returns all pinned roles, by node id.
    pub fn pins(&self) -> impl Iterator<Item = (NodeId, PinnedRole)> {
        self.pinned.iter().map(|(node, seat)| (*node, *seat))
    }

    /// Returns whether an operator has removed this node.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains_key(&node)
    }

    /// Returns the successor that was chosen to take over the vote of this removed node.
    #[must_use]
    pub fn heir_of(&self, node: NodeId) -> Option<NodeId> {
        self.removed.get(&node).copied().flatten()
    }

    /// Returns the autopilot settings, or `None` if they were never changed.
    #[must_use]
    pub fn settings(&self) -> Option<&Settings> {
        self.settings.as_ref()
    }

    /// Returns all settings of the autopilot. `defaults` applies if they were never changed.
    pub(crate) fn all_settings(&self, defaults: &Settings) -> AllSettings {
        AllSettings {
            base: self.settings().unwrap_or(defaults).clone(),
            replace_urgent_after_ms: self.replace_urgent_after_ms.unwrap_or(REPLACE_URGENT_AFTER_MS_DEFAULT),
        }
    }

    /// Returns the feature level, the cluster-wide format version that every member of this log supports. See
    /// `node::level`.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.level.max(LEVEL_BASE)
    }

    /// Returns the newest placement in the log of a shard.
    pub(crate) fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Returns whether an operator has forgotten or removed this node.
    #[must_use]
    pub fn is_forgotten(&self, node: NodeId) -> bool {
        self.forgotten.contains_key(&node)
    }

    /// Returns all nodes that an operator forgot or removed, with their former names.
    pub fn forgotten(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.forgotten.iter().map(|(node, name)| (*node, name.as_str()))
    }

    /// Returns the registration of `node`.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&Registration> {
        self.nodes.get(&node)
    }

    /// Returns the registration of the node that holds `name`.
    #[must_use]
    pub fn holder(&self, name: &str) -> Option<&Registration> {
        self.nodes.values().find(|r| r.name == name)
    }

    /// Returns all registrations, ordered by node id.
    pub fn nodes(&self) -> impl Iterator<Item = &Registration> {
        self.nodes.values()
    }

    /// Returns whether this node has left permanently.
    #[must_use]
    pub fn has_departed(&self, node: NodeId) -> bool {
        self.departed.contains(&node)
    }

    /// Returns each node whose member name another node took over, with the id of that other node.
    pub fn superseded(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.superseded.iter().map(|(old, new)| (*old, *new))
    }

    /// Returns the node that most recently took over the member name of `node`. Follows the whole chain of
    /// replacements, because a data directory may be replaced more than once.
    #[must_use]
    pub fn superseded_by(&self, node: NodeId) -> Option<NodeId> {
        let mut newest = *self.superseded.get(&node)?;
        while let Some(next) = self.superseded.get(&newest) {
            newest = *next;
        }
        Some(newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    fn register(node: NodeId, name: &str, epoch: u64) -> Command {
        Command::Register(Registration { node, name: name.into(), epoch, boot: epoch })
    }

    #[test]
    fn new_node_with_same_name_supersedes_old_node() {
        let mut registry = Registry::default();
        registry.command(register(node_id(1), "a", 4));
        registry.command(register(node_id(2), "a", 1));
        assert_eq!(registry.holder("a").unwrap().node, node_id(2));
        assert!(registry.node(node_id(1)).is_none());
        assert_eq!(registry.superseded_by(node_id(1)), Some(node_id(2)));
        registry.command(register(node_id(3), "a", 1));
        assert_eq!(
            (registry.superseded_by(node_id(1)), registry.superseded_by(node_id(2))),
            (Some(node_id(3)), Some(node_id(3)))
        );
        registry.command(register(node_id(1), "a", 5));
        assert_eq!((registry.superseded_by(node_id(1)), registry.superseded_by(node_id(3))), (None, Some(node_id(1))));
    }

    #[test]
    fn light_node_leaves_no_trace_when_dropped_or_replaced() {
        let light =
            |node, name: &str| Command::RegisterLight(Registration { node, name: name.into(), epoch: 1, boot: 1 });
        let mut registry = Registry::default();
        registry.command(register(node_id(1), "server", 1));
        let before = registry.clone();
        for command in
            [light(node_id(2), "web"), light(node_id(3), "web"), Command::Drain { node: node_id(3), on: true }]
        {
            registry.command(command);
        }
        assert_eq!([1, 2, 3].map(|node| registry.is_light(node_id(node))), [false, false, true]);
        registry.command(Command::DropLight(vec![node_id(1), node_id(3)]));
        assert_eq!(registry, before);
        registry.command(light(node_id(3), "web"));
        assert!(registry.is_light(node_id(3)));
        registry.command(register(node_id(3), "web", 2));
        assert!(!registry.is_light(node_id(3)), "it has restarted without the flag");
    }

    #[test]
    fn forgotten_node_is_departed_and_frees_its_name() {
        let mut registry = Registry::default();
        registry.command(register(node_id(1), "a", 4));
        for _ in 0..2 {
            registry.command(Command::Forget { node: node_id(1), name: "a".into() });
            assert!(
                registry.has_departed(node_id(1))
                    && registry.is_forgotten(node_id(1))
                    && registry.holder("a").is_none()
            );
        }
        registry.command(register(node_id(1), "a", 5));
        assert!(registry.holder("a").is_none());
        registry.command(register(node_id(2), "a", 1));
        assert_eq!((registry.holder("a").unwrap().node, registry.superseded_by(node_id(1))), (node_id(2), None));
        assert_eq!(registry.forgotten().collect::<Vec<_>>(), [(node_id(1), "a")]);
    }

    #[test]
    fn drain_flag_and_pinned_role_are_cleared_when_node_leaves() {
        let mut registry = Registry::default();
        let (drain, undo) = (|node| Command::Drain { node, on: true }, |node| Command::Drain { node, on: false });
        let pin = |node, seat| Command::Pin { node, seat };
        registry.command(drain(node_id(1)));
        registry.command(pin(node_id(1), Some(PinnedRole::Learner { even: false })));
        assert!(
            !registry.is_draining(node_id(1)) && registry.pinned(node_id(1)).is_none(),
            "commands for an unknown member are ignored"
        );
        for node in [1, 2, 3] {
            registry.command(register(node_id(node), ["a", "b", "c"][node as usize - 1], 1));
            registry.command(drain(node_id(node)));
            registry.command(pin(node_id(node), Some(PinnedRole::Voter { even: true })));
        }
        let mut copy = Registry::default();
        registry.facts().for_each(|registry_item| copy.learn(registry_item));
        assert_eq!(copy, registry, "all of it is in the facts");
        registry.command(undo(node_id(1)));
        registry.command(pin(node_id(1), None));
        assert!(!registry.is_draining(node_id(1)) && registry.pinned(node_id(1)).is_none());
        registry.command(register(node_id(9), "b", 1));
        registry.command(Command::Depart { node: node_id(3) });
        assert_eq!((registry.draining().count(), registry.pins().count()), (0, 0));
        for _ in 0..2 {
            registry.command(Command::Remove { node: node_id(9), name: "b".into(), heir: Some(node_id(1)) });
            assert!(
                registry.is_removed(node_id(9))
                    && registry.is_forgotten(node_id(9))
                    && registry.has_departed(node_id(9))
            );
        }
        registry.command(Command::Remove { node: node_id(9), name: "b".into(), heir: None });
        assert_eq!(registry.heir_of(node_id(9)), Some(node_id(1)), "the first word counts");
        let mut copy = Registry::default();
        registry.facts().for_each(|registry_item| copy.learn(registry_item));
        assert_eq!(copy, registry);
    }

    #[test]
    fn feature_level_never_decreases_and_settings_round_trip() {
        let mut registry = Registry::default();
        assert_eq!((registry.level(), registry.facts().count()), (LEVEL_BASE, 0));
        for level in [3, 2] {
            registry.command(Command::RaiseLevel { level });
        }
        let settings = Settings { voters_min: 5, ..Settings::default() };
        registry.command(Command::Configure(settings.clone()));
        let mut other = Registry::default();
        registry.facts().for_each(|registry_item| other.learn(registry_item));
        assert_eq!((other.level(), other.settings()), (3, Some(&settings)));
        assert_eq!(other, registry);
    }

    #[test]
    fn boot_epoch_never_decreases_and_departure_is_permanent() {
        let mut registry = Registry::default();
        registry.command(register(node_id(1), "a", 4));
        registry.command(register(node_id(1), "a", 3));
        assert_eq!(registry.node(node_id(1)).unwrap().epoch, 4);
        registry.command(Command::Depart { node: node_id(1) });
        registry.command(register(node_id(1), "a", 9));
        assert!(registry.has_departed(node_id(1)) && registry.holder("a").is_none());
    }
}
