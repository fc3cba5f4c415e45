//! Sends this agent's report on its replicas to the other agents, and bounds the reports that it receives.
//!
//! Apart from a rare repetition, a report is sent only when it has changed: at once for a new leader or problem, and with a delay for new offsets.
//! The recipient gets only the led shards that have changed, and requests all after a gap.

use super::distribution::{recipients, send};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::report::cut_list;
use crate::node::shard_message::{LedShard, ReplicaReport, ReportChanges, ShardsMessage};
use quorate_protocol::diagnosis::shards::is_notice;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::SHARD_REPLICAS_MAX_CEILING;
use quorate_raft::{Mono, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval at which changed offsets, sizes and free space are reported.
const INTERVAL: Duration = Duration::from_secs(2);
/// The maximum length of the lists of shards in a report.
const SHARDS_MAX: usize = SHARD_REPLICAS_MAX_CEILING as usize;
/// The maximum length of the lists with texts. Further problems are reported when the first have ended.
const TEXTS_MAX: usize = 128;
/// The maximum number of members in a shard, during a joint configuration and with learners.
const MEMBERS_MAX: usize = 16;
/// The maximum number of links in a shard that are reported as down: all those between eight members.
const LINKS_MAX: usize = 28;
/// The maximum length of the description of a problem, in characters.
const WHAT_CHARS_MAX: usize = 300;

/// The report that was last sent, and its recipients.
#[derive(Debug, Default)]
pub(super) struct Reporting {
    sent: ReplicaReport,
    sent_at: Mono,
    /// The number of changes of `sent`.
    changes: u64,
    recipients: BTreeMap<NodeId, Recipient>,
    /// The sequence number of each agent's report.
    received: BTreeMap<NodeId, u64>,
}

/// An agent that has been sent a report.
#[derive(Clone, Copy, Debug)]
struct Recipient {
    /// The sequence number of that report, or `None` if the agent has requested a complete one.
    sequence: Option<u64>,
    is_repeat_due: bool,
}

impl Reporting {
    /// Sends `report` where it is needed. The main leader needs every agent's, and the others only those with content.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Mono, report: &ReplicaReport) {
        let mut previous = None;
        if *report != self.sent && (now.since(self.sent_at) >= INTERVAL || differs_in_health(report, &self.sent)) {
            previous = Some(std::mem::replace(&mut self.sent, report.clone()));
            (self.sent_at, self.changes) = (now, self.changes + 1);
        }
        // The numbers of a restarted agent must differ from its earlier ones.
        let sequence = host.boot().wrapping_add(self.changes);
        let (leader, has_content) = (cx.followed_leader(host), report.has_content());
        for node in recipients(host, cx) {
            let recipient = self.recipients.get(&node).copied();
            let is_outdated = |it: Recipient| it.is_repeat_due || it.sequence != Some(sequence);
            if !recipient.map_or(has_content || Some(node) == leader, is_outdated) {
                continue;
            }
            self.recipients.insert(node, Recipient { sequence: Some(sequence), is_repeat_due: false });
            let base = recipient.and_then(|it| it.sequence);
            let message = match (base.map(|base| sequence.wrapping_sub(base)), &previous) {
                (Some(0), _) => changes((base, &self.sent), (sequence, &self.sent)),
                (Some(1), Some(previous)) => changes((base, previous), (sequence, &self.sent)),
                _ => changes((None, &ReplicaReport::default()), (sequence, &self.sent)),
            };
            send(cx, node, Class::Peer, message);
        }
    }

    /// Repeats the report to `node`, because it may have been lost.
    pub(super) fn frames_lost(&mut self, node: NodeId) {
        self.recipients.entry(node).and_modify(|recipient| recipient.is_repeat_due = true);
    }

    pub(super) fn on_request(&mut self, node: NodeId) {
        self.recipients.entry(node).and_modify(|recipient| recipient.sequence = None);
    }

    /// Returns the new report of `node`. If earlier changes were lost, requests the whole report instead.
    pub(super) fn on_changes(
        &mut self,
        host: &Host,
        cx: &mut Context,
        node: NodeId,
        ReportChanges { base, sequence, report, mut no_longer_led }: ReportChanges,
    ) -> Option<ReplicaReport> {
        let mut report = bounded(report);
        if base.is_some() {
            let Some(earlier) = host.shards.reports.get(&node).filter(|_| self.received.get(&node) == base.as_ref())
            else {
                send(cx, node, Class::Peer, ShardsMessage::GetReport);
                return None;
            };
            no_longer_led.sort_unstable();
            let is_unchanged = |seed: u64| report.led(seed).is_none() && no_longer_led.binary_search(&seed).is_err();
            let unchanged: Vec<LedShard> = earlier.led.iter().filter(|led| is_unchanged(led.seed)).cloned().collect();
            report.led.extend(unchanged);
            report = bounded(report);
        }
        self.received.insert(node, sequence);
        Some(report)
    }

    pub(super) fn peer_down(&mut self, node: NodeId) {
        self.recipients.remove(&node);
        self.received.remove(&node);
    }
}

