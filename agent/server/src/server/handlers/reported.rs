//! The members and services that were reported to handlers as present, stored in `reported.json`.
//!
//! After a start, the node reports only the members and services that exist. Any member or service in the stored set
//! that the node does not report again must have disappeared while the agent was stopped.

use super::call::HandlerCall;
use super::coalesce::{Coalescer, Instance, instance};
use crate::config::Handler;
use crate::server::data_dir::checksummed_json::ChecksummedFile;
use quorate_protocol::api::Member;
use quorate_protocol::events::{Event, EventMember, MemberChange, ServiceChange};
use quorate_protocol::fields;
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
    members: BTreeMap<u64, EventMember>,
    services: BTreeMap<Instance, Service>,
    /// The stored members and services that the node has not reported again since it started.
    unconfirmed_members: BTreeSet<u64>,
    unconfirmed_services: BTreeSet<Instance>,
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
            members: members.into_iter().map(|member| (member.id, member)).collect(),
            services: services.into_iter().map(|service| (instance(&service), service)).collect(),
            ..Self::default()
        }
    }

    /// Marks all stored members and services as unconfirmed. Each stays unconfirmed until the newly started node
    /// reports it again.
    pub(super) fn await_confirmation(&mut self) {
        self.unconfirmed_members = self.members.keys().copied().collect();
        self.unconfirmed_services = self.services.keys().cloned().collect();
    }

    /// Marks the member or service in `event` as confirmed: the node knows it and will report its changes.
    pub(super) fn confirm(&mut self, event: &Event) {
        match event {
            Event::Member { member, .. } => drop(self.unconfirmed_members.remove(&member.id)),
            Event::Service { service, .. } => drop(self.unconfirmed_services.remove(&instance(service))),
            _ => {}
        }
    }

    /// Returns departure events for all stored members and services that the node has not reported again since it
    /// started. `known` is the node's member list.
    pub(super) fn take_unconfirmed(&mut self, known: &[Member]) -> Vec<Event> {
        let states: BTreeMap<u64, &str> = known.iter().map(|member| (member.id, member.state.as_str())).collect();
        let members = std::mem::take(&mut self.unconfirmed_members).into_iter().filter_map(|id| {
            let change = match states.get(&id).copied() {
                Some("alive" | "suspect" | "leaving") => return None,
                Some("left") => MemberChange::Left,
                _ => MemberChange::Failed,
            };
            Some(Event::Member { change, member: self.members.get(&id)?.clone() })
        });
        let services = std::mem::take(&mut self.unconfirmed_services).into_iter().filter_map(|key| {
            let reason = "it has not been healthy since this agent started".into();
            let service =
                fields::Service { state: ServiceState::Lost, reason, ..self.services.get(&key)?.clone().into() }
                    .build();
            Some(Event::Service { change: ServiceChange::Failed, service })
        });
        members.chain(services).collect()
    }

    /// Adds the members or services that `call` reports as present. Must be called before the handlers for `call` run.
    pub(super) fn add_arrivals(&mut self, call: &HandlerCall) {
        match call {
            HandlerCall::Members { change: MemberChange::Joined | MemberChange::Updated, members } => {
                self.members.extend(members.iter().map(|member| (member.id, member.clone())));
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
            HandlerCall::Members { members, .. } => {
                for member in members.iter().filter(|member| !latest.is_present(member.id)) {
                    self.is_unsaved |= self.members.remove(&member.id).is_some();
                }
            }
            HandlerCall::Services { change: ServiceChange::Failed, services } => {
                for key in services.iter().map(instance).filter(|key| !latest.is_healthy(key)) {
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
