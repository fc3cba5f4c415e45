//! Human-readable status of an agent that is waiting to bootstrap.
//!
//! The status lists all known reasons, not only the first.

use super::driver::Bootstrapper;
use super::view::Blocker;
use quorate_raft::NodeId;

/// The reasons why this agent has not bootstrapped a log yet. Empty if it has a log or nothing blocks it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// A one-sentence summary of what the agent is waiting for.
    pub waits: Option<String>,
    /// The reasons for waiting, one human-readable sentence each.
    pub because: Vec<String>,
}

impl Bootstrapper {
    /// Returns a human-readable description of what this agent is waiting for.
    #[must_use]
    pub fn status(&self) -> Status {
        if self.member.log().is_some() || self.is_idle() {
            return Status::default();
        }
        if let Some(open) = self.member.open() {
            return self.pending_vote_status(open);
        }
        if let Some(vote) = &self.member.record().bootstrap_vote {
            let log = hex::encode(vote.proposal.id());
            let waits = if vote.founded {
                format!(
                    "bootstrapped log {log}, but the log is missing from its data directory: wipe the directory to join as a new node"
                )
            } else {
                format!("bootstraps log {log}")
            };
            return Status { waits: Some(waits), because: Vec::new() };
        }
        let mut names: Vec<String> =
            self.preconditions().candidates().into_iter().map(|(member, _)| member.name).collect();
        names.sort();
        let expect = self.member.expect();
        let mut because: Vec<String> = Vec::new();
        let blockers = self.preconditions().blockers(None);
        for blocker in &blockers {
            because.extend(self.reason(blocker));
        }
        because.extend(self.peer_view.silent.iter().cloned());
        if blockers.contains(&Blocker::TooManyUnreachable) {
            because.push(match self.peer_view.silent.len() {
                1 => "one join address does not answer, and the agent there could belong to a second log: start it, or \
                      remove the address from --join"
                    .to_owned(),
                n => format!(
                    "{n} join addresses do not respond, and {expect} agents there could have bootstrapped a second log: start one of them, or remove addresses without an agent from --join"
                ),
            });
        }
        let summary =
            format!("waits for other agents: {expect} expected, {} connected ({})", names.len(), names.join(", "));
        let waits = std::iter::once(summary).chain(because.iter().cloned()).collect::<Vec<_>>().join("; ");
        Status { waits: Some(waits), because }
    }

    fn pending_vote_status(&self, open: &super::BootstrapVote) -> Status {
        let members = open.proposal.founders();
        let name_of = |node: NodeId| open.proposal.founder(node).map_or_else(String::new, |member| member.name.clone());
        let names: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
        let missing: Vec<String> = members
            .iter()
            .filter(|member| !open.words.signers().any(|node| node == member.node))
            .map(|member| member.name.clone())
            .collect();
        let me = self.member.me().node;
        let unreachable =
            members.iter().filter(|member| member.node != me && !self.peer_view.peers.contains_key(&member.node));
        let unreachable: Vec<String> = unreachable.map(|member| member.name.clone()).collect();
        // If a peer has an initial member's name but a different node id, it has lost its disk. A new data directory
        // always gets a new node id.
        let replaced = self.peer_view.peers.iter().filter(|(node, name)| {
            open.proposal.founder(**node).is_none()
                && members.iter().any(|member| member.node != me && member.name == **name)
        });
        let mut because: Vec<String> = Vec::new();
        if !missing.is_empty() {
            because.push(format!("{} has not agreed yet", missing.join(", ")));
        }
        because.extend(
            replaced.map(|(_, name)| format!("{name} has a new disk, and lost its bootstrap vote with the old one")),
        );
        if !unreachable.is_empty() {
            because.push(format!("{} cannot be reached", unreachable.join(", ")));
        }
        if unreachable.len() + 1 > members.len() - open.proposal.quorum() + 1 {
            because.push(format!(
                "{} of them are needed to finish or abort the bootstrap: start those that are down; if their disks are lost, wipe the data directory of {} too",
                open.proposal.quorum(),
                name_of(me)
            ));
        }
        let summary = format!("has agreed to bootstrap a log with {}", names.join(", "));
        let waits = std::iter::once(summary).chain(because.iter().cloned()).collect::<Vec<_>>().join("; ");
        Status { waits: Some(waits), because }
    }

    fn reason(&self, blocker: &Blocker) -> Option<String> {
        Some(match blocker {
            Blocker::LogExists => "a log exists already: the agent joins it".into(),
            Blocker::SoloBootstrap(name) => format!("{name} was started with --bootstrap, and creates a log alone"),
            Blocker::NoReport(name) => format!("{name} has not reported its state yet"),
            Blocker::ExpectMismatch(name, 0) => {
                format!("{name} runs without --expect, but had agreed to bootstrap a log")
            }
            Blocker::ExpectMismatch(name, n) => {
                format!(
                    "{name} was started with --expect {n}, this agent with --expect {}: use the same number for all",
                    self.member.expect()
                )
            }
            Blocker::RecordSizeMismatch(name, n) => format!(
                "record_bytes_max is {n} at {name} and {} at this agent: use the same value for all",
                self.member.record_bytes_max()
            ),
            Blocker::DuplicateName(name) => format!("two agents have the name {name}: give one of them another name"),
            Blocker::OtherProposal(name, others) => {
                format!("{name} has agreed to bootstrap a log with {}", others.join(", "))
            }
            Blocker::TooManyUnreachable => return None,
        })
    }
}
