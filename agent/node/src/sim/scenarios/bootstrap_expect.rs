//! Bootstrap with `--expect`: exactly one log is created, even if agents are late, lost or misconfigured.

use super::plan;
use crate::sim::plan::{Action, MS, Plan, SECOND};
use crate::sim::world::World;

/// Returns a plan with identical machines, each with `--expect` and the addresses of all agents.
pub(super) fn identical(agents: usize, expect: usize) -> Plan {
    let mut plan = plan(agents);
    for agent in &mut plan.agents {
        (agent.bootstrap, agent.expect, agent.join) = (false, expect, (0..agents).collect());
    }
    plan
}

impl World {
    #[track_caller]
    pub(super) fn assert_problems_contain(&mut self, agent: usize, expected: &[&str]) {
        let problems = self.status(agent).expect("it is up").problems.join(" | ");
        for text in expected {
            assert!(problems.contains(text), "{text:?} is not in {problems:?}");
        }
    }

    #[track_caller]
    pub(super) fn assert_single_log(&self) {
        assert_eq!(self.log_ids.len(), 1, "{:?}", self.log_ids);
    }
}

/// Clusters of one, three, five and seven agents bootstrap with all agents as voters, and serve appends.
#[test]
fn expected_number_of_agents_bootstraps_one_log() {
    for n in [1, 3, 5, 7] {
        let mut w = World::new(identical(n, n));
        w.wait_for("all vote", 10 * SECOND, |w| w.voters() == n.min(7));
        w.assert_single_log();
        w.wait_converged(10 * SECOND);
        (0..n).for_each(|agent| w.append_ok(agent));
    }
}

/// The first leader is elected sooner than the shortest election timeout of 250 ms, and without a split vote.
#[test]
fn first_election_does_not_wait_for_election_timeout() {
    for (agents, seed) in [1, 3, 5].into_iter().flat_map(|agents| (1..=4).map(move |seed| (agents, seed))) {
        let mut w = World::new(Plan { seed, ..identical(agents, agents) });
        w.wait_for("a log", 10 * SECOND, |w| !w.log_ids.is_empty());
        w.wait_for(&format!("a leader of {agents} with seed {seed}"), 150 * MS, |w| w.leader().is_some());
        w.append_ok(0);
        assert_eq!(w.status(0).expect("it is up").term, 2, "{agents} agents, seed {seed}");
    }
}

/// The member with the lowest id would start the first election. If it dies instead, the others elect a leader.
#[test]
fn first_election_falls_back_to_election_timeout() {
    let mut w = World::new(identical(3, 3));
    w.wait_for("a bootstrap vote", 10 * SECOND, |w| (0..3).any(|m| w.has_bootstrap_vote(m)));
    let lowest = (0..3).min_by_key(|m| w.machines[*m].node).expect("there are agents");
    // The election takes less time than `wait_for` lets pass between two checks.
    let deadline = w.at + SECOND;
    while w.status(lowest).is_none_or(|status| status.log_id.is_none()) {
        assert!(w.at < deadline, "it does not get the log");
        w.run_to(w.at + MS);
    }
    assert_eq!(w.leader(), None);
    w.act(&Action::Kill { agent: lowest, down_us: 60 * SECOND });
    w.wait_for("a leader", 5 * SECOND, |w| w.leader().is_some());
    w.append_ok((lowest + 1) % 3);
}

/// More agents start than expected, in any order and one much later. The extra agents join the cluster.
#[test]
fn agents_beyond_expected_count_join_existing_cluster() {
    let mut five = identical(5, 3);
    for (agent, start_us) in [0, 2, 4, 1, 60].into_iter().enumerate() {
        five.agents[agent].start_us = start_us * SECOND;
    }
    let mut w = World::new(five);
    w.run_to(20 * SECOND);
    assert_eq!(w.log_ids.len(), 1, "four of five members bootstrap without the fifth");
    w.run_to(60 * SECOND);
    w.wait_converged(20 * SECOND);
    w.assert_single_log();
    assert_eq!(w.voters(), 5);
}

