//! Merges the rows of a peer's member table, which repairs whatever gossip has missed.
//!
//! A third party's report that a live member has failed is merged only as a suspicion.

use crate::compact_addr::is_dialable;
use crate::dropped::Verdict;
use crate::entry::SwimState;
use crate::membership::Membership;
use crate::record::Record;
use crate::record_merge::same_content;
use crate::relayed_failures::as_suspicion;
use crate::stream_message::Row;
use crate::timers::TimerKind;
use crate::trust::{Credibility, is_implausible};
use crate::types::{Mono, ProcessRun};
use foca::{Member, State};
use std::time::Duration;

/// The changes from a peer's member table are rebroadcast only if there are at most this many. A larger number
/// indicates that this node is joining, so its peers already know the changes.
const REBROADCAST_MAX: usize = 256;
/// The same limit with a topology, where the comparisons after each change spread larger differences.
const REBROADCAST_WITH_SYNC_MAX: usize = 32;
/// Maximum number of failed members that this node redials because one peer's member table lists them as live.
const HINTS_MAX: usize = 8;

impl Membership {
    /// Merges a peer's member table, or some of its rows. Returns the states of the dropped members that the peer
    /// lists as live.
    pub(crate) fn merge_table(&mut self, from: u64, rows: Vec<Row>) -> Vec<SwimState> {
        let mut dropped = Vec::new();
        if self.departed {
            return dropped;
        }
        let mut updates = Vec::new();
        let mut tombstones = Vec::new();
        let mut records = Vec::new();
        let mut hints = Vec::new();
        let mut quota = self.roster.quota();
        for row in rows {
            let node = row.swim.identity.node;
            if self.forgotten.contains(&node) {
                continue;
            }
            match self.roster.dropped.validate(&row.swim, self.now.mono) {
                Verdict::Accept => {}
                Verdict::Ignore => continue,
                Verdict::Correct(swim) => {
                    dropped.push(swim);
                    continue;
                }
            }
            if row.swim.liveness == State::Alive {
                self.confirm_alive(node);
            }
            let known = self.roster.get(node).is_some();
            if !known && quota == 0 {
                self.roster.needs_sync = true;
                continue;
            }
            let age = Duration::from_secs(row.age_s.into());
            self.revive_if_refuted(&row.swim);
            let update = self.row_to_update(from, &row);
            if !known && update.is_none() {
                continue;
            }
            quota -= usize::from(!known);
            if let Some(update) = update {
                if update.state() == State::Down && !self.is_alive(node) {
                    tombstones.push((node, age));
                }
                updates.push(update);
            } else if row.swim.liveness != State::Down && self.is_considered_failed(&row) {
                self.roster.needs_sync = true;
                // In a large cluster, the peer that still suspects the member has merely heard of the failure later.
                hints.extend((!self.is_sparse() || row.swim.liveness == State::Alive).then_some(node));
            }
            records.extend(row.record);
        }
        let mut conflicting: Vec<u64> =
            records.iter().filter(|record| self.is_conflicting(from, record)).map(|record| record.node).collect();
        let new_records: Vec<_> = records.into_iter().filter(|record| self.is_new_record(from, record)).collect();
        let limit = if self.neighbours.topology.is_some() { REBROADCAST_WITH_SYNC_MAX } else { REBROADCAST_MAX };
        let rebroadcast = new_records.len() <= limit;
        for record in new_records {
            let (node, run, lamport) = (record.node, record.run, record.lamport);
            if !self.handle_record(from, record, rebroadcast) && self.is_refused(node, run, lamport) {
                conflicting.push(node);
            }
        }
        // The members must hear of suspicions, however many there are.
        let rebroadcast =
            updates.iter().filter(|it| !self.is_sparse() || it.state() != State::Suspect).count() <= limit;
        let effects = self.swim.apply(updates, rebroadcast);
        self.apply_effects(effects);
        for (node, age) in tombstones {
            let age = if bug!(self, DepartureAgeReset) { age.min(self.now.mono.since(Mono(0))) } else { age };
            self.roster.backdate(node, age, self.now);
            let retention = crate::reaper::UNVERIFIED_TIMEOUT.min(self.options.tombstone_timeout);
            self.timers.set_at_latest(TimerKind::Reap, self.now.mono.after(retention.saturating_sub(age)));
        }
        self.resolve_conflicts(&conflicting);
        if self.is_sparse() {
            hints = self.choose(hints, 1);
        }
        for node in hints.into_iter().take(HINTS_MAX) {
            if self.push_pull.should_follow_hint(node, self.now.mono) {
                self.retry_failed(node);
            }
        }
        dropped
    }

