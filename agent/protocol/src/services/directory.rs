//! The members of a cluster with their instances, as one agent knows them.
//!
//! A version shares all unchanged parts with its predecessor. A follower gets only the differences.

use super::check::{CheckState, CheckStatus};
use super::instance::{Service, ServiceDetails, ServiceState};
use super::registration::{
    Description, Registration, WHOLE_AGENT, is_agent_host, join_address, representative, split_address,
};
use crate::listing::{Completeness, Listing};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// One version of the directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// The state of the agent that has the directory.
    pub status: DirectoryStatus,
    /// The members that have not left, by node id.
    pub agents: BTreeMap<u64, Arc<AgentEntry>>,
}

/// The state of the agent that has the directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryStatus {
    /// The agent's node id.
    pub node: u64,
    /// Whether the agent's lists can be relied on. `None` until it has reported that.
    pub completeness: Option<Completeness>,
    /// Whether the agent has received all that its peers knew at its start. No timeout makes this true.
    pub is_synchronized: bool,
    /// The node id of the leader, if it knows one.
    pub leader: Option<u64>,
    /// Without a leader: the time of the last contact with one, in microseconds since the Unix epoch.
    pub leader_lost_at: Option<i64>,
    /// Unused, but clients of 0.1.5 cannot decode a status without it.
    pub accepts_details: bool,
    /// The number of the last change of the agent's own instances that the directory has.
    pub sequence: u64,
    /// The `sequence` up to which events were emitted. It stays in the agent's process.
    #[serde(skip)]
    pub reported_sequence: u64,
}

/// A member with its instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentEntry {
    /// The agent.
    pub member: Arc<DirectoryMember>,
    /// Sorted by id, and without tombstones.
    pub registrations: Vec<Arc<Registration>>,
}

/// An agent in the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryMember {
    /// Its node id.
    pub node: u64,
    /// Its name.
    pub name: String,
    /// The IP address at which its services are published, with the agent's port.
    pub addr: SocketAddr,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
    /// The number of the agent's starts.
    pub epoch: u64,
    /// When it was declared failed, in microseconds since the Unix epoch.
    pub failed_at: Option<i64>,
    /// Whether a leader was heard after the member had stopped answering. Otherwise the observer may be the one that is cut off.
    pub is_failure_confirmed: bool,
}

/// One difference between two versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirectoryChange {
    /// The status has changed.
    Status(DirectoryStatus),
    /// An agent is new or has changed.
    Member(Box<DirectoryMember>),
    /// The agent with this node id is no longer listed, and neither are its instances.
    MemberGone(u64),
    /// A registration of the agent with this node id is new or has changed. A tombstone removes it.
    Registration(u64, Box<Registration>),
}

/// The old and the new version of an instance, of which at most one is absent.
pub type Difference<'a> = (Option<&'a Arc<Registration>>, Option<&'a Arc<Registration>>);

impl Directory {
    /// Returns a directory with only the instances that `selects` accepts, their agents, and those agents' warnings.
    #[must_use]
    pub fn select(&self, selects: &dyn Fn(u64, &Registration) -> bool) -> Self {
        let agents = self.agents.iter().filter_map(|(node, agent)| {
            let registrations: Vec<_> = agent.instances().filter(|it| selects(*node, it)).cloned().collect();
            registrations.first()?;
            let mut entry = AgentEntry { member: Arc::clone(&agent.member), registrations };
            if let Some(whole) = agent.get(WHOLE_AGENT).filter(|it| it.checks.iter().any(is_warning)) {
                entry.update(Arc::clone(whole));
            }
            Some((*node, Arc::new(entry)))
        });
        Self { status: self.status.clone(), agents: agents.collect() }
    }

    /// Returns a directory with only what [`listing`](Self::listing) needs for the service `name`, or for all.
    #[must_use]
    pub fn select_service(&self, name: Option<&str>) -> Self {
        let status = DirectoryStatus { completeness: self.status.completeness, ..DirectoryStatus::default() };
        Self { status, ..self.select(&|_, it| name.is_none_or(|name| it.description.name == name)) }
    }

    /// Returns all instances, sorted by name.
    #[must_use]
    pub fn listing(&self) -> Listing<Service> {
        let services = self.agents.values().flat_map(|agent| agent.instances().map(|it| agent.service(it)));
        let mut services: Vec<Service> = services.collect();
        services.sort_by(|a, b| (&a.name, &a.agent, &a.address).cmp(&(&b.name, &b.agent, &b.address)));
        Listing::new(services, self.status.completeness.unwrap_or(Completeness::Unknown))
    }

    /// Iterates over the changes that turn `old` into this version.
    pub fn changes_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = DirectoryChange> + Send + 'a {
        let status = (self.status != old.status).then(|| DirectoryChange::Status(self.status.clone()));
        let gone = old.agents.keys().copied().filter(|node| !self.agents.contains_key(node));
        let changed = self.agents.iter().flat_map(|(node, agent)| {
            let before = old.agents.get(node);
            let is_new = before.is_none_or(|before| before.member != agent.member);
            let member = is_new.then(|| DirectoryChange::Member(Box::new((*agent.member).clone())));
            let registrations = differences(before, Some(agent)).into_iter().filter_map(|(old, new)| {
                let registration =
                    new.map(|new| (**new).clone()).or_else(|| Some(Registration::tombstone(old?.id())))?;
                Some(DirectoryChange::Registration(*node, Box::new(registration)))
            });
            member.into_iter().chain(registrations)
        });
        status.into_iter().chain(gone.map(DirectoryChange::MemberGone)).chain(changed)
    }

    /// Applies a change.
    pub fn apply(&mut self, change: DirectoryChange) {
        match change {
            DirectoryChange::Status(status) => self.status = status,
            DirectoryChange::MemberGone(node) => drop(self.agents.remove(&node)),
            DirectoryChange::Member(member) => {
                let registrations = self.agents.get(&member.node).map(|agent| agent.registrations.clone());
                let entry = AgentEntry { member: member.into(), registrations: registrations.unwrap_or_default() };
                self.agents.insert(entry.member.node, Arc::new(entry));
            }
            DirectoryChange::Registration(node, registration) => {
                if let Some(agent) = self.agents.get_mut(&node) {
                    Arc::make_mut(agent).update(registration.into());
                }
            }
        }
    }
}