/// Returns the message that turns the report `old` into `new`. Each comes with its sequence number.
fn changes((base, old): (Option<u64>, &ReplicaReport), (sequence, new): (u64, &ReplicaReport)) -> ShardsMessage {
    let mut report = new.clone();
    report.led.retain(|led| old.led(led.seed) != Some(led));
    let no_longer_led = old.led.iter().map(|led| led.seed).filter(|seed| new.led(*seed).is_none()).collect();
    ShardsMessage::Changes(ReportChanges { base, sequence, report, no_longer_led })
}

/// Returns whether two reports differ in more than offsets, sizes, free space and the progress of moves.
pub(super) fn differs_in_health(a: &ReplicaReport, b: &ReplicaReport) -> bool {
    a.replicas_max != b.replicas_max
        || a.offers != b.offers
        || (&a.released, &a.unlisted, &a.problems) != (&b.released, &b.unlisted, &b.problems)
        || !a
            .log_problems
            .iter()
            .map(|it| (it.shard, &it.code))
            .eq(b.log_problems.iter().map(|it| (it.shard, &it.code)))
        || !a.led.iter().map(LedShard::health).eq(b.led.iter().map(LedShard::health))
}

/// Truncates the lists and texts of a report, so that an agent can fill only a small amount of another's memory.
pub(super) fn bounded(mut report: ReplicaReport) -> ReplicaReport {
    fn limit<T>(list: &mut Vec<T>, len: usize) {
        list.truncate(len);
        list.shrink_to(len);
    }
    limit(&mut report.led, SHARDS_MAX);
    report.led.sort_by_key(|led| led.seed);
    limit(&mut report.released, SHARDS_MAX);
    limit(&mut report.unlisted, SHARDS_MAX);
    limit(&mut report.offers, TEXTS_MAX);
    limit(&mut report.nearly_full, TEXTS_MAX);
    // Notices must not displace problems.
    report.log_problems.sort_by_key(is_notice);
    cut_list(&mut report.problems, TEXTS_MAX, |problem| &mut problem.what);
    cut_list(&mut report.log_problems, TEXTS_MAX, |problem| &mut problem.text);
    for led in &mut report.led {
        let lists = [&mut led.voters, &mut led.learners, &mut led.impaired, &mut led.silent, &mut led.placement.target];
        let lagging = led.progress.as_mut().map(|progress| &mut progress.lagging);
        lists.into_iter().chain(lagging).for_each(|list| limit(list, MEMBERS_MAX));
        limit(&mut led.down_links.all, LINKS_MAX);
        limit(&mut led.down_links.broken, LINKS_MAX);
    }
    let shorten = |text: &mut String| *text = printable(&text.chars().take(WHAT_CHARS_MAX).collect::<String>());
    report.problems.iter_mut().for_each(|problem| shorten(&mut problem.what));
    // Only this agent's own notices may claim to be about the main log.
    report.log_problems.retain(|problem| problem.shard != 0);
    for problem in &mut report.log_problems {
        problem.agent = String::new();
        problem.code.iter_mut().chain([&mut problem.text]).for_each(shorten);
    }
    report.nearly_full.retain(|usage| usage.shard != 0);
    for usage in &mut report.nearly_full {
        usage.team.iter_mut().chain([&mut usage.table]).for_each(shorten);
    }
    report
}
