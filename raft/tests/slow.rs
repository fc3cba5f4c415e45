//! Tests with slow disks and slow links: a majority that can commit also elects a leader, and keeps it.

use quorate_raft::*;
use std::assert_matches;

use crate::cluster::*;

/// The time for storing a vote at a sync of 2 s, since the log syncs two copies of it.
const SLOWEST_WRITE: Micros = 4_000 * MS;
const WRITES: [Micros; 4] = [MS, 160 * MS, 600 * MS, SLOWEST_WRITE];
const ROUND_TRIPS: [Micros; 3] = [0, 200 * MS, 500 * MS];

impl Cluster {
    fn slow_down(&mut self, write: Micros, round_trip: Micros) {
        self.fsync = write;
        self.machines.values_mut().for_each(|machine| machine.fsync = Some(write));
        self.network_faults.latency = round_trip / 2;
    }

    /// Runs until a leader has committed an entry of its own term. Panics after `within`.
    #[track_caller]
    fn elect_within(&mut self, within: Micros, case: &str) -> NodeId {
        let deadline = self.now + within;
        loop {
            if let Some(leader) = self.leader().filter(|leader| self.raft(*leader).own_term_committed()) {
                return leader;
            }
            assert!(self.step(deadline), "{case}: no leader after {} ms\n{}", within / MS, self.describe());
        }
    }

    /// Proposes ten entries a second, and asserts that `leader` commits them without an election.
    #[track_caller]
    fn assert_leads_under_load(&mut self, leader: NodeId, case: &str) {
        let term = self.term(leader);
        let mut tickets = Vec::new();
        for _ in 0..50 {
            tickets.push(self.propose(leader));
            self.run(100 * MS);
        }
        self.run(4 * self.fsync + 1_500 * MS);
        assert_eq!((self.leader(), self.term(leader)), (Some(leader), term), "{case}");
        assert!(tickets.iter().all(|ticket| self.is_committed(*ticket)), "{case}");
    }
}

/// Runs `check` with a cluster of three or five for each combination of delays. It also gets a generous time for an
/// election, and a description of the case.
fn for_all_delays(check: impl Fn(&mut Cluster, Micros, &str)) {
    for (write, round_trip) in WRITES.into_iter().flat_map(|write| ROUND_TRIPS.map(|round_trip| (write, round_trip))) {
        for seed in 0..6 {
            let mut c = Cluster::of(3 + seed % 2 * 2).seed(seed);
            c.slow_down(write, round_trip);
            let case = format!("seed {seed}, write {} ms, round trip {} ms", write / MS, round_trip / MS);
            check(&mut c, 2_000 * MS + 6 * write + 16 * round_trip, &case);
        }
    }
}

#[test]
fn slow_majority_replaces_its_leader() {
    for_all_delays(|c, within, case| {
        for _ in 0..=c.machines.len() / 2 {
            let leader = c.elect_within(within, case);
            c.assert_leads_under_load(leader, case);
            c.propose(leader);
            c.crash(leader);
        }
    });
}

/// The candidate cannot know how long the only other voter needs, and times out several times meanwhile.
#[test]
fn fast_candidate_wins_with_the_vote_of_a_slow_disk_in_one_term() {
    for seed in 0..20 {
        let mut c = Cluster::of(5).seed(seed);
        c.crash(node(4));
        c.crash(node(5));
        c.machine(node(3)).fsync = Some(SLOWEST_WRITE);
        c.time_out(node(1));
        let leader = c.elect_within(2 * SLOWEST_WRITE + 100 * MS, &format!("seed {seed}"));
        assert_eq!((leader, c.term(leader)), (node(1), 2), "seed {seed}");
    }
}

#[test]
fn voter_stores_term_and_vote_with_one_write() {
    let mut c = Cluster::of(3);
    c.time_out(node(1));
    c.until("a leader", |c| c.leader().is_some());
    assert_eq!(c.machine(node(2)).writes_seen, 1);
}

#[test]
fn leadership_transfer_succeeds_in_one_term_on_slow_disks_and_links() {
    for_all_delays(|c, within, case| {
        let leader = c.elect_within(within, case);
        c.assert_leads_under_load(leader, case);
        let (successor, term) = (c.others(leader)[0], c.term(leader));
        c.propose(leader);
        let transfer = c.transfer(leader, Some(successor));
        c.run(within);
        assert_matches!(c.outcome(transfer), Some(Outcome::Committed { .. }), "{case}: {:?}", c.outcome(transfer));
        assert_eq!((c.leader(), c.term(successor)), (Some(successor), term + 1), "{case}");
    });
}

/// The transfer starts before the leader has timed a slow write, and the vote then takes much longer than that write.
#[test]
fn leadership_transfer_waits_for_an_erratic_disk() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    let (successor, term) = (c.others(leader)[0], c.term(leader));
    c.settle().machine(successor).fsync = Some(400 * MS);
    c.propose(leader);
    let transfer = c.transfer(leader, Some(successor));
    c.run(300 * MS);
    c.machine(successor).fsync = Some(2_000 * MS);
    c.run(3_000 * MS);
    assert_matches!(c.outcome(transfer), Some(Outcome::Committed { .. }), "{:?}", c.outcome(transfer));
    assert_eq!((c.leader(), c.term(successor)), (Some(successor), term + 1));
}

#[test]
fn isolated_leader_steps_down_on_slow_disks_and_links() {
    for_all_delays(|c, within, case| {
        let leader = c.elect_within(within, case);
        c.assert_leads_under_load(leader, case);
        c.isolate(leader);
        c.run(650 * MS + 3 * c.network_faults.latency);
        assert!(!c.raft(leader).is_leader(), "{case}");
    });
}

#[test]
fn slow_period_does_not_delay_the_next_failover() {
    for_all_delays(|c, within, case| {
        let leader = c.elect_within(within, case);
        c.assert_leads_under_load(leader, case);
        c.slow_down(MS, 0);
        c.run(1_000 * MS);
        let latest = Mono(c.now).after(c.options.election_timeout_max);
        for follower in c.others(leader) {
            assert!(c.raft(follower).poll_timeout().is_some_and(|due| due <= latest), "{case}");
        }
    });
}

#[test]
fn disk_counts_as_slow_only_if_a_quorum_without_it_is_much_faster() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    let (one, other) = (c.others(leader)[0], c.others(leader)[1]);
    let write_with = |c: &mut Cluster, slow: &[NodeId]| {
        c.slow_down(MS, 0);
        slow.iter().for_each(|id| c.machine(*id).fsync = Some(2_000 * MS));
        c.settle().propose(leader);
        c.settle().run(10 * MS);
    };
    write_with(&mut c, &[]);
    assert_eq!(c.raft(leader).disk_stall_limit(leader), c.options.election_timeout_max);
    write_with(&mut c, &[one]);
    assert!(c.raft(leader).has_slow_disk(one) && !c.raft(leader).has_slow_disk(other));
    write_with(&mut c, &[]);
    assert!(c.raft(leader).has_slow_disk(one), "one fast write proves nothing");
    (0..16).for_each(|_| write_with(&mut c, &[]));
    assert!(!c.raft(leader).has_slow_disk(one));
    write_with(&mut c, &[one, other]);
    assert!(!c.raft(leader).has_slow_disk(one));
    assert!(c.raft(leader).disk_stall_limit(leader).as_secs() >= 4);
}
