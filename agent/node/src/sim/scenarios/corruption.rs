//! Bit rot: corrupt entries are detected, repaired from peers, and not used in the meantime.

use super::plan;
use crate::node::{ChainPoint, Input, LogMessage, LogRef, PeerMessage};
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_raft::wal::ScrubCursor;

impl World {
    /// Appends `records` records sequentially.
    pub(super) fn fill(&mut self, agent: usize, records: usize) {
        for _ in 0..records {
            self.append_ok(agent);
        }
    }

    /// Kills all agents at once and restarts them after `down_us`. Written data survives.
    pub(super) fn kill_all(&mut self, down_us: u64) {
        for agent in 0..self.machines.len() {
            self.act(&Action::Kill { agent, down_us });
        }
    }

    /// Flips one bit in the agent's log segment with index `at`. The bit is in the middle of the segment's written
    /// data.
    pub(super) fn corrupt_segment(&mut self, agent: usize, at: usize) {
        let disk = &self.machines[agent].disk;
        let segments: Vec<String> = disk.names().into_iter().filter(|name| name.ends_with(".wal")).collect();
        let name = &segments[at % segments.len()];
        let written = disk.contents(name).unwrap().iter().rposition(|b| *b != 0).unwrap() as u64;
        assert!(written > 4096, "{name} holds no entry");
        assert!(disk.flip_bit(name, 4096 + (written - 4096) / 2, 3));
    }

    /// Reads the agent's entire log to detect corruption, as the background scrubber does. Startup alone may miss
    /// corruption, because it reads only the necessary parts of the log.
    pub(super) fn scrub(&mut self, agent: usize) {
        let reader = self.machines[agent].process.as_ref().unwrap().main.reader.clone();
        let mut cursor = Some(ScrubCursor::default());
        while let Some(from) = cursor {
            cursor = reader.scrub(from, 1 << 20).unwrap().next;
        }
        self.report_damage(agent, LogName::Main);
    }

    pub(super) fn all_logs_intact(&mut self) -> bool {
        let clean =
            |m: &crate::sim::machine::Machine| m.process.as_ref().is_some_and(|p| p.main.reader.damaged().is_empty());
        self.machines.iter().all(clean)
    }

    pub(super) fn repaired(&mut self) -> u64 {
        (0..self.machines.len()).map(|agent| self.status(agent).map_or(0, |s| s.disk.repaired_entries)).sum()
    }
}

/// One of three agents has bit rot in all of its older segments. It starts, reports the corruption, and is repaired
/// without another restart.
#[test]
fn corrupt_follower_log_is_repaired_from_peers() {
    let mut w = World::formed(3);
    w.fill(0, 40);
    let victim = (w.leader().unwrap() + 1) % 3;
    w.act(&Action::Kill { agent: victim, down_us: SECOND });
    let segments = w.machines[victim].disk.names().iter().filter(|name| name.ends_with(".wal")).count();
    assert!(segments > 1);
    for at in 0..segments - 1 {
        w.corrupt_segment(victim, at);
    }
    w.run_to(w.at + 2 * SECOND);
    w.scrub(victim);
    w.wait_for("found and given back", 30 * SECOND, |w| w.repaired() > 0 && w.all_logs_intact());
    w.wait_converged(20 * SECOND);
    w.append_ok(victim);
    w.read_ok(victim);
}

/// An agent with a corrupt log starts alone, finds no peer to repair from, and backs off. The backoff does not apply to
/// a peer that connects later: that peer gets a repair request immediately.
#[test]
fn repair_is_requested_immediately_when_peer_reconnects() {
    let mut w = World::formed(3);
    w.fill(0, 40);
    let victim = (w.leader().unwrap() + 1) % 3;
    for agent in 0..3 {
        let down_us = if agent == victim { SECOND } else { 40 * SECOND };
        w.act(&Action::Kill { agent, down_us });
    }
    w.corrupt_segment(victim, 0);
    w.run_to(w.at + 2 * SECOND);
    w.scrub(victim);
    assert!(!w.all_logs_intact(), "it is found");
    w.wait_for("the others are back", 60 * SECOND, |w| w.status(victim).is_some_and(|s| s.leader.is_some()));
    w.wait_for("given back", 2 * SECOND, |w| w.repaired() > 0 && w.all_logs_intact());
    w.wait_converged(20 * SECOND);
    w.append_ok(victim);
}

/// Repair responses are lost for a long time on an open connection. The request is retried every few seconds.
#[test]
fn repair_request_is_retried_soon_after_lost_responses() {
    let mut far = plan(3);
    (far.knobs.delay_us_min, far.knobs.delay_us_max) = (20 * MS, 30 * MS);
    let mut w = World::new(far);
    w.wait_converged(15 * SECOND);
    w.fill(0, 40);
    let victim = (w.leader().unwrap() + 1) % 3;
    w.act(&Action::Kill { agent: victim, down_us: SECOND });
    w.corrupt_segment(victim, 0);
    // The corruption is detected at startup, and connected peers are asked for the entries immediately. The loop drops
    // the data in flight every 15 ms, and each response takes longer than that, so all responses are lost.
    let until = w.at + 34 * SECOND;
    while w.at < until {
        w.act(&Action::LoseBulk { agent: victim });
        w.run_to(w.at + 15 * MS);
    }
    assert!(!w.all_logs_intact() && w.repaired() == 0, "no answer arrived");
    w.wait_for("given back", 6 * SECOND, |w| w.repaired() > 0 && w.all_logs_intact());
    w.wait_converged(20 * SECOND);
}

