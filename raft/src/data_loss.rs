//! Handling of lost and unreadable log entries.
//!
//! A node that may have lost acknowledged entries votes as if it still had them, and does not campaign (§3.6.1). The
//! last position that it may have acknowledged is its *vote floor*.
//!
//! The floor is never guessed. It comes from recovery, when the tail of the on-disk log is suspect, or from a leader,
//! which remembers each peer's acknowledgements across that peer's restarts. The floor is persisted in the same ordered
//! write stream as terms and votes, so both setting and clearing it survive a restart. One case is not covered: a disk
//! that was silently rolled back can vote before a leader that remembers its acknowledgements has contacted it.
//!
//! # Why the vote floor is safe, and when it is cleared
//!
//! A node with a floor votes only for candidates whose last entry is at or beyond the floor. That is at least as strict
//! as if it still had the lost entries, so every election quorum still intersects every commit quorum. The floor is
//! cleared when the node's durable log reaches it, because entries come only from leaders, and a leader has all
//! committed entries. An entry of a later term also reaches the floor: it proves that this log matches, up to that
//! entry, the log of a leader that had everything committed before its term.
//!
//! Corruption in the *middle* of the log is different. The node still knows its last position, so it votes normally. It
//! does not lead, because it could not replicate the unreadable entries.
//!
//! # Unreadable entries are not compared
//!
//! A node may not even know the term of an unreadable entry: if a corrupt range spans a term change, recovery may have
//! to guess. The node therefore neither confirms nor contradicts a leader within such a range. It follows three rules.
//!
//! 1. Entries that are known to match the leader's log count as present, even if unreadable. These are the committed
//!    entries, those verified in this term, and all entries before a matching entry that the leader sends after the
//!    range.
//! 2. An append whose previous entry is any other unreadable entry is rejected as if the log ended before the range.
//!    The leader backtracks to an entry that both nodes can read. This terminates because each rejection names a lower
//!    index.
//! 3. If the leader then sends entries within the range, the node truncates its log at the first of them and appends
//!    the leader's entries. This may remove matching entries that the node had acknowledged, so the same write raises
//!    the floor to the previous end of the log. The node's votes thus stay as strict as before. The floor is cleared as
//!    usual: the leader has all committed entries, and reaches the floor with its next entry of its own term, or with
//!    the same entries in the same term.
//!
//! A range may start with entries covered by rule 1 and extend into a tail that conflicts with the leader's log. It
//! cannot be repaired completely, because no other node has that tail. The node therefore truncates in the middle of
//! the range, where the leader's entries start to differ, and sets the floor as in rule 3. The log continues after the
//! remainder of the range, which is then repaired. A range that is not needed (another leader's uncommitted tail that
//! no other member has) is removed by rule 3 or by an earlier truncation.
//!
//! # Entries that a majority cannot read
//!
//! If most voters cannot read the same entries, the group would wait forever for a leader with an intact log. A node
//! may then lead despite those entries if it knows that all of them are committed, because the peers that it needs
//! already have them. It never refers to them in messages: a peer that lacks some of them receives heartbeats that
//! refer only to the log start.
//!
//! # Cases that remain blocked
//!
//! If so many voters have lost their log tails that no candidate reaches the floors of a majority, no leader is
//! elected, because any candidate might lack acknowledged entries. With an odd number of voters, one node with a floor
//! never blocks an election. Two of three do if both floors lie beyond the third node's log. Clearing a floor once
//! enough voters (n - quorum + 1) certify that they never had such an entry would help only groups of even size: in an
//! odd-sized group, those voters already form a majority on their own. The one common case that needs an operator is
//! therefore a group of two voters of which one has a floor. The operator must recover the group manually from the
//! intact disk.

use alloc::vec::Vec;

use crate::message::Body;
use crate::role::RoleState;
use crate::vote_floor::VoteFloor;
use crate::{Configuration, HardState, LogIndex, NodeId, Output, PersistTicket, Position, Raft, Run, Suspect, mutant};

impl Raft {
    /// The leader sends `Missing` to a peer that has lost entries. The peer acknowledged the position `promised` before
    /// it restarted, but its log now ends before that position.
    pub(crate) fn send_missing(&mut self, peer: NodeId, promised: Position, is_new_loss: bool) {
        if is_new_loss {
            self.alarm(peer, "its log has lost entries that it acknowledged before its start; check its disk");
        }
        let message = self.new_request(peer, Body::Missing { promised });
        self.outbox.push(Output::Send { to: peer, message });
    }

