//! The simulated DNS resolver: one name per machine, and one name for all running machines.

use super::machine::host;
use super::world::World;
use std::net::SocketAddr;

/// The name that resolves to every running machine, like a service name on a container platform.
pub(super) const ALL_MACHINES: &str = "all.sim:7373";

impl World {
    /// Resolves `name` for `requester`. Like most resolvers, it returns the requester's own address first.
    pub(super) fn resolve(&self, requester: usize, name: &str) -> Result<Vec<SocketAddr>, String> {
        let all = std::iter::once(requester).chain((0..self.machines.len()).filter(|machine| *machine != requester));
        let matches_name = |machine: &usize| match name {
            ALL_MACHINES => self.machines[*machine].is_up(),
            name => host(*machine) == name,
        };
        let found: Vec<SocketAddr> = all.filter(matches_name).map(|machine| self.machines[machine].addr).collect();
        if found.is_empty() { Err("the name does not resolve; check it".into()) } else { Ok(found) }
    }
}
