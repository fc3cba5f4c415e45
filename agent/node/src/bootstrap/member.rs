//! The bootstrap protocol logic of one agent, without timers. Each step is triggered by a received report or by the
//! caller.
//!
//! A member reports only durable state, and never retracts a vote, promise or rejection that it has signed.

use super::content::InitialMember;
use super::keys::Keys;
use super::proposal::Proposal;
use super::record::{BootstrapVote, Record};
use super::report::Report;
use super::statement::{Ballot, Statement, Verdict};
use super::statement_set::{StatementSet, signed_bytes};
use quorate_raft::{NodeId, mutant};
use std::sync::Arc;

/// One agent's state in the bootstrap protocol.
#[derive(Clone, Debug)]
pub struct Member {
    keys: Arc<dyn Keys>,
    me: InitialMember,
    cluster: [u8; 16],
    expect: usize,
    record_bytes_max: u64,
    record: Record,
    log: Option<[u8; 16]>,
    /// Number of changes to `record` since the process started. The next two fields use the same numbering: `submitted`
    /// is the latest change that was submitted for saving, and `durable` is the latest change on disk.
    changed: u64,
    submitted: u64,
    durable: u64,
}

/// Describes how to respond to a received report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReportResponse {
    /// A signed rejection of the sender's proposal, to be sent back.
    pub never: Option<(super::ProposalId, super::Signature)>,
    /// Whether the sender is missing signed votes or promises that this node has.
    pub lacks: bool,
}

impl Member {
    /// Restores a member from its persisted state. `expect` is 0 if the agent was started without `--expect`.
    #[must_use]
    pub fn restore(
        keys: Arc<dyn Keys>,
        me: InitialMember,
        cluster: [u8; 16],
        (expect, record_bytes_max): (usize, u64),
        record: Record,
        log: Option<[u8; 16]>,
    ) -> Self {
        let mut member =
            Self { keys, me, cluster, expect, record_bytes_max, record, log, changed: 0, submitted: 0, durable: 0 };
        // If the proposal's log exists, the proposal must have been committed.
        if let Some(vote) = &mut member.record.bootstrap_vote
            && log == Some(vote.proposal.id())
            && !(vote.lives && vote.founded)
        {
            (vote.lives, vote.founded) = (true, true);
            member.changed += 1;
        }
        member.advance();
        member
    }

