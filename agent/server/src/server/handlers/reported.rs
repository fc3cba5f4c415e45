//! The members and services that were reported to handlers as present, stored in `reported.json`.
//!
//! After a start, the node reports only the members and services that exist. Any member or service in the stored set
//! that the node does not report again must have disappeared while the agent was stopped.

use super::call::HandlerCall;
use super::coalesce::Coalescer;
use super::member_batch::{Listing, is_arrival, listing};
use super::service_batch::{Instance, instance};
use crate::config::Handler;
use crate::server::data_dir::checksummed_json::ChecksummedFile;
use quorate_protocol::api::Member;
use quorate_protocol::events::{Event, EventMember, MemberChange, ServiceChange};
use quorate_protocol::log;
use quorate_protocol::services::{Service, ServiceState};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

const FILE: &str = "reported.json";
/// The event types that report members or services that disappeared while the agent was stopped.
const DEPARTURES: [&str; 3] = ["member-failed", "member-leave", "service-failed"];

/// The contents of `reported.json`, version 1.
#[derive(Default, Serialize, Deserialize)]
struct Content {
    members: Vec<EventMember>,
    services: Vec<Service>,
}

#[derive(Debug, Default)]
pub(super) struct ReportedSet {
    /// The backing file. `None` after the agent has left the cluster.
    file: Option<ChecksummedFile>,
    members: BTreeMap<Listing, EventMember>,
    services: BTreeMap<Instance, Service>,
    /// The stored members and services that the node has not reported again since it started.
    unconfirmed_members: BTreeSet<Listing>,
    /// The agents of those services, by the service's name and address.
    unconfirmed_services: BTreeMap<(String, String), BTreeSet<String>>,
    is_unsaved: bool,
}

impl ReportedSet {
    pub(super) fn load(data: &Path) -> Self {
        let file = ChecksummedFile::new(data, FILE);
        let Content { members, services } = file.read().unwrap_or_else(|why| {
            log::warn!("{why}; handlers will not hear of failures that happened while this agent was stopped");
            Content::default()
        });
        Self {
            file: Some(file),
            members: members.into_iter().map(|member| (listing(&member), member)).collect(),
            services: services.into_iter().map(|service| (instance(&service), service)).collect(),
            ..Self::default()
        }
    }

    /// Marks all stored members and services as unconfirmed. Each stays unconfirmed until the newly started node
    /// reports it again.
    pub(super) fn await_confirmation(&mut self) {
        self.unconfirmed_members = self.members.keys().cloned().collect();
        for (name, agent, address) in self.services.keys().cloned() {
            self.unconfirmed_services.entry((name, address)).or_default().insert(agent);
        }
    }

