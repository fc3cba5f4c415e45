//! Decides whether this agent is unfit to lead, meaning that any other leader would be better.
//!
//! Safety does not depend on this: entry timestamps are bounded under any leader, and a hung disk acknowledges nothing
//! anyway. An unfit leader transfers leadership. To avoid being re-elected immediately, it then campaigns only after
//! all other voters have had the chance. An agent is unfit for these reasons:
//!
//! - **Clock.** A leader's clock differs from the voters' median, or a follower's from the leader's.
//! - **Disk.** The other voters have committed entries that this disk has yet to write, and the disk has made no
//!   progress for an election timeout plus twice the time that their writes take. If the other disks are slow too, the
//!   leader therefore stays.
//! - The agent's state machines have halted, its log is corrupt, its disk is full, it is drained, or it keeps failing
//!   and recovering.

use crate::node::context::{Context, Transfer, format_skew, is_skewed};
use crate::node::group::Group;
use crate::node::host::Host;
use quorate_protocol::diagnosis::Cause;
use quorate_raft::{Input, LogIndex, Mono, Now, mutant};
use std::ops::Range;
use std::time::Duration;

/// How long this agent's clock must appear wrong before the agent counts as unfit to lead. The delay is needed after a
/// process pause: the agent first reads old messages, and their timestamps briefly make the local clock look wrong.
const CLOCK_GRACE: Duration = Duration::from_secs(1);
/// The time after its last failure in which an unstable leader yields. Before it, the other voters report whether the same
/// outage has struck them. After it, a handover would disturb a cluster that has settled.
const YIELD_PERIOD: Range<Duration> = Duration::from_secs(2)..Duration::from_secs(20);

/// Tracks the conditions that make this agent unfit to lead.
#[derive(Debug, Default)]
pub(crate) struct Fitness {
    /// The time since which this agent's clock has been off.
    clock_off: Option<Mono>,
    /// The durable index, and the time since which it has not advanced despite pending writes.
    write_stall: Option<(LogIndex, Mono)>,
    /// The durable index, and the time since which it has not advanced although other voters have committed later
    /// entries.
    commit_stall: Option<(LogIndex, Mono)>,
    is_clock_off: bool,
    is_disk_hanging: bool,
    is_disk_behind: bool,
    is_reluctant: bool,
}

