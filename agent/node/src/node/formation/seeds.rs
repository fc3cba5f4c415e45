//! Tracks the join addresses (seeds): what each host name resolves to, which node responded at each address, and when
//! to retry.
//!
//! This module does no dialing or DNS resolution itself, and knows nothing about clusters.

mod unanswered;

pub(crate) use unanswered::PresentAgents;

use crate::node::denied::Denied;
use quorate_primitives::Backoff;
use quorate_raft::{Mono, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// The initial and maximum backoff between connection attempts to one join address. When many agents start at once,
/// they can overload the agent that they all join. That overload lasts only a few hundred milliseconds, so the initial
/// backoff is short.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// Minimum interval between two log lines with the same failure reason.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// A rejection that anyone could have sent counts until the address has been silent for this long.
const STRANGER_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of concurrent dials. A name may resolve to hundreds of agents, and reaching one is enough to discover
/// the rest.
const CONCURRENT_DIALS_MAX: usize = 16;

/// The retry schedule of a host name or address, and its last logged failure.
#[derive(Debug)]
struct RetryState {
    next: Mono,
    backoff: Backoff,
    is_in_flight: bool,
    /// The reason for the last failure, and the time at which it was logged.
    last_failure: Option<(String, Mono)>,
}

impl RetryState {
    fn from(now: Mono) -> Self {
        Self { next: now, backoff: RETRY, is_in_flight: false, last_failure: None }
    }

    fn is_due(&self, now: Mono) -> bool {
        !self.is_in_flight && self.next <= now
    }

    fn begin(&mut self, now: Mono) {
        self.is_in_flight = true;
        self.next = now.after(self.backoff.pause());
    }

    fn ended(&mut self) {
        self.is_in_flight = false;
        self.backoff.advance();
    }

    /// Records a failure reason, and returns whether it should be logged.
    fn should_log(&mut self, now: Mono, why: &str) -> bool {
        let is_recently_logged = |(logged, at): &(String, Mono)| logged == why && now.since(*at) < LOG_REPEAT_INTERVAL;
        if self.last_failure.as_ref().is_some_and(is_recently_logged) {
            return false;
        }
        self.last_failure = Some((why.to_owned(), now));
        true
    }

    fn why(&self) -> Option<&str> {
        self.last_failure.as_ref().map(|(why, _)| &**why)
    }
}

/// A join address that was configured as a host name, `HOST:PORT`.
#[derive(Debug)]
struct SeedName {
    retry: RetryState,
    /// The addresses from the last successful lookup. They are retained while the name server is unavailable.
    addrs: Vec<SocketAddr>,
    /// The targets of its SRV records that did not resolve in that lookup, each with the reason.
    missing_targets: Vec<String>,
}

/// The state of one socket address to dial.
#[derive(Debug)]
struct SeedAddress {
    retry: RetryState,
    /// Whether the address itself appears in the configuration. `false` if it was resolved from a host name, or
    /// remembered from before a restart.
    is_configured: bool,
    /// The node that last responded at this address.
    node: Option<NodeId>,
    /// The time and reason of the rejection, if the peer at this address rejected this agent.
    refusal: Option<(Mono, String)>,
    /// Whether the agent at this address was rejected as too old. It may belong to a cluster.
    has_old_agent: bool,
    /// Whether the last attempt has found a machine that waits for its first certificate.
    is_waiting: bool,
    /// The id and name of the node that was last seen at this address before this agent restarted.
    last_seen: Option<(NodeId, String)>,
}

/// The set of join addresses, with their resolution and retry state.
#[derive(Debug)]
pub(crate) struct Seeds {
    names: BTreeMap<String, SeedName>,
    addresses: BTreeMap<SocketAddr, SeedAddress>,
}

impl Seeds {
    /// Creates the set from the configured join addresses and from the last known address, node id and name of each
    /// peer.
    pub(crate) fn new(
        configured: &[String],
        known: impl Iterator<Item = (SocketAddr, NodeId, String)>,
        now: Mono,
    ) -> Self {
        let mut seeds = Self { names: BTreeMap::new(), addresses: BTreeMap::new() };
        for (addr, node, name) in known {
            seeds.addresses.insert(addr, SeedAddress { last_seen: Some((node, name)), ..SeedAddress::new(now) });
        }
        for seed in configured {
            match seed.parse::<SocketAddr>() {
                Ok(addr) => {
                    seeds.addresses.insert(addr, SeedAddress { is_configured: true, ..SeedAddress::new(now) });
                }
                Err(_) => {
                    seeds.names.insert(
                        seed.clone(),
                        SeedName { retry: RetryState::from(now), addrs: Vec::new(), missing_targets: Vec::new() },
                    );
                }
            }
        }
        seeds
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.addresses.is_empty()
    }

    /// Returns the configured and remembered join addresses, without the addresses that names resolve to.
    pub(crate) fn list(&self) -> impl Iterator<Item = String> {
        let own = self.addresses.iter().filter(|(_, entry)| entry.is_configured || entry.last_seen.is_some());
        self.names.keys().cloned().chain(own.map(|(addr, _)| addr.to_string()))
    }

    /// Returns whether all join addresses refer to this machine.
    pub(crate) fn are_local(&self) -> bool {
        self.names.keys().all(|name| name.starts_with("localhost:"))
            && self.addresses.keys().all(|addr| addr.ip().to_canonical().is_loopback())
    }

    /// Returns the names to resolve and the addresses to dial now. Names are always retried, because their addresses
    /// may change. An address is retried unless it leads to a connected node.
    ///
    /// Pass this agent's node id as `own` to occasionally retry addresses that led back to this agent: a load balancer
    /// may route the next connection to another agent.
    pub(crate) fn due(&mut self, now: Mono, own: Option<NodeId>, is_connected: impl Fn(NodeId) -> bool) -> Vec<String> {
        let mut due = Vec::new();
        for (name, state) in self.names.iter_mut().filter(|(_, name)| name.retry.is_due(now)) {
            state.retry.begin(now);
            due.push(name.clone());
        }
        let in_flight = self.addresses.values().filter(|entry| entry.retry.is_in_flight).count();
        let is_wanted = |entry: &SeedAddress| entry.retry.is_due(now) && !entry.node.is_some_and(&is_connected);
        let mut addresses: Vec<_> = self.addresses.iter_mut().filter(|(_, entry)| is_wanted(entry)).collect();
        addresses.sort_by_key(|(_, entry)| entry.retry.next);
        for (addr, entry) in addresses.into_iter().take(CONCURRENT_DIALS_MAX.saturating_sub(in_flight)) {
            if own.is_some() && entry.node == own {
                entry.retry.backoff = Backoff::new(RETRY.max(), RETRY.max());
            }
            entry.retry.begin(now);
            due.push(addr.to_string());
        }
        due
    }

    /// Returns whether any host name is still waiting for its first resolver response.
    pub(crate) fn has_pending_lookup(&self) -> bool {
        self.names.values().any(|name| name.addrs.is_empty() && name.retry.last_failure.is_none())
    }

    /// Handles the result of resolving `name`. Returns a warning to log, if any.
    pub(crate) fn resolved(&mut self, now: Mono, name: &str, addrs: Result<Vec<SocketAddr>, String>) -> Option<String> {
        let state = self.names.get_mut(name)?;
        state.retry.ended();
        let addrs = match addrs {
            Ok(addrs) if !addrs.is_empty() => addrs,
            Ok(_) => return self.unresolved(now, name, "the name has no address; check it"),
            Err(why) => return self.unresolved(now, name, &why),
        };
        state.retry.last_failure = None;
        state.missing_targets.clear();
        if state.addrs != addrs {
            state.retry.backoff = RETRY;
            state.addrs = addrs;
        }
        for addr in state.addrs.clone() {
            self.addresses.entry(addr).or_insert_with(|| SeedAddress::new(now));
        }
        let named: BTreeSet<SocketAddr> = self.names.values().flat_map(|name| name.addrs.iter().copied()).collect();
        self.addresses.retain(|addr, entry| entry.is_configured || entry.last_seen.is_some() || named.contains(addr));
        None
    }

    /// Records that the last lookup of `name` has skipped some targets, behind which agents may run.
    pub(crate) fn set_missing_targets(&mut self, name: &str, missing: Vec<String>) {
        if let Some(state) = self.names.get_mut(name) {
            state.missing_targets = missing;
        }
    }

    fn unresolved(&mut self, now: Mono, name: &str, why: &str) -> Option<String> {
        let state = self.names.get_mut(name)?;
        state.retry.should_log(now, why).then(|| format!("join address {name}: {why}; trying again"))
    }

    /// Records a failed attempt to join at `seed`: either no agent responded, or the agent there rejected this one.
    /// Returns a warning to log, if any.
    pub(crate) fn failed(&mut self, now: Mono, seed: &str, why: &str, refusal: Option<String>) -> Option<String> {
        let addr = seed.parse().ok()?;
        let label = self.label(addr);
        let entry = self.addresses.get_mut(&addr)?;
        entry.retry.ended();
        entry.is_waiting = false;
        // A timeout does not clear an earlier rejection. Only a successful response does.
        entry.has_old_agent |= refusal.is_none() && Denied::word_of(why) == Some("level");
        entry.refusal = refusal.map(|why| (now, why)).or(entry.refusal.take());
        entry.retry.should_log(now, why).then(|| format!("join address {label}: {why}; trying again"))
    }

    /// Records that `node` responded at `seed`, and resets the address's backoff.
    pub(crate) fn answered(&mut self, seed: &str, node: NodeId) {
        if let Some(entry) = seed.parse().ok().and_then(|addr| self.addresses.get_mut(&addr)) {
            entry.node = Some(node);
            entry.refusal = None;
            entry.has_old_agent = false;
            entry.is_waiting = false;
            entry.retry = RetryState { next: entry.retry.next, ..RetryState::from(Mono(0)) };
        }
    }

    /// Returns whether any address was configured, as opposed to remembered from an earlier run.
    pub(crate) fn has_join_addresses(&self) -> bool {
        !self.names.is_empty() || self.addresses.values().any(|entry| entry.is_configured)
    }

    /// Records that the machine at `seed` waits for its first certificate.
    pub(crate) fn waits(&mut self, seed: &str) {
        if let Some(entry) = seed.parse().ok().and_then(|addr| self.addresses.get_mut(&addr)) {
            entry.retry.ended();
            (entry.is_waiting, entry.refusal) = (true, None);
        }
    }

    /// Forgets the rejection at `seed`, if the attempts since then have been unanswered for long enough.
    pub(crate) fn forget_stranger(&mut self, now: Mono, seed: &str) {
        if let Some(entry) = seed.parse().ok().and_then(|addr| self.addresses.get_mut(&addr)) {
            entry.refusal.take_if(|(at, _)| now.since(*at) >= STRANGER_TIMEOUT);
        }
    }

    /// Resets all backoffs, because the join addresses are the only way to rediscover the cluster.
    pub(crate) fn reset_backoff(&mut self) {
        let names = self.names.values_mut().map(|name| &mut name.retry);
        names.chain(self.addresses.values_mut().map(|entry| &mut entry.retry)).for_each(|retry| retry.backoff = RETRY);
    }

    /// Returns the most recent reason that an agent at a join address gave for rejecting this agent.
    pub(crate) fn refusal(&self) -> Option<&str> {
        let newest = self.addresses.values().filter_map(|entry| entry.refusal.as_ref()).max_by_key(|(at, _)| *at);
        newest.map(|(_, why)| &**why)
    }

    /// Returns whether the last agent that responded at some join address was rejected as too old.
    pub(crate) fn has_old_agent(&self) -> bool {
        self.addresses.values().any(|entry| entry.has_old_agent)
    }

    /// Clears all rejections, which are obsolete once this agent is admitted.
    pub(crate) fn forget_refusals(&mut self) {
        self.addresses.values_mut().for_each(|entry| entry.refusal = None);
    }

    /// Describes each join address at which no other agent has responded, with the reason.
    pub(crate) fn reasons(&self, me: NodeId) -> Vec<String> {
        let names = self.names.iter().filter_map(|(name, state)| Some(format!("{name}: {}", state.retry.why()?)));
        let addresses = self.addresses.iter().filter_map(|(addr, entry)| {
            let why = match entry.retry.why() {
                Some(why) => why,
                None if !entry.is_configured => return None,
                None if entry.node == Some(me) => "it is the address of this agent",
                None => "no answer yet",
            };
            Some(format!("{}: {why}", self.label(*addr)))
        });
        names.chain(self.self_only_names(me)).chain(addresses).collect()
    }

    /// Returns a message for each host name that resolves only to this agent.
    pub(crate) fn self_only_names(&self, me: NodeId) -> impl Iterator<Item = String> {
        let is_mine = move |addr: &SocketAddr| self.addresses.get(addr).is_some_and(|entry| entry.node == Some(me));
        let self_only_names =
            self.names.iter().filter(move |(_, name)| !name.addrs.is_empty() && name.addrs.iter().all(is_mine));
        self_only_names.map(|(name, _)| format!("{name} resolves only to the address of this agent"))
    }

    /// Formats an address as the operator configured it. A resolved address is shown by its host name, with the IP
    /// address added if the name has several.
    fn label(&self, addr: SocketAddr) -> String {
        let is_configured = self.addresses.get(&addr).is_some_and(|entry| entry.is_configured);
        let mut names = self.names.iter().filter(|(_, name)| !is_configured && name.addrs.contains(&addr));
        match names.next() {
            None => addr.to_string(),
            Some((name, state)) if state.addrs.len() == 1 => name.clone(),
            Some((name, _)) => format!("{name} ({addr})"),
        }
    }
}

impl SeedAddress {
    fn new(now: Mono) -> Self {
        Self {
            retry: RetryState::from(now),
            is_configured: false,
            node: None,
            refusal: None,
            has_old_agent: false,
            is_waiting: false,
            last_seen: None,
        }
    }
}

#[cfg(test)]
mod tests;
