//! Gives machines new addresses while their agents run.

use crate::node::{AddressInput, Input};
use crate::sim::event::ProcessEvent;
use crate::sim::machine::address;
use crate::sim::plan::{Action, MS};
use crate::sim::random::Random;
use crate::sim::world::World;
use std::net::SocketAddr;

/// How long the server of a machine takes to notice a new address: before, while or after its connections time out.
const POLL_DELAYS_US: [u64; 3] = [100 * MS, 2_500 * MS, 5_000 * MS];

impl World {
    /// In a plan that renumbers, lets half of the agents learn their address. The others advertise their host name.
    pub(in crate::sim) fn choose_address_sources(&mut self) {
        if self.plan.steps.iter().any(|step| matches!(step.action, Action::Renumber { .. })) {
            for (at, machine) in self.machines.iter_mut().enumerate() {
                machine.learns_address = Random::of(self.plan.seed, "learns its address", at).chance(500);
            }
        }
    }

    /// Passes the machine's address to an agent that has started on a wildcard address.
    pub(in crate::sim) fn report_first_address(&mut self, agent: usize) {
        if self.machines[agent].learns_address {
            self.feed(agent, machine_has(self.machines[agent].addr));
        }
    }

    /// Changes the machine's address, which its host name follows at once. Its connections deliver nothing any more.
    pub(super) fn renumber(&mut self, agent: usize) -> bool {
        // Like a partition, this would hide an original from the peers that must distinguish it from its copy.
        let runs_copy = self.machines.iter().any(|m| m.retired && m.is_up());
        let Some(run_id) = self.machines[agent].process.as_ref().map(|p| p.run_id).filter(|_| !runs_copy) else {
            return false;
        };
        self.moves[agent] = self.moves[agent].wrapping_add(1);
        let addr = address(agent, self.moves[agent]);
        let old = std::mem::replace(&mut self.machines[agent].addr, addr);
        for link in self.network.links.values_mut() {
            link.is_severed |= link.ends.iter().any(|end| end.machine == agent);
        }
        let noticed_at = self.at + POLL_DELAYS_US[(agent + self.plan.seed as usize % 3) % 3];
        self.push_to(noticed_at, agent, run_id, ProcessEvent::Input(machine_has(addr)));
        if !self.machines[agent].learns_address {
            self.push_to(self.at, agent, run_id, ProcessEvent::Input(machine_has(old)));
            let resolved = Input::Address(AddressInput::Resolved(vec![addr]));
            self.push_to(noticed_at, agent, run_id, ProcessEvent::Input(resolved));
        }
        true
    }
}

fn machine_has(addr: SocketAddr) -> Input {
    Input::Address(AddressInput::Machine { stable: vec![addr.ip()], transient: Vec::new() })
}
