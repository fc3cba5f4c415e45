//! Builds the directory of members and instances from gossip and the replicated maps.

use super::map_sync::{MapSync, is_understood};
use super::service_list::{has_restarted_since, is_superseded, names_in_use, published_ip};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Output;
use quorate_membership::{Member, State};
use quorate_protocol::levels::LEVEL_SERVICE_DETAILS;
use quorate_protocol::services::Offer;
use quorate_protocol::services::directory::{AgentEntry, Directory, DirectoryMember, DirectoryStatus};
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
    /// Returns the instances of the running process of `node`, sorted by id.
    fn instances_of(&self, host: &Host, cx: &Context, node: u64) -> Vec<Arc<Registration>> {
        let is_current = |run| !has_restarted_since(host, cx, node, run);
        let offers = self.offers.maps.get(&node).filter(|map| is_current(map.run));
        let registrations = self.registrations.maps.get(&node).filter(|map| is_current(map.run));
        if let Some(map) = registrations.filter(|map| offers.is_none_or(|offers| offers.run.0 <= map.run.0)) {
            return map.offers().filter(|it| it.state.is_some()).cloned().collect();
        }
        // The offers of a newer agent may overtake its registrations, and would show other ids and tags.
        let offers = offers.filter(|_| !is_understood::<Registration>(host, node)).into_iter();
        let live = offers.flat_map(|map| map.offers()).filter(|offer| offer.state.is_some());
        let mut converted = Vec::from_iter(live.map(|offer| Arc::new(Registration::from_offer(offer))));
        converted.sort_by(|a, b| a.id().cmp(b.id()));
        converted
    }
}

#[derive(Debug, Default)]
pub(super) struct DirectoryBuilder {
    pub(super) status: DirectoryStatus,
    /// The nodes whose entries may differ from the published ones.
    pub(super) outdated: BTreeSet<u64>,
    pub(super) published: Arc<Directory>,
    /// The members at the last pass. Empty until the directory may be published.
    members: BTreeMap<u64, Arc<DirectoryMember>>,
    are_members_current: bool,
    pass_at: Mono,
    leader_heard_at: Mono,
    /// The time of the oldest failure after which no leader was heard.
    unconfirmed_since: Option<Mono>,
}

impl DirectoryBuilder {
    pub(super) fn members_changed(&mut self) {
        self.are_members_current = false;
    }

    /// Updates the status and the members. With `is_listing`, the list for released clients is about to be published.
    pub(super) fn tick(&mut self, host: &Host, cx: &Context, now: Now, is_listing: bool) {
        let heard_at = if cx.in_raft(host) { cx.raft.leader_heard_at() } else { cx.view_received_at };
        self.leader_heard_at = self.leader_heard_at.max(heard_at.unwrap_or_default());
        let status = &mut self.status;
        status.node = host.me.get();
        status.leader = cx.leader(host);
        let lost_at = now.wall.0.saturating_sub_unsigned(now.mono.0.saturating_sub(self.leader_heard_at.0));
        status.leader_lost_at = status.leader.is_none().then(|| status.leader_lost_at.unwrap_or(lost_at));
        status.accepts_details = host.known_level >= LEVEL_SERVICE_DETAILS;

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
        let is_failure_confirmed = has_failed && self.leader_heard_at > since;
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
                next.agents.remove(&node);
                continue;
            };
            let entry = AgentEntry { member, registrations: maps.instances_of(host, cx, node) };
            if next.agents.get(&node).is_none_or(|known| **known != entry) {
                next.agents.insert(node, Arc::new(entry));
            }
        }
        if next != *self.published {
            self.published = Arc::new(next);
            cx.emit(Output::Directory(Arc::clone(&self.published)));
        }
    }
}
