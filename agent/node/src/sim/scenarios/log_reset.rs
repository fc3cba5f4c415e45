//! Log resets while the cluster keeps changing. A member resets its log when that log ends before the trim point, where
//! the leader's log starts. The member then starts an empty log at the trim point and fetches a snapshot.

use super::plan;
use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::HolderKind;

/// The number of entries that a slow member must catch up on. Copying them takes far longer than the interval between
/// two trims.
const BACKLOG_ENTRIES: usize = 300;

impl World {
    /// Returns a cluster of three voters, and the index of one voter that fell behind the trim point. That voter has
    /// reset its log and is catching up at about 20 entries per second.
    pub(super) fn with_slow_catch_up(agents: usize) -> (Self, usize) {
        let mut slow = plan(agents);
        for late in slow.agents.iter_mut().skip(3) {
            late.start_us = 36_000 * SECOND;
        }
        (slow.knobs.append_entries_max, slow.knobs.window_bytes) = (1, 1);
        let mut w = Self::new(slow);
        w.wait_for("three vote", 20 * SECOND, |w| w.voters() == 3);
        w.run_to(w.at + SECOND);
        let member = (w.leader().unwrap() + 1) % 3;
        w.fall_behind_trim(member);
        let other = (member + 1) % 3;
        w.fill(other, BACKLOG_ENTRIES);
        w.act(&Action::SlowDisk { agent: member, sync_us: 50 * MS, for_us: 600 * SECOND });
        w.wait_for("the log is reset", 90 * SECOND, |w| w.counters.get("logs reset") == 1);
        w.wait_for("it is on its way", 10 * SECOND, |w| {
            w.machines[member].is_up() && w.missing_entries(member) > BACKLOG_ENTRIES / 2
        });
        (w, member)
    }

    /// Returns the number of committed entries that are not on the agent's disk.
    fn missing_entries(&self, agent: usize) -> usize {
        self.checker.committed_len() as usize - self.machines[agent].main.durable.log.len()
    }
}

/// The leader keeps trimming while a member catches up. It retains the entries that the member still needs, so one log
/// reset suffices.
#[test]
fn slow_member_catches_up_while_leader_keeps_trimming() {
    let (mut w, member) = World::with_slow_catch_up(3);
    let leader = w.leader().unwrap();
    let (before, mut trims) = (w.trimmed_index(leader), 0);
    while w.missing_entries(member) > 20 {
        w.act(&Action::Trim { behind: 5 });
        w.fill(leader, 1);
        w.run_to(w.at + SECOND);
        trims += 1;
        assert!(trims < 120, "it never arrives");
    }
    assert!(trims >= 5, "{trims} trims");
    w.wait_for("it has a state", 30 * SECOND, |w| w.machines[member].has_state());
    assert_eq!(w.counters.get("logs reset"), 1, "it had to begin again");
    w.wait_for("what it needed goes as well", 30 * SECOND, |w| {
        w.trimmed_index(leader) > before + BACKLOG_ENTRIES as u64 / 2
    });
    w.wait_converged(30 * SECOND);
    w.append_ok(member);
}

/// A member dies while it is waiting for a snapshot. Until that member returns, the other members save no extra
/// checkpoints to serve as its snapshot.
#[test]
fn no_checkpoints_are_saved_for_dead_member_awaiting_snapshot() {
    let (mut w, member) = World::with_slow_catch_up(3);
    w.act(&Action::Kill { agent: member, down_us: 600 * SECOND });
    w.run_to(w.at + 15 * SECOND);
    let saved = w.counters.get("checkpoints saved");
    w.run_to(w.at + 45 * SECOND);
    assert_eq!(w.counters.get("checkpoints saved"), saved);
}

/// Two voters are added while a member is catching up. The part of the log that the member has copied so far lists only
/// three voters. It learns of the joint configuration and the five voters later.
#[test]
fn voters_are_added_while_member_catches_up_after_log_reset() {
    let (mut w, member) = World::with_slow_catch_up(5);
    for newcomer in [3, 4] {
        w.machines[newcomer].starting = false;
        w.start_at(newcomer, w.at);
    }
    w.wait_for("five vote", 60 * SECOND, |w| w.voters() == 5);
    assert!(w.missing_entries(member) > 20, "it has read of that already");
    assert_eq!(w.machines[member].main.configurations.values().next_back().map(|known| known.voters.len()), Some(3));
    w.wait_for("it knows all five", 90 * SECOND, |w| {
        let known = &w.machines[member].main.configurations;
        known.values().any(quorate_raft::Configuration::is_joint)
            && known.values().next_back().is_some_and(|last| last.voters.len() == 5)
    });
    w.wait_converged(60 * SECOND);
    assert_eq!(w.counters.get("logs reset"), 3, "it, and each newcomer, once");
    w.append_ok(member);
}

