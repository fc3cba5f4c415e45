//! The simulated DNS resolver: one name per machine, and names for several.

use super::machine::host;
use super::world::World;
use std::net::SocketAddr;

/// The name that resolves to every running machine, like a service name on a container platform.
pub(super) const ALL_MACHINES: &str = "all.sim:7373";

/// The name of all servers, also of those that do not run, like a record that an operator maintains.
pub(super) const SERVERS: &str = "servers.sim:7373";
/// The same for all machines, including light agents.
pub(super) const FLEET: &str = "fleet.sim:7373";

impl World {
    /// Resolves `name` for `requester`. Like most resolvers, it returns the requester's own address first.
    pub(super) fn resolve(&self, requester: usize, name: &str) -> Result<Vec<SocketAddr>, String> {
        let all = std::iter::once(requester).chain((0..self.machines.len()).filter(|machine| *machine != requester));
        let matches_name = |machine: &usize| match name {
            ALL_MACHINES => self.machines[*machine].is_up(),
            SERVERS => !self.machines[*machine].is_light,
            FLEET => true,
            name => host(*machine) == name,
        };
        let found: Vec<SocketAddr> = all.filter(matches_name).map(|machine| self.machines[machine].addr).collect();
        if found.is_empty() || self.network.names_fail {
            Err("the name does not resolve; check it".into())
        } else {
            Ok(found)
        }
    }
}