fn is_warning(check: &CheckStatus) -> bool {
    check.state == CheckState::Warning
}

/// Returns the registrations that differ between two versions of an agent.
#[must_use]
pub fn differences<'a>(old: Option<&'a Arc<AgentEntry>>, new: Option<&'a Arc<AgentEntry>>) -> Vec<Difference<'a>> {
    if old == new {
        return Vec::new();
    }
    let [mut old, new] = [old, new].map(|agent| agent.into_iter().flat_map(|it| &it.registrations).peekable());
    let mut found = Vec::new();
    for current in new {
        while let Some(removed) = old.next_if(|it| it.id() < current.id()) {
            found.push((Some(removed), None));
        }
        let before = old.next_if(|it| it.id() == current.id());
        if before != Some(current) {
            found.push((before, Some(current)));
        }
    }
    found.extend(old.map(|removed| (Some(removed), None)));
    found
}

impl AgentEntry {
    /// Iterates over the registrations, apart from that of the whole agent.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<Registration>> {
        self.registrations.iter().filter(|it| it.id() != WHOLE_AGENT)
    }

    /// Returns the registration of the instance `id`.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&Arc<Registration>> {
        self.registrations.binary_search_by(|it| it.id().cmp(id)).ok().map(|at| &self.registrations[at])
    }

    /// Adds, replaces or removes a registration.
    pub fn update(&mut self, registration: Arc<Registration>) {
        match (self.registrations.binary_search_by(|it| it.id().cmp(registration.id())), registration.state) {
            (Ok(at), Some(_)) => self.registrations[at] = registration,
            (Ok(at), None) => drop(self.registrations.remove(at)),
            (Err(at), Some(_)) => self.registrations.insert(at, registration),
            (Err(_), None) => {}
        }
    }

    /// Returns the instances as events show them, each with the address that it was defined with. Those without a port are
    /// omitted, and those with one name and address are merged.
    pub fn endpoints(&self) -> impl Iterator<Item = (&str, Service)> {
        let mut shared: BTreeMap<(&str, &str), Vec<&Registration>> = BTreeMap::new();
        for instance in self.instances().filter(|it| split_address(&it.description.address).1.is_some()) {
            shared.entry((&instance.description.name, &instance.description.address)).or_default().push(instance);
        }
        shared.into_values().filter_map(representative).map(|instance| {
            let description = &instance.description;
            (description.address.as_str(), Service { tags: description.flat_tags(), ..self.summary(instance) })
        })
    }

    fn service(&self, registration: &Registration) -> Service {
        let Description { id, labels, meta, is_basic, .. } = registration.description.clone();
        let of_agent = self.get(WHOLE_AGENT).into_iter().flat_map(|it| &it.checks);
        let inherited = of_agent.filter(|check| is_warning(check));
        let checks = Vec::from_iter(registration.checks.iter().chain(inherited).cloned());
        // Only the details can show a warning.
        let has_details = !is_basic || checks.iter().any(is_warning);
        let details = has_details.then(|| Box::new(ServiceDetails { id, labels, meta, checks }));
        Service { details, ..self.summary(registration) }
    }

    /// Returns an instance without its details.
    fn summary(&self, registration: &Registration) -> Service {
        let Registration { description, state, since, reason, .. } = registration;
        let (name, mut address, tags) =
            (description.name.clone(), description.address.clone(), description.tags.clone());
        let (host, port) = split_address(&address);
        if is_agent_host(host) {
            address = join_address(&self.member.addr.ip().to_string(), port);
        }
        let agent = self.member.name.clone();
        let (state, since, reason) = match self.member.failed_at {
            Some(failed_at) => (ServiceState::Lost, failed_at, format!("agent {agent} has failed")),
            None => (state.unwrap_or_default(), *since, reason.clone()),
        };
        Service { name, address, agent, state, since, reason, tags, details: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_show_the_healthiest_instance_of_an_address_with_the_labels_that_are_tags() {
        let instance = |id: &str, address: &str, state, labels: &[&str]| {
            let labels = labels.iter().map(ToString::to_string).collect();
            let description = Description {
                id: id.into(),
                name: "web".into(),
                address: address.into(),
                labels,
                ..Default::default()
            };
            Arc::new(Registration { description, state: Some(state), ..Registration::default() })
        };
        let registrations = vec![
            instance("a", ":80", ServiceState::Failing, &[]),
            instance("b", ":80", ServiceState::Healthy, &["v=2", "urlprefix-/x"]),
            instance("c", "host", ServiceState::Healthy, &[]),
        ];
        let member = DirectoryMember {
            node: 1,
            name: "n1".into(),
            addr: ([192, 0, 2, 1], 7373).into(),
            tags: BTreeMap::new(),
            epoch: 1,
            failed_at: None,
            is_failure_confirmed: false,
        };
        let agent = AgentEntry { member: Arc::new(member), registrations };
        let shown = Vec::from_iter(agent.endpoints().map(|(address, service)| (address, service.state, service.tags)));
        assert_eq!(shown, [(":80", ServiceState::Healthy, BTreeMap::from([("v".into(), "2".into())]))]);
    }
}
