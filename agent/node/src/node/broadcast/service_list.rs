//! Derives the list of services with a port from the directory, and emits an event for each change.

use super::list_keys::services_to_restore;
use super::map_sync::MapSync;
use super::member_events::MemberEvents;
use super::owners::published_ip;
use super::service_map::ServiceMap;
use crate::node::context::Context;
use crate::node::host::{Host, gossiped_id};
use crate::node::io::{Level, Output};
use quorate_protocol::events::{Event, ServiceChange};
use quorate_protocol::limits::printable;
use quorate_protocol::services::directory::Directory;
use quorate_protocol::services::registration::Description;
use quorate_protocol::services::{Service, ServiceState, is_loopback};
use quorate_raft::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Identifies a service instance: its name, its node, and its address as configured on that node.
type ServiceKey = (String, NodeId, String);

#[derive(Debug, Default)]
pub(super) struct ServiceList {
    /// The current list, or `None` until this agent has synchronized with its peers.
    services: Option<Arc<[Service]>>,
    /// The services for which an event has been emitted, in their latest known state.
    reported: BTreeMap<ServiceKey, Service>,
    /// The services with a loopback address for which a warning has been logged.
    warned: BTreeSet<ServiceKey>,
    /// The names of the services that a stopped agent has withdrawn.
    stopped: BTreeSet<String>,
    own_address: Option<IpAddr>,
}

impl ServiceList {
    pub(super) fn services(&self) -> Option<&[Service]> {
        self.services.as_deref()
    }

    /// Updates the IP address at which this agent's services are published. If it has changed, emits it and returns
    /// `true`.
    pub(super) fn update_own_address(&mut self, host: &Host, cx: &mut Context) -> bool {
        let Some(ip) = host.members.member(host.me).map(|me| published_ip(host, &me)) else { return false };
        let has_changed = self.own_address.replace(ip) != Some(ip);
        if has_changed {
            cx.emit(Output::ServiceAddress(ip));
        }
        has_changed
    }

    /// Rebuilds the list and emits its changes. Returns whether it has changed.
    pub(super) fn update(
        &mut self,
        host: &Host,
        cx: &mut Context,
        directory: &Directory,
        maps: &MapSync,
        members: &MemberEvents,
    ) -> bool {
        let (mut current, mut at_loopback, mut stopped) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        let has_remote_peer = host.peers.up().any(|peer| !peer.addr.ip().to_canonical().is_loopback());
        let (mut withheld, mut withdrawn) = (BTreeSet::new(), BTreeMap::new());
        let agents = directory.agents.iter().map(|(node, agent)| (gossiped_id(*node), agent));
        for (node, agent) in agents.filter(|(node, _)| maps.has_announced(*node)) {
            for tombstone in maps.current(host, cx, node).into_iter().flat_map(ServiceMap::withdrawn_by_stop) {
                let Description { name, address, .. } = &tombstone.description;
                stopped.insert(name.clone());
                withdrawn.insert((name.clone(), node, address.clone()), tombstone.reason.as_str());
            }
            let has_remote_readers = !agent.member.addr.ip().is_loopback() || (node == host.me && has_remote_peer);
            for (address, service) in agent.endpoints() {
                let key = (service.name.clone(), node, address.to_owned());
                if has_remote_readers && is_loopback(&service.address) {
                    at_loopback.insert(key.clone());
                }
                current.insert(key, service);
            }
            // The services of an agent whose join has not been reported yet are listed, but their events wait.
            withheld.extend((!members.is_introduced(host, cx, node)).then_some(node));
        }
        if stopped != self.stopped {
            cx.emit(Output::StoppedServices(stopped.iter().cloned().collect()));
            self.stopped = stopped;
        }
        self.warn_of_loopback(cx, at_loopback, &current);
        let mut services = Vec::with_capacity(current.len());
        current.retain(|(_, node, _), service| {
            if withheld.contains(node) {
                services.push(service.clone());
            }
            !withheld.contains(node)
        });
        let events = self.changes(&current, |key| removal_reason(host, cx, maps, key.1, withdrawn.get(key).copied()));
        events.into_iter().for_each(|event| cx.emit_event(event));
        services.extend(current.into_values());
        services.sort_by(|a, b| (&a.name, &a.agent, &a.address).cmp(&(&b.name, &b.agent, &b.address)));
        let has_changed = self.services() != Some(&services[..]);
        if has_changed {
            cx.emit(Output::Services(Arc::clone(self.services.insert(services.into()))));
        }
        has_changed
    }

