//! The input of a diagnosis: all diagnostics collected about one agent, from any source.
//!
//! This module contains no rules.

use crate::api::{DamagedEntries, DiskSpace};
use crate::diagnostics::{
    AgentDiagnostics, CertificateDiagnostics, ClusterDiagnostics, ConnectFailure, MemberDiagnostics, PeerDiagnostics,
};
use std::collections::BTreeMap;

/// The diagnostics to be evaluated for one agent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Case {
    /// The diagnostics of the queried agent, and those that this agent collected from its peers.
    pub picture: Option<ClusterDiagnostics>,
    /// The reason why the agent did not respond, if it did not.
    pub unreachable: Option<ConnectFailure>,
    /// The results of inspecting the agent's data directory.
    pub local: Option<LocalFacts>,
    /// Responses from peers that were queried directly because the agent did not respond. Their last known addresses
    /// were read from the agent's data directory.
    pub probes: Vec<PeerDiagnostics>,
    /// The caller's wall clock time, in microseconds since the Unix epoch.
    pub now_us: i64,
}

/// A problem with the data directory or one of its files that prevents reading it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalTrouble {
    /// The kind of problem: `absent`, `permission`, `loose`, `foreign`, `damaged`, `newer` or `failed`. With
    /// `starting`, an agent does not listen yet, and `text` is the reason or empty.
    pub word: String,
    /// A human-readable description with the file and the reason.
    pub text: String,
}

/// The results of a read-only inspection of a data directory.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LocalFacts {
    /// The path of the data directory.
    pub data: String,
    /// Problems that prevent an agent from using the directory.
    pub troubles: Vec<LocalTrouble>,
    /// Whether a process holds the directory's lock.
    pub locked: bool,
    /// The agent name, process id and address of the process that holds the directory's lock. These values come from
    /// the descriptor file, which local commands read to find a running agent.
    pub holder: Option<(String, u32, String)>,
    /// The node id derived from the node key.
    pub node: Option<u64>,
    /// The agent name in the certificate.
    pub name: Option<String>,
    /// The boot number of the agent's last run. The boot number counts how often the agent was started with this
    /// directory.
    pub boot: u64,
    /// The cluster id, in hex.
    pub cluster: Option<String>,
    /// The log id, in hex.
    pub log_id: Option<String>,
    /// The Raft term stored on disk.
    pub term: u64,
    /// The names of the subdirectories that archive the data of nodes that have left the cluster.
    pub left: Vec<String>,
    /// The ranges of log entries that cannot be read.
    pub damaged: Vec<DamagedEntries>,
    /// Whether every checksum was verified. If `false`, the inspection only checked that the log and its metadata can
    /// be opened.
    pub verified: bool,
    /// Whether the file system is read-only.
    pub read_only: bool,
    /// Free and total disk space.
    pub space: DiskSpace,
    /// The median and maximum latency of a 4 KiB append with fsync, in microseconds, if it was measured.
    pub fsync_us: Option<(u64, u64)>,
    /// The agent's certificate.
    pub certificate: Option<CertificateDiagnostics>,
    /// The reason why there is no usable certificate, as an error keyword and a description.
    pub certificate_trouble: Option<ConnectFailure>,
    /// The name, node id and last known address of each peer.
    pub known: Vec<(String, u64, String)>,
}

/// Returns whether the member's name is known. An agent that was never seen is listed under its hex node id.
fn has_known_name(member: &MemberDiagnostics) -> bool {
    !member.name.is_empty() && member.name != format!("{:016x}", member.node)
}

/// Who issues the certificates of the diagnosed cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorityKind {
    /// The operator issues the certificates, or `--dev` generates them.
    Outside,
    /// The cluster issues the certificates, and its agents renew theirs automatically.
    Own,
}

/// A `Case` indexed by agent and node id, through which the diagnosis rules look up diagnostics.
pub(super) struct CaseView<'a> {
    pub(super) case: &'a Case,
    pub(super) has_own_authority: bool,
    /// The diagnostics of the queried agent.
    pub(super) own: Option<&'a AgentDiagnostics>,
    /// The diagnostics of all other agents that responded.
    pub(super) others: Vec<&'a AgentDiagnostics>,
    /// The agents that were queried but did not respond.
    pub(super) silent: Vec<&'a PeerDiagnostics>,
    names: BTreeMap<u64, String>,
}

