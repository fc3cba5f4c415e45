//! The output of a diagnosis: findings, each with a cause, evidence and suggested steps.
//!
//! A finding never contains a key or a token, because the diagnostics contain none.

use super::{Cause, Severity};
use std::collections::BTreeSet;

/// A single diagnosed problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The kind of problem.
    pub cause: Cause,
    /// The severity of this occurrence.
    pub severity: Severity,
    /// The subject of the finding: an agent name, an address or a directory.
    pub about: String,
    /// A one-line description of this specific occurrence.
    pub title: String,
    /// The evidence for the finding, one sentence per item.
    pub evidence: Vec<String>,
    /// The suggested steps in order, with exact commands.
    pub next: Vec<String>,
    /// The ids of the nodes that are unreachable because of the problem in this finding.
    pub(super) explains: BTreeSet<u64>,
    /// Whether this finding explains why the queried agent cannot reach any peer.
    pub(super) isolates: bool,
    /// The position of the first step that discards a data directory or its node, and the agents that it concerns.
    pub(super) discarded: Option<(usize, String)>,
}

impl Finding {
    /// Creates a finding with no evidence and the default severity of `cause`.
    pub(super) fn new(cause: Cause, about: impl Into<String>, title: impl Into<String>) -> Self {
        Self {
            cause,
            severity: cause.severity(),
            about: about.into(),
            title: title.into(),
            evidence: Vec::new(),
            next: Vec::new(),
            explains: BTreeSet::new(),
            isolates: false,
            discarded: None,
        }
    }

    /// Adds a line of evidence, without the advice that ends some messages of agents.
    pub(super) fn evidence(mut self, what: impl Into<String>) -> Self {
        self.evidence.push(without_wipe_advice(&what.into()).to_owned());
        self
    }

    pub(super) fn next(mut self, what: impl Into<String>) -> Self {
        self.next.push(what.into());
        self
    }

    /// Adds a step that discards the data directories or the nodes of `agents`. The step must name its machine.
    pub(super) fn discards(mut self, agents: &str, step: impl Into<String>) -> Self {
        self.discarded.get_or_insert_with(|| (self.next.len(), agents.to_owned()));
        self.next(step)
    }

    pub(super) fn severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    pub(super) fn explains(mut self, node: u64) -> Self {
        self.explains.insert(node);
        self
    }

    pub(super) fn isolates(self) -> Self {
        Self { isolates: true, ..self }
    }
}

/// The result of a diagnosis: all findings, root causes first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The name of the agent that was queried, or whose data directory was inspected.
    pub agent: Option<String>,
    /// The leader, if one is known.
    pub leader: Option<String>,
    /// Whether the cluster is known to have no leader.
    pub no_leader: bool,
    /// Summary lines about the leader and the quorum, printed before the findings.
    pub headline: Vec<String>,
    /// The findings, root causes first.
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    /// Returns whether there are no findings and the cluster is not known to be leaderless.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.findings.is_empty() && !self.no_leader
    }

    /// Returns whether any finding has this cause.
    #[must_use]
    pub fn has(&self, cause: Cause) -> bool {
        self.findings.iter().any(|finding| finding.cause == cause)
    }
}

/// Removes the advice to wipe a directory from the end of a rejection or a problem.
///
/// A rejection addresses the rejected agent, and its text is part of the protocol. On any other agent, the reader would
/// apply the advice to the wrong machine.
pub fn without_wipe_advice(text: &str) -> &str {
    text.split_once("; wipe ").map_or(text, |(reason, _)| reason)
}
