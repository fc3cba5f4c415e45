//! Startup from a checkpoint. Whatever happens to the checkpoint file, the recovered state matches the log.

use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use std::collections::BTreeMap;

/// Returns a single-agent cluster that has two checkpoints on disk.
fn with_two_checkpoints() -> World {
    let mut w = World::formed(1);
    for _ in 0..45 {
        w.append_ok(0);
    }
    w.wait_for("two checkpoints", 5 * SECOND, |w| saved(w).len() == 2);
    w
}

fn saved(w: &World) -> Vec<String> {
    let mut names: Vec<String> = w.machines[0].disk.names().into_iter().filter(|n| n.ends_with(".ckpt")).collect();
    names.sort_by_key(|name| name.split('-').next().and_then(|index| index.parse::<u64>().ok()));
    names
}

fn index(name: &str) -> u64 {
    name.split('-').next().and_then(|index| index.parse().ok()).expect("the name of a checkpoint")
}

fn restarted(w: &mut World) -> (u64, usize) {
    w.act(&Action::Kill { agent: 0, down_us: 100 * MS });
    w.run_to(w.at + SECOND);
    w.wait_converged(10 * SECOND);
    w.append_ok(0);
    w.read_ok(0);
    w.machines[0].process.as_ref().map(|p| (p.main.resumed_at, p.main.skipped_checkpoints)).expect("it is up")
}

#[test]
fn restart_resumes_from_newest_checkpoint() {
    let mut w = with_two_checkpoints();
    let newest = index(&saved(&w)[1]);
    assert_eq!(restarted(&mut w), (newest, 0));
}

/// A graceful shutdown saves a checkpoint at the end of the log, so the next start has nothing to replay.
#[test]
fn graceful_shutdown_saves_final_checkpoint() {
    let mut w = World::formed(3);
    for _ in 0..5 {
        w.append_ok(2);
    }
    w.machines[2].restart_delay_us = Some(SECOND);
    w.feed(2, crate::node::Input::Stop);
    w.wait_for("it stops and is back", 10 * SECOND, |w| {
        w.machines[2].start_count == 2 && w.machines[2].process.as_ref().is_some_and(|p| p.main.resumed_at > 0)
    });
    w.wait_converged(10 * SECOND);
    w.append_ok(2);
}

/// If the newest checkpoint is corrupt, or both checkpoints are, the agent still starts, reports the corruption, and
/// saves a new checkpoint (hiqlite#250, NATS#7556).
#[test]
fn corrupt_checkpoint_falls_back_to_older_one_or_log_replay() {
    let mut w = with_two_checkpoints();
    let names = saved(&w);
    w.machines[0].disk.flip_bit(&names[1], 300, 2);
    assert_eq!(restarted(&mut w), (index(&names[0]), 1), "newest damaged: the older one");
    w.wait_for("a new one replaces it", 5 * SECOND, |w| saved(w).len() == 2);
    for name in saved(&w) {
        w.machines[0].disk.cut(&name, 0);
    }
    assert_eq!(restarted(&mut w), (0, 2), "both empty: the log from its beginning");
    w.wait_for("a new one replaces both", 5 * SECOND, |w| !saved(w).is_empty());
    assert!(w.machines[0].disk.names().iter().all(|n| !n.ends_with(".broken")));
    for name in saved(&w) {
        w.machines[0].disk.vanish(&name);
    }
    assert_eq!(restarted(&mut w), (0, 0), "none");
}

/// Cuts the power at each disk operation of a checkpoint save (etcd#10219 and similar bugs).
#[test]
fn agent_recovers_from_power_loss_at_each_step_of_checkpoint_save() {
    let mut power_losses = 0;
    for calls in 0..14 {
        let mut w = with_two_checkpoints();
        let before = saved(&w);
        // Append until a checkpoint save is pending, so that the next disk operations belong to that save.
        while w.machines[0].process.as_ref().is_some_and(|p| p.main.saving.is_none()) {
            w.append_ok(0);
        }
        w.pending_power_loss.insert(0, 100 * MS);
        w.machines[0].disk.power_off_after(calls);
        w.run_to(w.at + 50 * MS);
        power_losses += w.counters.get("torn in a checkpoint");
        if !w.machines[0].is_up() {
            w.machines[0].disk.heal();
        }
        w.pending_power_loss.clear();
        w.machines[0].disk.heal();
        w.wait_converged(10 * SECOND);
        w.append_ok(0);
        let after = restarted(&mut w).0;
        assert!(after >= index(&before[1]), "call {calls}: from {after}");
    }
    assert!(power_losses >= 6, "only {power_losses} of the steps of a save were hit");
}

