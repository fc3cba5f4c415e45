//! Builds the member list that operators see.

use super::parts::ReportSources;
use super::problems::is_permanently_removed;
use crate::node::context::Context;
use crate::node::host::{Host, MemberId};
use crate::node::light;
use quorate_membership::State;
use quorate_protocol::api::Member;
use quorate_raft::{NodeId, Wall, mutant};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum total size of all members' tags in one list, in bytes, because the list must fit in a frame. Beyond that,
/// only short values are included; `quorate tags NAME` shows all tags of one agent.
const TAGS_LISTED_BYTES_MAX: usize = 3 << 20;
/// The maximum number of tags per member, and the maximum value size, once the total limit is exceeded.
const TAGS_SHORT_MAX: usize = 32;
const TAG_SHORT_BYTES: usize = 255;

/// Returns all `tags` if they fit in `budget`, and otherwise short ones of at most `share` bytes together.
fn tags_within_budget(tags: &BTreeMap<String, String>, budget: &mut usize, share: usize) -> BTreeMap<String, String> {
    let total: usize = tags.iter().map(|(k, v)| k.len() + v.len()).sum();
    if total <= *budget {
        *budget -= total;
        return tags.clone();
    }
    *budget = 0;
    let short = tags.iter().filter(|(_, v)| v.len() <= TAG_SHORT_BYTES).take(TAGS_SHORT_MAX);
    let mut used = 0;
    let short = short.take_while(|(k, v)| {
        used += k.len() + v.len();
        used <= share
    });
    short.map(|(k, v)| (k.clone(), v.clone())).collect()
}

pub(crate) fn members(parts: ReportSources<'_>) -> Vec<Member> {
    let ReportSources { host, cx, .. } = parts;
    let is_out = is_permanently_removed(parts);
    let status = cx.raft.is_leader().then(|| cx.raft.status());
    let mut tags_left = TAGS_LISTED_BYTES_MAX;
    let share = TAGS_LISTED_BYTES_MAX / host.members.members().count().max(1);
    let present = host.members.members().filter(|m| m.state.is_present());
    let present_names: BTreeSet<String> = present.map(|m| cx.name_of(host, m.id())).collect();
    let listed = host.members.members().filter(|m| !is_replaced(host, cx, m, &present_names));
    let mut members: Vec<Member> = listed
        .map(|m| {
            let lag = match &status {
                Some(_) if m.id() == host.me => Some(0),
                // A new leader does not know the log position of a member that has not responded yet.
                Some(status) => {
                    let known = status.peers.get(&m.id()).filter(|peer| peer.replicating || peer.matched.0 > 0);
                    known.map(|peer| status.last.index.0.saturating_sub(peer.matched.0))
                }
                None => None,
            };
            Member {
                addr: host.member_addr(&m).to_string(),
                state: m.state.to_string(),
                raft: role_of(host, cx, is_out, m.id()).into(),
                lag,
                version: m.version.to_string(),
                tags: tags_within_budget(m.tags.as_map(), &mut tags_left, share),
                ..member(host, cx, m.id())
            }
        })
        .collect();
    // Add the Raft group members that gossip has not seen. Skip this if this agent was removed, because a removed
    // agent's list of the group is outdated.
    if !is_out {
        members.extend(unseen(host, cx));
        members.extend(missing(parts));
    }
    // Gossip may not know the member, or its tags may have been cut.
    let is_light =
        |node| cx.state.registry.is_light(node) || host.members.member(node).is_some_and(|m| light::has_tag(&m));
    for member in members.iter_mut().filter(|member| NodeId::new(member.id).is_some_and(is_light)) {
        member.tags.insert(Member::LIGHT_TAG.into(), true.to_string());
    }
    members.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    members
}

fn member(host: &Host, cx: &Context, node: NodeId) -> Member {
    Member {
        name: cx.name_of(host, node),
        id: node.get(),
        addr: String::new(),
        state: String::new(),
        raft: String::new(),
        lag: None,
        // Only the transport knows the round-trip time, so the server fills it in.
        rtt_ms: None,
        version: String::new(),
        tags: BTreeMap::new(),
        draining: cx.is_draining(host, node),
        pinned: cx.state.registry.pinned(node).map(|role| role.word().into()),
    }
}

