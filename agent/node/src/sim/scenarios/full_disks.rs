//! A trim frees space on full disks, regardless of which entries precede the trim command in the log.

use super::plan;
use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::program::{Name, Step};
use crate::sim::world::World;

/// An amount of free space at which a simulated disk counts as full, because it is less than `disk_reserve_bytes`.
const FREE: u64 = 40 << 10;

impl World {
    fn with_long_log(agents: usize) -> Self {
        let mut w = Self::new(plan(agents));
        w.wait_converged(15 * SECOND);
        w.fill_with_large_records(200);
        w
    }

    fn fill_with_large_records(&mut self, records: usize) {
        for _ in 0..records {
            let operation = self.begin_sized_append(self.leader().unwrap(), 5 * SECOND, 4_000);
            self.wait_for("an append ends", 6 * SECOND, |w| w.is_finished(operation));
            assert_eq!(self.outcome(operation).label(), "ok");
        }
    }

    fn fill_disk(&mut self, agent: usize, free: u64) {
        self.act(&Action::FullDisk { agent, free, for_us: 3_600 * SECOND });
        self.wait_for("the agent reports a full disk", 5 * SECOND, |w| w.is_disk_full(agent));
    }

    fn is_disk_full(&mut self, agent: usize) -> bool {
        self.machines[agent].process.as_ref().is_none_or(|process| process.main.published.is_short)
    }

    fn trim_frees_all_disks(&mut self, behind: u64) {
        self.act(&Action::Trim { behind });
        self.wait_for("no disk is full", 30 * SECOND, |w| (0..3).all(|agent| !w.is_disk_full(agent)));
        self.wait_converged(30 * SECOND);
        self.run_to(self.at + SECOND);
        self.append_ok(0);
    }
}

#[test]
fn trim_frees_full_disks_when_preceded_by_internal_command() {
    let mut w = World::with_long_log(3);
    (0..3).for_each(|agent| w.fill_disk(agent, FREE));
    w.run_to(w.at + SECOND);
    let open = Step::Open { name: Name::Producer(0), claim: w.at, takes_over: true };
    w.request(0, OperationKind::Program(open)).unwrap();
    w.trim_frees_all_disks(0);
}

#[test]
fn trim_frees_full_disks_after_agent_restart() {
    let mut w = World::with_long_log(3);
    (0..3).for_each(|agent| w.fill_disk(agent, FREE));
    w.act(&Action::Kill { agent: (w.leader().unwrap() + 1) % 3, down_us: 100 * MS });
    w.run_to(w.at + 5 * SECOND);
    w.trim_frees_all_disks(0);
}

/// Checkpoints are so rare here that all records lie between the last two checkpoint markers (the log entries at which
/// members save a checkpoint). The trim must still free their space.
#[test]
fn trim_frees_space_of_records_written_since_last_checkpoint_marker() {
    let mut rare = plan(3);
    rare.knobs.checkpoint_entries = 10_000;
    let mut w = World::new(rare);
    w.wait_converged(15 * SECOND);
    w.act(&Action::Keep { records: 1_000_000 });
    w.run_to(w.at + 2 * SECOND);
    w.fill_with_large_records(100);
    (0..3).for_each(|agent| w.fill_disk(agent, FREE));
    w.trim_frees_all_disks(0);
}

/// An agent whose disk counts as full still has some space in reserve. To accept an internal command, the agent briefly
/// reports that it has free space. Client appends must stay rejected during that time, because they would use up the
/// reserve.
#[test]
fn appends_stay_rejected_while_full_disks_accept_internal_command() {
    let mut w = World::with_long_log(3);
    let leader = w.leader().unwrap();
    (0..3).filter(|agent| *agent != leader).for_each(|agent| w.fill_disk(agent, FREE));
    w.run_to(w.at + SECOND);
    let open = Step::Open { name: Name::Producer(0), claim: w.at, takes_over: true };
    let opening = w.send_request(None, leader, OperationKind::Program(open), 5 * SECOND).unwrap();
    let mut appends = Vec::new();
    for _ in 0..600 {
        appends.push(w.begin_append(leader, SECOND));
        w.run_to(w.at + 5 * MS);
    }
    w.run_to(w.at + 2 * SECOND);
    assert_eq!(w.outcome(opening).label(), "ok");
    assert!(appends.iter().all(|append| !["ok", "unknown"].contains(&w.outcome(*append).label())));
}

/// The other two voters commit the trim, while the member with the full disk has no space for the entries that precede
/// the trim command.
#[test]
fn trim_frees_full_disk_of_lagging_member() {
    // In the first round, the trim point lies beyond the end of the lagging member's log. In the second, it lies inside
    // that log.
    for behind in [0, 80] {
        let mut w = World::with_long_log(3);
        w.fill_disk((w.leader().unwrap() + 1) % 3, FREE);
        w.fill_with_large_records(30);
        w.trim_frees_all_disks(behind);
    }
}
