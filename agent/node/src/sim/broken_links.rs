//! Runs in which links between followers are cut for good. They compare the reported fault tolerance, and the operations
//! that the leader accepts, with what the cluster really survives. Other runs cut any one link, and check that every
//! replica of a topic still serves.

use super::client::{OperationKind, OperationOutcome};
use super::clock::NOMINAL_RATE;
use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::{Action, AgentPlan, Knobs, MS, Plan, SECOND, letter};
use super::random::{Random, random_index};
use super::world::World;

/// The time within which the connection of a cut link closes, and the link counts as broken.
const DETECT_WITHIN_US: u64 = 30 * SECOND;
/// The time limit for the survivors to serve. It is too short for the autopilot to replace a voter.
const SERVE_WITHIN_US: u64 = 30 * SECOND;
const FORM_WITHIN_US: u64 = 150 * SECOND;
/// The time after which idle shards rest, and for which their leaders must stay beside a broken link.
const REST_US: u64 = 70 * SECOND;

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "links", 0);
    let n = random.pick(&[3, 3, 4, 5, 5, 5, 6, 9]).unwrap_or(3);
    let mut knobs = Knobs { cuts_links: true, stabilization_us: SECOND, flap_window_us: 10 * SECOND, ..Knobs::calm() };
    knobs.delay_us_max = random.log_between(MS, 20 * MS);
    knobs.mesh_max = if n == 9 { 3 } else { 0 };
    let agent = |at| AgentPlan {
        start_us: at as u64 * 10 * MS,
        bootstrap: at == 0,
        join: if at == 0 { Vec::new() } else { vec![0] },
        pace: NOMINAL_RATE,
        ..AgentPlan::default()
    };
    let (script, consumers, steps) = (Vec::new(), Vec::new(), Vec::new());
    Plan { seed, agents: (0..n).map(agent).collect(), knobs, script, consumers, calm_at_us: 5 * SECOND, steps }
}

/// The pairs of machines between which packets are dropped in at least one direction.
struct Cuts(Vec<[usize; 2]>);

impl Cuts {
    fn are_linked(&self, a: usize, b: usize) -> bool {
        !self.0.contains(&[a, b]) && !self.0.contains(&[b, a])
    }

    /// Returns whether `voters` elect a leader after any `failures`, by trying all failures and all orders of their logs.
    fn survive(&self, voters: &[usize], majority: usize, failures: u32) -> bool {
        let holds_for = |chosen: &usize| {
            let others: Vec<usize> = voters.iter().copied().filter(|voter| voter != chosen).collect();
            // The chosen voter fails, or else has the longest log, and so votes for no other.
            let wins = failures == 0 && voters.iter().filter(|it| self.are_linked(*chosen, **it)).count() >= majority;
            wins || self.survive(&others, majority, failures.saturating_sub(1))
        };
        !voters.is_empty() && voters.iter().all(holds_for)
    }
}

impl World {
    pub(super) fn check_broken_links(&mut self) {
        let mut random = Random::of(self.plan.seed, "broken links", 0);
        if Random::of(self.plan.seed, "topic beside a broken link", 0).chance(250) {
            return self.check_topic_beside_broken_link(&mut random);
        }
        if self.cut_and_check(&mut random).is_none() && self.checker.violation().is_none() {
            self.checker
                .report_violation(Invariant::MajorityServes, "no leader, although it reaches all voters".into());
        }
    }

    /// Cuts a link of a shard's leader. All shards must serve at all their replicas, and keep their leaders until it heals.
    fn check_topic_beside_broken_link(&mut self, random: &mut Random) {
        self.expect_within(FORM_WITHIN_US, Invariant::Converges, |w| w.check_converged().err());
        let Some(log) = self.create_shards(random, 3) else { return };
        self.run_to(self.at + random.between(0, REST_US));
        let Some((leader, followers)) = self.leader_and_followers(log) else { return };
        let Some(follower) = random.pick(&followers) else { return };
        let directions = [(leader, follower), (follower, leader)];
        let spared = random_index(random, 2 * directions.len());
        for (_, (from, to)) in directions.into_iter().enumerate().filter(|(at, _)| *at != spared) {
            self.act(&Action::Cut { from, to });
        }
        self.counters.count("cut links of shard leaders");
        self.run_to(self.at + DETECT_WITHIN_US);
        let before = self.shard_leaders();
        self.run_to(self.at + REST_US);
        for shard in self.live_shards() {
            self.check_shard_serves(shard.key, &self.expected_holders(&shard), Invariant::ShardsServe);
        }
        let after = self.shard_leaders();
        if after != before {
            let what = format!("beside a broken link, leaders and terms changed from {before:?} to {after:?}");
            self.checker.report_violation(Invariant::LeadersSettle, what);
        }
        self.act(&Action::Heal);
        self.expect_within(FORM_WITHIN_US, Invariant::LeadersSettle, Self::unsettled_shard);
    }

