//! Machines and host names that get other addresses while their agents run.

use super::plan;
use crate::node::{AddressInput, Input};
use crate::sim::broadcast::registration;
use crate::sim::machine::address;
use crate::sim::plan::{Action, Plan, SECOND};
use crate::sim::world::World;
use quorate_protocol::services::ServiceState;
use std::net::{IpAddr, SocketAddr};

const DOCKER_BRIDGE: [u8; 4] = [172, 17, 0, 1];

/// Returns a converged cluster whose agents learn their addresses, or else advertise their host names.
fn cluster(plan: Plan, learns_address: bool) -> World {
    let mut w = World::new(plan);
    w.machines.iter_mut().for_each(|machine| machine.learns_address = learns_address);
    w.wait_converged(30 * SECOND);
    w.wait_true_addresses(10 * SECOND);
    w
}

impl World {
    #[track_caller]
    fn wait_true_addresses(&mut self, within: u64) {
        self.run_until(within, |w| w.check_addresses().is_ok());
        self.assert_no_violation();
        assert_eq!(self.check_addresses(), Ok(()));
    }

    fn set_machine_addresses(&mut self, agent: usize, stable: &[IpAddr], transient: &[IpAddr]) {
        let input = AddressInput::Machine { stable: stable.to_vec(), transient: transient.to_vec() };
        self.feed(agent, Input::Address(input));
    }

    /// Replaces the connection of `agent` to `peer` by one on which the peer sees it at `observed`.
    fn observe(&mut self, agent: usize, peer: usize, observed: SocketAddr) {
        let peer = &self.machines[peer];
        let (node, boot) = (peer.node, peer.process.as_ref().unwrap().boot);
        let observed = Some(observed);
        let input = AddressInput::Connection { node, boot, addr: peer.addr, is_configured: false, observed };
        self.feed(agent, Input::Address(input));
    }

    fn advertised_ip(&self, agent: usize) -> IpAddr {
        self.machines[agent].process.as_ref().unwrap().node.advertised().ip()
    }

    /// Returns whether every agent lists every agent's service at its true address.
    fn are_services_true(&self) -> bool {
        let expected: Vec<String> = self.machines.iter().map(|machine| format!("{}:80", machine.addr.ip())).collect();
        self.machines.iter().all(|machine| {
            machine.process.as_ref().unwrap().node.services().iter().map(|service| &service.address).eq(&expected)
        })
    }
}

#[test]
fn renumbered_agents_are_listed_at_their_new_addresses_and_serve() {
    for learns_address in [true, false] {
        for (agents, renumbered) in [(1, 0..1), (3, 0..1), (3, 2..3), (3, 1..3), (3, 0..3), (5, 0..5)] {
            println!("{renumbered:?} of {agents}, learns_address: {learns_address}");
            let mut w = cluster(plan(agents), learns_address);
            (0..agents).for_each(|agent| w.feed(agent, registration("web", ":80", ServiceState::Healthy)));
            w.wait_for("all list the services", 10 * SECOND, |w| w.are_services_true());
            for _ in 0..2 {
                renumbered.clone().for_each(|agent| w.act(&Action::Renumber { agent }));
                assert!(w.check_addresses().is_err());
                w.wait_true_addresses(20 * SECOND);
                w.wait_for("all list the new addresses of services", SECOND, |w| w.are_services_true());
                w.wait_converged(10 * SECOND);
                (0..agents).for_each(|agent| w.append_ok(agent));
            }
        }
    }
}

#[test]
fn renumbered_agents_of_a_large_cluster_are_listed_at_their_new_addresses() {
    for learns_address in [true, false] {
        let mut plan = plan(12);
        (plan.knobs.mesh_max, plan.knobs.replicas_max) = (3, 3);
        let mut w = cluster(plan, learns_address);
        w.run_to(w.at + 40 * SECOND);
        for renumbered in [11..12, 0..12] {
            renumbered.for_each(|agent| w.act(&Action::Renumber { agent }));
            w.wait_true_addresses(60 * SECOND);
        }
    }
}

/// The old address keeps working, as behind a new NAT rule, so no handshake announces the new one.
#[test]
fn new_address_of_a_name_is_listed_while_connections_last() {
    let mut w = cluster(plan(3), false);
    let handshakes = w.counters.get("handshakes");
    w.machines[2].addr = address(2, 1);
    (0..3).for_each(|_| w.feed(2, Input::Address(AddressInput::Resolved(vec![address(2, 1)]))));
    w.wait_true_addresses(SECOND);
    assert_eq!(w.counters.get("handshakes"), handshakes);
}

