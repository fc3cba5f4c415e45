//! Deleting topics while holders are down, cut off or full.

use super::{TIMEOUT_US, cluster_with_topic};
use crate::sim::plan::{Action, MS, SECOND};
use quorate_protocol::api::{Code, Effect};

#[test]
fn holder_that_missed_delete_and_create_of_one_name_deletes_the_old_shard() {
    let (mut w, shards) = cluster_with_topic(5, 2);
    let (absent, old) = w.holder_outside_main_log(&shards);
    w.hold_down(absent);
    w.ask_main_leader(w.deletion_of(0)).unwrap();
    let new = w.create_topic_ok(0, 2);
    assert!(new.iter().all(|shard| shards.iter().all(|old| old.number != shard.number && old.seed != shard.seed)));
    for holder in w.holders_of(old).into_iter().filter(|holder| *holder != absent) {
        let failure = w.append_to_shard(holder, old, 0).unwrap_err();
        assert_eq!((failure.code, failure.effect), (Code::NotFound, Effect::NotApplied), "{failure}");
    }
    assert!(w.has_folder(absent, old));
    w.release_held(absent);
    w.wait_for("the old shard is gone", TIMEOUT_US, |w| w.undeleted_shard().is_none());
    assert_eq!(w.append_to_shard(absent, old, 0).unwrap_err().effect, Effect::NotApplied);
    w.check_shards();
    w.assert_no_violation();
}

#[test]
fn report_of_a_deleted_replica_is_repeated_if_it_is_lost() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    w.send_request(None, w.leader().unwrap(), w.deletion_of(0), TIMEOUT_US);
    w.stop_when("all folders are gone", |w| (0..3).all(|holder| !w.has_folder(holder, shards[0])));
    let queue_frames = std::mem::replace(&mut w.plan.knobs.queue_frames, 0);
    w.run_to(w.at + 140 * MS);
    w.plan.knobs.queue_frames = queue_frames;
    w.run_to(w.at + SECOND);
    assert!(w.undeleted_shard().is_some(), "the report was lost");
    w.wait_for("the tombstone is gone", 2 * TIMEOUT_US, |w| w.undeleted_shard().is_none());
}

#[test]
fn delete_does_not_succeed_while_two_holders_are_cut_off_and_serve() {
    let (mut w, shards) = cluster_with_topic(7, 4);
    let main = w.main_members();
    let outside = |shard| w.holders_of(shard).into_iter().filter(|at| !main.contains(at)).take(2).collect::<Vec<_>>();
    let (shard, left) = shards.iter().map(|shard| (*shard, outside(*shard))).find(|(_, left)| left.len() == 2).unwrap();
    w.act(&Action::Halves { left: left.clone() });
    let deletion = w.deletion_of(0);
    let failure = w.ask_main_leader(deletion).unwrap_err();
    assert_eq!(failure.code, Code::Unknown, "{failure}");
    let (_, awaited) = failure.what.split_once("waiting for ").unwrap();
    assert!(left.iter().all(|at| awaited.split([' ', ',']).any(|word| word == w.machines[*at].name)), "{failure}");
    w.append_to_shard(left[0], shard, 0).unwrap();
    let creation = w.creation_of(0, 1);
    assert_eq!(w.ask_main_leader(creation).unwrap_err().code, Code::Conflict, "the name is not free yet");
    w.act(&Action::Heal);
    w.ask_main_leader(deletion).unwrap();
    w.wait_for("all replicas are deleted", TIMEOUT_US, |w| w.undeleted_shard().is_none());
}

#[test]
fn topic_that_fills_the_disks_leaves_space_for_the_main_log_and_can_be_deleted() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    (0..3).for_each(|agent| w.leave_free(agent, 9 << 20));
    let failure = (0..400).find_map(|_| w.append_to_shard(0, shards[0], 30_000).err()).expect("the disks fill up");
    assert_eq!(failure.code, Code::NoSpace, "{failure}");
    w.run_to(w.at + SECOND);
    (0..3).for_each(|agent| w.append_ok(agent));
    w.ask_main_leader(w.deletion_of(0)).unwrap();
    w.wait_for("all replicas are deleted", TIMEOUT_US, |w| w.undeleted_shard().is_none());
    assert!(w.machines.iter().all(|m| m.disk.used() < 200_000));
}