/// Each agent has corruption in a different part of its log. The agents repair each other without an operator, before a
/// leader is elected.
#[test]
fn members_with_different_corrupt_entries_repair_each_other() {
    let mut w = World::formed(3);
    w.fill(0, 40);
    w.kill_all(SECOND);
    for agent in 0..3 {
        w.corrupt_segment(agent, agent);
    }
    w.run_to(w.at + 2 * SECOND);
    for agent in 0..3 {
        w.scrub(agent);
    }
    w.wait_for("all logs are repaired", 60 * SECOND, |w| w.repaired() >= 1 && w.all_logs_intact());
    w.wait_converged(30 * SECOND);
    w.append_ok(1);
    w.read_ok(2);
}

/// The leader detects that it cannot read its log. Another agent takes over, and the old leader is repaired.
#[test]
fn leader_with_corrupt_log_transfers_leadership() {
    let mut w = World::formed(3);
    w.fill(0, 40);
    let old = w.leader().unwrap();
    w.corrupt_segment(old, 0);
    let node = w.machines[old].process.as_ref().unwrap().main.reader.clone();
    // Read the log as a tail request or the scrubber would.
    let read = node.read(quorate_raft::LogIndex(1), quorate_raft::LogIndex(u64::MAX - 1), usize::MAX);
    let _ = read.and_then(|entries| node.header(quorate_raft::LogIndex(entries.len() as u64 + 1)));
    assert!(!node.damaged().is_empty(), "the read has found it");
    w.report_damage(old, LogName::Main);
    w.wait_for("another one leads", 10 * SECOND, |w| w.leader().is_some_and(|leader| leader != old));
    w.wait_for("the log is repaired", 30 * SECOND, |w| w.all_logs_intact() && w.repaired() > 0);
    w.run_to(w.at + 500 * MS);
    w.wait_converged(20 * SECOND);
    w.append_ok(old);
}

/// If a single member reports that this node's log has diverged from that member's log, the node lists the report as a
/// problem and continues. If a majority of the voters report a divergence, the node stops taking part in Raft and stops
/// serving reads. The other members continue.
#[test]
fn node_stops_only_if_voter_majority_reports_diverged_log() {
    let mut w = World::formed(3);
    w.fill(0, 5);
    w.wait_converged(10 * SECOND);
    let leader = w.leader().unwrap();
    let (victim, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let process = w.machines[victim].process.as_ref().unwrap();
    let index = process.main.published.readable_index;
    let header = *process.main.entries[index.0 as usize - 1].header();
    let seed = header.seed;
    let report_divergence = |w: &mut World, from: usize| {
        let mark = ChainPoint { index, term: header.term, chain: header.chain ^ 1 };
        let node = w.machines[from].node;
        w.feed(victim, Input::Peer { node, message: PeerMessage::Log(LogRef::Main, LogMessage::Chain { seed, mark }) });
    };
    let problem = |w: &mut World| w.status(victim).unwrap().problems.join("\n");
    // A report from the follower is ignored at first, because only the leader can start a log comparison.
    report_divergence(&mut w, other);
    assert_eq!(problem(&mut w), "");
    report_divergence(&mut w, leader);
    assert!(problem(&mut w).contains("has another history than this agent"), "{}", problem(&mut w));
    w.append_ok(victim);
    w.wait_for("it goes on", 5 * SECOND, |w| w.status(victim).is_some_and(|s| s.applied_index > index.0));
    report_divergence(&mut w, other);
    assert!(problem(&mut w).contains("most voters have another history"), "{}", problem(&mut w));
    w.append_ok(leader);
    w.append_ok(other);
    w.wait_for("readers are sent elsewhere", 5 * SECOND, |w| {
        w.machines[victim].process.as_ref().is_some_and(|p| !p.main.published.has_log)
    });
}

/// While the Raft group grows, a quorum needs a majority of both the old and the new voters. The simulator must not
/// corrupt a disk that either majority needs. If such a disk were restored from an older copy, all peers would reject
/// it, and the group would lose its quorum.
#[test]
fn simulator_does_not_corrupt_disks_needed_while_group_grows() {
    let mut w = World::new(plan(3));
    let mut checks = 0;
    let until = w.at + 15 * SECOND;
    while w.at < until && w.voters() < 3 {
        w.run_to(w.at + MS / 2);
        if w.active_configurations().iter().any(|c| (1..3).contains(&c.outgoing.len())) {
            checks += 1;
            assert_eq!((0..3).find(|agent| w.may_corrupt(*agent)), None, "at {} us", w.at);
        }
    }
    w.wait_converged(10 * SECOND);
    assert!(checks > 0);
    w.wait_for("any one of the three logs may be corrupted", SECOND, |w| (0..3).all(|agent| w.may_corrupt(agent)));
}
