//! The final phase of a run: all faults are healed, and the agents must converge and serve requests within a time
//! limit.
//!
//! The checks send their requests through the agents' client API.

use super::client::{OperationKind, OperationOutcome, TICK_US};
use super::clock::NOMINAL_RATE;
use super::event::LogEvent;
use super::fleet::QUIET_US;
use super::invariant::Invariant;
use super::machine::Machine;
use super::plan::{MS, SECOND, letter};
use super::world::World;
use quorate_protocol::api::{Code, Status};
use quorate_raft::{Configuration, NodeId};
use std::collections::BTreeSet;

/// The time limit after healing for all agents to agree on one leader and one Raft group.
const CONVERGE_WITHIN_US: u64 = 45 * SECOND;
/// How long a new leader observes the members before it declares any of them dead, in microseconds.
const SETTLE_US: u64 = 10 * SECOND;
/// Extra time for convergence if an `--expect` bootstrap is unfinished when the faults are healed. Bootstrap votes may
/// have to be withdrawn first. The initial members withdraw their votes after staggered delays, each longer than the
/// previous member's. A vote that is cast afterwards may have to be withdrawn too.
const BOOTSTRAP_WITHIN_US: u64 = 90 * SECOND;
/// A standby learner must stay healthy for a certain time before it is promoted. Repeated failures (flapping) multiply
/// that time by at most this factor.
const FLAP_BACKOFF_FACTOR_MAX: u64 = 16;
/// The number of election timeouts within which a leader must be elected. The time counts from the moment at which a
/// candidate becomes connected to a quorum and stays connected.
const LEADER_WITHIN_TIMEOUTS: u64 = 10;
/// The time within which dead connections close and peers are redialed. It covers the handshake timeout and the redial
/// backoff.
const RECONNECT_WITHIN_US: u64 = 10 * SECOND;
/// The interval between two convergence checks.
const POLL_INTERVAL_US: u64 = 500 * MS;
/// The minimum number of entries per second that a lagging replica must receive after convergence. This rate applies
/// even if the append messages are configured to be small. The time limit for catching up is computed from this rate,
/// plus `CATCH_UP_WITHIN_US` for overhead.
const CATCH_UP_PER_SECOND: u64 = 100;
const CATCH_UP_WITHIN_US: u64 = 5 * SECOND;
/// Extra catch-up time for a replica with unreadable entries. The replica cannot apply those entries until they are
/// repaired. The extra time lets it repeat its repair request to peers that gave no definite response.
const REPAIR_RETRY_WITHIN_US: u64 = 15 * SECOND;
/// Extra time for an agent to obtain a snapshot when only a minority of the members can confirm the snapshot, because
/// the others are gone.
const MINORITY_SNAPSHOT_WITHIN_US: u64 = 120 * SECOND;
/// The time limit for receiving a snapshot from other members.
const SNAPSHOT_WITHIN_US: u64 = 30 * SECOND;
/// The time limit for repairing unreadable entries. It allows for several attempts of a few chunks each.
const REPAIR_WITHIN_US: u64 = 30 * SECOND;
/// The timeout for requests that are sent after all faults are healed. It includes a wide safety margin.
const SERVE_WITHIN_US: u64 = 5 * SECOND;

impl World {
    /// Runs the fault phase, heals all faults, and performs the final checks.
    pub(super) fn run_plan(&mut self) {
        self.run_to(self.plan.calm_at_us);
        if self.checker.violation().is_some() {
            return;
        }
        self.heal_all_faults();
        if !self.plan.knobs.only_settles {
            self.check_after_faults();
        }
        self.check_settles();
    }

