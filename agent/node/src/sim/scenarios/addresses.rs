//! The address that an agent advertises behind NAT or a proxy.

use super::World;
use crate::id_for_tests::node_id;
use crate::node::{Input, Peer};
use crate::sim::plan::{Action, SECOND};
use std::net::SocketAddr;

const AGENT: usize = 2;

impl World {
    pub(super) fn restart_advertising(&mut self, addr: SocketAddr) {
        self.act(&Action::Kill { agent: AGENT, down_us: SECOND });
        let own = std::mem::replace(&mut self.machines[AGENT].addr, addr);
        while self.machines[AGENT].process.is_none() {
            self.run_to(self.at + 10);
        }
        self.machines[AGENT].addr = own;
    }

    /// Restarts the agent on a wildcard address, with a first peer that sees it at `observed`.
    fn restart_observed_at(&mut self, observed: Option<SocketAddr>) {
        let own = self.machines[AGENT].addr;
        self.restart_advertising(([0; 4], own.port()).into());
        self.feed(AGENT, Input::LocalAddress(own.ip()));
        let peer = Peer {
            node: node_id(99),
            name: "first".into(),
            epoch: 1,
            boot: 1,
            log_id: None,
            addr: ([192, 0, 2, 50], 7373).into(),
            observed,
            version: "1.0.0".into(),
            founder: false,
            supports: self.machines[AGENT].feature_level,
            expects: false,
        };
        self.feed(AGENT, Input::PeerUp(peer));
    }

    fn advertised(&self) -> SocketAddr {
        self.machines[AGENT].process.as_ref().unwrap().node.advertised()
    }
}

#[test]
fn agent_that_sees_only_a_proxy_advertises_its_machine() {
    let mut w = World::formed(3);
    w.restart_observed_at(None);
    assert_eq!(w.advertised(), w.machines[AGENT].addr);
}

#[test]
fn observed_address_is_kept_unless_another_member_has_it() {
    let mut w = World::formed(3);
    let (own, taken) = (w.machines[AGENT].addr, w.machines[0].addr);
    let public = SocketAddr::from(([192, 0, 2, 1], own.port()));
    for (observed, expected) in [(public, public), (taken, own)] {
        w.restart_observed_at(Some(observed));
        assert_eq!(w.advertised(), observed);
        w.run_to(w.at + 20 * SECOND);
        assert_eq!(w.advertised(), expected);
    }
}

#[test]
fn members_configured_with_one_address_are_reported() {
    let mut w = World::formed(3);
    let taken = w.machines[0].addr;
    w.restart_advertising(taken);
    let text = format!("a, c advertise the same address, {taken}: give each its own --advertise");
    w.wait_for("all report it", 30 * SECOND, |w| (0..3).all(|agent| w.problems_of(agent).contains(&text)));
    assert_eq!(w.advertised(), taken);
}
