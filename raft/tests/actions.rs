//! The actions and queries that tests perform on a simulated cluster.
//!
//! Each action is an external event, such as a request or a fault. All Raft decisions are made by the nodes' Raft
//! cores, never by these helpers.

use std::time::Duration;

use quorate_raft::*;

use crate::cluster::*;
use crate::machine::*;

impl Cluster {
    /// Intercepts all messages of `kind` from `from` to `to`, until `release_intercepted` is called.
    pub(crate) fn intercept(&mut self, from: NodeId, to: NodeId, kind: &'static str) {
        self.capture.insert((from, to, kind));
    }

    /// Delivers the intercepted messages in order, and stops intercepting.
    pub(crate) fn release_intercepted(&mut self) {
        self.capture.clear();
        for packet in std::mem::take(&mut self.captured) {
            self.deliver(packet);
        }
    }

    /// Adds a machine. Its log starts with an initial configuration that lists `voters`, and continues with entries of
    /// the given terms.
    pub(crate) fn with_log(&mut self, n: u64, term: u64, voters: &[u64], terms: &[u64]) -> NodeId {
        let configuration = Configuration { voters: set(voters), ..Configuration::default() };
        let mut log = vec![Entry { term: Term(1), kind: EntryKind::Configuration(configuration), data: 0, bytes: 0 }];
        for (i, &term) in (2..).zip(terms) {
            // Derive the payload from term and index, so that entries at the same position are identical on all nodes.
            log.push(Entry {
                term: Term(term),
                kind: EntryKind::Normal,
                data: 1_000_000 + term * 1000 + i,
                bytes: 100,
            });
        }
        let hard_state = HardState { term: Term(term), vote: None };
        self.add_with(n, Disk { hard_state, log, ..Disk::default() })
    }

    pub(crate) fn term(&self, id: NodeId) -> u64 {
        self.raft(id).term().0
    }