    /// Handles the leader's report that this node has lost acknowledged entries up to `promised`. Raises the vote floor
    /// to `promised`. The vote floor is the position that a candidate's log must reach to get this node's vote.
    pub(crate) fn on_missing(&mut self, from: NodeId, promised: Position) {
        if self.leader() != Some(from) || self.durable_position().is_at_least_as_up_to_date_as(promised) {
            return;
        }
        if self.vote_floor.is_none_or(|floor| floor.is_inherited) {
            self.alarm(
                self.node,
                "this disk has lost entries that it acknowledged; this node cannot become leader until it has them again",
            );
        }
        if let Some(floor) = self.vote_floor.as_mut().filter(|floor| floor.at.is_at_least_as_up_to_date_as(promised)) {
            floor.is_inherited = false;
            return;
        }
        // From now on, this node votes only for candidates whose log reaches `promised`. This restriction survives a
        // restart once the write below is durable.
        self.vote_floor = Some(VoteFloor::active(promised));
        if !mutant!(SuspectNotPersisted) {
            self.persist_vote_floor(Suspect::At(promised));
        }
    }

    /// Issues the write that clears the vote floor (the last position that this node may have acknowledged and lost),
    /// once the durable log has reached that position. Runs after each input.
    pub(crate) fn clear_vote_floor_if_reached(&mut self) {
        let Some(floor @ VoteFloor { cleared_by: None, .. }) = self.vote_floor else { return };
        if self.halted.is_none() && self.durable_position().is_at_least_as_up_to_date_as(floor.at) {
            let cleared_by = Some(self.persist_vote_floor(Suspect::Cleared));
            self.vote_floor = Some(VoteFloor { cleared_by, ..floor });
        }
    }

    /// Called when all writes up to `ticket` are durable. One of them may clear the vote floor, which restricts this
    /// node's votes after data loss. If so, this removes the floor from memory too.
    pub(crate) fn on_vote_floor_write_durable(&mut self, ticket: PersistTicket) {
        self.vote_floor = self.vote_floor.filter(|floor| floor.cleared_by.is_none_or(|cleared_by| cleared_by > ticket));
    }

    /// Returns the vote floor: the last position that this node may have acknowledged and lost. The floor remains set
    /// until the write that clears it is durable.
    pub(crate) fn vote_floor_position(&self) -> Option<Position> {
        self.vote_floor.map(|floor| floor.at)
    }

    /// Replaces the list of unreadable ranges, after the caller has detected or repaired corruption.
    pub(crate) fn set_damaged(&mut self, mut ranges: Vec<(LogIndex, LogIndex)>) {
        ranges.retain(|(first, last)| first <= last && *first <= self.log.last().index);
        ranges.sort_unstable();
        self.unreadable = ranges;
        if self.is_damaged() && matches!(self.role, RoleState::PreCandidate(_) | RoleState::Candidate(_)) {
            self.become_follower(None);
            self.reset_election_timer();
        }
    }

    /// Adds a configuration from a repaired entry that was unreadable at startup.
    pub(crate) fn on_configuration_repaired(&mut self, index: LogIndex, configuration: Configuration) {
        let is_inside = index > self.log.start().index && index <= self.log.last().index;
        if !self.is_damaged() || !is_inside || !configuration.is_legal() {
            return;
        }
        self.configurations.insert_repaired(index, configuration);
        self.configurations.forget_before(self.committed);
    }

    /// Corrects the terms of repaired entries. At startup, recovery could not read these entries and had to guess their
    /// terms.
    pub(crate) fn on_terms_repaired(&mut self, runs: &[Run], last: LogIndex) {
        let Some(first) = runs.first().map(|run| run.first) else { return };
        let covers = |range: &&(LogIndex, LogIndex)| range.0 <= first && last <= range.1;
        if first <= last && self.unreadable.iter().any(|range| covers(&range)) {
            self.log.correct_terms(runs, last);
        }
    }

