//! Derives this agent's list of all services from the per-agent service maps and from gossip, and emits an event for
//! each change.

use super::list_keys::services_to_restore;
use super::member_events::MemberEvents;
use super::service_map::ServiceMap;
use crate::node::broadcast_message::ProcessRun;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Level, Output};
use quorate_membership::{Member, State};
use quorate_protocol::events::{Event, ServiceChange};
use quorate_protocol::fields;
use quorate_protocol::limits::printable;
use quorate_protocol::services::{Service, ServiceState, is_loopback, own_port};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Identifies a service instance: its name, its node, and its address as configured on that node.
type ServiceKey = (String, u64, String);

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
        let Some(ip) = host.members.member(host.me.get()).map(|me| published_ip(host, &me)) else { return false };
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
        maps: &BTreeMap<u64, ServiceMap>,
        members: &MemberEvents,
    ) -> bool {
        let (mut current, mut at_loopback, mut stopped) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        let has_remote_peer = host.peers.up().any(|peer| !peer.addr.ip().to_canonical().is_loopback());
        let names = names_in_use(host);
        for (node, map) in maps {
            let Some(member) = host.members.member(*node).filter(|member| member.state != State::Left) else {
                continue;
            };
            let (agent, ip) = (cx.name_of(host, *node), published_ip(host, &member));
            // Skip the services of an agent process that has since restarted. Also skip those of a node (data
            // directory) that another node has replaced. Waiting for gossip would take too long. Gossip cannot probe a
            // node whose address the successor has taken, and is slow to declare that node failed.
            if has_restarted_since(host, cx, *node, map.run) || is_superseded(host, cx, &names, *node, &agent) {
                continue;
            }
            let has_remote_readers = !ip.is_loopback() || (*node == host.me.get() && has_remote_peer);
            for offer in map.offers() {
                let Some(state) = offer.state else {
                    // A service entry (`offer`) without a health state means that the service was withdrawn. The
                    // `reason` field is set only if the service was withdrawn because its agent stopped.
                    stopped.extend((!offer.reason.is_empty()).then(|| offer.name.clone()));
                    continue;
                };
                let own = own_port(&offer.address).map(|port| SocketAddr::new(ip, port).to_string());
                let (name, address) = (offer.name.clone(), own.unwrap_or_else(|| offer.address.clone()));
                let (agent, reason, tags) = (agent.clone(), offer.reason.clone(), offer.tags.clone());
                let mut service = fields::Service {
                    name,
                    address,
                    agent,
                    state,
                    since: offer.since,
                    reason,
                    tags,
                    ..Default::default()
                }
                .build();
                if !member.state.is_present() {
                    let reason = format!("agent {} has failed", service.agent);
                    (service.state, service.since, service.reason) = (ServiceState::Lost, member.since_wall_us, reason);
                }
                let key = (offer.name.clone(), *node, offer.address.clone());
                if has_remote_readers && is_loopback(&service.address) {
                    at_loopback.insert(key.clone());
                }
                current.insert(key, service);
            }
        }
        if stopped != self.stopped {
            cx.emit(Output::StoppedServices(stopped.iter().cloned().collect()));
            self.stopped = stopped;
        }
        self.warn_of_loopback(cx, at_loopback, &current);
        // The services of an agent whose join has not been reported yet are listed, but their events wait.
        let withheld: BTreeSet<u64> =
            maps.keys().copied().filter(|node| !members.is_introduced(host, cx, *node)).collect();
        let mut services = Vec::with_capacity(current.len());
        current.retain(|(_, node, _), service| {
            if withheld.contains(node) {
                services.push(service.clone());
            }
            !withheld.contains(node)
        });
        self.report(host, cx, maps, &current);
        services.extend(current.into_values());
        services.sort_by(|a, b| (&a.name, &a.agent, &a.address).cmp(&(&b.name, &b.agent, &b.address)));
        let has_changed = self.services() != Some(&services[..]);
        if has_changed {
            cx.emit(Output::Services(Arc::clone(self.services.insert(services.into()))));
        }
        has_changed
    }

    /// Emits events for failed services, and then for recovered ones. A service that moves is reported as failed at its
    /// old address. A healthy service with new tags is reported as back, an event that all released clients can decode.
    fn report(
        &mut self,
        host: &Host,
        cx: &mut Context,
        maps: &BTreeMap<u64, ServiceMap>,
        current: &BTreeMap<ServiceKey, Service>,
    ) {
        let (mut failed, mut back) = (Vec::new(), Vec::new());
        self.reported.retain(|key, before| {
            let is_same =
                |now: &Service| now.agent == before.agent && (now.address == before.address || !is_healthy(now));
            let remains = current.get(key).is_some_and(is_same);
            if !remains && is_healthy(before) {
                let reason = if current.contains_key(key) {
                    "it has another address".into()
                } else {
                    removal_reason(host, cx, maps, key)
                };
                failed.push(fields::Service { reason, ..before.clone().into() }.build());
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
        for (change, services) in [(ServiceChange::Failed, failed), (ServiceChange::Back, back)] {
            services.into_iter().for_each(|service| cx.emit_event(Event::Service { change, service }));
        }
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

/// Returns the IP address to publish for a member's services. A peer on the same machine may be connected over
/// loopback, but other machines cannot use a loopback address.
pub(super) fn published_ip(host: &Host, member: &Member) -> IpAddr {
    let (connected, advertised) = (host.member_addr(member).ip().to_canonical(), member.addr.ip().to_canonical());
    let fallback = host.local_address.filter(|_| member.node == host.me.get());
    let public = if advertised.is_unspecified() || advertised.is_loopback() { fallback } else { Some(advertised) };
    public.filter(|public| connected.is_loopback() && !public.is_loopback()).unwrap_or(connected)
}

/// Returns the reason why a service is no longer listed.
fn removal_reason(
    host: &Host,
    cx: &Context,
    maps: &BTreeMap<u64, ServiceMap>,
    (name, node, address): &ServiceKey,
) -> String {
    let is_present = host.members.member(*node).is_some_and(|member| member.state.is_present());
    let map = maps.get(node).filter(|map| !has_restarted_since(host, cx, *node, map.run));
    match (is_present, map.map(|map| map.get(name, address))) {
        (true, Some(Some(offer))) if offer.state.is_none() && !offer.reason.is_empty() => offer.reason.clone(),
        (true, Some(_)) => "it is not offered any more".into(),
        (true, None) => format!("agent {} has started again", cx.name_of(host, *node)),
        (false, _) => format!("agent {} has left", cx.name_of(host, *node)),
    }
}

/// Returns the name and id of each running agent: the connected ones in a mesh, and otherwise those that gossip lists.
pub(super) fn names_in_use(host: &Host) -> BTreeSet<(String, u64)> {
    if !host.members.is_sparse() {
        return host.peers.up().map(|peer| (peer.name.clone(), peer.node)).collect();
    }
    host.members.members().filter(|it| it.state == State::Alive).map(|it| (it.name.into(), it.node)).collect()
}

/// Returns whether another node (data directory) has taken over the member name of `node`. An agent outside the Raft
/// group has no member registry, or one from its time in the group, so it checks the `names` in use instead.
pub(super) fn is_superseded(host: &Host, cx: &Context, names: &BTreeSet<(String, u64)>, node: u64, name: &str) -> bool {
    let users = || names.range((name.to_owned(), 0)..=(name.to_owned(), u64::MAX));
    let is_name_taken = || users().all(|(_, user)| *user != node) && users().next().is_some();
    match cx.state.registry.holder(name).filter(|_| cx.in_raft(host)) {
        _ if name == host.options.name && node != host.me.get() => true,
        Some(holder) => holder.node != node,
        None => node != host.me.get() && is_name_taken(),
    }
}

/// Returns whether `node` has restarted since the process that `run` identifies. `run` is that process's boot epoch
/// (start count) and random boot id.
pub(super) fn has_restarted_since(host: &Host, cx: &Context, node: u64, run: ProcessRun) -> bool {
    // Exclude this agent itself. Any entry for this agent in `cx.boots` describes an earlier start, not the running
    // process.
    let by_connection = cx.boots.of(node).is_some_and(|known| run.0 < known.0 || (run.0 == known.0 && run != known));
    // Most members of a large cluster never connect to this agent.
    let by_gossip = host.members.is_sparse() && host.members.member(node).is_some_and(|it| run.0 < it.epoch);
    node != host.me.get() && (by_connection || by_gossip && !quorate_raft::mutant!(RestartSeenOnlyByConnection))
}
