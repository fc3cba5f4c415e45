//! Counts the failures from which agents have recovered (flaps). This is the only measure of an agent's instability.
//!
//! Gossip's verdicts alone are no such measure: an agent that is cut off declares all others failed, and they declare it
//! failed. An outage therefore counts only against the side that had lost contact with the cluster. A graceful stop does
//! not count at all.
//!
//! No agent sees everything. It misses the failures of others during its own outages, forgets its own when it restarts,
//! and may not notice that only its outgoing packets are lost. The agents therefore exchange their counts, so that an
//! agent and its peers arrive at the same one.

use super::peers::Peers;
use crate::machine::settings::FLAPS_MAX;
use crate::node::host::MemberId;
use crate::node::message::StabilityReport;
use quorate_membership::Member;
use quorate_raft::{Mono, NodeId, mutant};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The number of failures tracked per agent. The `flaps_max` setting cannot exceed it.
const FLAPS_KEPT: usize = FLAPS_MAX as usize;
/// An agent is cut off once it has had no contact with the cluster for this long. That is longer than an election, and
/// shorter than gossip takes to declare a failure.
const CUT_OFF_AFTER: Duration = Duration::from_secs(2);
/// How long after the end of an outage the verdicts that it has caused may still be reached or learned.
const VERDICT_DELAY_MAX: Duration = Duration::from_secs(10);

/// The times at which one agent has recovered from a failure, oldest first.
#[derive(Debug, Default)]
struct Recoveries(VecDeque<Duration>);

impl Recoveries {
    fn push(&mut self, clock: Duration) {
        self.0.push_back(clock);
        if self.0.len() > FLAPS_KEPT {
            self.0.pop_front();
        }
    }

    fn count(&self, clock: Duration, within: Duration) -> u32 {
        self.0.iter().filter(|at| clock.saturating_sub(**at) <= within).count() as u32
    }
}

/// What this agent knows about the failures of another.
#[derive(Debug, Default)]
struct Record {
    /// When gossip declared the agent failed, if it has not returned since.
    failed_at: Option<Duration>,
    recoveries: Recoveries,
    /// The agent's last report, and the boot id of the process that sent it.
    report: Option<(u64, StabilityReport)>,
}

impl Record {
    fn report_of(&self, boot: u64) -> StabilityReport {
        self.report.filter(|(sender, _)| *sender == boot).map(|(_, report)| report).unwrap_or_default()
    }
}

/// A period in which this agent was cut off.
#[derive(Clone, Copy, Debug)]
struct Outage {
    last_seen: Duration,
    has_ended: bool,
    /// Whether it has been counted as a failure. Several peers may declare this agent failed for the same outage.
    is_counted: bool,
}

/// The failures of all agents. Every `clock` is the time of the `LivenessTracker`.
#[derive(Debug, Default)]
pub(crate) struct FlapCounter {
    others: BTreeMap<NodeId, Record>,
    /// The outages of this agent for which it was declared failed.
    own: Recoveries,
    /// The number of this agent's recent failures, including those that only its peers have counted.
    own_count: u32,
    /// When `own_count` last rose.
    own_rose_at: Option<Duration>,
    /// The last tick in which this agent had contact with the cluster.
    contact_at: Option<Mono>,
    last_outage: Option<Outage>,
    /// The number of times that this process had to rejoin gossip, because a peer had declared it failed.
    renewals: u64,
}

impl FlapCounter {
    /// Records whether this agent has contact with the cluster. A pause of the process is an outage too.
    pub(super) fn observe_contact(&mut self, clock: Duration, now: Mono, has_contact: bool) {
        if now.since(*self.contact_at.get_or_insert(now)) >= CUT_OFF_AFTER {
            let is_counted = self.last_outage.is_some_and(|outage| !outage.has_ended && outage.is_counted);
            self.last_outage = Some(Outage { last_seen: clock, has_ended: has_contact, is_counted });
        }
        if has_contact {
            self.contact_at = Some(now);
        }
    }

    /// Updates the number of times that peers have declared this process failed.
    pub(super) fn observe_renewals(&mut self, clock: Duration, renewals: u64) {
        if std::mem::replace(&mut self.renewals, renewals) >= renewals {
            return;
        }
        let outage = self.last_outage.as_mut().filter(|outage| clock <= outage.last_seen + VERDICT_DELAY_MAX);
        let is_new_failure = outage.is_some_and(|outage| !std::mem::replace(&mut outage.is_counted, true));
        if is_new_failure || mutant!(CutOffAccusationCounts) {
            self.own.push(clock);
        }
    }

    /// Counts this agent's failures within `window`. A count from its peers needs two of them, because one may be faulty.
    pub(super) fn count_own(&mut self, clock: Duration, window: Duration, peers: &Peers) {
        let seen_by =
            |(node, record): (&NodeId, &Record)| Some(record.report_of(peers.get(*node)?.boot).observed_flaps);
        let mut seen: Vec<u32> = self.others.iter().filter_map(seen_by).collect();
        seen.sort_unstable();
        let confirmed = seen.iter().nth_back(1).map_or(0, |count| FLAPS_MAX.min(*count));
        let count = self.own.count(clock, window).max(confirmed);
        if count > std::mem::replace(&mut self.own_count, count) {
            self.own_rose_at = Some(clock);
        }
    }

    pub(super) fn on_failed(&mut self, clock: Duration, member: &Member) {
        let record = self.others.entry(member.id()).or_default();
        if !record.report_of(member.boot).is_stopping || mutant!(CleanRestartCounts) {
            record.failed_at.get_or_insert(clock);
        }
    }

    pub(super) fn on_returned(&mut self, clock: Duration, node: NodeId) {
        let Some(record) = self.others.get_mut(&node) else { return };
        let Some(failed_at) = record.failed_at.take() else { return };
        let was_cut_off = self.last_outage.is_some_and(|outage| failed_at <= outage.last_seen + VERDICT_DELAY_MAX);
        if !was_cut_off || mutant!(CutOffAccusationCounts) {
            record.recoveries.push(clock);
        }
    }

    pub(super) fn on_report(&mut self, node: NodeId, boot: u64, report: StabilityReport) {
        self.others.entry(node).or_default().report = Some((boot, report));
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.others.remove(&node);
    }

    /// Returns the last report of the process `boot` of `node`.
    pub(super) fn report_of(&self, node: NodeId, boot: u64) -> StabilityReport {
        self.others.get(&node).map(|record| record.report_of(boot)).unwrap_or_default()
    }

    /// Returns the number of failures of `node` that this agent has observed within the window `within`.
    pub(super) fn observed(&self, clock: Duration, node: NodeId, within: Duration) -> u32 {
        self.others.get(&node).map_or(0, |record| record.recoveries.count(clock, within))
    }

    pub(super) fn own(&self) -> u32 {
        self.own_count
    }

    pub(super) fn last_own(&self) -> Option<Duration> {
        self.own_rose_at
    }
}
