//! The responses to the offers that agents of 0.1.5 replicate.

use crate::id_for_tests::node_id;
use crate::node::{BroadcastMessage, Changes, Input, Output, Peer, PeerMessage};
use crate::sim::world::World;

/// Connects a peer of `version` to an agent, and returns the agent's responses to `message` from that peer.
fn responses(version: &str, message: &BroadcastMessage) -> Vec<BroadcastMessage> {
    let mut w = World::formed(1);
    let machine = &mut w.machines[0];
    let peer = Peer {
        node: node_id(99),
        name: "peer".into(),
        epoch: 1,
        boot: 1,
        log_id: None,
        addr: ([192, 0, 2, 50], 7373).into(),
        observed: None,
        version: version.into(),
        founder: false,
        supports: machine.feature_level,
        expects: false,
    };
    let now = machine.clock(w.at);
    let node = &mut machine.process.as_mut().unwrap().node;
    let mut broadcasts_after = |input| {
        node.handle(now, input);
        let sent = std::iter::from_fn(|| node.poll_output()).filter_map(|output| match output {
            Output::Send { message: PeerMessage::News(message), .. } => Some(*message),
            _ => None,
        });
        Vec::from_iter(sent)
    };
    let from = peer.node;
    broadcasts_after(Input::PeerUp(peer));
    broadcasts_after(Input::Peer { node: from, message: PeerMessage::News(Box::new(message.clone())) })
}

fn versions(asks: bool) -> BroadcastMessage {
    BroadcastMessage::ServicesHeld { asks, next: vec![(node_id(99), (1, 1), 4)] }
}

#[test]
fn comparison_of_offers_is_answered_with_the_senders_own_versions() {
    let hash = BroadcastMessage::ServicesHash { hash: 7 };
    assert_eq!(responses("0.1.5", &hash), [hash]);
    assert_eq!(responses("0.1.5", &versions(true)), [versions(false)]);
    assert_eq!(responses("0.1.5", &versions(false)), []);
}

#[test]
fn changed_offers_are_discarded() {
    let changes = Changes { node: node_id(99), life: (1, 1), after: 3, version: 4, offers: Vec::new() };
    assert_eq!(responses("0.1.5", &BroadcastMessage::Services { changes, pass_on: true }), []);
}

#[test]
fn echo_that_reaches_an_upgraded_agent_is_not_echoed_again() {
    assert_eq!(responses("0.2.0", &BroadcastMessage::ServicesHash { hash: 7 }), []);
}