/// Returns a node's Raft role. `is_out` means that this agent was permanently removed. The agent's own role is then
/// `none`, even if it was down during the removal and its log still lists it as a voter.
pub(super) fn role_of(host: &Host, cx: &Context, is_out: bool, node: NodeId) -> &'static str {
    if node == host.me && is_out { "none" } else { cx.role_name(host, node) }
}

/// Returns the Raft group members that gossip has not seen since this agent started, with their last known addresses.
/// After a power failure, these are the agents to start. A learner that was dropped stays dropped.
fn unseen(host: &Host, cx: &Context) -> Vec<Member> {
    let (voters, mut learners) = cx.group(host);
    learners.retain(|node| !is_dropped(host, *node));
    let unseen = voters.union(&learners).filter(|node| **node != host.me && host.members.member(**node).is_none());
    let row = |node: &NodeId| Member {
        addr: host.last_addr_of(*node).map_or_else(String::new, |addr| addr.to_string()),
        state: "unseen".into(),
        raft: cx.role_name(host, *node).into(),
        ..member(host, cx, *node)
    };
    unseen.map(row).collect()
}

/// Returns whether this agent has dropped `node` for good. Gossip drops a member early if it never met it, which is final
/// unless a restart has made it forget the meeting.
fn is_dropped(host: &Host, node: NodeId) -> bool {
    host.epoch == 1 && host.members.has_dropped(node.get())
}

/// On the leader of the main log, returns the registered agents outside the Raft group that gossip would still list as
/// failed if no agent had restarted.
fn missing(ReportSources { host, cx, now, .. }: ReportSources<'_>) -> Vec<Member> {
    let registry = &cx.state.registry;
    if !cx.raft.is_leader() || cx.shard.is_some() || mutant!(MissingMemberUnlisted) {
        return Vec::new();
    }
    let (time, retention) = (cx.cluster_time(host, now), host.options.membership.tombstone_timeout);
    let is_recent = |since: Wall| i128::from(time.0) - i128::from(since.0) < retention.as_micros() as i128;
    let row = |node: NodeId| {
        let absence = registry.absences.get(node);
        if is_dropped(host, node) || absence.is_some_and(|absence| !absence.since.is_some_and(is_recent)) {
            return None;
        }
        let addr = absence.map(|it| it.addr.clone()).or_else(|| Some(host.last_addr_of(node)?.to_string()));
        let state = State::Failed.to_string();
        Some(Member { addr: addr.unwrap_or_default(), state, raft: "none".into(), ..member(host, cx, node) })
    };
    let (voters, learners) = cx.group(host);
    let is_listed =
        |node: &NodeId| host.members.state_of(*node).is_some() || voters.contains(node) || learners.contains(node);
    registry.nodes().map(|it| it.node).filter(|node| !is_listed(node)).filter_map(row).collect()
}

/// Returns whether `member` has been replaced: it is absent, another agent has taken its name, and the Raft group no
/// longer needs it. `present_names` holds the names of all present members.
fn is_replaced(
    host: &Host,
    cx: &Context,
    member: &quorate_membership::Member,
    present_names: &BTreeSet<String>,
) -> bool {
    let node = member.id();
    if member.state.is_present() || node == host.me {
        return false;
    }
    let (voters, learners) = cx.group(host);
    let is_needed = voters.contains(&node) || learners.contains(&node);
    let (registry, name) = (&cx.state.registry, cx.name_of(host, node));
    // The registry does not record the successors of light agents.
    let has_successor = registry.superseded_by(node).is_some()
        || light::has_tag(member) && registry.holder(&name).is_some_and(|holder| holder.node != node);
    !is_needed && (has_successor || present_names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_tags_are_limited_to_the_share_of_a_member() {
        let tags: BTreeMap<String, String> = (10..40).map(|key| (key.to_string(), "v".repeat(98))).collect();
        assert_eq!(tags_within_budget(&tags, &mut 3_000, 500), tags);
        assert_eq!(tags_within_budget(&tags, &mut 2_999, 500).len(), 5);
    }
}