    /// Performs the checks that depend on the kind of plan. Some of them inject further faults.
    fn check_after_faults(&mut self) {
        if self.plan.knobs.is_fleet {
            // Long enough for the checks after a quiet period.
            return self.run_to(self.at + QUIET_US + 30 * SECOND);
        }
        if self.plan.knobs.boots {
            return self.check_booted_fleet();
        }
        if self.plan.knobs.cuts_links {
            return self.check_broken_links();
        }
        if self.plan.knobs.compacts {
            return self.check_compacted_topic();
        }
        if self.plan.knobs.rests {
            return self.check_rest();
        }
        if self.stays_slow() {
            return self.check_slow_progress();
        }
        if self.plan.knobs.ends_once_settled {
            self.check_shards_after_faults();
            self.check_placement_settles();
            return self.check_shards();
        }
        self.check_progress_after_faults();
        let has_topics = self.plan.knobs.topics_us > 0;
        if has_topics {
            self.check_shards_after_faults();
        }
        self.converge();
        if has_topics {
            // An agent may still depart, once its replicas have moved.
            self.check_placement_settles();
            self.converge();
        }
        if self.has_own_authority() {
            self.check_access_converges();
            self.converge();
        }
        self.check_catch_up();
        self.check_serving();
        if has_topics {
            self.check_shards();
            self.check_leaders_settle();
        }
        self.check_stores_after_faults();
        self.check_fences_after_faults();
        self.check_final_state();
        self.check_repairs();
        self.check_broadcasts();
        self.check_gossip_settles();
        if has_topics {
            self.check_shards_without_some_agents();
        } else {
            self.check_progress_without_minority();
        }
        self.finish_store_checks();
    }

    /// Returns the time limit for convergence, including the autopilot's configured delays.
    fn converge_within(&self) -> u64 {
        let k = &self.plan.knobs;
        let is_churn = k.replace_after_us < CONVERGE_WITHIN_US;
        let waits = k.replace_after_us + SETTLE_US + self.flap_penalty_us();
        let is_bootstrapping = self.log_ids.is_empty() && self.machines.iter().any(|m| m.expect > 0);
        CONVERGE_WITHIN_US + if is_churn { waits } else { 0 } + if is_bootstrapping { BOOTSTRAP_WITHIN_US } else { 0 }
    }

    /// Returns the longest time that a flapping standby learner must wait for promotion.
    pub(super) fn flap_penalty_us(&self) -> u64 {
        FLAP_BACKOFF_FACTOR_MAX * self.plan.knobs.stabilization_us + self.plan.knobs.flap_window_us
    }

    pub(super) fn heal_all_faults(&mut self) {
        self.log(format_args!("--- calm"));
        self.clients_run = false;
        self.network.loss = 0;
        self.network.lossy.clear();
        (self.network.lookup_us, self.network.names_fail) = (0, false);
        self.network.duplicate = 0;
        self.network.reorder = 0;
        self.network.bytes_per_second = None;
        self.network.delay_us_max = self.network.delay_us_max.min(2 * MS).max(self.network.delay_us_min);
        self.network.not_reading.clear();
        self.network.breaking.clear();
        self.network.unplugged.clear();
        self.gossip_lost.clear();
        self.heal();
        for machine in 0..self.machines.len() {
            if self.machines[machine].retired {
                self.stop_copy(machine);
                continue;
            }
            self.audit(machine);
            self.set_unset_clock(machine);
            self.machines[machine].disk.heal();
            self.machines[machine].slow_disk = None;
            self.machines[machine].hangs_us = None;
            self.machines[machine].crash_at_folder_step = None;
            for log in self.machines[machine].open_logs() {
                if self.machines[machine].replica(log).is_some_and(|(_, open)| open.syncing.is_some()) {
                    // Complete any hanging fsync.
                    self.push_to_log(self.at + MS, machine, log, LogEvent::Synced);
                }
            }
            self.pending_power_loss.remove(&machine);
            self.resume(machine);
            self.set_clock_rate(machine, NOMINAL_RATE);
            // The operator upgrades all agents, including those that were rejected for their old version.
            self.upgrade(machine, MS);
        }
        self.run_operator();
    }

    pub(super) fn converge(&mut self) {
        let since = self.at;
        let mut why = String::new();
        let mut stable = 0;
        self.check_election(since);
        let mut within = self.converge_within();
        let (mut may_extend_for_flaps, mut may_extend_for_snapshot) = (true, true);
        // Convergence must be observed in two consecutive checks. If the first succeeds just before the deadline, the
        // second still runs.
        while (self.at < since + within || stable > 0) && self.checker.violation().is_none() {
            self.run_to(self.at + POLL_INTERVAL_US);
            self.run_operator();
            match self.check_converged() {
                Ok(()) => stable += 1,
                Err(reason) => {
                    stable = 0;
                    why = reason;
                }
            }
            if stable >= 2 {
                self.counters.add("ms to converge", (self.at - since) / MS);
                return;
            }
            let is_late = stable == 0 && self.at + POLL_INTERVAL_US > since + within;
            // Extend the deadline once if an agent still lacks its snapshot. Recovery then takes two consecutive steps:
            // a snapshot must become available, and only then can lagging members reset their logs.
            let lacks_state = |m: &Machine| m.is_participant() && m.is_up() && !m.has_state();
            if is_late && std::mem::take(&mut may_extend_for_snapshot) && self.machines.iter().any(lacks_state) {
                within += MINORITY_SNAPSHOT_WITHIN_US;
            }
            if is_late && std::mem::take(&mut may_extend_for_flaps) && self.has_flapping_learner() {
                within += self.flap_penalty_us();
            }
        }
        if self.checker.violation().is_none() {
            self.trace_autopilot();
            let seconds = within / SECOND;
            self.checker.report_violation(
                Invariant::Converges,
                format!("not converged {seconds} s after everything was healed: {why}"),
            );
        }
    }

