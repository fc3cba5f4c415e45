//! Generates a steady stream of user events and queries, and checks their delivery.
//! Each process that was a member when an event was sent must receive the event exactly once. Delivery is required only
//! while some agent that has received the event is still alive.

use super::client::{OperationKind, OperationOutcome};
use super::event::Event as Next;
use super::event_history::{EVENT_TIME_ERROR_US, ProcessRun, SentEvent};
use super::handler_lists::{member_rows, service_rows};
use super::invariant::Invariant;
use super::machine::Machine;
use super::plan::{MS, SECOND, letter};
use super::world::World;
use crate::node::{Input, QueryId, Reply};
use quorate_protocol::events::{Event, MemberChange, Notification};
use quorate_protocol::services::ServiceState;
use quorate_protocol::services::registration::{Description, Registration, default_id};
use std::collections::BTreeSet;

/// The time limit for delivering all broadcasts after the fault phase.
const ARRIVES_WITHIN_US: u64 = 20 * SECOND;
/// The timeout of a query.
const QUERY_US: u64 = 2 * SECOND;

/// Returns the input that registers an instance.
pub(super) fn registration(name: &str, address: &str, state: ServiceState) -> Input {
    let (id, name, address) = (default_id(name, address), name.into(), address.into());
    let description = Description { id, name, address, ..Description::default() };
    let changed = vec![Registration { description, state: Some(state), ..Registration::default() }];
    Input::Registered { sequence: 1, changed }
}

impl World {
    /// Makes an agent send an event or a query, or write a fact (a gossiped key-value pair). Then schedules the next
    /// broadcast.
    pub(super) fn broadcast_next(&mut self) {
        if !self.clients_run {
            return;
        }
        let number = self.event_history.next;
        self.event_history.next += 1;
        let (count, first) = (self.machines.len() as u64, number * 7);
        // A pause of ten minutes would outlast a request by far.
        let is_paused = |m: &Machine| m.process.as_ref().is_some_and(|process| process.paused_until > self.at);
        let may_send = |m: &Machine| m.accepts_requests() && !(self.plan.knobs.is_fleet && is_paused(m));
        let up = (0..count).map(|more| ((first + more) % count) as usize).find(|m| may_send(&self.machines[*m]));
        if let Some(machine) = up {
            let kind = match number % 5 {
                3 => OperationKind::Query,
                4 => OperationKind::Fact { number },
                _ => OperationKind::Event { number },
            };
            if number.is_multiple_of(if self.plan.knobs.is_fleet { 9 } else { 3 }) {
                self.event_history.service_changed_at = self.at;
                self.report_service(machine, number);
            }
            if let OperationKind::Event { number } = kind {
                self.send_event(machine, number);
            } else {
                self.send_request(None, machine, kind, QUERY_US);
            }
        }
        self.push(self.at + self.plan.knobs.events_us, Next::Broadcast);
    }

    /// Reports a service on `machine` as healthy or failing.
    pub(super) fn report_service(&mut self, machine: usize, number: u64) {
        let state = if number.is_multiple_of(2) { ServiceState::Healthy } else { ServiceState::Failing };
        let name = ["S_0", "s.1", "s2", "s3"][number as usize % 4];
        self.feed(machine, registration(name, ":80", state));
    }

    /// Sends event `number` from `machine`, and records that all current members must receive it.
    pub(super) fn send_event(&mut self, machine: usize, number: u64) {
        let expected = self.current_members();
        self.event_history.events.insert(number, SentEvent { expected, ..SentEvent::default() });
        self.send_request(None, machine, OperationKind::Event { number }, QUERY_US);
    }

    /// Returns the number of events that the agent's current process has received.
    #[cfg(test)]
    pub(super) fn events_received(&self, machine: usize) -> usize {
        let Some(process) = &self.machines[machine].process else { return 0 };
        self.event_history.events.values().filter(|sent| sent.received.contains(&(machine, process.run_id))).count()
    }

    /// Whether the agent's current process received all events in Lamport time order.
    #[cfg(test)]
    pub(super) fn received_in_order(&self, machine: usize) -> bool {
        let run_id = self.machines[machine].process.as_ref().map_or(0, |process| process.run_id);
        self.event_history.delivered.get(&(machine, run_id)).is_some_and(|delivered| delivered.is_sorted())
    }

