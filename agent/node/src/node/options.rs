//! The node's options, and the persisted state that it receives at startup.

use super::known::KnownPeer;
use crate::bootstrap::{InitialMember, Keys, Proposal, Record};
use crate::checkpoint::Loaded;
use crate::machine::bootstrap::Bootstrap;
use crate::machine::registry::Registration;
use crate::machine::settings::Settings;
use quorate_protocol::codec;
use quorate_protocol::shared_facts::Facts;
use quorate_raft::wal::{Entry, EntryKind, Meta, Recovered};
use quorate_raft::{BootId, Configuration, HardState, LogIndex, NodeId, Term};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The options that control how an agent bootstraps or joins a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Formation {
    /// `--bootstrap`: create a new log unless one already exists.
    pub bootstrap: bool,
    /// `--join`: the addresses of other agents, as configured.
    pub seeds: Vec<String>,
    /// How long a bootstrapping agent first searches its join addresses for an existing cluster. Default 3 s.
    pub look_for: Duration,
    /// `--expect`: the total number of agents that bootstrap a log together, or 0 to disable.
    pub expect: usize,
}

/// The default time for which a bootstrapping agent searches its join addresses for an existing cluster.
pub const LOOK_FOR_DEFAULT: Duration = Duration::from_secs(3);
/// Tunables and identity of one agent.
#[derive(Clone, Debug)]
pub struct Options {
    /// The member name from the agent's certificate.
    pub name: String,
    /// The agent's software version.
    pub version: String,
    /// The agent's tags.
    pub tags: BTreeMap<String, String>,
    /// The address at which peers reach this agent. If the IP address is unspecified (a wildcard), the agent uses the
    /// address at which a peer sees it.
    pub advertise: SocketAddr,
    /// The options for bootstrapping or joining a log.
    pub formation: Formation,
    /// The keys with which the agent signs its messages when several agents bootstrap a log together (`--expect`).
    pub keys: Arc<dyn Keys>,
    /// A freshly generated random id, used if this agent bootstraps a log.
    pub fresh_log_id: [u8; 16],
    /// The boot id, chosen randomly for each process.
    pub boot: BootId,
    /// The seed for all randomness inside the node.
    pub seed: u64,
    /// The options of the Raft core.
    pub raft: quorate_raft::Options,
    /// The options of the gossip core.
    pub membership: quorate_membership::Options,
    /// The maximum size of a record value. A bootstrapping agent writes it into the log, and all others use the value
    /// from the log.
    pub record_bytes_max: usize,
    /// The target number of voters, which is odd. Default 5.
    pub voters_target: usize,
    /// The maximum number of agents that replicate the log. Default 7.
    pub replicas_max: usize,
    /// How long a new node (data directory) must wait to take over a member name from an unreachable node. Default 30
    /// s.
    pub name_hold: Duration,
    /// The number of entries applied between checkpoints. A lower value speeds up crash recovery but causes more
    /// writes. Default 50,000.
    pub checkpoint_entries: u64,
    /// The number of log bytes applied between checkpoints. A checkpoint is taken at this limit or at
    /// `checkpoint_entries`, whichever is reached first. Default 128 MiB.
    pub checkpoint_bytes: u64,
    /// How long the cluster must be healthy before the autopilot adds voters that increase fault tolerance. The first
    /// voters that join a new cluster do not wait. Default 1 s.
    pub growth_patience: Duration,
    /// The autopilot settings to use if the log contains none.
    pub autopilot: Settings,
    /// The highest feature level (cluster-wide format version) that this program supports.
    pub feature_level: u32,
    /// The disk space to keep free, in bytes: with less free space, this agent stops accepting log entries. Capped at a
    /// tenth of the file system's size. 0 disables the limit. Default 256 MiB; see `disk_usage`.
    pub disk_reserve_bytes: u64,
}