    /// Checks that a leader is elected within the guaranteed time, if the running agents can elect one.
    fn check_election(&mut self, since: u64) {
        let within = LEADER_WITHIN_TIMEOUTS * quorate_raft::Options::default().election_timeout_max.as_micros() as u64;
        let (until, mut connected) = (since + within + RECONNECT_WITHIN_US, None);
        while self.checker.violation().is_none() && self.leader().is_none() && self.has_electable_voter() {
            connected = connected
                .filter(|_| self.has_connected_candidate())
                .or_else(|| self.has_connected_candidate().then_some(self.at));
            if self.at > until || connected.is_some_and(|connected| self.at > connected + within) {
                let ms = (self.at - connected.unwrap_or(since)) / MS;
                self.checker
                    .report_violation(Invariant::LeaderSoon, format!("no leader {ms} ms after everything was healed"));
                return;
            }
            self.run_to(self.at + 20 * MS);
        }
        if self.leader().is_some() {
            self.counters.add("ms to a leader", (self.at - since) / MS);
        }
    }

    /// Whether the running agents could elect some voter, ignoring connectivity.
    fn has_electable_voter(&self) -> bool {
        self.candidates(|_, _| true).next().is_some()
    }

    /// Whether some candidate is connected to enough voters to win an election.
    fn has_connected_candidate(&self) -> bool {
        self.candidates(|candidate, voter| {
            let (m, node) = (&self.machines[candidate], self.machines[voter].node);
            candidate == voter || self.reaches(candidate, m.start_count, node)
        })
        .next()
        .is_some()
    }

    /// Returns the voters that could win an election. Each candidate uses the newest Raft configuration in its own log,
    /// committed or not.
    ///
    /// A voter can vote for a candidate if the voter is running, is reachable, and has no newer log on disk than the
    /// candidate. A joint configuration needs a majority of both the old and the new voters. If a voter was killed
    /// while another voter was being removed, the killed voter counts for neither majority until it returns.
    fn candidates(&self, can_reach: impl Fn(usize, usize) -> bool) -> impl Iterator<Item = usize> {
        let up =
            |m: &usize| self.machines[*m].is_participant() && self.machines[*m].is_up() && !self.machines[*m].corrupted;
        let ups: Vec<usize> = (0..self.machines.len()).filter(up).collect();
        let newest = |m: usize| {
            let log = &self.machines[m].main.durable.log;
            (log.last().map(|(term, _)| *term), log.len())
        };
        ups.clone().into_iter().filter(move |candidate| {
            let machine = &self.machines[*candidate];
            let Some((_, c)) = machine.main.configurations.iter().next_back() else { return false };
            let votes = |voter: &&usize| newest(**voter) <= newest(*candidate) && can_reach(*candidate, **voter);
            let voting: BTreeSet<NodeId> = ups.iter().filter(votes).map(|m| self.machines[*m].node).collect();
            let elects = |v: &BTreeSet<NodeId>| v.is_empty() || v.intersection(&voting).count() > v.len() / 2;
            c.is_voter(machine.node) && elects(&c.voters) && elects(&c.outgoing)
        })
    }