    /// Returns the leader and the term of each shard.
    pub(super) fn shard_leaders(&mut self) -> Vec<Option<(usize, u64)>> {
        let logs = self.live_shards().into_iter().map(|shard| LogName::Shard(shard.key));
        logs.map(|log| self.leader_among(self.available_members().collect(), log)).collect()
    }

    /// Returns `None` if the log lacks a leader before any voter is stopped for good.
    fn cut_and_check(&mut self, random: &mut Random) -> Option<()> {
        self.expect_within(FORM_WITHIN_US, Invariant::Converges, |w| w.check_converged().err());
        let log = if random.chance(400) { self.create_shards(random, 1)? } else { LogName::Main };
        if random.chance(300) {
            self.check_restart_breaks_no_link(log, random)?;
        }
        let cuts = self.cut_followers(log, random)?;
        self.run_to(self.at + DETECT_WITHIN_US);
        let tolerates = self.check_reported_tolerance(log, &cuts)?;
        let (leader, mut victims) = self.leader_and_followers(log)?;
        victims.sort_by_cached_key(|_| random.next());
        victims.insert(if random.chance(800) { 0 } else { victims.len() }, leader);
        if random.chance(500) {
            victims.truncate(tolerates as usize);
            self.counters.add("tolerated failures", tolerates.into());
            self.check_survives(log, &victims, random, &format!("it reported to tolerate {tolerates}"));
            return Some(());
        }
        for &agent in &victims[..2] {
            let (drain, remove) =
                (OperationKind::Drain { agent, undo: false }, OperationKind::Remove { agent, successor: None });
            let kind = random.pick(&[drain, remove, OperationKind::Leave])?;
            let via = if kind == OperationKind::Leave { agent } else { self.leader().unwrap_or(agent) };
            let is_accepted = self.succeeds(via, LogName::Main, kind, 20 * SECOND);
            self.counters.count(if is_accepted { "operations beside cut links" } else { "refusals beside cut links" });
            let stopped = Vec::from_iter(is_accepted.then_some(agent));
            self.check_survives(log, &stopped, random, &format!("{kind:?} was checked"));
        }
        Some(())
    }

    /// Creates a topic, and returns its first shard.
    fn create_shards(&mut self, random: &mut Random, shards: u32) -> Option<LogName> {
        let replicas = if self.machines.len() >= 5 && random.chance(500) { 5 } else { 3 };
        let create = OperationKind::CreateTopic { topic: 0, shards, replicas, nonce: 1 };
        self.expect_within(FORM_WITHIN_US, Invariant::Serves, |w| {
            (!w.succeeds(0, LogName::Main, create, 10 * SECOND)).then(|| "the topic was not created".into())
        });
        self.check_shards();
        self.expect_within(FORM_WITHIN_US, Invariant::LeadersSettle, Self::unsettled_shard);
        self.counters.count("shards with cut links");
        Some(LogName::Shard(self.live_shards().first()?.key))
    }

    fn leader_and_followers(&mut self, log: LogName) -> Option<(usize, Vec<usize>)> {
        let (leader, _) = self.leader_among(self.available_members().collect(), log)?;
        let voters = self.status_of(leader, log)?.voters;
        let follows = |at: &usize| *at != leader && voters.contains(&self.machines[*at].name);
        Some((leader, self.available_members().filter(follows).collect()))
    }