    /// Returns events for failed services, and then for recovered ones. A service that moves is reported as failed at its
    /// old address. A healthy service with new tags is reported as back.
    fn changes(
        &mut self,
        current: &BTreeMap<ServiceKey, Service>,
        why_removed: impl Fn(&ServiceKey) -> String,
    ) -> Vec<Event> {
        let (mut failed, mut back) = (Vec::new(), Vec::new());
        self.reported.retain(|key, before| {
            let is_same =
                |now: &Service| now.agent == before.agent && (now.address == before.address || !is_healthy(now));
            let remains = current.get(key).is_some_and(is_same);
            if !remains && is_healthy(before) {
                let reason = if current.contains_key(key) { "it has another address".into() } else { why_removed(key) };
                failed.push(Service { reason, ..before.clone() });
            }
            remains
        });
        for (key, service) in current {
            let was_healthy = self.reported.get(key).map(is_healthy);
            if service.state == ServiceState::Starting && was_healthy != Some(true) {
                continue;
            }
            let mut service = service.clone();
            // Report an unhealthy service at the address that event handlers were given earlier. The current address
            // may differ, because it may be derived from a different source once the service's agent has failed.
            if let Some(before) = self.reported.get(key).filter(|_| !is_healthy(&service)) {
                service.address.clone_from(&before.address);
            }
            let has_new_tags = self.reported.get(key).is_some_and(|before| before.tags != service.tags);
            if was_healthy != Some(is_healthy(&service)) || is_healthy(&service) && has_new_tags {
                if is_healthy(&service) { &mut back } else { &mut failed }.push(service.clone());
            }
            self.reported.insert(key.clone(), service);
        }
        let healthy = self.reported.values().filter(|service| is_healthy(service));
        back.extend(services_to_restore(&failed, &back, healthy));
        let failed = failed.into_iter().map(|service| Event::Service { change: ServiceChange::Failed, service });
        failed.chain(back.into_iter().map(|service| Event::Service { change: ServiceChange::Back, service })).collect()
    }

    fn warn_of_loopback(
        &mut self,
        cx: &mut Context,
        at_loopback: BTreeSet<ServiceKey>,
        current: &BTreeMap<ServiceKey, Service>,
    ) {
        let mut new = at_loopback.difference(&self.warned).filter_map(|key| current.get(key));
        if let Some(Service { name, address, agent, .. }) = new.next() {
            let more = match new.count() {
                0 => String::new(),
                count => format!(" (and so are {count} more)"),
            };
            let address = printable(address);
            let what = format!(
                "service {name} of agent {agent} is published at {address}{more}, which other machines cannot reach"
            );
            cx.note(Level::Warn, format!("{what}; give its address as :PORT"));
        }
        self.warned = at_loopback;
    }
}

fn is_healthy(service: &Service) -> bool {
    service.state == ServiceState::Healthy
}

/// Returns the reason why a service of `node` is no longer listed. `stated` is the one that its agent has given.
fn removal_reason(host: &Host, cx: &Context, maps: &MapSync, node: NodeId, stated: Option<&str>) -> String {
    let is_present = host.members.member(node).is_some_and(|member| member.state.is_present());
    match stated {
        _ if !is_present => format!("agent {} has left", cx.name_of(host, node)),
        Some(reason) => reason.into(),
        None if maps.current(host, cx, node).is_none() => format!("agent {} has started again", cx.name_of(host, node)),
        None => "it is not offered any more".into(),
    }
}
