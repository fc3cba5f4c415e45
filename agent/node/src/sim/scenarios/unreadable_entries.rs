//! Unreadable entries in the middle of a log. Their contents are never guessed, unrecoverable entries are reported, and
//! repair data is validated.

use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_raft::LogIndex;
use quorate_raft::wal::{Entry, EntryFields};
use std::assert_matches;

impl World {
    /// Returns the index of the agent's last durable entry.
    fn last_durable_index(&self, agent: usize) -> u64 {
        self.machines[agent].main.durable.log.len() as u64
    }

    /// Makes an entry on a stopped agent's disk unidentifiable, so that not even its term can be read. Corrupts the
    /// entry's frame header and deletes the auxiliary files of its segment.
    fn destroy_entry_header(&mut self, agent: usize, index: u64) {
        let machine = &self.machines[agent];
        let entry = machine.main.archive[index as usize - 1].bytes();
        let segments = machine.disk.names().into_iter().filter(|name| name.ends_with(".wal")).rev();
        let (name, at) = segments
            .filter_map(|name| {
                let bytes = machine.disk.contents(&name)?;
                let at = bytes.windows(entry.len()).position(|window| window == &entry[..])?;
                Some((name, at as u64))
            })
            .next()
            .expect("it is on disk");
        assert!(machine.disk.flip_bit(&name, at - 20, 3));
        let stem = name.trim_end_matches(".wal");
        for sidecar in machine.disk.names().into_iter().filter(|other| *other != name && other.starts_with(stem)) {
            machine.disk.vanish(&sidecar);
        }
    }

    /// Returns forged versions of `entries` if `machine` is the one that the test has set up to send wrong data.
    /// Otherwise returns `entries` unchanged.
    pub(in crate::sim) fn forge(&mut self, machine: usize, entries: Vec<Entry>) -> Vec<Entry> {
        let (Some(forger), Some(first)) = (self.forger, entries.first()) else { return entries };
        let index = first.header().index.0 as usize;
        if forger != machine || index < 2 {
            return entries;
        }
        self.counters.add("entries forged", entries.len() as u64);
        let mut before = self.machines[machine].main.durable.log[index - 2].1;
        let mut forge = |entry: &Entry| {
            let forged = forged_entry(entry, before);
            before = forged.header().chain;
            forged
        };
        entries.iter().map(&mut forge).collect()
    }

    /// Returns the index ranges that the agent cannot read.
    fn unreadable(&self, agent: usize) -> Vec<(u64, u64)> {
        let process = self.machines[agent].process.as_ref().expect("it is up");
        process.main.reader.damaged().iter().map(|range| (range.first.0, range.last.0)).collect()
    }
}

/// Creates a cluster of three whose isolated leader has unreplicated entries. Also returns that leader and the number
/// of entries that all agents share.
fn with_unreplicated_tail() -> (World, usize, u64) {
    let mut w = World::formed(3);
    w.fill(0, 5);
    w.wait_converged(10 * SECOND);
    let old = w.leader().unwrap();
    let shared = w.last_durable_index(old);
    w.act(&Action::Isolate { agent: old });
    for _ in 0..5 {
        w.begin_append(old, SECOND);
    }
    w.wait_for("it has a tail of its own", SECOND, |w| w.last_durable_index(old) >= shared + 2);
    (w, old, shared)
}

/// The first entry of a term is corrupted, and nothing else on the disk says which term that entry belongs to. The
/// agent does not guess the term. It learns the term from the repaired entry, and reaches the same state as the others.
#[test]
fn corrupt_entry_at_term_boundary_is_repaired_with_correct_term() {
    let mut w = World::formed(3);
    w.fill(0, 22);
    let old = w.leader().unwrap();
    let victim = (old + 1) % 3;
    w.act(&Action::Kill { agent: old, down_us: SECOND });
    w.wait_for("another one leads", 5 * SECOND, |w| w.leader().is_some_and(|leader| leader != old));
    w.fill(victim, 3);
    w.wait_converged(10 * SECOND);
    let log = w.machines[victim].main.durable.log.clone();
    let change = log.windows(2).rposition(|pair| pair[0].0 != pair[1].0).unwrap() as u64 + 2;
    w.act(&Action::Kill { agent: victim, down_us: SECOND });
    w.destroy_entry_header(victim, change);
    w.run_to(w.at + 990 * MS);
    let seen = w.run_until(SECOND, |w| w.machines[victim].is_up() && !w.unreadable(victim).is_empty());
    assert!(seen, "the start has found it");
    assert_eq!(w.unreadable(victim), [(change, change)]);
    w.wait_for("given back", 20 * SECOND, |w| w.repaired() > 0 && w.all_logs_intact());
    w.wait_for("applied", 5 * SECOND, |w| w.status(victim).is_some_and(|s| s.applied_index >= change));
    w.wait_converged(10 * SECOND);
    w.append_ok(victim);
    w.read_ok(victim);
}

