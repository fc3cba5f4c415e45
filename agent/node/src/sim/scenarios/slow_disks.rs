//! Disks that stay slow: leadership rests unless a majority of the disks is much faster than the leader's.

use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;

impl World {
    /// Sets the time of each sync for the given agents, for the rest of the run.
    pub(super) fn set_sync_time(
        &mut self,
        agents: impl IntoIterator<Item = usize>,
        sync_us_min: u64,
        sync_us_max: u64,
    ) {
        agents.into_iter().for_each(|agent| self.act(&Action::DiskSpeed { agent, sync_us_min, sync_us_max }));
    }

    /// Appends five records a second through `agent`.
    fn load_for(&mut self, agent: usize, duration_us: u64) {
        let end = self.at + duration_us;
        while self.at < end {
            self.begin_append(agent, 30 * SECOND);
            self.run_to(self.at + 200 * MS);
        }
        self.assert_no_violation();
    }
}

/// The followers often commit an entry more than an election timeout before the leader has synced it.
#[test]
fn leader_stays_if_the_other_disks_are_slow_too() {
    let mut w = World::formed(3);
    let (leader, term) = (w.leader().unwrap(), w.checker.term());
    w.set_sync_time(0..3, SECOND, SECOND);
    w.set_sync_time([leader], 2 * SECOND, 2 * SECOND);
    w.load_for(leader, 15 * SECOND);
    w.set_sync_time(0..3, 500 * MS, 2 * SECOND);
    w.load_for(leader, 30 * SECOND);
    assert_eq!((w.leader(), w.checker.term()), (Some(leader), term));
}

#[test]
fn leadership_leaves_the_only_slow_disk_once() {
    let mut w = World::formed(3);
    let (slow, term) = (w.leader().unwrap(), w.checker.term());
    w.set_sync_time([slow], 2 * SECOND, 2 * SECOND);
    w.load_for((slow + 1) % 3, 20 * SECOND);
    assert_ne!(w.leader(), Some(slow));
    assert_eq!(w.checker.term(), term.next());
}