    fn check_restart_breaks_no_link(&mut self, log: LogName, random: &mut Random) -> Option<()> {
        let (agent, down_us) =
            (random.pick(&self.leader_and_followers(log)?.1)?, random.between(100 * MS, 15 * SECOND));
        self.act(&if random.chance(500) { Action::Kill { agent, down_us } } else { Action::Stop { agent, down_us } });
        let end = self.at + down_us + 5 * SECOND;
        while self.at < end && self.checker.violation().is_none() {
            let machine = random_index(random, self.machines.len());
            let problems = self.status_of(machine, log).map(|status| status.problems).unwrap_or_default();
            if let Some(problem) = problems.iter().find(|problem| problem.contains("cannot reach each other")) {
                let what = format!("{} reports after a restart: {problem}", log.on(machine));
                self.checker.report_violation(Invariant::ToleranceTrue, what);
            }
            self.run_to(self.at + 20 * MS);
        }
        Some(())
    }

    fn cut_followers(&mut self, log: LogName, random: &mut Random) -> Option<Cuts> {
        let (followers, mut cuts) = (self.leader_and_followers(log)?.1, Vec::new());
        for _ in 0..random.between(1, 5) {
            let from = random.pick(&followers)?;
            let to = random.pick(&followers.iter().copied().filter(|to| *to != from).collect::<Vec<_>>())?;
            self.act(&Action::Cut { from, to });
            if random.chance(700) {
                self.act(&Action::Cut { from: to, to: from });
            }
            cuts.push([from, to]);
        }
        Some(Cuts(cuts))
    }

    /// Returns the leader's number. Checks that it is not too low, and that the voters with intact links agree.
    fn check_reported_tolerance(&mut self, log: LogName, cuts: &Cuts) -> Option<u32> {
        let (leader, mut voters) = self.leader_and_followers(log)?;
        voters.push(leader);
        let (tolerates, majority) = (self.status_of(leader, log)?.tolerates, voters.len() / 2 + 1);
        voters.retain(|voter| cuts.are_linked(leader, *voter));
        let is_too_low = cuts.survive(&voters, majority, tolerates + 1);
        for voter in voters.into_iter().filter(|voter| !cuts.0.as_flattened().contains(voter)) {
            let status = self.status_of(voter, log)?;
            if is_too_low || status.tolerates != tolerates {
                let what = format!("the leader reports {tolerates} with the cuts {:?}; {status:?}", cuts.0);
                self.checker.report_violation(Invariant::ToleranceTrue, what);
            }
        }
        Some(tolerates)
    }

    /// Stops `victims` for good, and checks that some agent serves an append.
    fn check_survives(&mut self, log: LogName, victims: &[usize], random: &mut Random, promise: &str) {
        // The leader's last entry reaches only some followers, which then refuse to vote for the others.
        if let Some((from, followers)) = self.leader_and_followers(log).filter(|(leader, _)| victims.contains(leader)) {
            for to in followers.into_iter().filter(|_| random.chance(500)) {
                self.act(&Action::Cut { from, to });
            }
            self.commits(from, log, 100 * MS);
        }
        victims.iter().for_each(|victim| self.hold_down(*victim));
        self.expect_within(SERVE_WITHIN_US, Invariant::ToleranceTrue, |w| {
            let leader = w.leader_among(w.available_members().collect(), log);
            let serves = leader.is_some_and(|(leader, _)| w.commits(leader, log, SECOND));
            let down: String = w.held_down.iter().map(|machine| letter(*machine)).collect();
            (!serves).then(|| format!("{log:?} does not serve without [{down}], although {promise}"))
        });
    }

    pub(super) fn commits(&mut self, machine: usize, log: LogName, timeout_us: u64) -> bool {
        let append = OperationKind::Append { first: self.next_value, count: 1 };
        self.next_value += 1;
        self.succeeds(machine, log, append, timeout_us)
    }

    pub(super) fn succeeds(&mut self, machine: usize, log: LogName, kind: OperationKind, timeout_us: u64) -> bool {
        let Some(operation) = self.send_to_log(machine, log, kind, timeout_us) else { return false };
        self.run_until(timeout_us + SECOND, |w| w.operations[operation].outcome.is_some());
        matches!(self.operations[operation].outcome, Some(OperationOutcome::Answered(Ok(_))))
    }
}