/// An isolated leader has a tail of unreplicated entries. The corruption covers the last entry that all agents share
/// and the first entry of the tail, so no peer can repair the whole range. The new leader's entries then replace the
/// tail. That truncation removes the whole corrupt range, including the shared entry, because a truncation never leaves
/// an unreadable entry at the end of the log.
#[test]
fn corrupt_unreplicated_log_tail_is_truncated_entirely() {
    let (mut w, old, shared) = with_unreplicated_tail();
    w.act(&Action::Kill { agent: old, down_us: 3 * SECOND });
    w.wait_for("another one leads", 5 * SECOND, |w| w.leader().is_some_and(|leader| leader != old));
    let other = w.leader().unwrap();
    w.fill(other, 3);
    w.destroy_entry_header(old, shared);
    w.destroy_entry_header(old, shared + 1);
    w.act(&Action::Heal);
    w.wait_for("it is up, and has found it", 5 * SECOND, |w| w.machines[old].is_up());
    w.wait_for("nothing is left of it", 20 * SECOND, |w| w.all_logs_intact() && w.last_durable_index(old) > shared + 3);
    assert_eq!(w.repaired(), 0, "no member had a copy to repair from");
    w.wait_converged(10 * SECOND);
    w.append_ok(old);
    w.read_ok(old);
}

/// The unreplicated tail of a log must be truncated, but the disk has no space to record the truncation. The tail
/// remains until there is space, even across a restart. Corruption in the tail is reported as usual, and disappears
/// when the tail is truncated.
#[test]
fn log_tail_survives_restart_while_full_disk_blocks_truncation() {
    let (mut w, old, shared) = with_unreplicated_tail();
    let tail = w.machines[old].main.durable.log.clone();
    w.leave_free(old, 0);
    w.wait_for("another one leads", 5 * SECOND, |w| w.leader().is_some_and(|leader| leader != old));
    let other = w.leader().unwrap();
    w.fill(other, 3);
    w.act(&Action::Heal);
    let waits = |w: &mut World| {
        let process = w.machines[old].process.as_ref();
        process.is_some_and(|p| {
            p.main.waits_for_space && p.main.queue.front().is_some_and(|batch| batch.truncate_from.is_some())
        })
    };
    w.wait_for("its tail is to be dropped", 5 * SECOND, waits);
    assert!(w.machines[old].main.durable.log.starts_with(&tail), "the tail is still stored");
    w.act(&Action::Kill { agent: old, down_us: SECOND });
    w.destroy_entry_header(old, shared + 1);
    w.wait_for("it is up, and has found it", 5 * SECOND, |w| w.machines[old].is_up());
    assert_eq!(w.unreadable(old), [(shared + 1, shared + 1)]);
    assert!(w.machines[old].main.durable.log.starts_with(&tail), "the tail is still stored after a restart");
    w.free_disk(old);
    w.wait_for("nothing is left of it", 20 * SECOND, |w| w.all_logs_intact() && w.last_durable_index(old) > shared + 3);
    assert_eq!(w.repaired(), 0, "no member had a copy to repair from");
    w.wait_converged(10 * SECOND);
    w.append_ok(old);
    w.read_ok(old);
}

