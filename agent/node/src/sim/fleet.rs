//! Checks what agents report about events, members and services in the long runs of `fleet_plan`.
//!
//! Some checks apply to each event. The others apply once the cluster has been quiet for [`QUIET_US`], and compare each
//! agent's answers with the processes that really run.

use super::event::{Event as Next, ProcessEvent};
use super::event_history::{EVENT_TIME_ERROR_US, ProcessRun};
use super::invariant::Invariant;
use super::machine::Process;
use super::plan::{MS, SECOND, letter};
use super::world::World;
use crate::node::host::{MemberId, gossiped_id};
use quorate_membership::Member;
use quorate_protocol::events::{Event, MemberChange, ServiceChange};
use quorate_protocol::services::ServiceState;
use quorate_raft::NodeId;
use std::collections::BTreeSet;

/// The time without faults after which all agents must agree. It covers an unconfirmed suspicion, and a redial.
pub(super) const QUIET_US: u64 = 90 * SECOND;
/// How long agents retain an event, and list a departed member that they have never met.
const TEN_MINUTES_US: u64 = 600 * SECOND;
/// The time within which some agent detects a failure, even after a short pause.
const DETECTION_US: u64 = 90 * SECOND;
/// The time within which an event arrives in a quiet cluster.
const ARRIVAL_US: u64 = 30 * SECOND;

/// Describes what is wrong at one process, if anything is.
type Check = fn(&mut World, ProcessRun) -> Option<String>;

impl World {
    /// Makes a starting agent offer a service at its own address, and some agents one at a shared address.
    pub(super) fn offer_fleet_services(&mut self, machine: usize, run_id: u64) {
        let addresses = [("web", ":80"), ("orders_db", "db.example:5432")];
        for (name, address) in addresses.into_iter().take(if machine.is_multiple_of(3) { 2 } else { 1 }) {
            let offered = super::broadcast::registration(name, address, ServiceState::Healthy);
            self.push_to(self.at + MS, machine, run_id, ProcessEvent::Input(offered));
        }
    }

    /// Returns the process of `machine` unless it is paused or unplugged.
    fn reachable_process(&self, machine: usize) -> Option<&Process> {
        let is_plugged = !self.network.unplugged.contains(&machine);
        self.machines[machine].process.as_ref().filter(|process| process.paused_until <= self.at && is_plugged)
    }

    fn reachable(&self) -> BTreeSet<ProcessRun> {
        (0..self.machines.len()).filter_map(|m| Some((m, self.reachable_process(m)?.run_id))).collect()
    }

    /// Returns for how long no process of `node` has run.
    fn dead_for(&self, node: NodeId) -> u64 {
        let is_awake = |process: &Process| process.paused_until <= self.at;
        let runs = self.machines.iter().any(|m| m.node == node && m.process.as_ref().is_some_and(is_awake));
        self.event_history.last_running.get(&node).filter(|_| !runs).map_or(0, |at| self.at - at)
    }

    /// Checks an event that a process has emitted, before its lists apply it.
    pub(super) fn check_fleet_event(&mut self, run: ProcessRun, event: &Event) {
        let who = letter(run.0);
        let was_present = match event {
            Event::Member { change: MemberChange::Joined | MemberChange::Updated, member } => {
                !self.event_history.present.insert((run, member.id))
            }
            Event::Member { member, .. } => self.event_history.present.remove(&(run, member.id)),
            _ => false,
        };
        let is_name = |name: &str| self.machines.iter().any(|machine| machine.name == name);
        let violation = match event {
            Event::User(user) if !is_name(&user.from) => Some((Invariant::EventsNameAgents, format!("{event:?}"))),
            Event::Service { service, .. } if !is_name(&service.agent) => {
                Some((Invariant::EventsNameAgents, format!("{event:?}")))
            }
            Event::Service { change: ServiceChange::Back, service } if service.name == "web" => {
                let listed = self.event_history.lists.get(&run).and_then(|lists| lists.agent_at(service));
                listed.filter(|agent| *agent != service.agent).map(|agent| {
                    (
                        Invariant::FailedBeforeBack,
                        format!("{} of {} while {agent} is listed", service.address, service.agent),
                    )
                })
            }
            Event::Member { change: MemberChange::Joined, member }
                if self.dead_for(gossiped_id(member.id)) > TEN_MINUTES_US =>
            {
                // A process that wakes from a pause handles the messages from before it. Until it has detected a death
                // that it missed, it also repeats that member's join if another with the same name or address departs.
                let grace_us = if was_present { DETECTION_US } else { SECOND };
                let has_woken =
                    self.machines[run.0].process.as_ref().is_some_and(|it| self.at < it.paused_until + grace_us);
                (!has_woken)
                    .then(|| (Invariant::DeadStayDead, format!("the join of {}, which is long dead", member.name)))
            }
            Event::Member { change: MemberChange::Reaped, member } => {
                self.counters.count("members dropped");
                self.event_history.dropped.insert((run, gossiped_id(member.id)), self.at);
                None
            }
            _ => None,
        };
        if let Some((invariant, what)) = violation {
            self.checker.report_violation(invariant, format!("{who} reports {what}"));
        }
    }