/// Three agents are expected and present, but two join addresses do not respond and could belong to an existing
/// cluster. An unresponsive address is never assumed to have no log, however long the wait. The bootstrap proceeds once
/// the fourth machine starts and responds.
#[test]
fn bootstrap_waits_while_unresponsive_join_addresses_might_have_a_cluster() {
    let mut five = identical(5, 3);
    five.agents[3].start_us = 600 * SECOND;
    five.agents[4].start_us = 7200 * SECOND;
    let mut w = World::new(five);
    w.run_to(599 * SECOND);
    assert!(w.log_ids.is_empty());
    w.assert_problems_contain(
        0,
        &[
            "waits for other agents: 3 expected, 3 connected (a, b, c)",
            "d.sim:7373 has not answered",
            "2 join addresses do not respond",
            "--join",
        ],
    );
    w.wait_for("three vote", 20 * SECOND, |w| w.voters() >= 3);
    w.assert_single_log();
}

/// If one agent has a different `--expect` value, `status` names that agent, and no log is created until the value is
/// corrected.
#[test]
fn mismatched_expect_flag_is_reported_and_blocks_bootstrap() {
    let mut three = identical(3, 3);
    three.agents[2].expect = 5;
    let mut w = World::new(three);
    w.run_to(30 * SECOND);
    assert!(w.log_ids.is_empty());
    w.assert_problems_contain(0, &["c was started with --expect 5, this agent with --expect 3"]);
    w.assert_problems_contain(
        2,
        &["5 expected, 1 connected (c)", "a was started with --expect 3, this agent with --expect 5"],
    );
}

/// An agent with `--expect` joins an existing log, even one that was created with `--bootstrap`.
#[test]
fn agent_with_expect_flag_joins_existing_log() {
    let mut mixed = identical(4, 3);
    (mixed.agents[0].bootstrap, mixed.agents[0].expect) = (true, 0);
    mixed.agents[0].join = Vec::new();
    let mut w = World::new(mixed);
    w.wait_converged(30 * SECOND);
    w.assert_single_log();
}

/// An initial member loses its disk, and with it its bootstrap vote, before the last member's vote arrives. The lost
/// vote still binds the member to that bootstrap attempt, so the other members cancel the attempt. The next attempt
/// creates a log that includes the member with its new disk.
#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn bootstrap_is_retried_after_member_loses_disk_with_its_vote() {
    let mut slow_bootstraps = 0;
    for after_us in [0, 2, 5, 9, 14, 20, 30, 45, 60] {
        let mut three = identical(3, 3);
        three.knobs.sync_us_max = 40 * MS;
        three.seed = after_us + 1;
        let mut w = World::new(three);
        w.wait_for("a bootstrap vote", 20 * SECOND, |w| (0..3).any(|m| w.has_bootstrap_vote(m)));
        w.run_to(w.at + after_us * MS);
        let first = (0..3).find(|m| w.has_bootstrap_vote(*m)).unwrap_or_default();
        w.lose_disk(first);
        w.start_at(first, w.at + 100 * MS);
        let started = w.at;
        w.wait_for("a group of all", 120 * SECOND, |w| w.voters() == 3);
        slow_bootstraps += u64::from(w.at - started > 5 * SECOND);
        w.assert_single_log();
        w.wait_converged(90 * SECOND);
        w.append_ok(first);
    }
    assert!(slow_bootstraps > 0, "no run lost a bootstrap vote in time to delay the bootstrap");
}

/// Cuts the power at various disk operations during the bootstrap. Despite partial writes, only one log is created, and
/// all initial members have the same first entry.
#[test]
fn power_loss_during_bootstrap_still_creates_one_log() {
    for calls in (0..60).step_by(3) {
        let mut three = identical(3, 3);
        three.seed = calls;
        let mut w = World::new(three);
        w.run_to(50 * MS);
        w.machines[1].disk.power_off_after(calls);
        w.pending_power_loss.insert(1, 200 * MS);
        w.wait_for("three vote", 60 * SECOND, |w| w.voters() == 3);
        w.pending_power_loss.clear();
        w.machines[1].disk.heal();
        w.wait_converged(60 * SECOND);
        w.assert_single_log();
        w.append_ok(1);
    }
}