    /// Returns whether the log has unreadable entries.
    pub(crate) fn is_damaged(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Returns whether the entry at `index` is unreadable, so that its term is uncertain. The term of the last entry is
    /// always known.
    pub(crate) fn is_term_unknown(&self, index: LogIndex) -> bool {
        self.unreadable_range_start(index).is_some()
    }

    /// Returns the first index of the unreadable range that contains `index`.
    pub(crate) fn unreadable_range_start(&self, index: LogIndex) -> Option<LogIndex> {
        unreadable_range_start(&self.unreadable, self.log.last().index, index)
    }

    /// Removes the unreadable ranges from index `from` on, before the log is truncated there.
    ///
    /// If the entry at `from` is unreadable, the truncation may remove acknowledged entries. This node must then keep
    /// voting as if it had them. This function therefore raises the vote floor, the position that a candidate's log
    /// must reach to get this node's vote, and returns it. The caller must persist the floor in the same write as the
    /// truncation.
    pub(crate) fn truncate_unreadable(&mut self, from: LogIndex) -> Option<Suspect> {
        let last = self.log.last();
        let starts_unreadable = self.is_term_unknown(from) && !mutant!(BlindCutWithoutBar);
        self.unreadable.retain(|(first, _)| *first < from);
        if let Some((_, end)) = self.unreadable.last_mut() {
            *end = (*end).min(from.prev());
        }
        if !starts_unreadable {
            return None;
        }
        let at = self.vote_floor_position().filter(|known| known.is_at_least_as_up_to_date_as(last)).unwrap_or(last);
        self.vote_floor = Some(VoteFloor::active(at));
        Some(Suspect::At(at))
    }

    /// Returns whether this node's log allows it to lead: it has lost no acknowledged entries and has no repairable
    /// corruption.
    pub(crate) fn is_eligible_to_lead(&self) -> bool {
        self.vote_floor.is_none() && (!self.is_damaged() || self.may_lead_despite_corruption() || mutant!(DamagedLeads))
    }

    /// Returns whether this node may lead despite unreadable entries: they are all committed, and most voters cannot
    /// read them either.
    fn may_lead_despite_corruption(&self) -> bool {
        self.irreparable && self.unreadable.last().is_none_or(|(_, last)| *last <= self.committed)
    }

    /// Returns the position that a candidate's log must reach to get this node's vote: the later of this node's last
    /// entry and its vote floor (the last position that it may have acknowledged and lost). This ensures that every
    /// elected leader has all entries that a majority acknowledged.
    pub(crate) fn min_candidate_position(&self) -> Position {
        let last = self.log.last();
        if mutant!(SuspectIgnoredByVotes) {
            return last;
        }
        self.vote_floor_position().filter(|floor| floor.is_at_least_as_up_to_date_as(last)).unwrap_or(last)
    }

    /// Returns what a node must keep if it deletes its log and may join the group again: its term and vote, and the
    /// position that becomes its vote floor ([`Saved::suspect`](crate::Saved::suspect)).
    #[must_use]
    pub fn voting_state(&self) -> (HardState, Position) {
        (self.hard_state, self.min_candidate_position())
    }

    /// Declares that a vote floor at `at` comes from [`voting_state`](Self::voting_state). It restricts this node like any
    /// other floor, but [`Status::missing`](crate::Status::missing) omits it until a real loss is detected.
    #[doc(hidden)]
    pub fn inherit_vote_floor(&mut self, at: Position) {
        if let Some(floor) = self.vote_floor.as_mut().filter(|floor| floor.at == at) {
            floor.is_inherited = true;
        }
    }

    /// Returns whether this node has an [inherited](Self::inherit_vote_floor) vote floor, and has lost no entries.
    #[doc(hidden)]
    #[must_use]
    pub fn has_inherited_vote_floor(&self) -> bool {
        self.vote_floor.is_some_and(|floor| floor.is_inherited)
    }

    fn durable_position(&self) -> Position {
        self.log.position(self.frontier.last()).unwrap_or_else(|| self.log.start())
    }
}

/// Returns the first index of the range in `ranges` that contains `index`. The log's final entry, `last`, never counts
/// as unreadable.
pub(crate) fn unreadable_range_start(
    ranges: &[(LogIndex, LogIndex)],
    last: LogIndex,
    index: LogIndex,
) -> Option<LogIndex> {
    let at = ranges.partition_point(|(_, last)| *last < index);
    let (first, _) = ranges.get(at).filter(|_| !mutant!(UnreadableCompared))?;
    (*first <= index && index < last).then_some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::{Following, PendingAck};
    use crate::{BootId, Now, Options, Saved, Term};

    fn at(index: u64) -> LogIndex {
        LogIndex(index)
    }

    fn position(index: u64, term: u64) -> Position {
        Position { index: at(index), term: Term(term) }
    }

    /// Creates a follower with ten durable entries of terms 2 and 3.
    fn follower(suspect: Option<Position>) -> Raft {
        let runs = [(1, 2), (6, 3)].map(|(first, term)| Run { first: at(first), term: Term(term) });
        let saved = Saved {
            hard_state: HardState { term: Term(3), vote: None },
            runs: runs.to_vec(),
            last: at(10),
            suspect,
            ..Saved::default()
        };
        Raft::restore(Options::default(), NodeId::new(1).expect("not zero"), BootId(1), saved, 1, Now::default())
    }

    /// The vote floor restricts a node's votes after data loss. The floor is lifted only when the write that clears it
    /// completes. The completion of an earlier write does not lift it.
    #[test]
    fn vote_floor_is_cleared_only_when_clearing_write_is_durable() {
        let floor = position(12, 3);
        let mut raft = follower(Some(floor));
        raft.vote_floor = Some(VoteFloor { cleared_by: Some(PersistTicket(5)), ..VoteFloor::active(floor) });
        raft.on_vote_floor_write_durable(PersistTicket(4));
        assert_eq!(raft.vote_floor_position(), Some(floor));
        raft.on_vote_floor_write_durable(PersistTicket(5));
        assert_eq!(raft.vote_floor_position(), None);
        raft.vote_floor = Some(VoteFloor { cleared_by: Some(PersistTicket(5)), ..VoteFloor::active(floor) });
        raft.on_vote_floor_write_durable(PersistTicket(6));
        assert_eq!(raft.vote_floor_position(), None);
        raft.vote_floor = Some(VoteFloor::active(floor));
        raft.on_vote_floor_write_durable(PersistTicket(6));
        assert_eq!(raft.vote_floor_position(), Some(floor), "it does not fall yet");
    }

    /// A `Missing` message from a node other than the leader is ignored.
    #[test]
    fn lost_entries_report_from_non_leader_is_ignored() {
        let mut raft = follower(None);
        raft.on_missing(NodeId::new(2).expect("not zero"), position(12, 3));
        assert_eq!(raft.vote_floor_position(), None);
    }

    /// The lost entries may lie below the inherited floor, which then stays as it is.
    #[test]
    fn inherited_vote_floor_is_reported_only_after_a_real_loss() {
        let (floor, leader) = (position(20, 3), NodeId::new(2).expect("not zero"));
        let mut raft = follower(Some(floor));
        raft.inherit_vote_floor(position(19, 3));
        assert_eq!(raft.status().missing, Some(floor.index), "a loss has raised the floor");
        raft.inherit_vote_floor(floor);
        assert_eq!((raft.status().missing, raft.min_candidate_position()), (None, floor));
        assert!(!raft.is_eligible_to_lead());
        raft.become_follower(Some(Following {
            leader,
            leader_boot: BootId(2),
            admitted: at(1),
            verified: at(10),
            acked: at(10),
            round: 0,
            ack: PendingAck::None,
        }));
        raft.on_missing(leader, position(12, 3));
        assert_eq!((raft.status().missing, raft.has_inherited_vote_floor()), (Some(floor.index), false));
    }

    /// An entry's term is unknown if and only if the entry lies in a corrupt range. The exception is the last entry of
    /// the log, whose term is always known.
    #[test]
    fn terms_are_unknown_only_inside_corrupt_ranges() {
        let ranges = [(at(3), at(5)), (at(6), at(6)), (at(9), at(10))];
        for index in 0..12 {
            let expected = match index {
                3..=5 => Some(3),
                6 => Some(6),
                9 => Some(9),
                _ => None,
            };
            assert_eq!(unreadable_range_start(&ranges, at(10), at(index)), expected.map(LogIndex), "{index}");
        }
        let mut raft = follower(None);
        assert!(!raft.is_damaged());
        // The ranges are unsorted. One is empty, one lies beyond the log, and one extends past its end.
        raft.set_damaged(alloc::vec![(at(8), at(12)), (at(5), at(4)), (at(11), at(11)), (at(2), at(3))]);
        assert_eq!(raft.unreadable, [(at(2), at(3)), (at(8), at(12))]);
        let unknown: Vec<u64> = (0..13).filter(|index| raft.is_term_unknown(at(*index))).collect();
        assert_eq!((raft.is_damaged(), unknown), (true, alloc::vec![2, 3, 8, 9]));
    }

    /// A truncation removes later corrupt ranges. A truncation that starts inside a range may remove acknowledged
    /// entries. It must therefore raise the vote floor, the position that a candidate's log must reach to get this
    /// node's vote.
    #[test]
    fn truncation_inside_corrupt_range_raises_vote_floor() {
        let log_end = position(10, 3);
        for (from, left, raised) in [
            (2, alloc::vec![], None),
            (3, alloc::vec![], Some(log_end)),
            (5, alloc::vec![(at(3), at(4))], Some(log_end)),
            (6, alloc::vec![(at(3), at(5))], None),
            (7, alloc::vec![(at(3), at(5))], Some(log_end)),
            (9, alloc::vec![(at(3), at(5)), (at(7), at(8))], None),
        ] {
            let mut raft = follower(None);
            raft.set_damaged(alloc::vec![(at(3), at(5)), (at(7), at(8))]);
            assert_eq!(raft.truncate_unreadable(at(from)), raised.map(Suspect::At), "from {from}");
            assert_eq!((raft.unreadable.clone(), raft.vote_floor_position()), (left, raised), "from {from}");
        }
        // The vote floor is the position that a candidate's log must reach. The truncation keeps a floor that is beyond
        // the end of the log, and raises a lower floor to that end. In both cases, it cancels a pending removal of the
        // floor.
        for (known, stays) in [(position(12, 3), position(12, 3)), (position(4, 2), log_end)] {
            let mut raft = follower(None);
            raft.vote_floor = Some(VoteFloor { cleared_by: Some(PersistTicket(5)), ..VoteFloor::active(known) });
            raft.set_damaged(alloc::vec![(at(3), at(5))]);
            assert_eq!(raft.truncate_unreadable(at(4)), Some(Suspect::At(stays)));
            assert_eq!(raft.vote_floor, Some(VoteFloor::active(stays)));
        }
    }

    /// A candidate's log must reach both the voter's last entry and its vote floor, the last position that the voter
    /// may have acknowledged and lost.
    #[test]
    fn candidate_log_must_reach_last_entry_and_vote_floor() {
        for (floor, expected) in
            [(None, (10, 3)), (Some((12, 3)), (12, 3)), (Some((2, 4)), (2, 4)), (Some((9, 3)), (10, 3))]
        {
            let mut raft = follower(None);
            raft.vote_floor = floor.map(|(index, term)| VoteFloor::active(position(index, term)));
            assert_eq!(raft.min_candidate_position(), position(expected.0, expected.1));
            assert_eq!(raft.is_eligible_to_lead(), floor.is_none());
        }
        // A node with corrupt entries may not lead, unless those entries are all committed and most voters cannot read
        // them either.
        let mut raft = follower(None);
        raft.set_damaged(alloc::vec![(at(3), at(5))]);
        assert!(!raft.is_eligible_to_lead());
        raft.irreparable = true;
        for (committed, is_eligible_to_lead) in [(4, false), (5, true), (6, true)] {
            raft.committed = at(committed);
            assert_eq!(raft.is_eligible_to_lead(), is_eligible_to_lead, "{committed} committed");
        }
    }

    /// A repaired configuration is accepted only if the log is marked as corrupt and contains its index.
    #[test]
    fn repaired_configuration_is_accepted_only_if_log_is_corrupt_and_contains_its_index() {
        let voters = [1, 2, 3].map(|n| NodeId::new(n).expect("not zero")).into();
        let legal = Configuration { voters, ..Configuration::default() };
        for (index, damaged, is_learned) in
            [(0, true, false), (1, true, true), (5, true, true), (10, true, true), (11, true, false), (5, false, false)]
        {
            let mut raft = follower(None);
            if damaged {
                raft.set_damaged(alloc::vec![(at(3), at(5))]);
            }
            raft.on_configuration_repaired(at(index), Configuration::default());
            raft.on_configuration_repaired(at(index), legal.clone());
            assert_eq!(raft.configuration() == &legal, is_learned, "{index}");
            assert_eq!(raft.configuration_index() == at(index) && index > 0, is_learned, "{index}");
        }
    }

    /// Recovery guesses the terms of unreadable entries. A repair corrects those terms only if the repaired entries lie
    /// within one corrupt range.
    #[test]
    fn terms_are_corrected_only_inside_corrupt_range() {
        let runs = [Run { first: at(4), term: Term(2) }, Run { first: at(5), term: Term(3) }];
        for (range, last, is_taken) in
            [((4, 5), 5, true), ((3, 6), 5, true), ((5, 5), 5, false), ((4, 4), 5, false), ((4, 5), 3, false)]
        {
            let mut raft = follower(None);
            raft.set_damaged(alloc::vec![(at(range.0), at(range.1))]);
            raft.on_terms_repaired(&runs, at(last));
            let term = if is_taken { Term(3) } else { Term(2) };
            assert_eq!(raft.term_at(at(5)), Some(term), "{range:?} up to {last}");
        }
        let mut raft = follower(None);
        raft.on_terms_repaired(&runs, at(5));
        raft.on_terms_repaired(&[], at(5));
        assert_eq!(raft.term_at(at(5)), Some(Term(2)));
    }
}
