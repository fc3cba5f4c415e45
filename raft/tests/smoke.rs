//! Smoke test of a cluster's basic lifecycle.

use quorate_raft::*;
use std::assert_matches;

use crate::cluster::*;

/// One node bootstraps, and two more join and catch up. The leader crashes, another node takes over, and no entry is
/// lost.
#[test]
fn cluster_bootstraps_grows_and_survives_leader_crash() {
    let mut c = Cluster::empty();
    let one = c.add(1);
    c.bootstrap(one);
    assert_eq!(c.elect(), one);
    let first = c.propose(one);
    c.settle();
    assert_matches!(c.outcome(first), Some(Outcome::Committed { .. }));
    c.add(2);
    c.add(3);
    let add_learners = c.change(one, &[1], &[2, 3]);
    c.settle();
    assert_matches!(c.outcome(add_learners), Some(Outcome::Committed { .. }));
    let promote = c.change(one, &[1, 2, 3], &[]);
    c.settle();
    assert_matches!(c.outcome(promote), Some(Outcome::Committed { .. }));
    let second = c.propose(one);
    c.settle();
    c.crash(one);
    let new = c.elect();
    assert_ne!(new, one);
    let third = c.propose(new);
    let read = c.read(if new == node(2) { node(3) } else { node(2) });
    c.settle();
    assert!(c.outcome(read).is_some());
    c.restart(one);
    c.settle();
    assert_eq!(c.committed(one), [first, second, third]);
    c.checker.check_final_outcomes();
}