impl Fitness {
    /// Re-evaluates whether this agent is fit to lead, and reports any change to the Raft core (`Input::Reluctant`).
    /// While this agent is unfit, the core lets other voters campaign first.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let timeout = host.options.raft.election_timeout_max;
        let durable = cx.raft.durable();
        let has_pending_writes = cx.raft.last().index > durable;
        let commit_stall = cx.raft.is_leader() && cx.raft.committed() > durable;
        let is_off = cx.own_skew(host, now).is_some_and(is_skewed);
        self.clock_off = if is_off { self.clock_off.or(Some(now.mono)) } else { None };
        self.write_stall = stalled_since(self.write_stall, has_pending_writes.then_some(durable), now.mono);
        self.commit_stall = stalled_since(self.commit_stall, commit_stall.then_some(durable), now.mono);
        let has_lasted = |since: Option<Mono>, timeout| since.is_some_and(|since| now.mono.since(since) >= timeout);
        self.is_clock_off = has_lasted(self.clock_off, CLOCK_GRACE);
        self.is_disk_hanging = has_lasted(self.write_stall.map(|(_, since)| since), timeout);
        self.is_disk_behind = self.commit_stall.is_some_and(|(_, since)| {
            let limit = if mutant!(SlowLeaderReplaced) { timeout } else { cx.raft.disk_stall_limit(host.me) };
            now.mono.since(since) >= limit
        });
        let is_reluctant = cx.applied.lacks_state
            || self.is_clock_off
            || self.is_disk_hanging
            || cx.disk.is_low()
            || is_drained(host, cx)
            || is_flapping(host, cx, now)
            || Group::new(host, cx, now).is_own_network_lossy()
            || defers_first_election(host, cx);
        if std::mem::replace(&mut self.is_reluctant, is_reluctant) != is_reluctant {
            cx.raft.handle(now, Input::Reluctant(is_reluctant));
        }
    }

    /// Returns the reason why this agent should hand over leadership, if any. `is_damaged` is whether it has corrupt
    /// entries that other members may be able to read.
    pub(super) fn why_unfit(&self, host: &Host, cx: &Context, now: Now, is_damaged: bool) -> Option<Transfer> {
        if cx.applied.halted.is_some() || cx.applied.lacks_state {
            Some(Transfer::Machine)
        } else if is_damaged {
            Some(Transfer::Damaged)
        } else if self.is_disk_behind {
            Some(Transfer::Disk)
        } else if self.is_clock_off {
            Some(Transfer::Clock)
        } else if cx.disk.is_low() {
            Some(Transfer::DiskFull)
        } else if is_drained(host, cx) {
            Some(Transfer::Drained)
        } else if is_flapping(host, cx, now) && (has_just_recovered(host) || mutant!(UnstableLeadersTakeTurns)) {
            Some(Transfer::Flaps)
        } else {
            None
        }
    }

    /// Returns whether this agent is unfit to lead, or may be about to become so.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_reluctant || self.clock_off.is_some()
    }

    /// Returns whether this disk is stalled on entries that the other voters have already committed.
    pub(super) fn is_disk_behind(&self) -> bool {
        self.is_disk_behind
    }

    /// Returns whether this agent's clock has been off for at least `CLOCK_GRACE`.
    pub(crate) fn is_clock_off(&self) -> bool {
        self.is_clock_off
    }

    /// Returns how long the disk has had pending writes without completing any, if it counts as hung.
    pub(crate) fn disk_hangs_for(&self, now: Now) -> Option<Duration> {
        self.write_stall.filter(|_| self.is_disk_hanging).map(|(_, since)| now.mono.since(since))
    }

    /// Returns the clock and disk problems to report to operators.
    pub(crate) fn problems(&self, host: &Host, cx: &Context, now: Now) -> Vec<(Cause, String)> {
        let mut problems = Vec::new();
        if let Some(ahead) = cx.own_skew(host, now).filter(|_| self.is_clock_off) {
            let reference = if cx.raft.is_leader() { "the voters' median" } else { "the leader's" };
            problems.push((
                Cause::ClockOff,
                format!("the clock of this agent is {} {reference}; correct it", format_skew(ahead)),
            ));
        }
        if let Some(hangs) = self.disk_hangs_for(now) {
            let seconds = hangs.as_secs_f64();
            let text = format!("the disk of this agent has not confirmed a write for {seconds:.1} s; check the disk");
            problems.push((Cause::DiskSlow, text));
        }
        if cx.raft.is_leader() {
            let others = cx.raft.configuration().voters.iter().filter(|v| **v != host.me);
            problems.extend(others.filter_map(|voter| {
                let (name, off) = (cx.name_of(host, *voter), cx.skew_of(host, now, *voter)?);
                Some((Cause::ClockOff, format!("the clock of {name} is {off} the voters' median; correct it")))
            }));
        }
        problems
    }
}

fn is_drained(host: &Host, cx: &Context) -> bool {
    cx.is_listed_as_draining(host, host.me) && !mutant!(DrainedLeads)
}

/// Returns whether this is a new shard that another agent should lead. Its first election then needs no transfer.
fn defers_first_election(host: &Host, cx: &Context) -> bool {
    cx.raft.last().index == LogIndex(1) && cx.preferred_leader(host).is_some_and(|node| node != host.me)
}

fn is_flapping(host: &Host, cx: &Context, now: Now) -> bool {
    Group::new(host, cx, now).is_flapping(host.me)
}

fn has_just_recovered(host: &Host) -> bool {
    host.liveness.since_own_flap().is_some_and(|since| YIELD_PERIOD.contains(&since))
}

/// Tracks how long a log index has not advanced. `at` is the current index, or `None` if no progress is expected.
/// `before` is the result of the previous call. Returns the index and the time since which it has had that value, or
/// `None` if `at` is `None`.
fn stalled_since(before: Option<(LogIndex, Mono)>, at: Option<LogIndex>, now: Mono) -> Option<(LogIndex, Mono)> {
    let at = at?;
    before.filter(|(index, _)| *index == at).or(Some((at, now)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_timer_resets_when_index_advances() {
        let (one, two) = (LogIndex(1), LogIndex(2));
        let since = stalled_since(None, Some(one), Mono(5));
        assert_eq!(stalled_since(since, Some(one), Mono(9)), Some((one, Mono(5))));
        assert_eq!(stalled_since(since, Some(two), Mono(9)), Some((two, Mono(9))));
        assert_eq!(stalled_since(since, None, Mono(9)), None);
    }
}