    /// Sorts the members of a status, and replaces the ids of retired machines with their names. An agent without the
    /// log knows only the id of a member that died before the agent started.
    fn named<'a>(&'a self, members: &'a [String]) -> Vec<&'a str> {
        let name = |shown: &'a String| {
            let retired = self.machines.iter().find(|m| m.retired && m.node.to_string() == *shown);
            retired.map_or(shown, |machine| &machine.name).as_str()
        };
        let mut names: Vec<&str> = members.iter().map(name).collect();
        names.sort_unstable();
        names
    }

    /// Checks that all agents agree on one leader and one Raft group. The group must contain as many agents as allowed,
    /// and no agent that is gone. Returns the reason if the cluster has not converged.
    pub(super) fn check_converged(&mut self) -> Result<(), String> {
        if self.operations.iter().any(|o| o.kind == OperationKind::Leave && o.outcome.is_none()) {
            return Err("an agent is leaving".into());
        }
        if self.at < self.operators_until && !self.clients_run && self.may_have_unfinished_command() {
            return Err("an operator command may still be in progress".into());
        }
        let mut all: Vec<Status> = Vec::new();
        for machine in (0..self.machines.len()).filter(|m| self.machines[*m].is_participant()).collect::<Vec<_>>() {
            let status = self.status(machine);
            all.push(status.ok_or_else(|| format!("{} is down", letter(machine)))?);
        }
        let Some(first) = all.first() else { return Ok(()) };
        let leader = first.leader.clone().ok_or_else(|| format!("{} knows no leader", first.name))?;
        for status in &all {
            let same = status.leader.as_ref() == Some(&leader) && status.term == first.term;
            if !same {
                return Err(format!("{} says {:?} leads in term {}", status.name, status.leader, status.term));
            }
            if self.named(&status.voters) != self.named(&first.voters)
                || self.named(&status.learners) != self.named(&first.learners)
            {
                return Err(format!("{} sees voters {:?}, learners {:?}", status.name, status.voters, status.learners));
            }
        }
        let Some(configuration) = self.checker.configuration().cloned() else { return Err("no group".into()) };
        let lacks_state =
            self.machines.iter().find(|m| m.is_participant() && configuration.is_member(m.node) && !m.has_state());
        if let Some(machine) = lacks_state {
            return Err(format!("{} has no state", machine.name));
        }
        let ours = || self.machines.iter().filter(|m| m.is_participant());
        let present: BTreeSet<NodeId> = ours().map(|m| m.node).collect();
        self.check_lost_voters_replaced(&configuration, &present)?;
        if let Some(leaver) = ours().find(|m| self.checker.has_departed(m.node)) {
            return Err(format!("{} has left, but is still running", leaver.name));
        }
        if let Some(held) = ours().find(|m| self.checker.is_draining(m.node) || self.checker.is_pinned(m.node)) {
            return Err(format!("{} is drained, or its role is pinned", held.name));
        }
        let lost_members = configuration.members().iter().filter(|n| !present.contains(n)).count();
        let capacity = self.plan.knobs.replicas_max.min(ours().filter(|m| !m.is_light).count() + lost_members);
        if configuration.members().len() < capacity || !configuration.outgoing.is_empty() {
            return Err(format!("{} of {capacity} agents are in the group", configuration.members().len()));
        }
        // As many agents as possible must be voters, provided that their number is odd.
        let idle = configuration.learners.iter().filter(|n| !present.contains(n)).count();
        let most = (capacity - idle.min(capacity)).min(5);
        let target = if most.is_multiple_of(2) { most - 1 } else { most };
        if configuration.voters.len() < target {
            return Err(format!("{} voters, {target} could be", configuration.voters.len()));
        }
        self.check_zone_spread(&configuration)
    }

    /// Whether the leader may still work on an operator's command. Only short runs look at the outcomes to save time.
    fn may_have_unfinished_command(&self) -> bool {
        let is_command = |kind: OperationKind| {
            kind.is_operator_command()
                || matches!(kind, OperationKind::CreateTopic { .. } | OperationKind::DeleteTopic { .. })
                || matches!(kind, OperationKind::Rebuild { .. })
        };
        let mut commands = self.operations.iter().filter(|operation| is_command(operation.kind));
        !self.plan.knobs.ends_once_settled
            || commands.any(|command| command.outcome.as_ref().is_none_or(|outcome| outcome.label() != "ok"))
    }

    /// Checks that a permanently lost node remains a voter only while no standby learner can replace it.
    fn check_lost_voters_replaced(
        &self,
        configuration: &Configuration,
        present: &BTreeSet<NodeId>,
    ) -> Result<(), String> {
        let is_lost = |n: &&NodeId| !present.contains(n);
        // A member whose disk is gone must normally have left the Raft group. Skip that check if any machine is
        // permanently lost. That machine may have been wiped and then died before it announced its new node ID, so the
        // cluster still lists its old ID.
        let lost = self.machines.iter().any(|m| m.lost);
        let standby = configuration.learners.iter().any(|n| present.contains(n));
        let all = configuration.members();
        if let Some(gone) = all.iter().find(is_lost).filter(|_| !lost) {
            return Err(format!("{gone} is in the Raft group, but its disk is gone"));
        }
        match configuration.voters.iter().find(is_lost) {
            Some(lost_voter) if standby => {
                Err(format!("{lost_voter} is a voter and permanently gone, but a standby learner is available"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that promoting a standby learner could not spread the voters more evenly across zones.
    fn check_zone_spread(&self, configuration: &Configuration) -> Result<(), String> {
        let zone = |n: &NodeId| self.machines.iter().find(|m| m.node == *n).and_then(|m| m.zone.clone());
        let voters_in_zone = |n: &NodeId| configuration.voters.iter().filter(|v| zone(v) == zone(n)).count();
        if configuration.members().iter().all(|n| zone(n).is_none()) {
            return Ok(());
        }
        let is_participant = |n: &&NodeId| self.machines.iter().any(|m| m.is_participant() && m.node == **n);
        for standby in configuration.learners.iter().filter(is_participant) {
            if let Some(crowded) =
                configuration.voters.iter().find(|v| voters_in_zone(v) >= voters_in_zone(standby) + 2)
            {
                let (theirs, other) = (zone(crowded), zone(standby));
                return Err(format!(
                    "zone {theirs:?} has {} voters, zone {other:?} {}",
                    voters_in_zone(crowded),
                    voters_in_zone(standby)
                ));
            }
        }
        Ok(())
    }

    /// Checks that every replica applies all currently committed entries in time.
    fn check_catch_up(&mut self) {
        let committed = self.checker.committed_len();
        let members = self.checker.configuration().map(|c| c.members()).unwrap_or_default();
        let last = move |w: &Self| {
            let replicas = w.machines.iter().filter(|m| m.is_participant() && members.contains(&m.node));
            let applied = |m: &Machine| m.process.as_ref().map_or(0, |p| p.main.published.readable_index.0);
            replicas.map(|m| (applied(m), m.name.clone())).min().filter(|(applied, _)| *applied < committed)
        };
        let missing = last(self).map_or(0, |(applied, _)| committed - applied);
        let is_damaged = |m: &Machine| m.process.as_ref().is_some_and(|p| !p.main.damaged.is_empty());
        let needs_repair = self.machines.iter().any(|m| m.is_participant() && is_damaged(m));
        // If the log was trimmed, allow extra time. A member that needs trimmed entries resets its log, and then waits
        // for a snapshot that a majority of the voters have saved.
        let trimmed = if self.checker.first_offset() > 0 { SNAPSHOT_WITHIN_US } else { 0 };
        let repair_us = if needs_repair { REPAIR_RETRY_WITHIN_US } else { 0 };
        let within = CATCH_UP_WITHIN_US + missing * SECOND / CATCH_UP_PER_SECOND + repair_us + trimmed;
        if !self.run_until(within, |w| last(w).is_none())
            && let Some((applied, name)) = last(self)
        {
            let what = format!("{name} has applied {applied} of {committed} entries, and lacked {missing} before");
            self.checker.report_violation(Invariant::ReplicasEqual, what);
        }
    }

    /// Checks that every agent serves an append and a read.
    pub(super) fn check_serving(&mut self) {
        for machine in (0..self.machines.len()).filter(|m| self.machines[*m].is_participant()).collect::<Vec<_>>() {
            // Try the append twice. Two agents may still dial each other simultaneously, and one of the two connections
            // is then closed. The requests on the closed connection are dropped, and the client correctly gets an
            // unknown outcome. The second attempt must succeed.
            let served = (0..2).any(|attempt| {
                if attempt > 0 {
                    self.wait_if_busy();
                }
                let first = self.next_value;
                self.next_value += 1;
                self.is_served(machine, OperationKind::Append { first, count: 1 })
            });
            let served = served && self.is_served(machine, OperationKind::Read);
            // A removed agent need not serve requests. Check for removal only after the attempts: if the operator's
            // request ended with an unknown outcome, the removal may have taken effect just now.
            let is_removed = self.checker.has_departed(self.machines[machine].node);
            if !served && !is_removed && self.checker.violation().is_none() {
                let end = self.operations.last().and_then(|o| o.outcome.clone());
                let what = format!("{} does not serve after healing: {end:?}", letter(machine));
                self.checker.report_violation(Invariant::Serves, what);
            }
        }
    }

    /// Backs off as a client does if the last request was refused as busy. Appends that clients sent before the healing
    /// can arrive late and briefly fill the leader's limit of uncommitted bytes.
    fn wait_if_busy(&mut self) {
        let outcome = self.operations.last().and_then(|operation| operation.outcome.as_ref());
        if matches!(outcome, Some(OperationOutcome::Answered(Err(failure))) if failure.code == Code::Busy) {
            self.run_to(self.at + 200 * MS);
        }
    }

    pub(super) fn is_served(&mut self, machine: usize, kind: OperationKind) -> bool {
        let Some(number) = self.send_request(None, machine, kind, SERVE_WITHIN_US) else { return false };
        self.run_until(SERVE_WITHIN_US + SECOND, |w| w.operations[number].outcome.is_some());
        let end = &self.operations[number].outcome;
        if matches!(end, Some(e) if e.label() == "unknown") {
            self.counters.count("unknown in the calm");
        }
        matches!(end, Some(OperationOutcome::Answered(Ok(_))))
    }

    /// Checks that every request got a response and that all replicas are equal.
    fn check_final_state(&mut self) {
        if self.checker.violation().is_some() {
            return;
        }
        self.run_to(self.at + SECOND);
        let open =
            self.operations.iter().find(|o| o.outcome.is_none() && self.lateness(o.machine, o.deadline) > TICK_US);
        if let Some(open) = open {
            let what = format!("{} never answered {:?}", letter(open.machine), open.kind);
            self.checker.report_violation(Invariant::OneAnswer, what);
        }
        self.checker.check_all_acked_committed();
        // Allow time for reconnecting. Leadership may have been transferred, and the new leader may still be waiting
        // for a connection attempt that began in the fault phase. The leader's first entry reaches all members only
        // after that attempt ends.
        if !self.run_until(RECONNECT_WITHIN_US, |w| w.divergent_replica().is_none())
            && let Some(what) = self.divergent_replica()
        {
            self.checker.report_violation(Invariant::ReplicasEqual, what);
            return;
        }
        let committed = self.checker.committed_len();
        self.counters.add("entries", committed);
        self.counters.add("configurations", self.checker.configurations().count() as u64);
        self.counters.add("terms", self.checker.term().0);
        self.counters.add("voters replaced", self.checker.voters_replaced());
        self.counters.add("levels raised", self.checker.levels_raised());
    }

    /// Describes a replica that is behind, if there is one. A replica is behind if it has not applied all committed
    /// entries, or if its log on disk lacks the last committed entry.
    fn divergent_replica(&self) -> Option<String> {
        let committed = self.checker.committed_len();
        let members = self.checker.configuration().map(|c| c.members()).unwrap_or_default();
        let chain = self.checker.chain(committed).unwrap_or(0);
        self.machines.iter().filter(|m| m.is_participant() && members.contains(&m.node)).find_map(|machine| {
            let applied = machine.process.as_ref()?.main.published.readable_index.0;
            if applied != committed {
                return Some(format!("{} has applied {applied} of {committed} entries", machine.name));
            }
            let ends_alike = machine.main.durable.holds(committed, chain);
            (!ends_alike).then(|| format!("the log on the disk of {} ends differently from the others", machine.name))
        })
    }

    /// Checks that all unreadable entries are repaired. Repair is always possible, because corruption is injected only
    /// while every other voter has an intact copy.
    fn check_repairs(&mut self) {
        let members = self.checker.configuration().map(|c| c.members()).unwrap_or_default();
        let damaged = move |w: &Self| {
            let replicas = w.machines.iter().filter(|m| m.is_participant() && members.contains(&m.node));
            let mut ranges =
                replicas.filter_map(|m| Some((m.name.clone(), m.process.as_ref()?.main.damaged.first()?.clone())));
            ranges.next()
        };
        if self.checker.violation().is_none()
            && !self.run_until(REPAIR_WITHIN_US, |w| damaged(w).is_none())
            && let Some((name, range)) = damaged(self)
        {
            let what = format!("{name} still cannot read entries {} to {}: {}", range.first, range.last, range.what);
            self.checker.report_violation(Invariant::Healed, what);
        }
    }
}