    /// Returns the running processes that must receive an event sent now: those that have discovered the other members
    /// and whose version supports events.
    fn current_members(&self) -> BTreeSet<ProcessRun> {
        let participants =
            self.machines.iter().enumerate().filter(|(_, m)| m.is_participant() && !m.runs_old_version());
        let members =
            participants.filter_map(|(at, m)| Some((at, m.process.as_ref().filter(|p| p.node.hears_all())?.run_id)));
        members.collect()
    }

    /// Records that an agent delivered `event` to its subscribers, and checks for duplicates.
    pub(super) fn on_event_delivered(&mut self, machine: usize, run_id: u64, event: &Event) {
        self.counters.add("quorum-lost events", matches!(event, Event::QuorumLost).into());
        if let Event::Member { change: MemberChange::Failed, member } = event {
            let is_there = |m: &Machine| m.node.get() == member.id && m.is_up() && m.addr.to_string() == member.addr;
            self.counters.add("running agents failed", self.machines.iter().any(is_there).into());
        }
        if let Event::Member { change, member } = event {
            self.log(format_args!("{} reports {} {} {}", letter(machine), change.word(), member.name, member.addr));
        }
        if self.plan.knobs.is_fleet {
            self.check_fleet_event((machine, run_id), event);
        }
        if self.plan.knobs.events_us > 0 {
            self.event_history.lists.entry((machine, run_id)).or_default().apply(event);
        }
        let Event::User(user) = event else { return };
        let Some(sent) = user.name.parse().ok().and_then(|number: u64| self.event_history.events.get_mut(&number))
        else {
            let what = format!("{} delivers an event that was never sent: {}", letter(machine), user.name);
            return self.checker.report_violation(Invariant::EventOnce, what);
        };
        let sent_at = *sent.sent_at.get_or_insert(self.at);
        let started_at = self.machines[machine].process.as_ref().map_or(0, |process| process.started_at);
        // The other plans have clocks that run at wrong rates, and links that delay every packet by seconds.
        if self.plan.knobs.is_fleet && started_at > sent_at + EVENT_TIME_ERROR_US {
            let what = format!("{} delivers event {}, which was sent before it started", letter(machine), user.name);
            self.checker.report_violation(Invariant::EventNotEarlier, what);
        }
        if !sent.received.insert((machine, run_id)) {
            let what = format!("{} delivers event {} twice", letter(machine), user.name);
            self.checker.report_violation(Invariant::EventOnce, what);
        }
        self.event_history.delivered.entry((machine, run_id)).or_default().push(user.ltime);
        self.counters.count("events told");
        self.log(format_args!("{} receives event {} with Lamport time {}", letter(machine), user.name, user.ltime));
    }

    /// Records that an agent received query `id`, and checks for duplicates.
    pub(super) fn on_query_received(&mut self, machine: usize, run_id: u64, id: QueryId) {
        if !self.event_history.queried.insert((id, (machine, run_id))) {
            self.checker
                .report_violation(Invariant::EventOnce, format!("{} receives the same query twice", letter(machine)));
        }
    }

    /// Checks that all events were delivered, that all agents have the same facts (gossiped key-value pairs) and
    /// services, and that all agents respond to a query.
    pub(super) fn check_broadcasts(&mut self) {
        if self.plan.knobs.events_us == 0 || self.checker.violation().is_some() {
            return;
        }
        if !self.run_until(ARRIVES_WITHIN_US, |w| w.undelivered_event().is_none())
            && let Some(what) = self.undelivered_event()
        {
            return self.checker.report_violation(Invariant::EventArrives, what);
        }
        if !self.run_until(ARRIVES_WITHIN_US, |w| w.facts_differ().is_none())
            && let Some(what) = self.facts_differ()
        {
            return self.checker.report_violation(Invariant::FactsEqual, what);
        }
        if !self.run_until(ARRIVES_WITHIN_US, |w| w.services_differ().is_none())
            && let Some(what) = self.services_differ()
        {
            return self.checker.report_violation(Invariant::ServicesEqual, what);
        }
        let wrong_list = |w: &mut Self| {
            w.running().into_iter().find_map(|m| Some(format!("{}: {}", letter(m), w.list_difference(m)?)))
        };
        if !self.run_until(ARRIVES_WITHIN_US, |w| wrong_list(w).is_none())
            && let Some(what) = wrong_list(self)
        {
            return self.checker.report_violation(Invariant::ListsTrue, what);
        }
        let Some(machine) = (0..self.machines.len()).find(|m| self.machines[*m].is_participant()) else { return };
        // Try the query twice. A response can be lost if its connection is being replaced by a new connection at that
        // moment.
        if !(0..2).any(|_| self.all_respond_to_query(machine)) && self.checker.violation().is_none() {
            let what = format!(
                "not all agents respond to a query from {} after healing: {:?}",
                letter(machine),
                self.operations.last()
            );
            self.checker.report_violation(Invariant::EventArrives, what);
        }
    }

