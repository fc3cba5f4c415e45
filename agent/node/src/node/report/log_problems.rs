//! Finds the problems and notices of one log, which the agent reports along with the topics.
//!
//! Teams can list topics, so no text names a team, a consumer, a pin or a machine.

use super::problems::{Problem, shard_problems};
use crate::machine::consumers::Consumer;
use crate::machine::hidden::Hidden;
use crate::machine::log::LogMachine;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::replica::Replica;
use crate::node::replica::shares::{StreamWarning, TableMeter};
use quorate_protocol::capacity::TableUsage;
use quorate_protocol::compaction::BaseVerdict;
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnosis::reported::PIN_GRACE;
use quorate_protocol::hints::for_shard;
use quorate_protocol::topics::LogProblem;
use quorate_raft::{Mono, Now};
use std::cell::LazyCell;
use std::time::Duration;

/// The interval between two searches. Each scans the log's consumers and pins.
const INTERVAL: Duration = Duration::from_secs(1);

/// The result of the last search in one log.
#[derive(Debug, Default)]
pub(crate) struct LogProblems {
    /// At most one problem for each cause. The recipient of a report fills in the agent's name.
    pub(crate) found: Vec<LogProblem>,
    /// The use of the log's tables. Empty unless this agent reports the log's notices.
    pub(crate) tables: Vec<TableUsage>,
    meter: TableMeter,
    due: Mono,
    /// The lowest pin that blocks retention, and the time since which it has had that offset.
    blocking_pin: Option<(u64, Mono)>,
    streams: StreamWarning,
}

impl LogProblems {
    /// Searches again if that is due, and returns whether it was. The problems of the main log are in its status, so only
    /// its notices are searched. Those of a shard are left to its leader.
    pub(crate) fn tick(&mut self, host: &Host, replica: &Replica, now: Now) -> bool {
        if now.mono < self.due {
            return false;
        }
        self.due = now.mono.after(INTERVAL);
        let (cx, shard) = (&replica.cx, replica.cx.shard.as_ref().map_or(0, |shard| shard.number));
        let mut found = if shard == 0 { Vec::new() } else { shard_problems(host, replica, now) };
        let blocking_pin = self.blocking_pin.take();
        if replica.has_valid_state() && cx.in_raft(host) && (shard == 0 || cx.raft.is_leader()) {
            found.extend(self.notices(host, cx, replica.log().first_offset(cx), blocking_pin, now));
            found.extend(replica.log().compaction_problem(cx, now).map(|text| (Some(Cause::CannotCompact), text)));
            let warning = self.streams.check(host, &cx.state.log, replica.appends().team_streams());
            found.extend(warning.map(|text| (Some(Cause::StreamsNearLimit), text)));
            self.tables = self.meter.measure(host, cx, replica.appends().team_streams());
        } else {
            self.tables.clear();
            self.meter = TableMeter::default();
        }
        found.sort_by_key(|(cause, _)| *cause);
        found.dedup_by_key(|(cause, _)| *cause);
        let report = |(cause, text): Problem| LogProblem {
            shard,
            agent: String::new(),
            code: cause.map(Cause::code),
            text: for_shard(&text, shard),
        };
        self.found = found.into_iter().map(report).collect();
        true
    }

    fn notices(
        &mut self,
        host: &Host,
        cx: &Context,
        first: u64,
        blocked: Option<(u64, Mono)>,
        now: Now,
    ) -> Vec<Problem> {
        let hidden = LazyCell::new(|| Hidden::at(&cx.state, cx.stream_time(host, now), cx.lease_clock.us()));
        // A running consumer may have read records that were deleted before its next commit.
        let stopped = cx.state.consumers.iter().filter(|consumer| consumer.until_us <= cx.overdue_us());
        let lost = stopped
            .filter(|consumer| {
                has_lost_records(&cx.state.log, first, &hidden, consumer) || has_lost_tombstones(cx, consumer)
            })
            .count();

        let (pins, state) = (&cx.state.pins, cx.state.view(now.wall, cx.lease_clock.us()));
        let (diverged, machines): (Vec<_>, Vec<_>) = pins.machines(&state, "").partition(|it| it.divergence.is_some());
        let halted = machines.iter().filter(|machine| machine.stopped.is_some()).count();
        let machines = machines.iter().filter(|machine| machine.blocks_retention).map(|machine| machine.pin);
        let named = pins.named(&state, "").filter(|pin| pin.blocks_retention).map(|pin| pin.offset);
        self.blocking_pin = machines
            .chain(named)
            .min()
            .map(|lowest| blocked.filter(|(offset, _)| *offset == lowest).unwrap_or((lowest, now.mono)));
        let stuck = self.blocking_pin.filter(|(_, since)| now.mono.since(*since) >= PIN_GRACE);

        let notices = [
            (lost > 0)
                .then(|| (Cause::ConsumerLostRecords, format!("consumers whose next record was deleted: {lost}"))),
            stuck.map(|(offset, _)| (Cause::PinBlocksRetention, format!("the pin at offset {offset} does not move"))),
            (!diverged.is_empty()).then(|| (Cause::ReplicaDiverged, format!("diverged machines: {}", diverged.len()))),
            (halted > 0).then(|| (Cause::ReplicaStopped, format!("stopped machines: {halted}"))),
        ];
        notices.into_iter().flatten().map(|(cause, text)| (Some(cause), text)).collect()
    }
}

/// Returns whether the replicated state proves that the next record of `consumer` cannot be read. If only some of a
/// stream's unread records were deleted, that may take a read of the log, which `quorate doctor` does.
fn has_lost_records(log: &LogMachine, first: u64, hidden: &Hidden, consumer: &Consumer) -> bool {
    let Some(name) = consumer.stream.as_deref() else { return consumer.position < first };
    if consumer.lag(log).is_some_and(|lag| lag > log.next_offset().saturating_sub(first)) {
        return true;
    }
    // The offset and the time of a stream's last record are unknown if it is from before feature level 4.
    let unread = log.stream(name).filter(|stream| stream.time != 0 && stream.last >= consumer.position);
    let number = if consumer.number > 0 { consumer.number } else { u64::MAX };
    unread.is_some_and(|stream| stream.last < first || hidden.has(name, number, stream.time))
}

/// Returns whether compaction has purged a tombstone that `consumer` needs. Kafka's groups accept that.
fn has_lost_tombstones(cx: &Context, consumer: &Consumer) -> bool {
    let Some(base) = cx.state.keep.base().filter(|_| !cx.state.consumers.is_group_offset(consumer)) else {
        return false;
    };
    let info = base.info(cx.state.keep.first(), consumer.stream.as_deref());
    matches!(info.check(consumer.boundary, consumer.position), BaseVerdict::Missed(_))
}