impl<'a> CaseView<'a> {
    pub(super) fn of(case: &'a Case, authority: AuthorityKind) -> Self {
        let own = case.picture.as_ref().map(|picture| &picture.own);
        let responses = || case.picture.iter().flat_map(|picture| &picture.others).chain(&case.probes);
        let mut others: Vec<&AgentDiagnostics> = Vec::new();
        for diagnostics in responses().filter_map(|response| response.facts.as_ref()) {
            let is_own = own.is_some_and(|own| own.node == diagnostics.node && own.boot == diagnostics.boot);
            if !is_own && !others.iter().any(|known| known.node == diagnostics.node && known.boot == diagnostics.boot) {
                others.push(diagnostics);
            }
        }
        let silent = responses().filter(|response| response.facts.is_none()).collect();
        let mut names = BTreeMap::new();
        for diagnostics in own.into_iter().chain(others.iter().copied()) {
            names.entry(diagnostics.node).or_insert_with(|| diagnostics.name.clone());
            for member in diagnostics.members.iter().filter(|member| has_known_name(member)) {
                names.entry(member.node).or_insert_with(|| member.name.clone());
            }
        }
        Self { case, has_own_authority: authority == AuthorityKind::Own, own, others, silent, names }
    }

    /// Returns the diagnostics of all agents that responded, starting with the queried agent.
    pub(super) fn all(&self) -> impl Iterator<Item = &'a AgentDiagnostics> {
        self.own.into_iter().chain(self.others.iter().copied())
    }

    /// Returns the diagnostics of the agents that share the diagnosed agent's log. Agents with certificates from the
    /// same CA but a different log are excluded.
    pub(super) fn in_same_log(&self) -> impl Iterator<Item = &'a AgentDiagnostics> {
        let log = self.log_id();
        self.all().filter(move |diagnostics| log.is_none() || diagnostics.log_id.as_deref() == log)
    }

    pub(super) fn log_id(&self) -> Option<&'a str> {
        let local = self.case.local.as_ref().and_then(|local| local.log_id.as_deref());
        self.own.and_then(|own| own.log_id.as_deref()).or(local)
    }

    pub(super) fn name_of(&self, node: u64) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| format!("{node:016x}"))
    }

    /// Returns the name of the agent being diagnosed.
    pub(super) fn name(&self) -> Option<String> {
        let local = || self.case.local.as_ref().and_then(|local| local.name.clone());
        self.own.map(|own| own.name.clone()).or_else(local)
    }

    pub(super) fn node(&self) -> Option<u64> {
        self.own.map(|own| own.node).or_else(|| self.case.local.as_ref().and_then(|local| local.node))
    }

    /// Returns each responding agent that lists `node` as a member, together with what that agent reports about the
    /// member.
    pub(super) fn reports_about(
        &self,
        node: u64,
    ) -> impl Iterator<Item = (&'a AgentDiagnostics, &'a MemberDiagnostics)> {
        self.all()
            .filter_map(move |diagnostics| Some((diagnostics, diagnostics.members.iter().find(|m| m.node == node)?)))
    }

    pub(super) fn facts_of(&self, node: u64) -> Option<&'a AgentDiagnostics> {
        self.all().find(|diagnostics| diagnostics.node == node)
    }

    /// Returns the diagnostics with which the agent at `addr` has responded.
    pub(super) fn facts_at(&self, addr: &str) -> Option<&'a AgentDiagnostics> {
        let responses = self.case.picture.iter().flat_map(|picture| &picture.others).chain(&self.case.probes);
        responses.filter(|response| response.addr == addr).find_map(|response| response.facts.as_ref())
    }

    /// Returns the leader in the highest term known to any agent of this log, with the agent that reported it. The
    /// leader's own report is preferred.
    pub(super) fn known_leader(&self) -> Option<(&'a AgentDiagnostics, u64)> {
        let known = self.in_same_log().filter_map(|diagnostics| Some((diagnostics, diagnostics.raft.leader?)));
        known.max_by_key(|(diagnostics, leader)| (diagnostics.raft.term, *leader == diagnostics.node))
    }

    pub(super) fn leader(&self) -> Option<String> {
        self.known_leader().map(|(_, leader)| self.name_of(leader))
    }

    /// Returns whether at least one agent responded and no agent of this log knows a leader.
    pub(super) fn is_leaderless(&self) -> bool {
        self.all().next().is_some() && self.known_leader().is_none()
    }

    /// Returns the inspected data directory if its node has left the cluster, and no new node uses it yet.
    pub(super) fn left_directory(&self) -> Option<&'a LocalFacts> {
        let local = self.case.local.as_ref().filter(|local| !local.left.is_empty())?;
        let is_starting = local.troubles.iter().any(|trouble| trouble.word == "starting");
        (local.node.is_none() && local.log_id.is_none() && !is_starting).then_some(local)
    }

    /// Returns the subject to use in messages: "this agent" for the queried agent, otherwise the agent's name.
    pub(super) fn subject(&self, diagnostics: &AgentDiagnostics) -> String {
        let is_own = self.own.is_some_and(|own| std::ptr::eq(own, diagnostics));
        if is_own { "this agent".into() } else { diagnostics.name.clone() }
    }
}