    /// Describes a difference between the lists that a script keeps from the events of `machine`, and that agent's own.
    pub(super) fn list_difference(&self, machine: usize) -> Option<String> {
        let process = self.machines[machine].process.as_ref()?;
        let (members, _) = process.node.member_report(self.machines[machine].clock(self.at));
        let live = members.iter().filter(|member| ["alive", "suspect", "leaving"].contains(&member.state.as_str()));
        let healthy = process.node.services().iter().filter(|service| service.state == ServiceState::Healthy);
        let rows = live.flat_map(|it| member_rows(&it.name, &it.addr)).chain(healthy.flat_map(service_rows));
        self.event_history.lists.get(&(machine, process.run_id))?.difference(&rows.collect())
    }

    /// Describes two agents that disagree about a fact (a gossiped key-value pair), if there are any.
    fn facts_differ(&self) -> Option<String> {
        let holders = self.machines.iter().filter(|m| m.is_participant());
        let mut all = holders.filter_map(|m| Some((m.name.as_str(), m.process.as_ref()?.node.facts())));
        let (first, facts) = all.next()?;
        let (other, theirs) = all.find(|(_, theirs)| *theirs != facts)?;
        let mut keys = facts.all().chain(theirs.all()).map(|(key, _)| key);
        let key = keys.find(|key| facts.get(key) != theirs.get(key))?;
        Some(format!("{first} and {other} disagree about fact {key}: {:?}, {:?}", facts.get(key), theirs.get(key)))
    }

    /// Describes two agents whose service lists differ, if there are any.
    fn services_differ(&self) -> Option<String> {
        let listed = |m: &Machine| {
            let all = m.process.as_ref()?.node.services().iter().filter(|service| service.state != ServiceState::Lost);
            let all = all.map(|service| (service.name.clone(), service.agent.clone(), service.state));
            Some((m.name.clone(), all.collect::<Vec<_>>()))
        };
        let mut all = self.machines.iter().filter(|m| m.is_participant()).filter_map(listed);
        let (first, services) = all.next()?;
        let (other, theirs) = all.find(|(_, theirs)| *theirs != services)?;
        Some(format!("{first} and {other} list different services: {services:?}, {theirs:?}"))
    }

    fn all_respond_to_query(&mut self, machine: usize) -> bool {
        let Some(number) = self.send_request(None, machine, OperationKind::Query, QUERY_US) else { return false };
        self.run_until(QUERY_US + 100 * MS, |w| w.operations[number].outcome.is_some());
        let all = self.machines.iter().filter(|m| m.is_participant()).count();
        let end = &self.operations[number].outcome;
        matches!(end, Some(OperationOutcome::Answered(Ok(Reply::Notification(Notification::Asked(end))))) if end.answered as usize == all)
    }

    /// Describes an undelivered event, if there is one. An event is undelivered if a running process should have
    /// received it but has not, although another running process has received it.
    fn undelivered_event(&self) -> Option<String> {
        let is_running = |(machine, run_id): &ProcessRun| {
            self.machines[*machine].process.as_ref().is_some_and(|process| process.run_id == *run_id)
        };
        self.event_history.events.iter().find_map(|(number, SentEvent { expected, received, .. })| {
            received.iter().find(|run_id| is_running(run_id))?;
            let missed = expected
                .difference(received)
                .find(|run_id| is_running(run_id) && !self.is_misdated(*number, run_id.0))?;
            Some(format!("{} was a member when event {number} was sent, but has not received it", letter(missed.0)))
        })
    }

    /// Returns whether event `number` has reached `machine`, and clocks with wrong rates can have made it seem older than
    /// the process there. No agent can order the two without clocks.
    fn is_misdated(&self, number: u64, machine: usize) -> bool {
        let sent_at = self.event_history.events[&number].sent_at;
        self.machines[machine].process.as_ref().zip(sent_at).is_some_and(|(process, sent_at)| {
            let error_us = self.plan.clock_error_max(self.at - process.started_at);
            sent_at < process.started_at + error_us && process.node.retains_event(&number.to_string())
        })
    }
}
