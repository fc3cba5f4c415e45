//! The top-level bootstrap state machine. It adds timers to the protocol logic in the modules `member` and `view`.
//! Callers drive it through `handle`, `poll_output`, `poll_timeout` and `status`.
//!
//! The state machine reports only durable state to peers. It is inactive in an agent that was started without
//! `--expect`.

use super::member::Member;
use super::proposal::{Proposal, ProposalId};
use super::record::Record;
use super::report::Report;
use super::view::{BootstrapPreconditions, PeerReport, PeerView};
use quorate_raft::{Mono, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of peers whose latest bootstrap report is stored. No bootstrap involves more agents than this.
const REPORTS_MAX: usize = 256;

/// Timing options of the bootstrap protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Delay before proposing a new log, used while any join address is unreachable. It gives agents that are still
    /// starting time to appear. The agent proposes only if the intended initial members (the candidates with the lowest
    /// ids) stay the same throughout the delay. Default 3 s.
    pub settle: Duration,
    /// Delay before proposing a new log, used once every join address has responded. The agent proposes only if the
    /// intended initial members stay the same throughout the delay. Default 300 ms.
    pub settle_all: Duration,
    /// Added to the delay before proposing a new log, once for each initial member whose id is lower than this agent's.
    /// Members with lower ids thus propose first, and this agent proposes only if they have not. Default 1 s.
    pub rank_step: Duration,
    /// Timeout after which a member tries to abort an undecided proposal. The timeout can be short, because trying to
    /// abort is safe at any time. Default 10 s.
    pub call_off: Duration,
    /// Added to the abort timeout once for each initial member whose id is lower than this agent's. This staggers the
    /// members' Paxos ballots, which would otherwise interfere with each other. Default 3 s.
    pub call_off_step: Duration,
    /// Interval at which an agent resends its bootstrap state to its peers, since messages may be lost. Default 1 s.
    pub tell_again: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            settle: Duration::from_secs(3),
            settle_all: Duration::from_millis(300),
            rank_step: Duration::from_secs(1),
            call_off: Duration::from_secs(10),
            call_off_step: Duration::from_secs(3),
            tell_again: Duration::from_secs(1),
        }
    }
}

/// An input to the bootstrap state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// A timer has expired.
    Timeout,
    /// An update of which peers are connected or unreachable, and whether any has a log.
    Scene(PeerView),
    /// A connected agent sent a report of its bootstrap state.
    Heard {
        /// The sender's node id, authenticated by the connection.
        from: NodeId,
        /// The sender's name, authenticated by the connection.
        name: String,
        /// The received report.
        report: Box<Report>,
    },
    /// The bootstrap state from an [`Output::Save`] is now durable.
    Saved {
        /// The `change` number of the [`Output::Save`] that has completed.
        change: u64,
    },
    /// This node now belongs to a log.
    Joined {
        /// The log id.
        log: [u8; 16],
    },
}

/// An action that the bootstrap state machine requests from the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Persist the bootstrap state in `record`, then respond with [`Input::Saved`].
    Save {
        /// A number that identifies this version of the state. Pass it back in [`Input::Saved`].
        change: u64,
        /// The bootstrap state to persist.
        record: Record,
    },
    /// Send a report of this node's bootstrap state to an agent. Delivery may be unreliable.
    Tell {
        /// The recipient's node id.
        node: NodeId,
        /// The report to send.
        report: Box<Report>,
    },
    /// The proposal is committed. Write the log's first entry, and respond with [`Input::Joined`] once that entry is
    /// durable.
    CreateLog(Proposal),
}

