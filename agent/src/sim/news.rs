//! Events and queries: some agent always has something to tell all others, or to ask them.
//!
//! Each life of an agent must be told of an event once, if it was a member when the event was sent, and as long as anybody who
//! has heard of it lives.

use super::client::{End, Kind};
use super::event::Event as Next;
use super::hearsay::{Life, Sent};
use super::invariant::Invariant;
use super::machine::Machine;
use super::plan::{MS, SECOND, letter};
use super::world::World;
use crate::events::{Event, Told};
use crate::node::{Input, QueryId, Reply};
use crate::services::{Offer, ServiceState};
use std::collections::BTreeSet;

/// So long after the storm everybody has heard what there was to hear.
const ARRIVES_WITHIN_US: u64 = 20 * SECOND;
/// How long a query waits.
const QUERY_US: u64 = 2 * SECOND;

impl World {
    /// Somebody tells all others something, asks them, or writes a fact.
    pub(super) fn tell(&mut self) {
        if !self.clients_run {
            return;
        }
        let number = self.news.next;
        self.news.next += 1;
        let (count, first) = (self.machines.len() as u64, number * 7);
        let up = (0..count).map(|more| ((first + more) % count) as usize).find(|m| self.machines[*m].can_be_asked());
        if let Some(machine) = up {
            let kind = match number % 5 {
                3 => Kind::Query,
                4 => Kind::Fact { number },
                _ => Kind::Event { number },
            };
            if number.is_multiple_of(3) {
                self.offers(machine, number);
            }
            if let Kind::Event { number } = kind {
                self.sends(machine, number);
            } else {
                self.ask(None, machine, kind, QUERY_US);
            }
        }
        self.push(self.at + self.plan.knobs.events_us, Next::Tell);
    }

    /// The service beside an agent works, or works no more.
    pub(super) fn offers(&mut self, machine: usize, number: u64) {
        let state = if number.is_multiple_of(2) { ServiceState::Healthy } else { ServiceState::Failing };
        let (name, address, state) = (format!("s{}", number % 4), ":80".to_owned(), Some(state));
        let offer = Offer { name, address, state, since: self.at as i64, ..Offer::default() };
        self.feed(machine, Input::Offered(offer));
    }

    /// An agent sends event number `number`, and all members of that moment are to hear of it.
    pub(super) fn sends(&mut self, machine: usize, number: u64) {
        let there = self.members_of_now();
        self.news.events.insert(number, Sent { there, heard: BTreeSet::new() });
        self.ask(None, machine, Kind::Event { number }, QUERY_US);
    }

    /// How many events the present life of an agent has heard of.
    #[cfg(test)]
    pub(super) fn events_heard(&self, machine: usize) -> usize {
        let Some(process) = &self.machines[machine].process else { return 0 };
        self.news.events.values().filter(|sent| sent.heard.contains(&(machine, process.life))).count()
    }

    /// Did the present life of an agent hear of all events in the order of their Lamport time?
    #[cfg(test)]
    pub(super) fn heard_in_order(&self, machine: usize) -> bool {
        let life = self.machines[machine].process.as_ref().map_or(0, |process| process.life);
        self.news.told.get(&(machine, life)).is_some_and(|told| told.is_sorted())
    }

    /// Lives that have met the others, and understand events.
    fn members_of_now(&self) -> BTreeSet<Life> {
        let lives = self.machines.iter().enumerate().filter(|(_, m)| m.counts() && !m.is_of_old());
        let members = lives.filter_map(|(at, m)| Some((at, m.process.as_ref().filter(|p| p.node.hears_all())?.life)));
        members.collect()
    }

    /// An agent tells its listeners this.
    pub(super) fn happened(&mut self, machine: usize, life: u64, event: &Event) {
        let Event::User(user) = event else { return };
        let Some(sent) = user.name.parse().ok().and_then(|number: u64| self.news.events.get_mut(&number)) else {
            let what = format!("{} tells of an event that nobody has sent: {}", letter(machine), user.name);
            return self.witness.blame(Invariant::EventOnce, what);
        };
        if !sent.heard.insert((machine, life)) {
            let what = format!("{} tells of event {} twice", letter(machine), user.name);
            self.witness.blame(Invariant::EventOnce, what);
        }
        self.news.told.entry((machine, life)).or_default().push(user.ltime);
        self.counters.count("events told");
        self.say(format_args!("{} hears of event {} of Lamport time {}", letter(machine), user.name, user.ltime));
    }

