//! Old records go, and with them the entries that made the state: whoever lacks either gets it from the others.

use crate::node::{Input, PeerMessage, StateMessage};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;

/// How long a milestone and two saved states take at most.
const SOON: u64 = 20 * SECOND;

impl World {
    /// The last entry that this disk has given up.
    pub(super) fn given_up(&self, agent: usize) -> u64 {
        self.machines[agent].process.as_ref().map_or(0, |process| process.reader.first_index().0 - 1)
    }

    /// All records go but so many, and every disk that is up follows.
    pub(super) fn trims(&mut self, behind: u64) {
        let before: Vec<u64> = (0..self.machines.len()).map(|agent| self.given_up(agent)).collect();
        self.act(&Action::Trim { behind });
        self.must("the disks follow", SOON, |w| {
            let up = (0..w.machines.len()).filter(|agent| w.machines[*agent].is_up());
            up.into_iter().all(|agent| w.given_up(agent) > before[agent])
        });
    }

    /// Stops it, and starts it again when the others have written and given up so much that it cannot go on where it was.
    pub(super) fn misses_much(&mut self, agent: usize) {
        self.act(&Action::Kill { agent, down_us: 60 * SECOND });
        let other = (agent + 1) % 3;
        let had = self.machines[agent].durable.log.len() as u64;
        // A disk keeps what came after the older of its two saved states.
        while self.given_up(other) <= had {
            self.fill(other, 25);
            self.trims(0);
        }
    }
}

/// B2: it was away while all that it has went. It comes back by itself, with the vote that it gave and the state of the others.
#[test]
fn whoever_was_away_while_its_log_went_begins_anew() {
    let mut w = World::formed(3);
    w.fill(0, 20);
    let leader = (w.leader().unwrap() + 1) % 3;
    w.tries(leader, crate::sim::client::Kind::Transfer { to: Some(leader) }).unwrap();
    w.appends(leader);
    let away = (leader + 1) % 3;
    w.misses_much(away);
    let before = w.machines[away].durable.hard_state;
    assert!(before.vote.is_some());
    w.must("it begins anew and has the state", 90 * SECOND, |w| {
        w.machines[away].has_state() && w.counters.get("logs begun anew") == 1
    });
    assert_eq!(w.machines[away].durable.hard_state, before);
    w.converges(SOON);
    w.appends(away);
    w.reads(away);
}

/// A2, A8 and B4: without a saved state it has no use for its log. It votes and stores, the group knows that it bears one failure less,
/// and what only the founding told it reads from the milestone.
#[test]
fn a_member_without_a_state_counts_as_failed_until_it_has_one() {
    let mut w = World::formed(3);
    w.fill(0, 30);
    w.trims(0);
    let leader = w.leader().unwrap();
    let poor = (leader + 1) % 3;
    assert_eq!(w.status(leader).unwrap().tolerates, 1);
    w.act(&Action::LoseStates { agent: poor, down_us: 100 * MS });
    w.must("it is back without a state", 5 * SECOND, |w| w.machines[poor].is_up() && !w.machines[poor].has_state());
    let said = w.machines[poor].process.as_ref().map(|process| process.published.record_bytes_max);
    assert_eq!(said, Some(64 << 10));
    w.must("it gets one", SOON, |w| w.machines[poor].has_state());
    // That took a moment only. Said again, it is true until the next state is saved.
    let (from, log_id) = (w.machines[poor].node.get(), w.machines[poor].process.as_ref().unwrap().log_id.unwrap());
    let lacks = PeerMessage::State { seed: crate::checkpoint::seed(&log_id), message: Box::new(StateMessage::Lacks) };
    w.feed(leader, Input::Peer { node: from, message: lacks });
    assert_eq!(w.status(leader).unwrap().tolerates, 0);
    w.must("all is well again", 60 * SECOND, |w| w.status(leader).is_some_and(|status| status.tolerates == 1));
    w.appends(poor);
}

