//! Leaders move away from a broken link, and that of a shard returns only after the link has healed.

use super::{cluster_with_topic, growing_cluster, topic_plan};
use crate::node::ShardKey;
use crate::sim::client::OperationKind;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, SECOND};
use crate::sim::world::World;

/// The time for a connection to time out, for its link to count as broken, and for the transfer.
const MOVE_WITHIN_US: u64 = 16 * SECOND;

impl World {
    /// Asserts that the first attempts to append and to read succeed at each holder.
    #[track_caller]
    fn assert_all_holders_serve(&mut self, shards: &[ShardKey]) {
        for shard in shards {
            for holder in self.holders_of(*shard) {
                self.append_to_shard(holder, *shard, 10).unwrap();
                self.ask_log(holder, LogName::Shard(*shard), OperationKind::Read).unwrap();
            }
        }
        self.assert_no_violation();
    }
}

/// The shards rest when the link breaks, and no request wakes them.
#[test]
fn shards_serve_beside_a_broken_link_and_return_after_it_heals() {
    for (is_to_main_leader, is_one_way) in [(false, false), (true, true)] {
        let (mut w, shards) = cluster_with_topic(3, 3);
        w.run_to(w.at + 20 * SECOND);
        let main = w.leader().expect("one leads");
        let [from, to, third] = [0, 1, 2].map(|at| (main + at + usize::from(!is_to_main_leader)) % 3);
        let before = w.shard_leaders();
        w.act(&Action::Cut { from, to });
        if !is_one_way {
            w.act(&Action::Cut { from: to, to: from });
        }
        w.run_to(w.at + MOVE_WITHIN_US);
        let moved = w.shard_leaders();
        let expected = before.iter().map(|it| it.map(|(leader, term)| (third, term + u64::from(leader != third))));
        assert_eq!(moved, Vec::from_iter(expected));
        w.assert_all_holders_serve(&shards);
        w.run_to(w.at + 200 * SECOND);
        assert_eq!(w.shard_leaders(), moved);

        w.act(&Action::Heal);
        w.wait_for("the preferred agents lead", 60 * SECOND, |w| w.unsettled_shard().is_none());
        w.assert_all_holders_serve(&shards);
    }
}

#[test]
fn agent_that_is_cut_off_from_the_main_leader_serves_a_new_topic() {
    let (mut w, _) = cluster_with_topic(3, 1);
    let main = w.leader().expect("one leads");
    let (cut_off, third) = ((main + 1) % 3, (main + 2) % 3);
    w.cut_link(main, cut_off);
    w.run_to(w.at + MOVE_WITHIN_US);
    let shards = w.create_topic_ok(1, 3);
    w.run_to(w.at + MOVE_WITHIN_US);
    w.assert_all_holders_serve(&shards);
    assert_eq!(w.leader(), Some(third));

    w.act(&Action::Heal);
    w.run_to(w.at + 60 * SECOND);
    assert_eq!(w.leader(), Some(third));
}

/// Only one of five voters has all its links. When it loses one too, no other would be better.
#[test]
fn leader_moves_only_to_a_voter_that_reaches_more() {
    let (mut w, shards) = growing_cluster(topic_plan(5), 5, (1, 5));
    w.wait_for("the preferred agent leads", 20 * SECOND, |w| w.unsettled_shard().is_none());
    let holders = w.holders_of(shards[0]);
    w.cut_link(holders[0], holders[1]);
    w.cut_link(holders[2], holders[3]);
    w.run_to(w.at + MOVE_WITHIN_US);
    let moved = w.shard_leaders();
    assert_eq!(moved[0].map(|(leader, _)| leader), Some(holders[4]));
    w.assert_all_holders_serve(&shards);
    w.cut_link(holders[4], holders[2]);
    w.run_to(w.at + 60 * SECOND);
    assert_eq!(w.shard_leaders(), moved);
}

#[test]
fn link_that_heals_only_briefly_does_not_get_the_leader_back() {
    let mut plan = topic_plan(3);
    plan.knobs.stabilization_us = 10 * SECOND;
    let mut w = World::new(plan);
    w.wait_converged(60 * SECOND);
    w.run_to(w.at + 15 * SECOND);
    let shards = w.create_topic_ok(0, 1);
    w.check_shards();
    w.wait_for("the preferred agent leads", 20 * SECOND, |w| w.unsettled_shard().is_none());
    let holders = w.holders_of(shards[0]);
    w.cut_link(holders[0], holders[1]);
    w.run_to(w.at + 80 * SECOND);
    let moved = w.shard_leaders();
    assert_eq!(moved[0].map(|(leader, _)| leader), Some(holders[2]));
    w.act(&Action::Heal);
    w.run_to(w.at + 45 * SECOND);
    assert_eq!(w.shard_leaders(), moved);
    w.wait_for("the preferred agent leads", 60 * SECOND, |w| w.unsettled_shard().is_none());
}

#[test]
fn leader_moves_away_from_a_link_that_keeps_breaking_and_does_not_return() {
    let mut plan = topic_plan(3);
    plan.knobs.stabilization_us = 5 * SECOND;
    let (mut w, shards) = growing_cluster(plan, 3, (1, 3));
    w.wait_for("the preferred agent leads", 60 * SECOND, |w| w.unsettled_shard().is_none());
    let holders = w.holders_of(shards[0]);
    let flap = |w: &mut World, times| {
        for _ in 0..times {
            w.cut_link(holders[0], holders[1]);
            w.run_to(w.at + 11 * SECOND);
            w.act(&Action::Heal);
            w.run_to(w.at + 4 * SECOND);
        }
        w.shard_leaders()
    };
    let moved = flap(&mut w, 4);
    assert_eq!(moved[0].map(|(leader, _)| leader), Some(holders[2]));
    assert_eq!(flap(&mut w, 8), moved);
    w.assert_no_violation();
}

/// A replica that has moved away cannot retract its report of a broken link to the preferred leader.
#[test]
fn report_of_a_former_member_does_not_keep_the_preferred_leader_away() {
    let (mut w, shards) = growing_cluster(topic_plan(6), 3, (12, 3));
    w.wait_for("the preferred agents lead", 20 * SECOND, |w| w.unsettled_shard().is_none());
    let main = w.leader().expect("one leads");
    let ends = [(main + 1) % 3, (main + 2) % 3];
    w.cut_link(ends[0], ends[1]);
    w.run_to(w.at + MOVE_WITHIN_US);
    (3..6).for_each(|agent| w.join(agent));
    w.wait_for("a shard keeps only the end of the link that it prefers", 60 * SECOND, |w| {
        shards.iter().any(|shard| {
            let kept: Vec<usize> = w.voters_of(*shard).into_iter().filter(|voter| ends.contains(voter)).collect();
            kept == w.holders_of(*shard)[..1]
        })
    });
    w.act(&Action::Heal);
    w.wait_for("the preferred agents lead", 60 * SECOND, |w| {
        w.unsettled_placement().is_none() && w.unsettled_shard().is_none()
    });
}

#[test]
fn follower_that_is_down_or_isolated_moves_no_leader() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    let (holders, before) = (w.holders_of(shards[0]), w.shard_leaders());
    w.act(&Action::Kill { agent: holders[1], down_us: 15 * SECOND });
    w.run_to(w.at + 30 * SECOND);
    w.cut_link(holders[1], holders[0]);
    w.cut_link(holders[1], holders[2]);
    w.run_to(w.at + 30 * SECOND);
    w.act(&Action::Heal);
    w.run_to(w.at + 30 * SECOND);
    assert_eq!(w.shard_leaders(), before);
}