/// A connected member ignores an address that it hears from a third party.
#[test]
fn member_that_missed_the_new_address_asks_its_owner() {
    let mut w = cluster(plan(3), false);
    w.run_to(w.at + 60 * SECOND);
    w.plan.knobs.idle_us = 60 * SECOND;
    w.act(&Action::Cut { from: 2, to: 1 });
    w.machines[2].addr = address(2, 1);
    (0..3).for_each(|_| w.feed(2, Input::Address(AddressInput::Resolved(vec![address(2, 1)]))));
    w.run_to(w.at + 2 * SECOND);
    assert!(w.check_addresses().is_err());
    w.act(&Action::Heal);
    w.wait_true_addresses(3 * SECOND);
}

#[test]
fn gossiped_address_is_used_once_the_old_connection_has_closed() {
    let mut w = cluster(plan(3), false);
    w.run_to(w.at + 60 * SECOND);
    w.plan.knobs.idle_us = 60 * SECOND;
    w.act(&Action::Cut { from: 2, to: 1 });
    w.machines[2].addr = address(2, 1);
    (0..3).for_each(|_| w.feed(2, Input::Address(AddressInput::Resolved(vec![address(2, 1)]))));
    w.run_to(w.at + 2 * SECOND);
    let node = w.machines[2].node;
    assert_eq!(w.membership(1).unwrap().member(node.get()).unwrap().addr, address(2, 0));
    w.feed(1, Input::PeerDown { node });
    assert_eq!(w.membership(1).unwrap().member(node.get()).unwrap().addr, address(2, 1));
}

#[test]
fn address_that_is_briefly_missing_is_kept() {
    let mut w = cluster(plan(3), true);
    let own = w.machines[2].addr.ip();
    w.set_machine_addresses(2, &[DOCKER_BRIDGE.into()], &[]);
    w.run_to(w.at + 5 * SECOND);
    assert_eq!(w.advertised_ip(2), own);
    w.set_machine_addresses(2, &[DOCKER_BRIDGE.into(), own], &[]);
    w.run_to(w.at + 20 * SECOND);
    assert_eq!(w.advertised_ip(2), own);
}

#[test]
fn guess_is_the_nearest_address_and_yields_to_one_that_a_peer_sees() {
    let mut w = cluster(plan(3), true);
    let (own, nearest) = (w.machines[2].addr.ip(), address(2, 9).ip());
    w.set_machine_addresses(2, &[DOCKER_BRIDGE.into(), nearest], &[]);
    w.run_to(w.at + 11 * SECOND);
    assert_eq!(w.advertised_ip(2), nearest);
    w.set_machine_addresses(2, &[DOCKER_BRIDGE.into(), nearest, own], &[]);
    w.wait_true_addresses(SECOND);
}

#[test]
fn address_behind_nat_follows_the_nat_and_not_the_machine() {
    let mut w = cluster(plan(3), false);
    let public = w.machines[2].addr.ip();
    w.restart_advertising(([0; 4], 7373).into());
    w.machines[2].learns_address = true;
    w.set_machine_addresses(2, &[[192, 168, 0, 2].into()], &[]);
    w.wait_true_addresses(5 * SECOND);
    for private in [[192, 168, 0, 3], [192, 168, 0, 4]] {
        w.set_machine_addresses(2, &[private.into()], &[]);
        w.run_to(w.at + 20 * SECOND);
        assert_eq!(w.advertised_ip(2), public);
    }
    // One peer sees the new address while the other is still connected, and that one never reconnects.
    w.observe(2, 0, address(2, 9));
    assert_eq!(w.advertised_ip(2), public);
    w.act(&Action::Kill { agent: 1, down_us: 60 * SECOND });
    w.wait_for("it advertises the new address", 20 * SECOND, |w| w.advertised_ip(2) == address(2, 9).ip());
}

#[test]
fn deprecated_address_is_replaced_and_not_adopted_again() {
    let mut w = cluster(plan(3), true);
    let (old, new) = (w.machines[2].addr, address(2, 9).ip());
    w.set_machine_addresses(2, &[new], &[old.ip()]);
    w.run_to(w.at + 11 * SECOND);
    assert_eq!(w.advertised_ip(2), new);
    w.act(&Action::Reset { agent: 2 });
    w.run_to(w.at + 5 * SECOND);
    w.append_ok(2);
    assert_eq!(w.advertised_ip(2), new);
    // The address is removed, and the agent falls back to a connection that has not timed out yet.
    w.observe(2, 0, address(2, 9));
    w.set_machine_addresses(2, &[new], &[]);
    w.observe(2, 0, old);
    assert_eq!(w.advertised_ip(2), new);
}