/// The state machine that runs the bootstrap protocol for one agent.
#[derive(Debug)]
pub struct Bootstrapper {
    options: Options,
    pub(super) member: Member,
    pub(super) peer_view: PeerView,
    pub(super) reports: BTreeMap<NodeId, PeerReport>,
    /// The current candidates for initial members, and the time at which this node proposes them.
    pending_proposal: Option<(Vec<NodeId>, Mono)>,
    /// The undecided proposal, and the time at which this node tries to abort it.
    abort_deadline: Option<(ProposalId, Mono)>,
    /// What was last reported to each connected agent: the version of this node's persistent state (its change
    /// counter), and whether this node had a log.
    last_reported: BTreeMap<NodeId, (u64, bool)>,
    retransmit_at: Mono,
    creation_requested: bool,
    outputs: VecDeque<Output>,
}

impl Bootstrapper {
    /// Creates the state machine around this agent's protocol state, `member`, as restored from disk.
    #[must_use]
    pub fn restore(options: Options, member: Member, now: Mono) -> Self {
        let mut bootstrapper = Self {
            options,
            member,
            peer_view: PeerView::default(),
            reports: BTreeMap::new(),
            pending_proposal: None,
            abort_deadline: None,
            last_reported: BTreeMap::new(),
            retransmit_at: now,
            creation_requested: false,
            outputs: VecDeque::new(),
        };
        bootstrapper.tick(now);
        bootstrapper
    }

