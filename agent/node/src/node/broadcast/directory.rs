//! Builds the directory of members and instances from gossip and the replicated maps.

use super::map_sync::{MapSync, is_understood};
use super::owners::{has_restarted_since, is_superseded, names_in_use, published_ip};
use crate::node::broadcast_message::ProcessRun;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Output;
use quorate_membership::{Member, State};
use quorate_protocol::services::Offer;
use quorate_protocol::services::directory::{AgentEntry, Directory, DirectoryMember, DirectoryStatus, differences};
use quorate_protocol::services::registration::Registration;
use quorate_raft::{Mono, Now};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// In a large cluster, the shortest interval between two passes over the members, for each of them.
const PASS_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(2);

/// Both kinds of announcements of all agents.
#[derive(Debug, Default)]
pub(super) struct Maps {
    pub(super) offers: MapSync<Offer>,
    pub(super) registrations: MapSync<Registration>,
}

impl Maps {
    pub(super) fn is_empty(&self) -> bool {
        self.offers.maps.is_empty() && self.registrations.maps.is_empty()
    }

    /// Iterates over the agents that have announced anything. Some appear twice.
    pub(super) fn owners(&self) -> impl Iterator<Item = u64> {
        self.offers.maps.keys().chain(self.registrations.maps.keys()).copied()
    }

    pub(super) fn has_announced(&self, node: u64) -> bool {
        self.offers.maps.contains_key(&node) || self.registrations.maps.contains_key(&node)
    }

    /// Returns whether all announcements of `node` are from an earlier process.
    pub(super) fn has_restarted(&self, host: &Host, cx: &Context, node: u64) -> bool {
        let runs = [self.offers.maps.get(&node).map(|it| it.run), self.registrations.maps.get(&node).map(|it| it.run)];
        runs.into_iter().flatten().all(|run| has_restarted_since(host, cx, node, run))
    }

    /// Returns the name, the address and the stated reason of each instance that `node` has withdrawn because it stops.
    /// Version 0.1.4 states that only in its offers.
    pub(super) fn withdrawn_by_stop(&self, host: &Host, cx: &Context, node: u64) -> Vec<(&str, &str, &str)> {
        let is_current = |run| !has_restarted_since(host, cx, node, run);
        let offers =
            self.offers.maps.get(&node).filter(|map| is_current(map.run)).into_iter().flat_map(|it| it.offers());
        let offers = offers.filter(|it| it.state.is_none()).map(|it| (&*it.name, &*it.address, &*it.reason));
        let registrations = self.registrations.maps.get(&node).filter(|map| is_current(map.run));
        let removed = registrations.into_iter().flat_map(|it| it.offers()).filter(|it| it.state.is_none());
        let removed = removed.map(|it| (&*it.description.name, &*it.description.address, &*it.reason));
        offers.chain(removed).filter(|(name, _, reason)| !name.is_empty() && !reason.is_empty()).collect()
    }

    /// Returns the instances of the running process of `node`, sorted by id. `converted` has the process of each agent that is
    /// shown by its offers.
    fn instances_of(
        &self,
        host: &Host,
        cx: &Context,
        node: u64,
        converted: &mut BTreeMap<u64, ProcessRun>,
    ) -> Vec<Arc<Registration>> {
        let converted_run = converted.remove(&node);
        let is_current = |run| !has_restarted_since(host, cx, node, run);
        let offers = self.offers.maps.get(&node).filter(|map| is_current(map.run));
        let registrations = self.registrations.maps.get(&node).filter(|map| is_current(map.run));
        if let Some(map) = registrations.filter(|map| offers.is_none_or(|offers| offers.run.0 <= map.run.0)) {
            return map.offers().filter(|it| it.state.is_some()).cloned().collect();
        }
        // The offers of a newer agent may overtake its registrations, and would show other ids and tags. Offers that are
        // already shown stay until the registrations arrive.
        let offers = offers.filter(|map| !is_understood::<Registration>(host, node) || converted_run == Some(map.run));
        converted.extend(offers.map(|map| (node, map.run)));
        let live = offers.into_iter().flat_map(|map| map.offers()).filter(|offer| offer.state.is_some());
        let mut instances = Vec::from_iter(live.map(|offer| Arc::new(Registration::from_offer(offer))));
        instances.sort_by(|a, b| a.id().cmp(b.id()));
        instances
    }
}

#[derive(Debug, Default)]
pub(super) struct DirectoryBuilder {
    pub(super) status: DirectoryStatus,
    /// Whether the I/O layer has reported this agent's own instances. Until then, the directory only feeds the events.
    pub(super) has_own_instances: bool,
    /// Whether the published directory has a change that events may report. The caller clears it.
    pub(super) has_new_instances: bool,
    /// The nodes whose entries may differ from the published ones.
    pub(super) outdated: BTreeSet<u64>,
    pub(super) published: Arc<Directory>,
    /// The members at the last pass. Empty until the directory may be published.
    members: BTreeMap<u64, Arc<DirectoryMember>>,
    are_members_current: bool,
    /// Whether this agent was in the Raft group at the last tick. Only then does its registry decide who has a name.
    was_in_raft: bool,
    /// The process of each agent whose instances are shown by its offers.
    converted: BTreeMap<u64, ProcessRun>,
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
        status.leader = cx.leader(host);
        let lost_at = now.wall.0.saturating_sub_unsigned(now.mono.0.saturating_sub(self.leader_heard_at.0));
        status.leader_lost_at = status.leader.is_none().then(|| status.leader_lost_at.unwrap_or(lost_at));
        status.accepts_details = true;
        status.accepts_owners = true;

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
            if !is_superseded(host, cx, &names, member.node, &described.name) {
                let unchanged = self.members.get(&member.node).filter(|known| ***known == described).cloned();
                members.insert(member.node, unchanged.unwrap_or_else(|| Arc::new(described)));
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
            name: cx.name_of(host, member.node),
            addr: SocketAddr::new(published_ip(host, member), host.member_addr(member).port()),
            tags: member.tags.as_map().clone(),
            epoch: member.epoch.max(cx.boots.of(member.node).map_or(0, |run| run.0)),
            failed_at: has_failed.then_some(member.since_wall_us),
            is_failure_confirmed,
        }
    }

    /// Publishes the directory if it has changed.
    pub(super) fn publish(&mut self, host: &Host, cx: &mut Context, maps: &Maps) {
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
                self.converted.remove(&node);
                self.has_new_instances |= next.agents.remove(&node).is_some() && maps.has_announced(node);
                continue;
            };
            let entry = AgentEntry { member, registrations: maps.instances_of(host, cx, node, &mut self.converted) };
            if next.agents.get(&node).is_none_or(|known| **known != entry) {
                let entry = Arc::new(entry);
                let before = next.agents.insert(node, Arc::clone(&entry));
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