/// A4: nobody can give back what is damaged, since nobody needs it any more.
#[test]
fn damage_in_entries_that_all_others_have_given_up_goes_with_them() {
    let mut w = World::formed(3);
    w.fill(0, 60);
    let leader = w.leader().unwrap();
    let victim = (leader + 1) % 3;
    w.act(&Action::Kill { agent: victim, down_us: 40 * SECOND });
    w.trims(0);
    w.rot(victim, 0);
    w.must("it is back", 60 * SECOND, |w| w.machines[victim].is_up());
    w.scrub(victim);
    w.must("the damage is gone", SOON, |w| w.whole() && w.given_up(victim) > 0);
    w.converges(SOON);
    let problems = w.status(victim).unwrap().problems;
    assert!(problems.iter().all(|problem| !problem.contains("lost")), "{problems:?}");
}

/// A1: every disk is full, and records that were accepted just before stand in front of what would free them.
#[test]
fn full_disks_are_freed_by_a_trim() {
    let mut w = World::formed(3);
    w.fill(0, 500);
    for agent in 0..3 {
        w.act(&Action::FullDisk { agent, free: 64 << 10, for_us: 3_600 * SECOND });
    }
    w.must("no disk takes any more", 10 * SECOND, |w| {
        let operation = w.begin_append(0, SECOND);
        w.run_to(w.at + 2 * SECOND);
        w.end(operation).word() != "ok"
    });
    w.act(&Action::Trim { behind: 0 });
    w.must("there is room again", 60 * SECOND, |w| {
        let operation = w.begin_append(0, SECOND);
        w.run_to(w.at + 2 * SECOND);
        w.end(operation).word() == "ok"
    });
}

/// B5: one member gives a state that reads well and is wrong. The others' hashes refuse it, and somebody else is asked.
#[test]
fn a_wrong_state_is_refused() {
    for forger in 0..3 {
        let mut w = World::formed(3);
        w.fill(0, 30);
        w.trims(0);
        let poor = (forger + 1) % 3;
        w.forger = Some(forger);
        w.act(&Action::LoseStates { agent: poor, down_us: 100 * MS });
        w.must("it lacks one", 5 * SECOND, |w| w.machines[poor].is_up() && !w.machines[poor].has_state());
        w.must("it gets the right one", 60 * SECOND, |w| w.machines[poor].has_state());
        w.forger = None;
        w.converges(SOON);
        w.appends(poor);
    }
}

/// A log that is trimmed and rests writes nothing for ever.
#[test]
fn a_trimmed_log_rests() {
    let mut w = World::formed(3);
    w.fill(0, 30);
    w.trims(0);
    w.run_to(w.at + 30 * SECOND);
    let standing = w.witness.standing();
    w.run_to(w.at + 300 * SECOND);
    assert_eq!(w.witness.standing(), standing);
}

/// X1: milestones come between what the autopilot sees and what it changes; the group grows and heals all the same.
#[test]
fn a_group_grows_while_milestones_are_written_all_the_time() {
    let mut five = super::plan(5);
    five.knobs.checkpoint_entries = 1;
    let mut w = World::new(five);
    w.must("five vote", 30 * SECOND, |w| {
        if w.machines[0].is_up() {
            let _ = w.begin_append(0, SECOND);
        }
        w.run_to(w.at + 50 * MS);
        w.voters() == 5
    });
    w.converges(SOON);
}

/// A3: bits rot in a state that nobody reads. The scrubber finds it, and the next state takes its place.
#[test]
fn a_saved_state_that_rots_is_replaced() {
    let mut w = World::formed(3);
    w.fill(0, 60);
    w.trims(0);
    let states = |w: &World| w.machines[1].process.as_ref().unwrap().store.list().unwrap();
    w.must("two states", SOON, |w| states(w).len() == 2);
    let oldest = w.machines[1].disk.names().into_iter().find(|name| name.ends_with(".ckpt")).unwrap();
    assert!(w.machines[1].disk.flip_bit(&oldest, 200, 3));
    let (kept, damaged) = w.machines[1].process.as_ref().unwrap().store.scrub().unwrap();
    assert_eq!((kept.len(), damaged.len()), (1, 1));
    w.feed(1, Input::StatesDamaged { kept, damaged });
    assert!(w.status(1).unwrap().problems.iter().any(|problem| problem.contains(&oldest)));
    w.fill(0, 3);
    w.must("there are two again", SOON, |w| states(w).len() == 2);
    assert!(w.status(1).unwrap().problems.is_empty());
}