    /// Marks the member or service in `event` as confirmed: the node knows it and will report its changes.
    ///
    /// Returns departure events for the unconfirmed ones that it replaces, which must be reported before it: the same
    /// member at an earlier address, and a previous holder of its name or address. If one of those is still present,
    /// the node reports that in the same batch, which cancels the departure.
    pub(super) fn confirm(&mut self, event: &Event) -> Vec<Event> {
        match event {
            Event::Member { change, member } => {
                let own = listing(member);
                let is_replaced = |(id, name, addr): &&Listing| {
                    *id == member.id || is_arrival(*change) && (*name == member.name || *addr == member.addr)
                };
                let replaced: Vec<Listing> = self.unconfirmed_members.iter().filter(is_replaced).cloned().collect();
                for listing in &replaced {
                    self.unconfirmed_members.remove(listing);
                }
                // The departure of the stored listing itself is passed on too, so that its batch cannot omit it.
                let departed = replaced.iter().filter(|listing| **listing != own || !is_arrival(*change));
                departed.filter_map(|listing| self.member_departure(listing, MemberChange::Failed)).collect()
            }
            Event::Service { change, service } => {
                let endpoint = (service.name.clone(), service.address.clone());
                let Some(agents) = self.unconfirmed_services.get_mut(&endpoint) else { return Vec::new() };
                agents.remove(&service.agent);
                let replaced = if *change == ServiceChange::Back { std::mem::take(agents) } else { BTreeSet::new() };
                replaced.into_iter().filter_map(|agent| self.service_departure(endpoint.clone(), agent)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns departure events for all stored members and services that the node has not reported again since it
    /// started. `known` is the node's member list.
    pub(super) fn take_unconfirmed(&mut self, known: &[Member]) -> Vec<Event> {
        let states: BTreeMap<u64, &str> = known.iter().map(|member| (member.id, member.state.as_str())).collect();
        let mut departures = Vec::new();
        for listing in std::mem::take(&mut self.unconfirmed_members) {
            match states.get(&listing.0).copied() {
                // The node is about to report the member, possibly at another address.
                Some("alive" | "suspect" | "leaving") => drop(self.unconfirmed_members.insert(listing)),
                Some("left") => departures.extend(self.member_departure(&listing, MemberChange::Left)),
                _ => departures.extend(self.member_departure(&listing, MemberChange::Failed)),
            }
        }
        for (endpoint, agents) in std::mem::take(&mut self.unconfirmed_services) {
            departures.extend(agents.into_iter().filter_map(|agent| self.service_departure(endpoint.clone(), agent)));
        }
        departures
    }

    fn member_departure(&self, listing: &Listing, change: MemberChange) -> Option<Event> {
        Some(Event::Member { change, member: self.members.get(listing)?.clone() })
    }

    fn service_departure(&self, (name, address): (String, String), agent: String) -> Option<Event> {
        let reported = self.services.get(&(name, agent, address))?.clone();
        let reason = "it has not been healthy since this agent started".into();
        let service = Service { state: ServiceState::Lost, reason, ..reported };
        Some(Event::Service { change: ServiceChange::Failed, service })
    }

    /// Adds the members or services that `call` reports as present. Must be called before the handlers for `call` run.
    pub(super) fn add_arrivals(&mut self, call: &HandlerCall) {
        match call {
            HandlerCall::Members { change: MemberChange::Joined | MemberChange::Updated, members } => {
                self.members.extend(members.iter().map(|member| (listing(member), member.clone())));
            }
            HandlerCall::Services { change: ServiceChange::Back, services } => {
                self.services.extend(services.iter().map(|service| (instance(service), service.clone())));
            }
            _ => return,
        }
        self.is_unsaved = true;
    }

    /// Removes the members or services that `call` reported as gone, unless they have returned. Must be called after
    /// the handlers for `call` have run.
    pub(super) fn remove_departures(&mut self, call: &HandlerCall, latest: &Coalescer) {
        match call {
            HandlerCall::Members { change, members } if !is_arrival(*change) => {
                for key in members.iter().map(listing).filter(|key| !latest.members.is_present(key)) {
                    self.is_unsaved |= self.members.remove(&key).is_some();
                }
            }
            HandlerCall::Services { change: ServiceChange::Failed, services } => {
                for key in services.iter().map(instance).filter(|key| !latest.services.is_healthy(key)) {
                    self.is_unsaved |= self.services.remove(&key).is_some();
                }
            }
            _ => {}
        }
    }

    /// Writes the file if the set has changed and one of `handlers` needs it.
    pub(super) fn save(&mut self, handlers: &[Arc<Handler>]) {
        let is_needed = || handlers.iter().any(|handler| DEPARTURES.iter().any(|kind| handler.on.wants_kind(kind)));
        let Some(file) = self.file.as_ref().filter(|_| self.is_unsaved && is_needed()) else { return };
        self.is_unsaved = false;
        let (members, services) = (self.members.values().cloned().collect(), self.services.values().cloned().collect());
        if let Err(error) = file.write(&Content { members, services }) {
            log::warn!("handlers may miss failures that happen while this agent is stopped: {error}");
        }
    }

    /// Deletes the file and stops saving it.
    pub(super) fn delete(&mut self) {
        if let Some(file) = self.file.take() {
            let _ = std::fs::remove_file(file.path());
        }
    }
}