    fn is_new_record(&self, from: u64, record: &Record) -> bool {
        let Some(entry) = self.roster.get(record.node) else { return true };
        let Some(known) = entry.record.as_ref() else { return true };
        let about_either_side = [from, self.me].contains(&record.node);
        let confirms_addr = record.node == from && entry.has_unconfirmed_addr();
        let differs = record.rank() > known.rank() || (about_either_side && !same_content(known, record));
        differs || confirms_addr || entry.lacks_tags()
    }

    /// Returns whether a received record of `node` was refused. `run` and `lamport` identify the record. It was refused
    /// if the stored record comes from the same process of that node and is still older.
    fn is_refused(&self, node: u64, run: ProcessRun, lamport: u64) -> bool {
        let known = self.roster.get(node).and_then(|entry| entry.record.as_ref());
        node != self.me && known.is_some_and(|known| known.run == run && known.lamport < lamport)
    }

    /// Returns whether a third party's record differs from the stored one at the same Lamport time.
    fn is_conflicting(&self, from: u64, record: &Record) -> bool {
        let known = self.roster.get(record.node).and_then(|entry| entry.record.as_ref());
        let about_third_party = ![from, self.me].contains(&record.node);
        about_third_party && known.is_some_and(|known| known.rank() == record.rank() && !same_content(known, record))
    }

    /// Returns whether this node considers the member in `row` failed and has an address at which to redial the member.
    /// The failed SWIM identity must be the one in `row`.
    fn is_considered_failed(&self, row: &Row) -> bool {
        self.roster.get(row.swim.identity.node).is_some_and(|entry| {
            entry.swim.is_some_and(|seen| seen.identity == row.swim.identity && seen.liveness == State::Down)
                && is_dialable(entry.addr())
        })
    }

    /// Converts a row into the update to apply to foca, if any.
    fn row_to_update(&mut self, from: u64, row: &Row) -> Option<Member<crate::identity::Identity>> {
        let (id, liveness) = (row.swim.identity, row.swim.liveness);
        let unchanged = Some(Member::new(id, row.swim.incarnation, liveness));
        if id.node == self.me {
            let me = *self.swim.identity();
            if is_implausible(&self.swim.me(), &row.swim) {
                self.alarm(from, "an update about this node with an impossibly large incarnation");
                self.send_correction(from);
                return None;
            }
            if id.run == me.run {
                self.supersede_renewal(id.renewal);
            } else if id.run > me.run {
                self.alarm(from, "another process uses the id of this node with a later start; its data directory may be in use twice");
            }
            return unchanged.filter(|_| id == me && (liveness != State::Down || self.may_renew()));
        }
        if self.roster.is_contradicted(id.node, id.run) {
            return None;
        }
        let age = Duration::from_secs(row.age_s.into());
        let Some(known) = self.roster.get(id.node).and_then(|entry| entry.swim) else {
            // This node does not know the member. Ignore the row if the member departed long ago. Otherwise nodes that
            // have already removed the member would keep adding it again.
            let retention = self.options.tombstone_timeout.min(crate::reaper::UNVERIFIED_TIMEOUT);
            return unchanged.filter(|_| liveness != State::Down || age < retention);
        };
        if id.node == from {
            self.handle_self_report(from, &row.swim);
        }
        if known == row.swim || known.identity.rank() > id.rank() {
            return None;
        }
        match self.credibility(from, &row.swim) {
            Credibility::Accept if self.is_sparse() && known.liveness != State::Down => return unchanged,
            Credibility::Accept => {}
            // A table may be as old as a partition, so only a later report turns this suspicion into a failure.
            Credibility::Suspect if self.is_sparse() => return Some(as_suspicion(&known, &row.swim).into()),
            Credibility::Suspect => return self.suspect(&row.swim),
            Credibility::Ignore => return None,
            Credibility::Implausible => {
                self.alarm(from, "an update about a member with an impossibly large incarnation");
                return None;
            }
        }
        if liveness != State::Down || id.node == from || known.identity != id {
            return unchanged.filter(|_| known.liveness != State::Down || known.identity != id);
        }
        if known.liveness == State::Down {
            return None;
        }
        let leaves = |record: &Record| record.leaving && record.run == id.run;
        let entry = self.roster.get(id.node)?;
        if row.record.as_ref().is_some_and(leaves) || entry.record.as_deref().is_some_and(leaves) {
            return unchanged;
        }
        // As in memberlist, treat a third party's failure report as a suspicion, which the member can still refute.
        Some(Member::new(id, known.incarnation.max(row.swim.incarnation), State::Suspect))
    }
}