/// While an agent's bootstrap vote is being written, the agent waits for the disk and sets no timer that fires
/// immediately. Regression test for a busy loop.
#[test]
fn agent_does_not_busy_loop_while_persisting_bootstrap_vote() {
    let mut w = World::new(identical(3, 3));
    w.wait_for("three vote", 20 * SECOND, |w| w.voters() == 3);
    assert!(w.counters.get("bootstrap votes saved") >= 3);
    assert!(w.events < 3_000, "{} events until three vote", w.events);
}

/// Two of three expected agents are running, and all addresses change twice. The old addresses do not count as
/// unresponsive peers that might hold a log, so the bootstrap completes when the third agent starts.
#[test]
fn old_addresses_of_moved_agents_do_not_block_bootstrap() {
    let mut three = identical(3, 3);
    three.agents[2].start_us = 120 * SECOND;
    let mut w = World::new(three);
    for _ in 0..2 {
        w.run_to(w.at + 10 * SECOND);
        w.act(&Action::MoveAll { down_us: 300 * MS });
    }
    w.run_to(119 * SECOND);
    w.assert_problems_contain(0, &["waits for other agents: 3 expected, 2 connected (a, b)"]);
    let problems = w.status(0).expect("it is up").problems.join(" | ");
    assert_eq!(problems.matches("has not answered").count(), 1, "{problems}");
    w.wait_for("three vote", 60 * SECOND, |w| w.voters() == 3);
    w.assert_single_log();
    w.wait_converged(20 * SECOND);
}

/// An agent reports a corrupt bootstrap vote file at startup, and the operator wipes its disk. The agent then becomes a
/// voter again, and the cluster still has only one log.
#[test]
fn corrupt_bootstrap_vote_file_is_reported_at_startup() {
    let mut w = World::new(identical(3, 3));
    w.wait_for("a bootstrap vote", 20 * SECOND, |w| w.has_bootstrap_vote(0));
    w.wait_for("three vote", 20 * SECOND, |w| w.voters() == 3);
    w.machines[0].corrupted = true;
    assert!(w.machines[0].disk.flip_bit("formation", 30, 3));
    w.act(&Action::Kill { agent: 0, down_us: 50 * MS });
    w.wait_for("the start error names the formation", SECOND, |w| {
        w.machines[0].start_error.as_ref().is_some_and(|why| why.contains("formation"))
    });
    w.wait_for("it is wiped, and votes again", 90 * SECOND, |w| {
        w.run_operator();
        w.machines[0].is_up() && w.voters() == 3 && w.check_converged().is_ok()
    });
    w.assert_single_log();
}

/// Seven initial members fill the Raft group, so the eighth agent stays outside. When one of the seven dies
/// permanently, the eighth joins as a learner, temporarily exceeding the group's size limit, and replaces the dead
/// voter.
#[test]
fn forwarding_agent_replaces_dead_voter_in_full_raft_group_of_seven() {
    let mut eight = identical(8, 7);
    (eight.knobs.replace_after_us, eight.knobs.stabilization_us) = (15 * SECOND, SECOND);
    let mut w = World::new(eight);
    w.wait_for("seven vote", 30 * SECOND, |w| w.voters() == 7);
    w.run_to(w.at + 10 * SECOND);
    let (leader, votes): (_, Vec<bool>) = (w.leader(), (0..8).map(|agent| w.votes(agent)).collect());
    let eighth = votes.iter().position(|votes| !votes).expect("seven of eight vote");
    let dead = (0..8).find(|agent| votes[*agent] && Some(*agent) != leader).expect("a follower");
    w.act(&Action::Kill { agent: dead, down_us: 3_600 * SECOND });
    w.wait_for("the eighth votes", 90 * SECOND, |w| w.votes(eighth) && w.voters() > 0);
    let members = w.checker.configuration().map_or(0, |c| c.members().len());
    assert_eq!((w.voters(), members), (7, 7));
    w.append_ok(eighth);
}