impl Options {
    pub(super) fn local_member(
        &self,
        node: NodeId,
        epoch: u64,
    ) -> Result<quorate_membership::Local, quorate_membership::Error> {
        Ok(quorate_membership::Local {
            node: node.get(),
            name: self.name.clone(),
            addr: self.advertise,
            epoch,
            boot: self.boot.0,
            version: self.version.clone(),
            tags: quorate_membership::Tags::new(self.tags.clone())?,
        })
    }
}

/// An agent's upper bound for the bytes in flight to one peer. Only long links get more than 1 MiB of it.
pub const WINDOW_BYTES_MAX: u32 = 16 << 20;
/// The default number of entries between checkpoints. Replaying them at startup takes well under a second.
pub const CHECKPOINT_ENTRIES_DEFAULT: u64 = 50_000;
/// The default number of log bytes between checkpoints. Reading them at startup takes well under a second.
pub const CHECKPOINT_BYTES_DEFAULT: u64 = 128 << 20;
/// The default maximum number of agents that replicate the log.
pub const REPLICAS_MAX_DEFAULT: usize = 7;
/// The default time that a new node (data directory) must wait to take over a member name from an unreachable node.
pub const NAME_HOLD_DEFAULT: Duration = Duration::from_secs(30);
/// The default time for which the cluster must be healthy before the autopilot adds voters that increase fault
/// tolerance.
pub const GROWTH_DELAY_DEFAULT: Duration = Duration::from_secs(1);

/// The persisted state that was recovered from the data directory at startup.
#[derive(Debug)]
pub struct Boot {
    /// The node's identity, term, vote and boot epoch (start count).
    pub meta: Meta,
    /// The bounds, terms and damaged ranges of the recovered log.
    pub recovered: Recovered,
    /// The checkpoint to start from, and the other checkpoint files found on disk.
    pub checkpoints: Loaded,
    /// All entries after the checkpoint that are neither record batches nor no-ops, in order.
    pub control: Vec<Entry>,
    /// The peer addresses saved by earlier runs.
    pub known: Vec<KnownPeer>,
    /// The persisted state of the bootstrap protocol, including this node's bootstrap vote.
    pub record: Record,
    /// The tags that were set at run time in earlier runs.
    pub tags: BTreeMap<String, String>,
    /// The cluster's gossiped key-value facts, as last saved.
    pub facts: Facts,
}

impl Boot {
    /// Returns the Raft configuration in the checkpoint, followed by all later ones in the log.
    pub(super) fn configurations(&self) -> Vec<(LogIndex, Configuration)> {
        let from_checkpoint = self.checkpoints.checkpoint.as_ref().map(|c| c.configuration.clone());
        let later = self.control.iter().filter_map(|e| Some((e.header().index, configuration_of(e)?)));
        from_checkpoint.into_iter().chain(later).collect()
    }

    /// Returns whether, before this restart, the agent saw other agents that already belong to a log.
    pub(super) fn has_seen_log(&self) -> bool {
        self.known.iter().any(|known| known.awaits_log)
    }

    /// Returns whether this node started to bootstrap a log alone, but crashed before its first entry was durable.
    ///
    /// The log id and the node's vote for itself in term 1 are written before the entry. Such a crash therefore leaves
    /// both of them, together with an empty log. This state cannot arise in an election, because a candidate needs a
    /// Raft configuration and an empty log has none. A vote in a later term implies that a log existed, because
    /// bootstrap happens in term 1.
    pub(super) fn is_interrupted_bootstrap(&self) -> bool {
        let empty = self.recovered.last.is_none() && self.recovered.start.index == LogIndex::ZERO;
        // A log that lost its first entries is not an interrupted bootstrap.
        let lost = self.recovered.suspect.is_some() || !self.recovered.damaged.is_empty();
        let own = HardState { term: Term(1), vote: Some(self.meta.node) };
        empty && !lost && self.meta.log_id.is_some() && self.meta.hard_state == own
    }
}

