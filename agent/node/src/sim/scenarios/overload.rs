//! Agents that are short of CPU time keep their leader, and still replace one that has failed.

use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;

/// Returns the number of elections while the agents get the CPU only every 600 ms, and report `delay_us`.
fn elections_while_throttled(delay_us: u64) -> u64 {
    let mut w = World::formed(3);
    let term = w.checker.term();
    w.report_overload(delay_us);
    for _ in 0..20 {
        let leader = w.leader().unwrap_or(0);
        w.act(&Action::Pause { agent: leader, for_us: 600 * MS });
        w.run_to(w.at + 650 * MS);
    }
    w.assert_no_violation();
    w.checker.term().0 - term.0
}

#[test]
fn overloaded_followers_wait_longer_for_their_leader() {
    assert!(elections_while_throttled(0) > 0);
    assert_eq!(elections_while_throttled(300 * MS), 0);
}

#[test]
fn overloaded_followers_replace_a_leader_that_hangs() {
    let mut w = World::formed(3);
    let term = w.checker.term();
    w.report_overload(750 * MS);
    w.act(&Action::Pause { agent: w.leader().unwrap(), for_us: 60 * SECOND });
    w.wait_for("another agent leads", 5 * SECOND, |w| w.checker.term() > term);
}
