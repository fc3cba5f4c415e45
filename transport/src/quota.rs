//! Per-identity quotas for connections, flow control windows, frames and streams, so that one identity cannot exhaust
//! the endpoint. Quotas apply per certificate, not per address, since several clients may share an address.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_certs::Principal;

use crate::budget::Budget;
use crate::lock::lock;
use crate::{Code, Refused};

/// The total and per-identity limits that `ConnectionQuotas` enforces.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QuotaLimits {
    /// Maximum number of connections that clients and agents share.
    pub(crate) connections_max: usize,
    /// Number of further connections that only agents get. Agents use these first.
    pub(crate) agent_reserve: usize,
    /// Maximum number of connections per identity.
    pub(crate) identity_connections_max: usize,
    /// Minimum and maximum flow control window of a connection, per direction.
    pub(crate) window_bytes: (u64, u64),
    /// Maximum number of extra flow control window bytes, beyond each connection's minimum window, summed over all
    /// connections of clients. Agents have the same number again.
    pub(crate) extra_bytes_max: u64,
    /// Maximum number of extra flow control window bytes, beyond each connection's minimum window, summed over the
    /// connections of one identity.
    pub(crate) identity_extra_bytes_max: u64,
    /// Maximum number of bytes that one identity may use of the shared memory budget for large received frames.
    pub(crate) identity_frames_bytes_max: usize,
    /// Maximum number of concurrent streams per identity of a client, and per identity of an agent.
    pub(crate) client_streams_max: usize,
    pub(crate) agent_streams_max: usize,
}

/// Tracks each identity's resource usage and grants connection permits. Clones share state.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionQuotas(Arc<Mutex<QuotaState>>);

#[derive(Debug)]
struct QuotaState {
    limits: QuotaLimits,
    frames: Budget,
    streams: Budget,
    by_identity: BTreeMap<Principal, IdentityUsage>,
    clients: TotalUsage,
    agents: TotalUsage,
}

#[derive(Debug, Default)]
struct TotalUsage {
    connections: usize,
    extra: u64,
}

#[derive(Debug)]
struct IdentityUsage {
    connections: usize,
    extra: u64,
    frames: Budget,
    streams: Budget,
}

/// Permit for one connection. The connection counts against the quotas until the permit is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    quotas: ConnectionQuotas,
    who: Principal,
    extra: u64,
    /// The connection's flow control window per direction, in bytes.
    pub(crate) window: u64,
    /// The memory budget for large frames received from this identity.
    pub(crate) frames: Budget,
    /// The budget that limits this identity's concurrent streams.
    pub(crate) streams: Budget,
}