    /// Returns whether the protocol is inactive: the agent was started without `--expect` and has never signed a
    /// proposal to create a log.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.member.expect() == 0 && self.member.record().is_empty()
    }

    /// Returns whether this agent has signed a proposal to create a log, and has no log yet. Such an agent joins no
    /// other log until the proposal is decided.
    #[must_use]
    pub fn is_bound(&self) -> bool {
        self.member.record().bootstrap_vote.is_some() && self.member.log().is_none()
    }

    /// Returns whether the connected agent `node` has reported that it signed a proposal to create a log, and that it
    /// has no log yet.
    #[must_use]
    pub fn is_bound_peer(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|peer| peer.report.bootstrap_vote.is_some() && peer.report.log.is_none())
    }

    /// Returns the id of the log that this node belongs to.
    #[must_use]
    pub fn log(&self) -> Option<[u8; 16]> {
        self.member.log()
    }

    /// Returns the proposal for which this agent has cast its bootstrap vote, if any.
    #[must_use]
    pub fn proposal(&self) -> Option<&Proposal> {
        self.member.record().bootstrap_vote.as_ref().map(|vote| &vote.proposal)
    }

    /// Handles an input.
    pub fn handle(&mut self, now: Mono, input: Input) {
        match input {
            Input::Timeout => {}
            Input::Scene(peer_view) => {
                self.reports.retain(|node, _| peer_view.peers.contains_key(node));
                self.last_reported.retain(|node, _| peer_view.peers.contains_key(node));
                self.peer_view = peer_view;
            }
            Input::Heard { from, name, report } => self.handle_report(from, name, *report),
            Input::Saved { change } => self.member.saved(change),
            Input::Joined { log } => self.member.joined(log),
        }
        self.tick(now);
    }

    /// Returns the next action for the caller to perform.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the time at which to call `handle` with `Timeout` if no other input arrives.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Mono> {
        if self.is_idle() || (self.member.log().is_some() && self.member.open().is_none()) {
            return None;
        }
        let propose_at = self.pending_proposal.as_ref().map(|(_, at)| *at);
        // No report is sent until the bootstrap state is durable, so wait for `Saved` instead of the retransmit timer.
        let retransmit_at = self.member.is_durable().then_some(self.retransmit_at);
        [retransmit_at, propose_at, self.abort_deadline.map(|(_, at)| at)].into_iter().flatten().min()
    }

    pub(super) fn preconditions(&self) -> BootstrapPreconditions<'_> {
        BootstrapPreconditions { member: &self.member, scene: &self.peer_view, reports: &self.reports }
    }

    fn handle_report(&mut self, from: NodeId, name: String, report: Report) {
        if self.is_idle() || (self.reports.len() >= REPORTS_MAX && !self.reports.contains_key(&from)) {
            return;
        }
        // Store the report first. The check of whether this node may sign the reported proposal depends on the state of
        // all peers, including the sender.
        self.reports.insert(from, PeerReport { name, report: report.clone() });
        let proposal_id = report.bootstrap_vote.as_ref().map(|(proposal, _)| proposal.id());
        let may_sign = proposal_id.is_some_and(|id| self.preconditions().may_found(Some(&id)));
        let response = self.member.hear(from, &report, may_sign);
        // Decide whether to reply. While this node has no log, it sends periodic reports anyway, so it replies only to
        // reject a proposal. Once it has a log, the periodic reports stop. It then also replies if the sender is
        // missing signed votes or promises.
        let has_log = self.member.log().is_some();
        if response.never.is_some() || (has_log && response.lacks) {
            self.send_report(from, response.never);
        }
    }

    fn send_report(&mut self, node: NodeId, rejection: Option<(ProposalId, super::Signature)>) {
        if let Some(report) = self.member.report() {
            self.outputs.push_back(Output::Tell { node, report: Box::new(Report { never: rejection, ..report }) });
        }
    }

    /// Runs expired timers and queues the resulting outputs.
    fn tick(&mut self, now: Mono) {
        if self.is_idle() {
            return;
        }
        self.tick_propose(now);
        self.tick_abort(now);
        if let Some((change, record)) = self.member.poll_save() {
            self.outputs.push_back(Output::Save { change, record });
        }
        if let Some(proposal) = self.member.founds().filter(|_| !self.creation_requested).cloned() {
            self.creation_requested = true;
            self.outputs.push_back(Output::CreateLog(proposal));
        }
        self.tick_reports(now);
    }

    fn tick_propose(&mut self, now: Mono) {
        if !self.member.is_free() {
            self.pending_proposal = None;
            return;
        }
        let Some((members, floor)) = self.preconditions().founders() else {
            self.pending_proposal = None;
            return;
        };
        let nodes: Vec<NodeId> = members.iter().map(|member| member.node).collect();
        let rank = nodes.iter().position(|node| *node == self.member.me().node).unwrap_or_default();
        let settle = if self.peer_view.silent.is_empty() { self.options.settle_all } else { self.options.settle };
        let at = match &self.pending_proposal {
            Some((known, at)) if *known == nodes => *at,
            _ => now.after(settle + self.options.rank_step * rank as u32),
        };
        self.pending_proposal = Some((nodes, at));
        if now >= at {
            self.pending_proposal = None;
            self.member.propose(members, floor);
        }
    }

    fn tick_abort(&mut self, now: Mono) {
        let Some(open) = self.member.open() else {
            self.abort_deadline = None;
            return;
        };
        let (id, rank) = (open.proposal.id(), open.proposal.rank(self.member.me().node).unwrap_or_default());
        let wait = self.options.call_off + self.options.call_off_step * rank as u32;
        match self.abort_deadline {
            Some((known, at)) if known == id => {
                if now >= at {
                    self.abort_deadline = Some((id, now.after(wait)));
                    self.member.call_off();
                }
            }
            _ => self.abort_deadline = Some((id, now.after(wait))),
        }
    }

    /// Sends each change of the bootstrap state to all connected agents immediately. Also resends the state
    /// periodically, until this node has a log.
    fn tick_reports(&mut self, now: Mono) {
        if !self.member.is_durable() {
            return;
        }
        let state = (self.member.changes(), self.member.log().is_some());
        let retransmit = now >= self.retransmit_at && self.member.log().is_none();
        if now >= self.retransmit_at {
            self.retransmit_at = now.after(self.options.tell_again);
        }
        let due: Vec<NodeId> = self
            .peer_view
            .peers
            .keys()
            .copied()
            .filter(|node| retransmit || self.last_reported.get(node) != Some(&state))
            .collect();
        for node in due {
            self.last_reported.insert(node, state);
            self.send_report(node, None);
        }
    }
}