    /// Returns the persistent state, including changes that are not yet durable.
    #[must_use]
    pub fn record(&self) -> &Record {
        &self.record
    }
    /// Returns this agent's node id, key and name.
    #[must_use]
    pub fn me(&self) -> &InitialMember {
        &self.me
    }
    /// Returns the expected number of agents (`--expect`).
    #[must_use]
    pub fn expect(&self) -> usize {
        self.expect
    }
    /// Returns the maximum size of a record value in a log that this agent would bootstrap.
    #[must_use]
    pub fn record_bytes_max(&self) -> u64 {
        self.record_bytes_max
    }
    /// Returns the id of the log that this agent belongs to.
    #[must_use]
    pub fn log(&self) -> Option<[u8; 16]> {
        self.log
    }
    /// Returns this agent's bootstrap vote (its signature on a proposal to create a log), if that proposal is still
    /// undecided.
    #[must_use]
    pub fn open(&self) -> Option<&BootstrapVote> {
        self.record.bootstrap_vote.as_ref().filter(|vote| !vote.lives)
    }
    /// Returns whether this agent's own state allows it to sign a proposal to create a log.
    #[must_use]
    pub fn is_free(&self) -> bool {
        let has_voted = self.record.bootstrap_vote.is_some() && !mutant!(BootstrapVoteTwice);
        self.expect > 0 && self.log.is_none() && !has_voted
    }
    /// Returns the number of changes to the persistent state since the process started.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changed
    }

    // ---- persistence ----

    /// Returns the persistent state and the number of its latest change, if it has changed since the last call and must
    /// be saved.
    pub fn poll_save(&mut self) -> Option<(u64, Record)> {
        if self.submitted == self.changed {
            return None;
        }
        self.submitted = self.changed;
        Some((self.changed, self.record.clone()))
    }

    /// Marks the persistent state as durable up to and including the change numbered `change`.
    pub fn saved(&mut self, change: u64) {
        self.durable = self.durable.max(change.min(self.submitted));
    }

    /// Returns whether all changes are durable, so that they may be reported to peers.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.durable == self.changed || mutant!(BootstrapVoteUnsynced)
    }

    /// Returns the report to send to peers, or `None` while a change is not yet durable.
    #[must_use]
    pub fn report(&self) -> Option<Report> {
        self.is_durable().then(|| Report {
            key: self.keys.public(),
            expect: self.expect as u8,
            record_bytes_max: self.record_bytes_max,
            floor: self.record.floor,
            log: self.log,
            bootstrap_vote: self.record.bootstrap_vote.as_ref().map(|p| (p.proposal.clone(), p.words.clone())),
            never: None,
        })
    }

    /// Returns the proposal whose log must be created now. A log is due once the decision to commit its proposal is
    /// durable, unless the log already exists.
    #[must_use]
    pub fn founds(&self) -> Option<&Proposal> {
        let vote = self.record.bootstrap_vote.as_ref().filter(|vote| vote.lives && !vote.founded)?;
        (self.log.is_none() && self.is_durable()).then_some(&vote.proposal)
    }

    // ---- inputs ----

    /// Records that this node belongs to `log`. Either the node has durably created the log, or it joined an existing
    /// log while it was not bound by a signed proposal.
    pub fn joined(&mut self, log: [u8; 16]) {
        self.log = Some(log);
        if let Some(vote) = self.record.bootstrap_vote.as_mut().filter(|p| p.proposal.id() == log && !p.founded) {
            (vote.lives, vote.founded) = (true, true);
            self.changed += 1;
        }
    }

    /// Creates and signs a proposal with the given initial members, which include this node. `floor` is the highest
    /// round that any of these members refuses to sign. The proposal uses the round after `floor`.
    pub fn propose(&mut self, initial_members: Vec<InitialMember>, floor: u64) {
        let round = floor.max(self.record.floor).saturating_add(1);
        let proposal = Proposal::new(self.cluster, round, self.record_bytes_max, initial_members);
        if let Some(proposal) = proposal.filter(|p| self.is_free() && p.is_proven(&*self.keys)) {
            self.vote(proposal, &StatementSet::default());
        }
    }

    /// Handles a report from node `from`. `may_sign` is whether the known state of the peers allows this node to sign
    /// the reported proposal.
    pub fn hear(&mut self, from: NodeId, report: &Report, may_sign: bool) -> ReportResponse {
        let mut response = ReportResponse::default();
        if let Some((proposal, statements)) = &report.bootstrap_vote {
            response = self.handle_proposal(proposal, statements, may_sign);
        }
        if let Some((id, signature)) = &report.never {
            self.handle_rejection(from, id, signature);
        }
        response
    }

    fn handle_proposal(&mut self, proposal: &Proposal, statements: &StatementSet, may_sign: bool) -> ReportResponse {
        let id = proposal.id();
        if let Some(own_vote) = self.record.bootstrap_vote.as_mut().filter(|own_vote| own_vote.proposal == *proposal) {
            if own_vote.words.merge(&*self.keys, proposal, statements, self.me.node) {
                self.changed += 1;
                self.advance();
            }
            let lacks = self.record.bootstrap_vote.as_ref().is_some_and(|own_vote| statements.lacks(&own_vote.words));
            return ReportResponse { never: None, lacks: lacks || self.record.bootstrap_vote.is_none() };
        }
        let includes_me = proposal.founder(self.me.node).is_some_and(|member| member.key == self.me.key);
        let is_valid = includes_me && proposal.cluster() == self.cluster && proposal.is_proven(&*self.keys);
        if !is_valid || self.log == Some(id) {
            return ReportResponse::default();
        }
        // Reject the proposal in two cases: this node belongs to another log, or an abort is already in progress. In
        // the second case, a rejection completes the abort immediately.
        //
        // To reject, raise the round floor (the highest round that this node refuses to sign) to the proposal's round.
        // The floor must be durable before the rejection is sent. Belonging to another log is no substitute, because
        // that log may not be durable yet.
        let is_aborting = statements.latest_started_ballot(proposal).is_some();
        if proposal.round() > self.record.floor && (self.log.is_some() || is_aborting) {
            self.record.floor = proposal.round();
            self.changed += 1;
        }
        if proposal.round() <= self.record.floor {
            let sign_rejection = || (id, self.keys.sign(&signed_bytes(&id, self.me.node, &Statement::Never)));
            return ReportResponse { never: self.is_durable().then(sign_rejection), lacks: false };
        }
        let matches_config =
            proposal.founders().len() == self.expect && proposal.record_bytes_max() == self.record_bytes_max;
        if self.is_free() && matches_config && may_sign {
            self.vote(proposal.clone(), statements);
        }
        ReportResponse::default()
    }

    fn handle_rejection(&mut self, from: NodeId, id: &super::ProposalId, signature: &super::Signature) {
        let Some(open) = self.open().filter(|open| open.proposal.id() == *id) else { return };
        let is_verified = open.proposal.founder(from).is_some_and(|initial_member| {
            from != self.me.node
                && self.keys.holds(&initial_member.key, &signed_bytes(id, from, &Statement::Never), signature)
        });
        if is_verified {
            self.release();
            self.advance();
        }
    }

    /// Starts a Paxos ballot to abort the pending proposal after a timeout, unless this node's own ballot is already in
    /// progress.
    pub fn call_off(&mut self) {
        let Some(open) = self.open() else { return };
        if mutant!(ReleasedWithoutProof) {
            return self.release();
        }
        let (me, current) = (self.me.node, open.words.ballot_of(self.me.node));
        let Some(rank) = open.proposal.rank(me) else { return };
        let latest_started = open.words.latest_started_ballot(&open.proposal).unwrap_or_default();
        let in_progress = current.owner() == Some(rank)
            && latest_started <= current
            && open.words.vote_of(me).is_none_or(|(b, _)| b < current);
        if !in_progress {
            self.promise(current.max(latest_started).next_of(rank));
            self.advance();
        }
    }

    // ---- protocol rules ----

    fn sign_statement(&mut self, statement: Statement) {
        let me = self.me.node;
        if let Some(vote) = &mut self.record.bootstrap_vote {
            let signature = self.keys.sign(&signed_bytes(&vote.proposal.id(), me, &statement));
            vote.words.insert(me, statement, signature);
            self.changed += 1;
        }
    }

    fn vote(&mut self, proposal: Proposal, statements: &StatementSet) {
        let mut vote = BootstrapVote { proposal, words: StatementSet::default(), lives: false, founded: false };
        vote.words.merge(&*self.keys, &vote.proposal, statements, self.me.node);
        self.record.bootstrap_vote = Some(vote);
        self.sign_statement(Statement::BootstrapVote);
        self.advance();
    }

    fn promise(&mut self, ballot: Ballot) {
        let voted = self.record.bootstrap_vote.as_ref().and_then(|p| p.words.vote_of(self.me.node));
        self.sign_statement(Statement::Promised { ballot, voted: voted.filter(|_| !mutant!(VoteNotReported)) });
    }

    fn release(&mut self) {
        if let Some(vote) = self.record.bootstrap_vote.take() {
            self.record.floor = self.record.floor.max(vote.proposal.round());
            self.changed += 1;
        }
    }

    /// Takes every protocol step that the known votes and promises allow.
    ///
    /// A member keeps voting even after it knows the decision. Other members may not know the decision yet, and they
    /// may be unable to learn it from earlier votes, because only each member's latest vote is stored.
    fn advance(&mut self) {
        while let Some(vote) = &self.record.bootstrap_vote {
            let (proposal, statements, me) = (&vote.proposal, &vote.words, self.me.node);
            let quorum = proposal.quorum();
            let certified =
                vote.is_certified() || mutant!(CertificateOfMajority) && statements.signers().count() >= quorum;
            match statements.decided(quorum).filter(|_| !vote.lives) {
                Some(Verdict::Dead) => return self.release(),
                // Creating the log requires the certificate, which consists of all initial members' signatures on the
                // proposal. Any member that voted to commit includes these signatures in its reports.
                Some(Verdict::Lives) if certified => {
                    if let Some(vote) = &mut self.record.bootstrap_vote {
                        vote.lives = true;
                        self.changed += 1;
                    }
                    continue;
                }
                _ => {}
            }
            let (current, voted) = (statements.ballot_of(me), statements.vote_of(me));
            if current == Ballot::FOUNDING && voted.is_none() && certified {
                self.sign_statement(Statement::Voted { ballot: current, verdict: Verdict::Lives });
                continue;
            }
            let latest_started = statements.latest_started_ballot(proposal).unwrap_or_default();
            if latest_started > current {
                self.promise(latest_started);
                continue;
            }
            match self.next_vote(vote, current, certified) {
                Some((ballot, verdict)) if voted.is_none_or(|(known, _)| known < ballot) => {
                    self.sign_statement(Statement::Voted { ballot, verdict });
                }
                _ => return,
            }
        }
    }

    /// Returns this node's Paxos vote in a ballot after ballot 0. The ballot's owner votes once a majority has
    /// promised; other members copy the owner's vote.
    fn next_vote(&self, vote: &BootstrapVote, current: Ballot, certified: bool) -> Option<(Ballot, Verdict)> {
        let owner = current.owner()?;
        let (ballot, verdict) = if vote.proposal.rank(self.me.node) == Some(owner) {
            let own_choice = if certified { Verdict::Lives } else { Verdict::Dead };
            (current, vote.words.required_verdict(current, vote.proposal.quorum())?.unwrap_or(own_choice))
        } else {
            vote.words.vote_of(vote.proposal.founders().get(owner)?.node).filter(|(ballot, _)| *ballot == current)?
        };
        (verdict == Verdict::Dead || certified).then_some((ballot, verdict))
    }
}
