//! The first leader of a cluster that a token founds records the provisional authority, the founders and the tokens.
//!
//! Every holder of the token can make a certificate under that authority. The record therefore makes a rotation due, and
//! until that is committed, the leader changes nothing else.
//!
//! A provisional certificate is for the agent's node key, and the bootstrap proposal lists those. Every founder has stored
//! the proposal, so any leader can list the keys of founders that are down.

use crate::bootstrap::InitialMember;
use crate::machine::access::{AccessChange, AccessCommand, Founder};
use crate::node::access::verdict::{change, check};
use crate::node::group::Group;
use crate::node::signing_io::{Founding, Signer};
use quorate_raft::mutant;

/// Returns the record of the founding, with a description for operators.
pub(super) fn next_change(
    group: &Group<'_>,
    signer: &dyn Signer,
    founding: &Founding,
    members: &[InitialMember],
) -> Option<(AccessChange, String)> {
    if members.is_empty() {
        return None;
    }
    let is_listed = |it: &&InitialMember| !mutant!(AbsentFounderNotListed) || group.is_present(it.node);
    let founder =
        |it: &InitialMember| Founder { node: it.node, name: it.name.clone(), key: signer.id_of_node_key(&it.key) };
    let founders = members.iter().filter(is_listed).map(founder).collect();
    let Founding { authority, cert_ttl_secs, tokens } = founding.clone();
    let command = AccessCommand::Found { authority, cert_ttl_secs, founders, tokens };
    let change = change(group, &group.host.options.name, command);
    (check(group, &change) == Ok(true)).then(|| (change, "recording the founders and the cluster tokens".into()))
}
