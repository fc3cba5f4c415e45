//! Decides from the visible peers whether this agent may bootstrap a log, and with which members.
//!
//! An unreachable agent is never assumed to have an empty disk. This module has no timers.

use super::content::InitialMember;
use super::member::Member;
use super::proposal::ProposalId;
use super::report::Report;
use quorate_raft::{NodeId, mutant};
use std::collections::{BTreeMap, BTreeSet};

/// What an agent currently knows about its peers: which are connected or unreachable, and whether a log exists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerView {
    /// Names, by node id, of the connected agents that run or once ran with `--expect`.
    pub peers: BTreeMap<NodeId, String>,
    /// One human-readable sentence for each join address or known member to which this agent has no connection.
    pub silent: Vec<String>,
    /// Whether a connected agent belongs to a log, or a message from a leader was received.
    pub sees_log: bool,
    /// The name of a connected agent that was started with `--bootstrap` to create a log alone.
    pub founder: Option<String>,
}

/// The latest report from a connected agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// The agent's name, authenticated by its certificate.
    pub name: String,
    /// The received report.
    pub report: Report,
}

/// A reason why this agent cannot bootstrap a log now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Blocker {
    /// A log already exists, so this agent joins it.
    LogExists,
    /// The named agent will bootstrap a log alone.
    SoloBootstrap(String),
    /// The named agent is connected but has not sent a report yet.
    NoReport(String),
    /// The named agent has a different `--expect` value (0 if it has none).
    ExpectMismatch(String, u8),
    /// The named agent has a different maximum record size.
    RecordSizeMismatch(String, u64),
    /// Two agents have this name.
    DuplicateName(String),
    /// The named agent has signed a different proposal, which is still undecided. The list names that proposal's other
    /// initial members.
    OtherProposal(String, Vec<String>),
    /// So many agents are unreachable that they could be running a Raft group of their own, unseen by this agent.
    TooManyUnreachable,
}

/// The inputs that decide whether an agent may bootstrap: its own state, which peers it can reach, and their reports.
#[derive(Clone, Copy, Debug)]
pub struct BootstrapPreconditions<'a> {
    /// This agent's protocol state.
    pub member: &'a Member,
    /// Which peers are connected or unreachable, and whether a log exists.
    pub scene: &'a PeerView,
    /// The latest report from each peer, by node id.
    pub reports: &'a BTreeMap<NodeId, PeerReport>,
}

impl BootstrapPreconditions<'_> {
    /// Returns whether this agent may sign the proposal `toward`, or make its own proposal if `toward` is `None`.
    #[must_use]
    pub fn may_found(&self, toward: Option<&ProposalId>) -> bool {
        self.blockers(toward).is_empty()
    }

    /// Returns all reasons why this agent may not sign the proposal `toward` or make its own.
    pub(super) fn blockers(&self, toward: Option<&ProposalId>) -> Vec<Blocker> {
        let mut all = Vec::new();
        let peer_reports = || self.scene.peers.keys().filter_map(|node| self.reports.get(node));
        if self.scene.sees_log || peer_reports().any(|peer| peer.report.log.is_some()) {
            all.push(Blocker::LogExists);
        }
        all.extend(self.scene.founder.clone().map(Blocker::SoloBootstrap));
        for (node, name) in &self.scene.peers {
            match self.reports.get(node) {
                None => all.push(Blocker::NoReport(name.clone())),
                Some(peer_reports) => all.extend(self.peer_blocker(peer_reports, toward)),
            }
        }
        let mut names = BTreeSet::from([self.member.me().name.as_str()]);
        for name in self.scene.peers.values() {
            if !names.insert(name) {
                all.push(Blocker::DuplicateName(name.clone()));
            }
        }
        let majority = self.member.expect() / 2 + 1;
        if self.scene.silent.len() >= majority && !mutant!(SilenceIsEmpty) {
            all.push(Blocker::TooManyUnreachable);
        }
        all
    }

    fn peer_blocker(&self, peer: &PeerReport, toward: Option<&ProposalId>) -> Option<Blocker> {
        let (name, report) = (peer.name.clone(), &peer.report);
        if usize::from(report.expect) != self.member.expect() {
            return Some(Blocker::ExpectMismatch(name, report.expect));
        }
        if report.record_bytes_max != self.member.record_bytes_max() {
            return Some(Blocker::RecordSizeMismatch(name, report.record_bytes_max));
        }
        let (proposal, _) = report.bootstrap_vote.as_ref().filter(|(p, _)| Some(&p.id()) != toward)?;
        let others = proposal.founders().iter().map(|member| member.name.clone()).filter(|n| *n != name).collect();
        Some(Blocker::OtherProposal(name, others))
    }

    /// Returns the candidates for initial members: this agent, and the peers that neither have a log nor have signed a
    /// proposal. Each candidate is paired with its round floor, the highest proposal round that it refuses to sign.
    pub(super) fn candidates(&self) -> Vec<(InitialMember, u64)> {
        let me = (self.member.me().clone(), self.member.record().floor);
        let others = self.scene.peers.keys().filter_map(|node| {
            let PeerReport { name, report } = self.reports.get(node)?;
            let same_expect = usize::from(report.expect) == self.member.expect();
            let is_fresh = same_expect && report.log.is_none() && report.bootstrap_vote.is_none();
            is_fresh.then(|| (InitialMember { node: *node, key: report.key, name: name.clone() }, report.floor))
        });
        let mut all: Vec<(InitialMember, u64)> = others.chain([me]).collect();
        all.sort();
        all
    }

    /// Returns the initial members to propose, and the highest round that any of them refuses to sign. Returns `None`
    /// if this agent is not among those members, or if it is not allowed to bootstrap now.
    #[must_use]
    pub fn founders(&self) -> Option<(Vec<InitialMember>, u64)> {
        let mut chosen = self.candidates();
        chosen.truncate(self.member.expect());
        let is_ready = chosen.len() == self.member.expect() && self.member.is_free() && self.may_found(None);
        let includes_me = chosen.iter().any(|(member, _)| member.node == self.member.me().node);
        let floor = chosen.iter().map(|(_, floor)| *floor).max()?;
        (is_ready && includes_me).then(|| (chosen.into_iter().map(|(member, _)| member).collect(), floor))
    }
}
