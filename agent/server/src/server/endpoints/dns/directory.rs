//! The data behind the DNS zone: services, the addresses of agents, and the addresses of host names.
//!
//! If data is unavailable, the response is SERVFAIL and never NXDOMAIN, so that a resolver tries another agent.

use super::hosts::Hosts;
use crate::server::endpoints::coalesced::Coalesced;
use crate::server::rpc::context::Context;
use hickory_proto::op::ResponseCode;
use quorate_protocol::api::{Member, RequestKind, ResponseKind};
use quorate_protocol::services::outage::{Outage, OutageFilter};
use quorate_protocol::services::{Service, directory};
use quorate_protocol::wire::rpc::Response;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// How long the member list is cached for queries.
const MEMBERS_TTL: Duration = Duration::from_millis(250);
/// Timeout for fetching the member list from the node.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of queries that wait for the member list or for host lookups. Further ones are answered from the
/// caches alone.
const WAITING_MAX: usize = 1024;

/// The address of each member by name; `None` if it has no usable one.
type Nodes = BTreeMap<String, Option<IpAddr>>;

/// The instances that DNS shows.
struct Shown {
    filter: OutageFilter,
    /// The agent's directory, and the result of the filter for it.
    source: Arc<directory::Directory>,
    filtered: directory::Directory,
    /// The instances in `filtered`, once a query has needed them.
    services: Option<Arc<[Service]>>,
}

impl Shown {
    fn update(&mut self, current: Arc<directory::Directory>) {
        let now = Instant::now();
        // What has expired must not be retained again by an outage that `current` begins.
        if self.filter.deadline().is_some_and(|deadline| deadline <= now) {
            (self.filtered, self.services) = (self.filter.apply(&self.source, now), None);
        }
        if !Arc::ptr_eq(&self.source, &current) {
            (self.filtered, self.services) = (self.filter.apply(&current, now), None);
            self.source = current;
        }
    }
}

/// The data sources for DNS responses: services, member addresses and host lookups.
pub(super) struct Directory {
    context: Context,
    /// The domain that is served in addition to `quorate`.
    pub(super) domain: Option<String>,
    /// The label that may precede that domain.
    pub(super) datacenter: String,
    shown: Mutex<Shown>,
    nodes: Coalesced<Option<Arc<Nodes>>>,
    hosts: Hosts,
    waiting: Semaphore,
}

impl Directory {
    pub(super) fn new(context: Context, domain: Option<String>, datacenter: String) -> Self {
        let filter = OutageFilter::new(Outage::NoContact);
        Self {
            context,
            domain,
            datacenter,
            shown: Mutex::new(Shown { filter, source: Arc::default(), filtered: Default::default(), services: None }),
            nodes: Coalesced::default(),
            hosts: Hosts::default(),
            waiting: Semaphore::new(WAITING_MAX),
        }
    }

    /// Follows the agent's directory, so that the last state of a member is known when it is lost between two queries.
    pub(super) async fn follow(&self) {
        let mut directory = self.context.directory.clone();
        loop {
            drop(self.shown());
            if directory.changed().await.is_err() {
                return;
            }
        }
    }

    fn shown(&self) -> Option<MutexGuard<'_, Shown>> {
        let current = self.context.directory.borrow().clone()?;
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        shown.update(current);
        Some(shown)
    }

    /// Returns all services, sorted by their names in lower case.
    pub(super) fn services(&self) -> Result<Arc<[Service]>, ResponseCode> {
        let Shown { filtered, services, .. } = &mut *self.shown().ok_or(ResponseCode::ServFail)?;
        Ok(Arc::clone(services.get_or_insert_with(|| {
            let mut services = filtered.listing().items;
            services.iter_mut().for_each(|service| service.name.make_ascii_lowercase());
            services.sort_by(|a, b| a.name.cmp(&b.name));
            services.into()
        })))
    }

    /// Returns whether this agent has no peers and has not heard from a leader since startup. Such an agent cannot be
    /// sure that a name does not exist.
    pub(super) fn is_isolated(&self) -> bool {
        !self.context.published.borrow().current && self.context.peers.is_empty()
    }

    /// Returns the address of the agent `name`.
    pub(super) async fn node(&self, name: &str) -> Result<IpAddr, ResponseCode> {
        // Fail with SERVFAIL while there is no service list yet. A missing service list means that this agent has not
        // contacted its peers, so the member list is incomplete too.
        self.services()?;
        let nodes = match self.nodes.recent(MEMBERS_TTL) {
            Some(nodes) => nodes,
            None => {
                let _waiting = self.waiting.try_acquire().map_err(|_| ResponseCode::ServFail)?;
                self.nodes.fresh(self.list_nodes()).await
            }
        };
        let address = *nodes.ok_or(ResponseCode::ServFail)?.get(name).ok_or(ResponseCode::NXDomain)?;
        address.ok_or(ResponseCode::ServFail)
    }

    async fn list_nodes(&self) -> Option<Arc<Nodes>> {
        let response = self.context.request(RequestKind::Members, MEMBERS_TIMEOUT).await?;
        let Response::Answer(ResponseKind::Members(mut members)) = response else { return None };
        members.retain(|member| member.state != "left");
        // An agent that restarted with a new disk has the same name as its failed predecessor. Sort live members last,
        // so that their addresses overwrite the others in the map.
        members.sort_by_key(|member| (member.state == "alive", member.state == "suspect"));
        let address = |member: &Member| usable(member.addr.parse::<SocketAddr>().ok()?.ip());
        Some(Arc::new(members.iter().map(|member| (member.name.clone(), address(member))).collect()))
    }

    /// Returns the usable addresses of each of `hosts`; none for a host that could not be resolved in time.
    pub(super) async fn resolve(&self, hosts: &[&str]) -> Vec<Vec<IpAddr>> {
        // All lookups start before the first is awaited, so that their timeouts overlap.
        let lookups: Vec<_> = hosts.iter().map(|host| self.hosts.lookup(host)).collect();
        let waiting = self.waiting.try_acquire();
        let mut resolved = Vec::with_capacity(lookups.len());
        for mut lookup in lookups {
            if waiting.is_ok() {
                lookup.wait().await;
            }
            resolved.push(lookup.addresses().into_iter().filter_map(usable).collect());
        }
        resolved
    }
}

/// Returns `ip` in canonical form for a DNS record, or `None` for `0.0.0.0` and `::`, which would make a client connect
/// to its own machine.
pub(super) fn usable(ip: IpAddr) -> Option<IpAddr> {
    Some(ip.to_canonical()).filter(|ip| !ip.is_unspecified())
}