    pub(crate) fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.machines.keys().copied().filter(|other| *other != id).collect()
    }

    pub(crate) fn is_committed(&self, ticket: Ticket) -> bool {
        matches!(self.outcome(ticket), Some(Outcome::Committed { .. }))
    }

    pub(crate) fn crash(&mut self, id: NodeId) {
        let machine = self.machine(id);
        machine.raft = None;
        machine.writes.clear();
        machine.flushing = None;
        machine.proposed.clear();
        machine.boots_known.clear();
        machine.log = machine.disk.log.clone();
        self.checker.crashed(id);
    }

    pub(crate) fn restart(&mut self, id: NodeId) {
        self.boots += 1;
        let (now, seed, boots) = (self.clock(), self.random.next(), self.boots);
        let (options, fsync) = (self.options.clone(), self.fsync);
        let machine = self.machine(id);
        machine.boot = BootId(boots);
        machine.fsync = Some(fsync);
        let saved = machine.disk.saved(machine.disk.applied);
        let raft = Raft::restore(options, id, machine.boot, saved, seed, now);
        machine.raft = Some(raft);
        self.drain(id, &[]);
        if !self.machines[&id].disk.unreadable.is_empty() {
            self.report_unreadable(id);
        }
    }

    /// Reports the unreadable entry ranges on a node's disk to that node's Raft core.
    pub(crate) fn report_unreadable(&mut self, id: NodeId) {
        let holes = self.machines[&id].disk.unreadable.clone();
        self.input(id, Input::Damaged(holes));
    }

    /// Crashes a node and makes its entries `first..=last` unreadable.
    pub(crate) fn corrupt_range(&mut self, id: NodeId, first: u64, last: u64) {
        self.crash(id);
        self.machine(id).disk.unreadable.push((LogIndex(first), LogIndex(last)));
    }

    /// Crashes a node and removes its log tail from `first` on.
    pub(crate) fn lose_tail(&mut self, id: NodeId, first: u64) {
        self.crash(id);
        let machine = self.machine(id);
        machine.disk.corrupt_tail(LogIndex(first));
        machine.log = machine.disk.log.clone();
    }

    /// Repairs one unreadable range of entries on node `id` for which another node's disk has an intact copy. Returns
    /// whether there was such a range.
    pub(crate) fn repair(&mut self, id: NodeId) -> bool {
        let disk = &self.machines[&id].disk;
        let entries = |disk: &Disk, (first, last): (LogIndex, LogIndex)| {
            let is_intact = (first.0..=last.0).all(|index| !disk.is_unreadable(LogIndex(index)));
            let entries = disk.log.get(first.0 as usize - 1..last.0 as usize).map(<[Entry]>::to_vec);
            entries.filter(|_| is_intact)
        };
        let original = |hole: &(LogIndex, LogIndex)| disk.log[hole.0.0 as usize - 1..hole.1.0 as usize].to_vec();
        let others = || self.machines.iter().filter(|(other, _)| **other != id);
        let has_copy =
            |hole: &(LogIndex, LogIndex)| others().any(|(_, m)| entries(&m.disk, *hole) == Some(original(hole)));
        let Some(at) = disk.unreadable.iter().position(has_copy) else { return false };
        let (first, last) = self.machine(id).disk.unreadable.remove(at);
        let entries = self.machines[&id].disk.log[first.0 as usize - 1..last.0 as usize].to_vec();
        let mut runs: Vec<Run> = Vec::new();
        for (index, entry) in (first.0..).zip(entries) {
            if runs.last().is_none_or(|run| run.term != entry.term) {
                runs.push(Run { first: LogIndex(index), term: entry.term });
            }
            if let EntryKind::Configuration(configuration) = entry.kind {
                self.input(id, Input::Learned { index: LogIndex(index), configuration });
            }
        }
        self.input(id, Input::Reread { runs, last });
        self.report_unreadable(id);
        true
    }

    pub(crate) fn raft(&self, id: NodeId) -> &Raft {
        self.machines[&id].raft.as_ref().expect("it runs")
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leads = |m: &Machine| m.raft.as_ref().filter(|r| r.is_leader()).map(|r| r.term());
        self.machines.iter().filter_map(|(id, m)| Some((leads(m)?, *id))).max().map(|(_, id)| id)
    }

    /// Runs until there is a leader that has committed an entry of its own term and is in contact with a quorum.
    pub(crate) fn elect(&mut self) -> NodeId {
        self.until("a leader", |c| c.stable_leader().is_some());
        self.stable_leader().expect("just seen")
    }

    pub(crate) fn stable_leader(&self) -> Option<NodeId> {
        let leader = self.leader()?;
        let status = self.raft(leader).status();
        let fresh = status.quorum_heard.is_some_and(|at| Mono(self.now).since(at) < Duration::from_millis(200));
        (status.own_term_committed && fresh).then_some(leader)
    }

    /// Fires a node's next timeout immediately by advancing only that node's clock. This makes a follower campaign.
    pub(crate) fn time_out(&mut self, id: NodeId) {
        let due = self.machines[&id].raft.as_ref().and_then(Raft::poll_timeout).map_or(self.now, |at| at.0);
        let now = Now { mono: Mono(due.max(self.now)), wall: Wall(0) };
        if let Some(raft) = self.machine(id).raft.as_mut() {
            raft.handle(now, Input::Timeout);
        }
        self.drain(id, &[]);
    }

    /// Makes these nodes candidates of the same term. `ids` must ascend, because a pre-candidate gives way to a lower id.
    pub(crate) fn campaign_together(&mut self, ids: &[u64]) {
        for &id in ids {
            for other in self.others(node(id)) {
                self.intercept(other, node(id), "pre-vote-reply");
            }
            self.time_out(node(id));
            self.run(5 * MS);
        }
        self.release_intercepted();
        assert!(ids.iter().all(|&id| self.raft(node(id)).role() == Role::Candidate));
    }

    pub(crate) fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    pub(crate) fn propose(&mut self, id: NodeId) -> Ticket {
        self.propose_bytes(id, 100)
    }

    pub(crate) fn propose_bytes(&mut self, id: NodeId, bytes: u32) -> Ticket {
        let ticket = self.ticket();
        if self.machines[&id].raft.is_none() {
            return ticket;
        }
        self.checker.issued(ticket, id);
        let machine = self.machine(id);
        machine.proposed.push_back((ticket.0, bytes));
        self.input(id, Input::Propose { ticket, bytes, term: None });
        // The proposal was rejected, so its payload will never be written.
        if self.checker.accepted_at(ticket).is_none() {
            self.machine(id).proposed.retain(|(data, _)| *data != ticket.0);
        }
        ticket
    }

    /// Submits `count` proposals before polling any output.
    pub(crate) fn propose_burst(&mut self, id: NodeId, count: usize) -> Vec<Ticket> {
        let clock = self.clock();
        let mut tickets = Vec::new();
        for _ in 0..count {
            let ticket = self.ticket();
            self.checker.issued(ticket, id);
            let machine = self.machine(id);
            machine.proposed.push_back((ticket.0, 100));
            machine.raft.as_mut().expect("it runs").handle(clock, Input::Propose { ticket, bytes: 100, term: None });
            tickets.push(ticket);
        }
        self.drain(id, &[]);
        tickets
    }

    pub(crate) fn read(&mut self, id: NodeId) -> Ticket {
        let ticket = self.ticket();
        if self.machines[&id].raft.is_none() {
            return ticket;
        }
        self.checker.read_issued(ticket, id);
        self.input(id, Input::Read { ticket });
        ticket
    }

    pub(crate) fn change(&mut self, id: NodeId, voters: &[u64], learners: &[u64]) -> Ticket {
        let expected = self.machines[&id].raft.as_ref().map_or(LogIndex::ZERO, Raft::configuration_index);
        self.change_expecting(id, expected, voters, learners)
    }

    pub(crate) fn change_expecting(
        &mut self,
        id: NodeId,
        expected: LogIndex,
        voters: &[u64],
        learners: &[u64],
    ) -> Ticket {
        let ticket = self.ticket();
        if self.machines[&id].raft.is_none() {
            return ticket;
        }
        self.checker.issued(ticket, id);
        self.input(id, Input::Change { ticket, expected, voters: set(voters), learners: set(learners) });
        ticket
    }

    pub(crate) fn transfer(&mut self, id: NodeId, to: Option<NodeId>) -> Ticket {
        let ticket = self.ticket();
        if self.machines[&id].raft.is_none() {
            return ticket;
        }
        self.checker.issued(ticket, id);
        self.input(id, Input::Transfer { ticket, to });
        ticket
    }

    pub(crate) fn outcome(&self, ticket: Ticket) -> Option<Outcome> {
        self.checker.outcome(ticket)
    }

    /// Blocks messages between two nodes in both directions.
    pub(crate) fn cut(&mut self, a: NodeId, b: NodeId) {
        self.cut.insert((a, b));
        self.cut.insert((b, a));
    }

    /// Partitions a node from all others.
    pub(crate) fn isolate(&mut self, id: NodeId) {
        let others: Vec<_> = self.machines.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            self.cut(id, other);
        }
    }

    /// Partitions the nodes in `island` from all other nodes.
    pub(crate) fn partition(&mut self, island: &[NodeId]) {
        let all: Vec<_> = self.machines.keys().copied().collect();
        for &a in island {
            for &b in all.iter().filter(|b| !island.contains(b)) {
                self.cut(a, b);
            }
        }
    }

    pub(crate) fn heal(&mut self) -> &mut Self {
        self.cut.clear();
        self.dropped_kinds.clear();
        self
    }

    /// Runs until there is a leader, and every running member has stored the leader's entire log durably and knows that
    /// it is committed.
    pub(crate) fn settle(&mut self) -> &mut Self {
        self.until("all logs equal and committed", Self::is_settled)
    }

    pub(crate) fn is_settled(&self) -> bool {
        let Some(leader) = self.stable_leader() else { return false };
        let leading = self.raft(leader);
        let last = leading.last();
        let configuration = leading.configuration();
        !configuration.is_joint()
            && leading.committed() == last.index
            && configuration.members().iter().all(|member| {
                self.machines.get(member).and_then(|m| m.raft.as_ref()).is_none_or(|raft| {
                    raft.last() == last
                        && raft.durable() == last.index
                        && raft.committed() == last.index
                        && raft.leader() == Some(leader)
                })
            })
    }

    /// Returns the tickets of the proposals that a node has committed, in log order.
    pub(crate) fn committed(&self, id: NodeId) -> Vec<Ticket> {
        let upto = self.raft(id).committed().0 as usize;
        self.machines[&id].log[..upto].iter().filter(|e| e.data != 0).map(|e| Ticket(e.data)).collect()
    }

    /// Returns the term of each entry in a node's log.
    pub(crate) fn terms(&self, id: NodeId) -> Vec<u64> {
        self.machines[&id].log.iter().map(|e| e.term.0).collect()
    }

    pub(crate) fn sent(&self, kind: &str) -> u64 {
        self.sent.get(kind).copied().unwrap_or(0)
    }

    pub(crate) fn describe(&self) -> String {
        let mut out = format!("at {} us, cut {:?}\n", self.now, self.cut);
        for (id, machine) in &self.machines {
            match &machine.raft {
                None => out += &format!("{id:?} down, disk {:?} {}\n", machine.disk.hard_state, machine.disk.log.len()),
                Some(raft) => out += &format!("{:?}\n  terms {:?}\n", raft.status(), self.terms(*id)),
            }
            if !machine.disk.unreadable.is_empty() || machine.disk.vote_floor.is_some() {
                out +=
                    &format!("  unreadable {:?}, lost up to {:?}\n", machine.disk.unreadable, machine.disk.vote_floor);
            }
        }
        out
    }
}