    /// An agent is asked this.
    pub(super) fn queried(&mut self, machine: usize, life: u64, id: QueryId) {
        if !self.news.asked.insert((id, (machine, life))) {
            self.witness.blame(Invariant::EventOnce, format!("{} is asked the same twice", letter(machine)));
        }
    }

    /// All have heard what they were there for, and all answer.
    pub(super) fn events_arrive(&mut self) {
        if self.plan.knobs.events_us == 0 || self.witness.violation().is_some() {
            return;
        }
        if !self.run_until(ARRIVES_WITHIN_US, |w| w.unheard().is_none())
            && let Some(what) = self.unheard()
        {
            return self.witness.blame(Invariant::EventArrives, what);
        }
        if !self.run_until(ARRIVES_WITHIN_US, |w| w.facts_differ().is_none())
            && let Some(what) = self.facts_differ()
        {
            return self.witness.blame(Invariant::FactsEqual, what);
        }
        if !self.run_until(ARRIVES_WITHIN_US, |w| w.services_differ().is_none())
            && let Some(what) = self.services_differ()
        {
            return self.witness.blame(Invariant::ServicesEqual, what);
        }
        let Some(machine) = (0..self.machines.len()).find(|m| self.machines[*m].counts()) else { return };
        // A connection may still give way to another one, and take an answer with it.
        if !(0..2).any(|_| self.all_answer(machine)) && self.witness.violation().is_none() {
            let what = format!("not all agents answer {} in the calm: {:?}", letter(machine), self.operations.last());
            self.witness.blame(Invariant::EventArrives, what);
        }
    }

    /// Two agents that hold other facts.
    fn facts_differ(&self) -> Option<String> {
        let holders = self.machines.iter().filter(|m| m.counts());
        let mut all = holders.filter_map(|m| Some((m.name.as_str(), m.process.as_ref()?.node.facts())));
        let (first, facts) = all.next()?;
        let (other, theirs) = all.find(|(_, theirs)| *theirs != facts)?;
        let mut keys = facts.all().chain(theirs.all()).map(|(key, _)| key);
        let key = keys.find(|key| facts.get(key) != theirs.get(key))?;
        Some(format!("{first} and {other} disagree about fact {key}: {:?}, {:?}", facts.get(key), theirs.get(key)))
    }

    /// Two agents that know of other services.
    fn services_differ(&self) -> Option<String> {
        let listed = |m: &Machine| {
            let all = m.process.as_ref()?.node.services().iter().filter(|service| service.state != ServiceState::Lost);
            let all = all.map(|service| (service.name.clone(), service.agent.clone(), service.state));
            Some((m.name.clone(), all.collect::<Vec<_>>()))
        };
        let mut all = self.machines.iter().filter(|m| m.counts()).filter_map(listed);
        let (first, services) = all.next()?;
        let (other, theirs) = all.find(|(_, theirs)| *theirs != services)?;
        Some(format!("{first} and {other} know of other services: {services:?}, {theirs:?}"))
    }

    fn all_answer(&mut self, machine: usize) -> bool {
        let Some(number) = self.ask(None, machine, Kind::Query, QUERY_US) else { return false };
        self.run_until(QUERY_US + 100 * MS, |w| w.operations[number].end.is_some());
        let all = self.machines.iter().filter(|m| m.counts()).count();
        let end = &self.operations[number].end;
        matches!(end, Some(End::Answered(Ok(Reply::Told(Told::Asked(end))))) if end.answered as usize == all)
    }

    /// A member that was there, lives, and has not heard what somebody else who lives has.
    fn unheard(&self) -> Option<String> {
        let lives = |(machine, life): &Life| {
            self.machines[*machine].process.as_ref().is_some_and(|process| process.life == *life)
        };
        self.news.events.iter().find_map(|(number, Sent { there, heard })| {
            heard.iter().find(|life| lives(life))?;
            let missed = there.difference(heard).find(|life| lives(life))?;
            Some(format!("{} was there when event {number} was sent, and has not heard of it", letter(missed.0)))
        })
    }
}