/// A wiped agent returns under its old name and quickly receives a snapshot. The snapshot does not restore the agent's
/// earlier votes and acknowledgments, so the agent must not vote until it is promoted. While the leader is down, the
/// wiped agent and the remaining voter therefore cannot elect a new leader.
#[test]
fn wiped_agent_with_snapshot_cannot_vote_until_promoted() {
    let mut quick = plan(3);
    quick.knobs.name_hold_us = SECOND;
    let mut w = World::new(quick);
    w.wait_converged(15 * SECOND);
    w.fill(0, 30);
    w.trim_and_wait(0);
    let (leader, wiped) = (w.leader().unwrap(), (w.leader().unwrap() + 1) % 3);
    w.act(&Action::Wipe { agent: wiped, down_us: 100 * MS });
    let new = w.machines[wiped].node;
    let votes = move |w: &World| w.checker.configuration().is_some_and(|c| c.voters.contains(&new));
    // The promotion follows within milliseconds, so poll in small steps.
    let late = w.at + 15 * SECOND;
    while !w.machines[wiped].is_up() || !w.machines[wiped].has_state() || w.missing_entries(wiped) > 0 {
        assert!(w.at < late && !votes(&w), "it has a state, and no vote before");
        w.run_to(w.at + MS / 4);
    }
    assert!(!votes(&w));
    w.act(&Action::Kill { agent: leader, down_us: 20 * SECOND });
    let until = w.at + 19 * SECOND;
    while w.at < until {
        w.run_to(w.at + 100 * MS);
        assert_eq!(w.leader(), None, "one voter and a disk without a vote elected a leader");
    }
    w.wait_for("it is given a vote", 120 * SECOND, |w| votes(w));
    w.wait_converged(30 * SECOND);
    w.append_ok(wiped);
}

/// A member needs voters to confirm the snapshot that it receives. Here, all voters that the member knew were removed
/// while it was down. The member relies instead on the voters named in the checkpoint marker (the log entry at which
/// the snapshot was taken).
#[test]
fn member_rejoins_after_all_voters_it_knew_were_replaced() {
    let mut plan = plan(6);
    plan.agents[2].join = vec![0, 3];
    for late in plan.agents.iter_mut().skip(3) {
        late.start_us = 20 * SECOND;
    }
    let mut w = World::new(plan);
    w.wait_for("three vote", 15 * SECOND, |w| w.voters() == 3);
    w.append_ok(2);
    w.act(&Action::Kill { agent: 2, down_us: 120 * SECOND });
    w.run_to(40 * SECOND);
    for agent in [0, 1] {
        let node = w.machines[agent].node;
        w.request(3, OperationKind::Remove { agent, successor: Some(agent + 3) }).unwrap();
        w.wait_for("it is out", 20 * SECOND, |w| w.checker.configuration().is_some_and(|group| !group.is_member(node)));
        w.act(&Action::Kill { agent, down_us: 36_000 * SECOND });
        w.machines[agent].retired = true;
        w.run_to(w.at + 5 * SECOND);
    }
    while (3..6).any(|agent| w.trimmed_index(agent) <= w.machines[2].main.durable.log.len() as u64) {
        w.fill(3, 25);
        w.act(&Action::Trim { behind: 0 });
        w.run_to(w.at + 3 * SECOND);
    }
    assert!(!w.machines[2].is_up());
    w.wait_for("the log is reset and the snapshot is installed", 150 * SECOND, |w| {
        w.trimmed_index(2) > 0 && w.machines[2].has_state()
    });
    w.append_ok(2);
    w.read_ok(2);
}

/// The retention status lists a lagging member as delaying the trim. Once the leader's disk fills up, the leader
/// deletes the entries anyway, and the member still catches up without losing data.
#[test]
fn lagging_member_stops_blocking_trim_when_leader_disk_is_full() {
    let (mut w, member) = World::with_slow_catch_up(3);
    let leader = w.leader().unwrap();
    w.act(&Action::Trim { behind: 0 });
    w.run_to(w.at + 5 * SECOND);
    assert_eq!(w.holders(leader), [(HolderKind::Member, w.machines[member].name.clone())]);
    let holds = w.machines[member].main.durable.log.len() as u64;
    assert!(w.trimmed_index(leader) <= holds);
    w.act(&Action::FullDisk { agent: leader, free: 60 << 10, for_us: 10 * SECOND });
    w.wait_for("its entries go", SECOND, |w| w.trimmed_index(leader) > holds + 50);
    w.wait_converged(60 * SECOND);
    w.append_ok(member);
}
