//! Decides which connected agents may be sent a signing key, and sends it.
//!
//! A name and a node id are not enough: a thief of the signing key can make a certificate for any name, and a stolen disk
//! has the node key. The key that the peer has proved on its connection must be listed.

use crate::machine::access::AccessTable;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Output;
use crate::node::message::PeerMessage;
use crate::node::signing_io::KeyMessage;
use quorate_protocol::access::{CredentialId, Owner, OwnerRole};
use quorate_raft::{NodeId, Now};

/// A peer that may have a signing key.
#[derive(Debug)]
pub(super) struct Recipient {
    node: NodeId,
    key: CredentialId,
    pub(super) name: String,
}

impl Recipient {
    /// Returns `node` if it is connected with a key that `table` lists for its name and node, and has not departed.
    pub(super) fn of(host: &Host, table: &AccessTable, now: Now, node: NodeId) -> Option<Self> {
        let (name, key) = (&host.peers.get(node)?.name, host.peers.key(node)?);
        let is_bound = table.credential(&key)?.key()?.node == Some(node) && !table.head().departed.contains(&node);
        let is_listed = table.is_listed(&key, &Owner::new(name, OwnerRole::Agent), now.wall.0.div_euclid(1_000_000));
        (is_bound && is_listed).then(|| Self { node, key, name: name.clone() })
    }

    /// Sends a message that contains a signing key. It is dropped if the peer's key has changed in the meantime.
    pub(super) fn send(&self, cx: &mut Context, message: KeyMessage) {
        let message = PeerMessage::SigningKey(Box::new(message));
        cx.emit(Output::SendSecret { node: self.node, key: self.key, message });
    }
}
