//! Builds the directory of members and instances from gossip and the replicated maps.

use super::map_sync::MapSync;
use super::owners::{is_superseded, names_in_use, published_ip};
use super::service_map::ServiceMap;
use crate::node::context::Context;
use crate::node::host::{Host, MemberId};
use crate::node::io::Output;
use quorate_membership::{Member, State};
use quorate_protocol::services::directory::{AgentEntry, Directory, DirectoryMember, DirectoryStatus, differences};
use quorate_protocol::services::registration::Registration;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// In a large cluster, the shortest interval between two passes over the members, for each of them.
const PASS_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(super) struct DirectoryBuilder {
    pub(super) status: DirectoryStatus,
    /// Whether the I/O layer has reported this agent's own instances. Until then, the directory only feeds the events.
    pub(super) has_own_instances: bool,
    /// Whether the published directory has a change that events may report. The caller clears it.
    pub(super) has_new_instances: bool,
    /// The nodes whose entries may differ from the published ones.
    pub(super) outdated: BTreeSet<NodeId>,
    pub(super) published: Arc<Directory>,
    /// The members at the last pass. Empty until the directory may be published.
    members: BTreeMap<NodeId, Arc<DirectoryMember>>,
    are_members_current: bool,
    /// Whether this agent was in the Raft group at the last tick. Only then does its registry decide who has a name.
    was_in_raft: bool,
    pass_at: Mono,
    leader_heard_at: Mono,
    /// The time of the oldest failure after which no leader was heard.
    unconfirmed_since: Option<Mono>,
}

impl DirectoryBuilder {
    pub(super) fn members_changed(&mut self) {
        self.are_members_current = false;
    }

    /// Updates the status and the members. With `is_listing`, events are about to be derived from the directory.
    pub(super) fn tick(&mut self, host: &Host, cx: &Context, now: Now, is_listing: bool) {
        let in_raft = cx.in_raft(host);
        if std::mem::replace(&mut self.was_in_raft, in_raft) != in_raft {
            self.members_changed();
        }
        let heard_at = if in_raft { cx.raft.leader_heard_at() } else { cx.view_received_at };
        self.leader_heard_at = self.leader_heard_at.max(heard_at.unwrap_or_default());
        let status = &mut self.status;
        status.node = host.me.get();
        status.leader = cx.leader(host).map(NodeId::get);
        let lost_at = now.wall.0.saturating_sub_unsigned(now.mono.0.saturating_sub(self.leader_heard_at.0));
        status.leader_lost_at = status.leader.is_none().then(|| status.leader_lost_at.unwrap_or(lost_at));

        let is_confirmed = self.unconfirmed_since.is_some_and(|since| self.leader_heard_at > since);
        let is_due =
            (!self.are_members_current || is_confirmed) && now.mono >= self.pass_at && !self.members.is_empty();
        let is_urgent = is_listing || status.is_synchronized != self.published.status.is_synchronized;
        if is_due || is_urgent && !self.are_members_current {
            self.update_members(host, cx);
            if host.members.is_sparse() {
                self.pass_at = now.mono.after(PASS_INTERVAL_PER_MEMBER * self.members.len() as u32);
            }
        }
    }

    fn update_members(&mut self, host: &Host, cx: &Context) {
        let names = names_in_use(host);
        let mut members = BTreeMap::new();
        self.unconfirmed_since = None;
        for member in host.members.members().filter(|member| member.state != State::Left) {
            let described = self.describe(host, cx, &member);
            if !is_superseded(host, cx, &names, member.id(), &described.name) {
                let unchanged = self.members.get(&member.id()).filter(|known| ***known == described).cloned();
                members.insert(member.id(), unchanged.unwrap_or_else(|| Arc::new(described)));
            }
        }
        self.outdated.extend(self.members.keys().chain(members.keys()));
        self.members = members;
        self.are_members_current = true;
    }

    fn describe(&mut self, host: &Host, cx: &Context, member: &Member) -> DirectoryMember {
        let has_failed = !member.state.is_present();
        let since = Mono(member.since.0);
        // A member is suspected for longer than a probe takes, so a leader that was heard this recently has outlasted it.
        let is_failure_confirmed =
            has_failed && self.leader_heard_at.after(host.options.membership.probe_period) > since;
        if has_failed && !is_failure_confirmed {
            self.unconfirmed_since = Some(self.unconfirmed_since.map_or(since, |oldest| oldest.min(since)));
        }
        DirectoryMember {
            node: member.node,
            name: cx.name_of(host, member.id()),
            addr: SocketAddr::new(published_ip(host, member), host.member_addr(member).port()),
            tags: member.tags.as_map().clone(),
            epoch: member.epoch.max(cx.boots.of(member.id()).map_or(0, |run| run.0)),
            failed_at: has_failed.then_some(member.since_wall_us),
            is_failure_confirmed,
        }
    }

    /// Publishes the directory if it has changed.
    pub(super) fn publish(&mut self, host: &Host, cx: &mut Context, maps: &MapSync) {
        self.status.completeness = Some(host.completeness);
        if self.members.is_empty() || self.outdated.is_empty() && self.status == self.published.status {
            return;
        }
        // A complete list lacks no member, and the instances of a new process come with its epoch.
        let needs_members = self.status.completeness != self.published.status.completeness || !host.members.is_sparse();
        if needs_members && !self.are_members_current {
            self.update_members(host, cx);
        }
        let mut next = Directory { status: self.status.clone(), agents: self.published.agents.clone() };
        for node in std::mem::take(&mut self.outdated) {
            let Some(member) = self.members.get(&node).cloned() else {
                self.has_new_instances |= next.agents.remove(&node.get()).is_some() && maps.has_announced(node);
                continue;
            };
            let announced = maps.current(host, cx, node).into_iter().flat_map(ServiceMap::entries);
            let registrations = announced.filter(|it| it.state.is_some()).cloned().collect();
            let entry = AgentEntry { member, registrations };
            if next.agents.get(&node.get()).is_none_or(|known| **known != entry) {
                let entry = Arc::new(entry);
                let before = next.agents.insert(node.get(), Arc::clone(&entry));
                self.has_new_instances |= affects_events(before.as_ref(), &entry);
            }
        }
        if next != *self.published {
            self.published = Arc::new(next);
            if self.has_own_instances {
                cx.emit(Output::Directory(Arc::clone(&self.published)));
            }
        }
    }
}

/// Returns whether two versions of an agent differ in more than the results of checks, whose notes may change often.
fn affects_events(old: Option<&Arc<AgentEntry>>, new: &Arc<AgentEntry>) -> bool {
    let is_same = |a: &Registration, b: &Registration| {
        (&a.description, a.state, a.since, &a.reason) == (&b.description, b.state, b.since, &b.reason)
    };
    let has_new_member = old.is_some_and(|old| old.member != new.member) && !new.registrations.is_empty();
    has_new_member || differences(old, Some(new)).iter().any(|(a, b)| !a.zip(*b).is_some_and(|(a, b)| is_same(a, b)))
}