impl ConnectionQuotas {
    pub(crate) fn new(limits: QuotaLimits, frames: Budget, streams: Budget) -> Self {
        let (clients, agents) = (TotalUsage::default(), TotalUsage::default());
        let state = QuotaState { limits, frames, streams, by_identity: BTreeMap::new(), clients, agents };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Acquires a connection permit for `who`. Each connection's flow control window gets only a fraction of the
    /// remaining capacity, so that some is always left for the next connection.
    pub(crate) fn acquire(&self, who: &Principal) -> Result<ConnectionPermit, Refused> {
        let mut guard = lock(&self.0);
        let QuotaState { limits, frames, streams, by_identity, clients, agents } = &mut *guard;
        let is_reserved = who.is_agent() && agents.connections < limits.agent_reserve;
        let shared = clients.connections + agents.connections.saturating_sub(limits.agent_reserve);
        if !is_reserved && shared >= limits.connections_max {
            return Err(Refused::new(Code::Busy, "too many connections, try again in 1 s"));
        }
        let TotalUsage { connections, extra } = if who.is_agent() { agents } else { clients };
        let streams_max = if who.is_agent() { limits.agent_streams_max } else { limits.client_streams_max };
        let fresh = || IdentityUsage {
            connections: 0,
            extra: 0,
            frames: frames.with_client_limit(limits.identity_frames_bytes_max),
            streams: streams.with_client_limit(streams_max),
        };
        let usage = by_identity.entry(who.clone()).or_insert_with(fresh);
        if usage.connections >= limits.identity_connections_max {
            return Err(Refused::new(Code::Busy, "too many connections of this identity, try again in 1 s"));
        }
        let (window_min, window_max) = limits.window_bytes;
        let total_allowance = limits.extra_bytes_max.saturating_sub(*extra) / 8;
        let identity_allowance = limits.identity_extra_bytes_max.saturating_sub(usage.extra) / 4;
        let granted_extra = total_allowance.min(identity_allowance).min(window_max.saturating_sub(window_min));
        usage.connections += 1;
        usage.extra += granted_extra;
        *connections += 1;
        *extra += granted_extra;
        let (frames, streams) = (usage.frames.clone(), usage.streams.clone());
        Ok(ConnectionPermit {
            quotas: self.clone(),
            who: who.clone(),
            extra: granted_extra,
            window: window_min + granted_extra,
            frames,
            streams,
        })
    }

    /// Returns the number of connections and the sum of their windows, in bytes per direction.
    pub(crate) fn granted(&self) -> (usize, u64) {
        let state = lock(&self.0);
        let connections = state.clients.connections + state.agents.connections;
        (connections, state.clients.extra + state.agents.extra + connections as u64 * state.limits.window_bytes.0)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut guard = lock(&self.quotas.0);
        let QuotaState { by_identity, clients, agents, .. } = &mut *guard;
        let TotalUsage { connections, extra } = if self.who.is_agent() { agents } else { clients };
        *connections -= 1;
        *extra -= self.extra;
        if let Some(usage) = by_identity.get_mut(&self.who) {
            usage.connections -= 1;
            usage.extra -= self.extra;
            if usage.connections == 0 {
                by_identity.remove(&self.who);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_certs::{AgentName, ClusterId, Role, Subject};

    use super::*;

    const KIB: u64 = 1024;

    fn quotas() -> ConnectionQuotas {
        let limits = QuotaLimits {
            connections_max: 100,
            agent_reserve: 20,
            identity_connections_max: 60,
            window_bytes: (64 * KIB, 1024 * KIB),
            extra_bytes_max: 8192 * KIB,
            identity_extra_bytes_max: 4096 * KIB,
            identity_frames_bytes_max: 1 << 20,
            client_streams_max: 10,
            agent_streams_max: 10,
        };
        ConnectionQuotas::new(limits, Budget::of_bytes(4 << 20, 0), Budget::of_items(100))
    }

    fn client(name: &str) -> Principal {
        let cluster = ClusterId::random().unwrap();
        Principal::client(cluster, Role::Read, name).unwrap()
    }

    /// The sum of all windows is bounded, and every connection gets at least the minimum window.
    #[test]
    fn sum_of_client_flow_control_windows_is_bounded() {
        let quotas = quotas();
        let (greedy, modest) = (client("greedy"), client("modest"));
        let mut held: Vec<_> = (0..60).map(|_| quotas.acquire(&greedy).unwrap()).collect();
        assert_eq!(held[0].window, 1024 * KIB);
        assert!(held.iter().all(|permit| permit.window >= 64 * KIB));
        assert!(held.iter().map(|permit| permit.window).sum::<u64>() <= 4096 * KIB + 60 * 64 * KIB);
        assert_eq!(quotas.acquire(&greedy).unwrap_err().code, Code::Busy);
        // Another identity is still admitted and gets a large window.
        let other = quotas.acquire(&modest).unwrap();
        assert!(other.window >= 512 * KIB, "{}", other.window);
        held.extend((0..39).map(|_| quotas.acquire(&modest).unwrap()));
        assert_eq!(quotas.acquire(&client("late")).unwrap_err().code, Code::Busy);
        assert!(quotas.granted().1 <= 8192 * KIB + 100 * 64 * KIB);
        drop((held, other));
        assert_eq!(quotas.granted(), (0, 0));
        assert!(lock(&quotas.0).by_identity.is_empty());
        assert_eq!(quotas.acquire(&greedy).unwrap().window, 1024 * KIB);
    }

    #[test]
    fn clients_and_agents_have_separate_budgets() {
        let quotas = quotas();
        let agent: Principal = Subject::agent(ClusterId::random().unwrap(), AgentName::new("a").unwrap()).into();
        let mut clients: Vec<_> = std::iter::from_fn(|| quotas.acquire(&client("c")).ok()).collect();
        let agents: Vec<_> = std::iter::from_fn(|| quotas.acquire(&agent).ok()).collect();
        assert_eq!((clients.len(), agents.len(), agents[0].window), (100, 20, 1024 * KIB));
        clients.truncate(99);
        drop(quotas.acquire(&client("c")).unwrap());
        // Beyond their reserve, agents compete with clients.
        let _shared = quotas.acquire(&agent).unwrap();
        assert_eq!(quotas.acquire(&client("c")).unwrap_err().code, Code::Busy);
    }
}