impl Boot {
    /// Returns whether this node crashed while bootstrapping a log together with other agents. The crash must have
    /// happened after the log id was written, but before the first entry was. The agents have already agreed on the
    /// proposal, so the node can write the same first entry again. No Raft vote is lost by this, because no member
    /// votes in term 1 of such a log.
    pub(super) fn is_interrupted_joint_bootstrap(&self) -> bool {
        let empty = self.recovered.last.is_none() && self.recovered.start.index == LogIndex::ZERO;
        let lost = self.recovered.suspect.is_some() || !self.recovered.damaged.is_empty();
        let decided = self
            .record
            .bootstrap_vote
            .as_ref()
            .filter(|vote| vote.lives && !vote.founded)
            .map(|vote| vote.proposal.id());
        let begun = HardState { term: Term(1), vote: None };
        empty && !lost && self.meta.log_id.is_some() && self.meta.log_id == decided && self.meta.hard_state == begun
    }
}

impl Bootstrap {
    /// Builds the first entry of a log that several agents bootstrap together. Every initial member produces identical
    /// bytes.
    #[must_use]
    pub fn together(proposal: &Proposal) -> Option<Self> {
        let register = |f: &InitialMember| Registration { node: f.node, name: f.name.clone(), epoch: 0, boot: 0 };
        let mut initial_members = proposal.founders().iter().map(register);
        let voters = proposal.founders().iter().map(|f| f.node).collect();
        Some(Self {
            log_id: proposal.id(),
            configuration: Configuration { voters, ..Configuration::default() },
            founder: initial_members.next()?,
            record_bytes_max: proposal.record_bytes_max(),
            others: initial_members.collect(),
        })
    }
}

/// Returns the Raft configuration in `entry`, or `None` if it has none or cannot be decoded.
pub(super) fn configuration_of(entry: &Entry) -> Option<Configuration> {
    match entry.header().kind {
        EntryKind::Configuration => codec::decode(&entry.payload(), "configuration").ok(),
        EntryKind::Founding => {
            codec::decode::<Bootstrap>(&entry.payload(), "bootstrap entry").ok().map(|f| f.configuration)
        }
        _ => None,
    }
}

/// Returns `(members, voters)`: the number of members and of voters in the newest Raft configuration, not counting
/// `me`. The newest configuration is the last one in `control`. If those entries contain none, `from_checkpoint` is
/// used. Returns `None` if there is no configuration at all.
#[must_use]
pub fn others_in(from_checkpoint: Option<&Configuration>, control: &[Entry], me: NodeId) -> Option<(usize, usize)> {
    let newest = control.iter().rev().find_map(configuration_of).or_else(|| from_checkpoint.cloned())?;
    let voters = newest.voters.union(&newest.outgoing).filter(|node| **node != me).count();
    Some((newest.members().iter().filter(|node| **node != me).count(), voters))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::Position;

    /// A node with an empty log counts as an interrupted bootstrap only if it has voted for itself in term 1 and has
    /// lost no entries. In any other case, the node has lost its log. The node must then not bootstrap another log
    /// under the same id.
    #[test]
    fn empty_log_is_interrupted_bootstrap_only_in_first_term() {
        let me = NodeId::new(7).expect("not zero");
        let boot = |term: u64, vote: u64, suspect: Option<Position>| Boot {
            meta: Meta {
                log_id: Some([1; 16]),
                hard_state: HardState { term: Term(term), vote: NodeId::new(vote) },
                ..Meta::new([2; 16], me)
            },
            recovered: Recovered { suspect, ..Recovered::default() },
            checkpoints: Loaded::default(),
            control: Vec::new(),
            known: Vec::new(),
            record: Record::default(),
            tags: BTreeMap::new(),
            facts: Facts::default(),
        };
        assert!(boot(1, 7, None).is_interrupted_bootstrap());
        assert!(!boot(2, 7, None).is_interrupted_bootstrap(), "it has campaigned, so it had a log");
        assert!(!boot(1, 8, None).is_interrupted_bootstrap());
        let lost = Position { index: LogIndex(9), term: Term(1) };
        assert!(!boot(1, 7, Some(lost)).is_interrupted_bootstrap());
    }
}
