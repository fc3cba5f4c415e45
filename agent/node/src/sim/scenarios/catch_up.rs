//! New and returning members catch up on entries that the leader must read from disk.

use super::plan;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use std::assert_matches;

/// The number of records per append. With this number, each entry is about 25 KiB. The Raft core estimates the size of
/// an entry that is not cached in memory, and these entries are many times larger than that estimate.
const RECORDS: u64 = 400;

/// Returns a cluster with one agent and `entries` large entries. The agent has restarted, so the entries are on disk
/// but not cached in memory. A second agent has not been started yet.
fn with_uncached_log(entries: u64) -> World {
    let mut two = plan(2);
    two.agents[1].start_us = 3_600 * SECOND;
    two.knobs.segment_bytes = 1 << 20;
    let mut w = World::new(two);
    w.wait_for("a leader", 15 * SECOND, |w| w.voters() == 1);
    for _ in 0..entries {
        let first = w.next_value;
        w.next_value += RECORDS;
        let operation =
            w.send_request(None, 0, OperationKind::Append { first, count: RECORDS }, 5 * SECOND).expect("it is up");
        w.wait_for("an append ends", 6 * SECOND, |w| w.is_finished(operation));
        assert_matches!(w.outcome(operation), OperationOutcome::Answered(Ok(_)), "{:?}", w.outcome(operation));
    }
    w.act(&Action::Kill { agent: 0, down_us: 100 * MS });
    w.run_to(w.at + SECOND);
    w.wait_for("it leads again", 10 * SECOND, |w| w.machines[0].process.as_ref().is_some_and(|p| p.node.is_leader()));
    w
}

/// Starts the second agent.
fn start_newcomer(w: &mut World) {
    w.machines[1].starting = false;
    w.start_at(1, w.at);
}

fn newcomer_log_len(w: &World) -> usize {
    w.machines[1].main.durable.log.len()
}

/// The Raft core estimates the size of entries that are not cached in memory, and corrects the estimate after the first
/// disk read. As a result, few append messages are cut short or leave a gap at the receiver, and few entries are sent
/// twice.
#[test]
fn catch_up_sends_unexpectedly_large_entries_only_once() {
    let mut w = with_uncached_log(200);
    let (conflicts, sent) = (w.counters.get("conflicts"), w.counters.get("entries sent"));
    start_newcomer(&mut w);
    w.wait_for("the newcomer has it all", 60 * SECOND, |w| newcomer_log_len(w) >= 200);
    let conflicts = w.counters.get("conflicts") - conflicts;
    let (sent, again) = (w.counters.get("entries sent") - sent, w.counters.get("entries sent again"));
    assert!(conflicts <= 3, "{conflicts} messages found a gap");
    assert!(sent <= 230 && again <= 20, "{sent} entries were sent, {again} of them again");
}

/// After either the new member or the leader crashes, replication resumes from the end of the member's durable log.
#[test]
fn catch_up_resumes_from_durable_log_end_after_crash() {
    let mut w = with_uncached_log(240);
    start_newcomer(&mut w);
    w.wait_for("a third is there", 60 * SECOND, |w| newcomer_log_len(w) >= 80);
    w.act(&Action::Crash { agent: 1, down_us: 200 * MS });
    let survived = newcomer_log_len(&w);
    w.wait_for("two thirds are there", 60 * SECOND, |w| newcomer_log_len(w) >= 160);
    w.act(&Action::Kill { agent: 0, down_us: 200 * MS });
    w.wait_for("all is there", 60 * SECOND, |w| newcomer_log_len(w) >= 240);
    let again = w.counters.get("entries sent again");
    assert!(
        survived >= 80 && again <= 60,
        "{again} entries were sent again, of which {survived} were there after the first crash"
    );
    w.wait_converged(30 * SECOND);
    w.append_ok(1);
}

/// Appends stay fast while a replica is far behind. The replica catches up over a separate connection for large
/// transfers, and that connection keeps failing.
#[test]
fn lagging_learner_does_not_delay_appends() {
    let mut w = with_uncached_log(200);
    start_newcomer(&mut w);
    w.wait_for("it is on its way", 60 * SECOND, |w| newcomer_log_len(w) >= 20);
    let mut slowest = 0;
    while newcomer_log_len(&w) < 200 {
        let sent_at = w.at;
        let operation = w.begin_append(0, 5 * SECOND);
        w.wait_for("an append ends", SECOND, |w| w.is_finished(operation));
        slowest = slowest.max(w.at - sent_at);
        w.act(&Action::LoseBulk { agent: 1 });
        w.run_to(w.at + 300 * MS);
    }
    assert!(slowest <= 100 * MS, "an append took {} ms", slowest / MS);
}