/// A member supplies a forged entry with the right length and valid checksums. The repair is rejected, the member is
/// reported, and another member is asked.
#[test]
fn repair_rejects_forged_entries_and_asks_another_member() {
    let mut w = World::formed(3);
    w.fill(0, 40);
    w.wait_converged(10 * SECOND);
    let leader = w.leader().unwrap();
    let (victim, index) = ((leader + 1) % 3, 12);
    w.forger = Some((leader + 2) % 3);
    w.act(&Action::Kill { agent: victim, down_us: SECOND });
    // The first peer that connects is asked for the repair first. Block the leader, so that the forging member is
    // asked.
    w.act(&Action::Cut { from: leader, to: victim });
    w.destroy_entry_header(victim, index);
    w.run_to(w.at + 990 * MS);
    w.wait_for("it is up", SECOND, |w| w.machines[victim].is_up());
    w.scrub(victim);
    assert_eq!(w.unreadable(victim), [(index, index)]);
    w.wait_for("the forger is asked", 10 * SECOND, |w| w.counters.get("entries forged") > 0);
    w.run_to(w.at + SECOND);
    assert_eq!(w.unreadable(victim), [(index, index)], "what it gave is refused");
    w.act(&Action::Heal);
    w.wait_for("given back by the other one", 20 * SECOND, |w| w.repaired() == 1 && w.all_logs_intact());
    let process = w.machines[victim].process.as_ref().unwrap();
    let entry = process.main.reader.read(LogIndex(index), LogIndex(index), 0).unwrap().remove(0);
    assert_eq!(
        entry.header().chain,
        w.machines[victim].main.durable.log[index as usize - 1].1,
        "the repaired entry matches the original"
    );
    w.forger = None;
    w.wait_converged(10 * SECOND);
    w.read_ok(victim);
}

/// The same entry is corrupt on all disks and cannot be repaired. All agents report it. Other entries stay readable,
/// appends continue, and a leader is elected again after the leader or all agents restart.
#[test]
fn entry_corrupt_on_all_members_is_reported_and_cluster_keeps_serving() {
    let mut w = World::formed(3);
    w.fill(0, 60);
    w.wait_converged(10 * SECOND);
    let index = 7;
    for agent in 0..3 {
        w.act(&Action::Stop { agent, down_us: 2 * SECOND });
    }
    w.run_to(w.at + SECOND);
    for agent in 0..3 {
        w.destroy_entry_header(agent, index);
    }
    w.wait_for("all are up", 5 * SECOND, |w| w.machines.iter().all(|m| m.is_up()));
    for agent in 0..3 {
        w.scrub(agent);
        assert_eq!(w.unreadable(agent), [(index, index)]);
    }
    let is_reported = |w: &mut World, agent: usize| {
        w.status(agent).is_some_and(|s| {
            let named =
                s.disk.damaged.iter().any(|range| (range.first, range.last, range.lost) == (index, index, true));
            named && s.problems.iter().any(|p| p.contains("entries 7 to 7") && p.contains("no member can read them"))
        })
    };
    w.wait_for("all name it as lost", 60 * SECOND, |w| (0..3).all(|agent| is_reported(w, agent)));
    w.wait_for("a leader is elected", 10 * SECOND, |w| w.leader().is_some());
    let serves = |w: &mut World| {
        for agent in 0..3 {
            w.append_ok(agent);
            w.read_ok(agent);
        }
    };
    serves(&mut w);
    let durable_term = |w: &World| w.machines[0].main.durable.hard_state.term;
    let before = durable_term(&w);
    w.run_to(w.at + 60 * SECOND);
    assert_eq!(durable_term(&w), before, "leadership goes nowhere: nobody leads better");
    let reader = w.machines[1].process.as_ref().unwrap().main.reader.clone();
    let error = reader.read(LogIndex(index), LogIndex(index), 0).unwrap_err();
    assert_matches!(error, quorate_raft::wal::Error::Corrupt { entries: Some((first, last)), .. } if first == last,
        "{error}");
    assert_eq!(reader.read(LogIndex(index + 1), LogIndex(index + 3), 1 << 20).unwrap().len(), 3);
    let old = w.leader().unwrap();
    w.act(&Action::Kill { agent: old, down_us: 3 * SECOND });
    w.wait_for("another one leads", 10 * SECOND, |w| w.leader().is_some_and(|leader| leader != old));
    w.wait_for("it is back", 10 * SECOND, |w| w.machines[old].is_up());
    serves(&mut w);
    w.kill_all(SECOND);
    w.run_to(w.at + 2 * SECOND);
    w.wait_for("a leader is elected again", 60 * SECOND, |w| w.leader().is_some());
    serves(&mut w);
    assert!(!w.all_logs_intact() && w.repaired() == 0);
}

/// Returns a different entry of the same size, chained to the hash `before`.
fn forged_entry(entry: &Entry, before: u64) -> Entry {
    let h = entry.header();
    let fields = EntryFields {
        seed: h.seed,
        index: h.index,
        term: h.term,
        kind: h.kind,
        base_offset: h.base_offset,
        count: h.count,
        time: quorate_raft::Wall(h.time.0 + 1),
        lamport: h.lamport,
        shard: h.shard,
        session: h.session,
        seq: h.seq,
    };
    Entry::seal(fields, before, &entry.payload())
}
