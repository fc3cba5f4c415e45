//! Light agents: members that never store a log or a shard, vote or get the signing key.
//!
//! An agent declares that it is light in each handshake, and the leader records that in the registry. An agent whose key
//! is listed as light counts as light whatever it declares. Its tag only informs the agents that have neither source.

use super::context::Context;
use super::host::Host;
use crate::machine::access::{AccessTable, Credential, Field};
use quorate_membership::{Input, Tags};
use quorate_protocol::api::Member;
use quorate_raft::{NodeId, Now, mutant};

/// Makes this agent light, if it `is_configured` so, or if `table` lists its key as light.
pub(super) fn update_own(host: &mut Host, now: Now, is_configured: bool, table: Option<&AccessTable>) {
    let me = host.me;
    let has_light_key = |table: &AccessTable| table.credentials_by(Field::Node(me)).any(Credential::is_light);
    if host.is_light || !(is_configured || table.is_some_and(has_light_key)) {
        return;
    }
    host.is_light = true;
    let mut tags = host.members.member(me).map(|own| own.tags.as_map().clone()).unwrap_or_default();
    tags.insert(Member::LIGHT_TAG.into(), true.to_string());
    // An agent whose own tags have reached the limit is light without the tag.
    if let Ok(tags) = Tags::new(tags) {
        host.gossip(now, Input::SetTags(tags));
    }
}

/// Returns whether a member of gossip has the tag of light agents.
pub(super) fn has_tag(member: &quorate_membership::Member) -> bool {
    member.tags.get(Member::LIGHT_TAG) == Some("true")
}

/// Returns whether `node` is connected, and has declared that it is light or has proved a light key.
pub(super) fn is_light_peer(host: &Host, cx: &Context, node: NodeId) -> bool {
    let key = || host.peers.key(node).and_then(|key| cx.state.access.credential(&key));
    host.peers.is_up(node)
        && (cx.boots.is_light(node) || key().is_some_and(Credential::is_light) && !mutant!(LightKeyIgnored))
}

/// Returns whether the leader must treat `node` as light. Its registration may precede or follow its current start.
pub(super) fn is_light(host: &Host, cx: &Context, node: NodeId) -> bool {
    cx.state.registry.is_light(node) || is_light_peer(host, cx, node)
}
