//! Sends this agent's report on its replicas to the other agents, and bounds the reports that it receives.
//!
//! Apart from a rare repetition, a report is sent only when it has changed: at once for a new leader or problem, and with a delay for new offsets.

use super::distribution::{recipients, send};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::shard_message::{DownLinks, LedShard, ReplicaReport, ShardsMessage};
use quorate_protocol::limits::printable;
use quorate_protocol::topics::SHARD_REPLICAS_MAX_CEILING;
use quorate_raft::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval at which changed offsets, sizes and free space are reported.
const INTERVAL: Duration = Duration::from_secs(2);
/// The maximum length of each list in a report. Further tombstones and problems are reported later.
const LIST_MAX: usize = SHARD_REPLICAS_MAX_CEILING as usize;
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
    /// The agents that have received a report, and whether that was `sent`.
    is_current: BTreeMap<u64, bool>,
}

impl Reporting {
    /// Sends `report` where it is needed. The main leader needs every agent's, and the others only those with content.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Mono, report: &ReplicaReport) {
        if *report != self.sent && (now.since(self.sent_at) >= INTERVAL || differs_in_health(report, &self.sent)) {
            (self.sent, self.sent_at) = (report.clone(), now);
            self.is_current.values_mut().for_each(|is_current| *is_current = false);
        }
        let (leader, has_content) = (cx.followed_leader(host), report.has_content());
        for node in recipients(host, cx) {
            let is_needed = self.is_current.get(&node).map_or(has_content || Some(node) == leader, |current| !current);
            if is_needed {
                self.is_current.insert(node, true);
                send(cx, node, Class::Peer, ShardsMessage::Report(self.sent.clone()));
            }
        }
    }

    /// Repeats the report to `node`, because it may have been lost.
    pub(super) fn frames_lost(&mut self, node: u64) {
        self.is_current.entry(node).and_modify(|is_current| *is_current = false);
    }

    pub(super) fn peer_down(&mut self, node: u64) {
        self.is_current.remove(&node);
    }
}

/// Returns whether two reports differ in more than offsets, sizes, free space and the progress of moves.
pub(super) fn differs_in_health(a: &ReplicaReport, b: &ReplicaReport) -> bool {
    fn health(led: &LedShard) -> ([u64; 3], bool, [&[u64]; 4], &DownLinks) {
        let members: [&[u64]; 4] = [&led.voters, &led.learners, &led.impaired, &led.silent];
        ([led.seed, led.term, led.placement.version], led.progress.is_some(), members, &led.down_links)
    }
    a.replicas_max != b.replicas_max
        || a.offers != b.offers
        || (&a.released, &a.unlisted, &a.problems) != (&b.released, &b.unlisted, &b.problems)
        || !a
            .log_problems
            .iter()
            .map(|it| (it.shard, &it.code))
            .eq(b.log_problems.iter().map(|it| (it.shard, &it.code)))
        || !a.led.iter().map(health).eq(b.led.iter().map(health))
}

/// Truncates the lists and texts of a report, so that an agent can fill only a small amount of another's memory.
pub(super) fn bounded(mut report: ReplicaReport) -> ReplicaReport {
    fn limit<T>(list: &mut Vec<T>, len: usize) {
        list.truncate(len);
        list.shrink_to(len);
    }
    limit(&mut report.led, LIST_MAX);
    limit(&mut report.released, LIST_MAX);
    limit(&mut report.unlisted, LIST_MAX);
    limit(&mut report.problems, LIST_MAX);
    limit(&mut report.offers, LIST_MAX);
    limit(&mut report.log_problems, LIST_MAX);
    limit(&mut report.nearly_full, LIST_MAX);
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