/// A faulty disk loses the synced tail of the log but retains the checkpoint, which is then ahead of the log. That
/// checkpoint is ignored, and the leader sends the missing entries.
#[test]
fn checkpoint_ahead_of_log_is_ignored() {
    let mut w = World::formed(1);
    for _ in 0..45 {
        w.append_ok(0);
    }
    w.wait_for("two checkpoints", 5 * SECOND, |w| saved(w).len() == 2);
    let old = w.machines[0].disk.fork();
    let before = w.machines[0].main.durable.clone();
    for _ in 0..30 {
        w.append_ok(0);
    }
    w.wait_for("another checkpoint", 5 * SECOND, |w| index(&saved(w)[1]) > before.log.len() as u64);
    let (name, ahead) = {
        let name = saved(&w)[1].clone();
        let bytes = w.machines[0].disk.contents(&name).expect("it is there");
        (name, bytes)
    };
    let store = crate::checkpoint::Store::new(old.attach());
    let file = old.attach().create(&name).expect("a new name");
    file.write_at(&ahead, 0).expect("free space");
    file.sync_all().expect("a good disk");
    let opened = quorate_raft::wal::open(old.attach(), quorate_raft::wal::Options::default()).expect("an intact log");
    let meta = opened.meta;
    let loaded =
        store.load(meta.cluster, meta.node, meta.log_id, |l| crate::checkpoint::check_against_log(&opened.reader, l));
    let taken = loaded.checkpoint.expect("the older one");
    assert!(taken.index().0 <= before.log.len() as u64, "{taken:?}");
    assert_eq!(loaded.passed_over.len(), 1);
    assert!(loaded.passed_over[0].why.contains("the log ends at"), "{:?}", loaded.passed_over);
}

/// On a full disk, saving a checkpoint fails and `status` reports the failure. The save is retried once there is space.
#[test]
fn checkpoint_save_is_retried_after_disk_full() {
    let mut w = with_two_checkpoints();
    while w.machines[0].process.as_ref().is_some_and(|p| p.main.saving.is_none()) {
        w.append_ok(0);
    }
    let newest = index(&saved(&w)[1]);
    w.machines[0].disk.set_capacity(Some(0));
    w.wait_for("the save fails", SECOND, |w| w.counters.get("checkpoints not saved") > 0);
    w.machines[0].disk.set_capacity(None);
    let status = w.status(0).expect("it answers");
    assert!(status.problems.iter().any(|p| p.contains("checkpoint")), "{:?}", status.problems);
    w.wait_for("it is saved after all", 30 * SECOND, |w| saved(w).last().is_some_and(|name| index(name) > newest));
    let status = w.status(0).expect("it answers");
    assert!(status.problems.iter().all(|p| !p.contains("checkpoint")), "{:?}", status.problems);
}

/// All members checkpoint at the same entry, but no two of them write their checkpoint at the same time.
#[test]
fn members_stagger_their_checkpoint_saves() {
    const SAVE_US: u64 = 3 * SECOND;
    let mut w = World::formed(3);
    w.checkpoint_duration_us = Some(SAVE_US);
    // The start time of each save, by checkpoint index and agent.
    let mut started: BTreeMap<u64, BTreeMap<usize, u64>> = BTreeMap::new();
    for _ in 0..6 {
        w.fill(0, 21);
        for _ in 0..1_000 {
            w.run_to(w.at + 10 * MS);
            for (agent, machine) in w.machines.iter().enumerate() {
                if let Some(saving) = machine.process.as_ref().and_then(|process| process.main.saving.as_ref()) {
                    started.entry(saving.index().0).or_default().entry(agent).or_insert(w.at);
                }
            }
        }
    }
    w.assert_no_violation();
    // Skip the first checkpoint: the members do not know yet how long a save takes.
    let saved: Vec<Vec<u64>> = started.into_values().skip(1).map(|by| by.into_values().collect()).collect();
    assert!(saved.len() >= 4 && saved.iter().all(|times| times.len() == 3), "{saved:?}");
    for mut times in saved {
        times.sort_unstable();
        // The margin allows for members receiving the entry at different times.
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] >= SAVE_US - 600 * MS), "{times:?}");
    }
}

/// A captured state may be the last owner of a million keys, so the node must not drop it on the event loop.
#[test]
fn checkpoint_that_is_replaced_before_its_save_is_freed_by_the_io_layer() {
    let mut w = World::formed(3);
    w.checkpoint_duration_us = Some(60 * SECOND);
    let freed = |w: &World| w.counters.get("states passed on to be freed");
    let before = freed(&w);
    for _ in 0..4 {
        w.fill(0, 21);
        w.run_to(w.at + 2 * SECOND);
    }
    assert!(freed(&w) >= before + 3, "{before}, then {}", freed(&w));
    w.assert_no_violation();
}