    /// Runs the checks that are due, and schedules the next ones.
    pub(super) fn check_fleet(&mut self) {
        self.push(self.at + SECOND, Next::CheckFleet);
        for machine in &self.machines {
            if machine.process.as_ref().is_some_and(|process| process.paused_until <= self.at) {
                self.event_history.last_running.insert(machine.node, self.at);
            }
        }
        if let Some(what) = self.resurrected_member() {
            return self.checker.report_violation(Invariant::DeadStayDead, what);
        }
        let reachable = self.reachable();
        let is_cut = reachable.iter().any(|(a, _)| reachable.iter().any(|(b, _)| self.network.cut.contains(&(*a, *b))));
        if is_cut || reachable != self.event_history.reachable {
            (self.event_history.reachable, self.event_history.quiet_since) = (reachable, self.at);
        }
        // Services change now and then, and need a moment to spread.
        let history = &self.event_history;
        if self.at < history.quiet_since + QUIET_US || self.at < history.service_changed_at + 8 * SECOND {
            return;
        }
        self.event_history.quiet_since = self.at - QUIET_US / 2;
        self.counters.count("quiet periods checked");
        let checks: [(Invariant, Check); 4] = [
            (Invariant::EventArrives, Self::missed_event),
            (Invariant::GossipSettles, Self::wrong_member),
            (Invariant::ListsTrue, Self::wrong_list),
            (Invariant::MissingStayListed, Self::unlisted_member),
        ];
        for (invariant, check) in checks {
            if let Some((run, what)) = self.reachable().into_iter().find_map(|run| Some((run, check(self, run)?))) {
                return self.checker.report_violation(invariant, format!("{}: {what}", letter(run.0)));
            }
        }
    }

    /// Describes a dead member that an agent lists although it has dropped it, or although it should have by now.
    fn resurrected_member(&mut self) -> Option<String> {
        for machine in 0..self.machines.len() {
            let Some(process) = self.machines[machine].process.as_ref().filter(|it| it.paused_until <= self.at) else {
                continue;
            };
            let (run, age_us) = ((machine, process.run_id), self.at - process.started_at);
            let listed: Vec<_> = self.membership(machine)?.members().collect();
            for member in listed {
                let dead_us = self.dead_for(member.id());
                let dropped_at = self.event_history.dropped.get(&(run, member.id()));
                if dropped_at.is_some_and(|at| dead_us > self.at - at + DETECTION_US) {
                    return Some(format!("{} lists {} again, which it has dropped", letter(machine), member.name));
                }
                if dead_us > age_us.max(TEN_MINUTES_US + DETECTION_US) {
                    let (who, Member { name, node, state, .. }) = (letter(machine), member);
                    return Some(format!("{who} lists {name} ({node}) as {state:?}, which died before its start"));
                }
            }
        }
        None
    }

    /// Describes a recent event that was sent while `run` was running, and that only other processes have received.
    fn missed_event(&mut self, run: ProcessRun) -> Option<String> {
        let started_at = self.machines[run.0].process.as_ref()?.started_at;
        let reachable = self.reachable();
        self.event_history.events.iter().find_map(|(number, event)| {
            let sent_at = event.sent_at.filter(|at| (ARRIVAL_US..TEN_MINUTES_US - SECOND).contains(&(self.at - at)))?;
            let is_due = sent_at > started_at + EVENT_TIME_ERROR_US && !event.received.is_disjoint(&reachable);
            (is_due && !event.received.contains(&run)).then(|| format!("it has not received event {number}"))
        })
    }

    /// Describes a difference between the live members that `run` lists and the processes that run.
    fn wrong_member(&mut self, run: ProcessRun) -> Option<String> {
        let identity = |(machine, _): ProcessRun| {
            let machine = &self.machines[machine];
            (machine.node, machine.name.clone(), machine.addr)
        };
        let expected: BTreeSet<_> = self.reachable().into_iter().map(identity).collect();
        let live = self.membership(run.0)?.members().filter(|member| member.state.is_present());
        let listed: BTreeSet<_> = live.map(|member| (member.id(), member.name.to_string(), member.addr)).collect();
        let differs = listed.symmetric_difference(&expected).next()?;
        Some(format!(
            "it is wrong about {differs:x?}, which it {}",
            if listed.contains(differs) { "lists" } else { "lacks" }
        ))
    }

    /// Describes a difference between a script's lists and the agent's, or between its services and the real ones.
    fn wrong_list(&mut self, run: ProcessRun) -> Option<String> {
        let services = self.machines[run.0].process.as_ref()?.node.services().iter();
        let healthy = services.filter(|service| service.name == "web" && service.state == ServiceState::Healthy);
        let listed: BTreeSet<String> = healthy.map(|service| service.address.clone()).collect();
        let address = |(machine, _): ProcessRun| format!("{}:80", self.machines[machine].addr.ip());
        let expected: BTreeSet<String> = self.reachable().into_iter().map(address).collect();
        if listed != expected {
            return Some(format!("it lists the service web at {listed:?}, not at {expected:?}"));
        }
        self.list_difference(run.0)
    }

    /// If `run` leads, describes a registered agent that has failed within the last day, and that it does not list.
    fn unlisted_member(&mut self, run: ProcessRun) -> Option<String> {
        let machine = &self.machines[run.0];
        let process = machine.process.as_ref().filter(|it| it.node.is_leader() && self.plan.knobs.tombstone_us == 0)?;
        let (members, registered) = process.node.member_report(machine.clock(self.at));
        // An agent that has never restarted does not list a member again that it has dropped.
        let was_dropped = |node: NodeId| process.epoch == 1 && self.event_history.dropped.contains_key(&(run, node));
        let is_listed = |node: NodeId| members.iter().any(|member| member.id == node.get());
        if let Some(node) = registered.iter().find(|node| !is_listed(**node) && !was_dropped(**node)) {
            return Some(format!("it leads, and does not list the registered node {node}"));
        }
        let gossip = self.membership(run.0)?;
        let missing = members.iter().filter(|it| it.state == "failed" && gossip.member(it.id).is_none()).count();
        self.counters.add("missing members listed", missing as u64);
        None
    }
}
