//! Replicates which services run on which agent, and decides when the lists of them are published.
//!
//! Each instance is announced as a [`Registration`], from which the directory is built. All lists and events derive from
//! the directory.

use super::directory::DirectoryBuilder;
use super::disseminator::Disseminator;
use super::map_sync::MapSync;
use super::member_events::MemberEvents;
use super::service_list::ServiceList;
use crate::node::broadcast_message::SyncMessage;
use crate::node::context::Context;
use crate::node::host::Host;
use quorate_protocol::listing::Completeness;
use quorate_protocol::services::Service;
use quorate_protocol::services::registration::{Description, Registration, WHOLE_AGENT};
use quorate_raft::{Mono, NodeId, Now};
use std::sync::Arc;
use std::time::Duration;

/// The intervals between anti-entropy comparisons with a peer. The short interval applies after a change, because the
/// broadcast of that change may have been lost. The long interval applies otherwise. No comparison runs while there are
/// no services.
const COMPARE_SOON: Duration = Duration::from_secs(1);
const COMPARE_IDLE: Duration = Duration::from_secs(30);
/// In a large cluster, the shortest interval between rebuilds of the list, for each agent with services. It keeps their
/// share of the time constant.
const LIST_INTERVAL_PER_AGENT: Duration = Duration::from_millis(1);
/// Maximum time for which this agent delays its first service list after startup, while waiting for services that peers
/// have announced but not yet sent.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// This agent's replica of all agents' services.
#[derive(Debug, Default)]
pub(super) struct ServiceSync {
    maps: MapSync,
    pub(super) list: ServiceList,
    /// `None` until the I/O layer has reported this agent's own instances, or a peer has announced one.
    pub(super) directory: Option<DirectoryBuilder>,
    first_list_deadline: Option<Mono>,
    /// When the versions that are still awaited after the start are requested again.
    request_at: Mono,
    /// Whether this agent is stopping and has withdrawn all its services.
    is_withdrawn: bool,
    /// Whether the service list may be out of date.
    is_changed: bool,
    /// Whether a message may have been lost since the last tick.
    compares_soon: bool,
    changed_at: Mono,
    compare_at: Mono,
    list_at: Mono,
    /// The version of gossip at the last tick.
    members_version: u64,
}

impl ServiceSync {
    /// Returns the instances as events show them.
    pub(super) fn listed(&self) -> &[Service] {
        self.list.services().unwrap_or_default()
    }

    pub(super) fn own_count(&self, host: &Host) -> usize {
        self.maps.own(host).filter(|it| it.id() != WHOLE_AGENT).count()
    }

    /// Marks the lists as outdated, because a change of members or names may affect where services are.
    pub(super) fn members_changed(&mut self) {
        self.is_changed |= !self.maps.is_empty();
        self.directory.iter_mut().for_each(DirectoryBuilder::members_changed);
    }

    /// Updates this agent's instances. The first call has all of them.
    pub(super) fn register(&mut self, host: &Host, cx: &mut Context, sequence: u64, changed: Vec<Registration>) {
        let directory = self.directory.get_or_insert_default();
        directory.status.sequence = sequence;
        if !std::mem::replace(&mut directory.has_own_instances, true) {
            host.peers.up().for_each(|peer| self.maps.request_versions(cx, peer.node));
        }
        for registration in changed.into_iter().filter(|it| !self.is_withdrawn && it.is_legal()) {
            self.maps.update_local(host, registration);
        }
        self.note_changes();
    }

    /// Permanently withdraws all of this agent's services.
    pub(super) fn withdraw_all(&mut self, host: &Host) {
        let tombstone = |it: &Registration| {
            let Description { id, name, address, .. } = it.description.clone();
            let description = Description { id, name, address, ..Description::default() };
            Registration {
                description,
                reason: format!("agent {} has stopped", host.options.name),
                ..Registration::default()
            }
        };
        let tombstones: Vec<_> = self.maps.own(host).map(tombstone).collect();
        tombstones.into_iter().for_each(|it| self.maps.update_local(host, it));
        self.note_changes();
        self.is_withdrawn = true;
    }

    /// Marks the entries of the directory as outdated whose maps have changed.
    fn note_changes(&mut self) {
        let mut changed = std::mem::take(&mut self.maps.changed);
        if changed.is_empty() {
            return;
        }
        self.compares_soon = true;
        // The directory has no tombstones, so it does not show that an agent has withdrawn instances that it never listed.
        let mut maps = changed.iter().filter_map(|node| self.maps.maps.get(node));
        self.is_changed |= maps.any(|map| map.withdrawn_by_stop().next().is_some());
        let directory = self.directory.get_or_insert_default();
        self.is_changed |= directory.published.agents.is_empty();
        directory.outdated.append(&mut changed);
    }

    /// Starts comparing service versions with a newly connected peer.
    pub(super) fn peer_up(&mut self, cx: &mut Context, node: NodeId, is_on_demand: bool) {
        if !is_on_demand {
            self.members_changed();
        }
        // If both agents dialed each other, the other connection may replace this one. The hash sent below may then be
        // lost, so schedule another comparison soon.
        self.compares_soon |= !is_on_demand;
        self.maps.peer_up(cx, node);
    }

    pub(super) fn on_message(&mut self, host: &Host, cx: &mut Context, from: NodeId, message: SyncMessage) {
        self.maps.on_message(host, cx, from, message);
        self.note_changes();
    }

    /// Returns whether the service list may be published. The first list is delayed until two conditions hold: this
    /// agent has received its peers' services, and gossip knows the agents that own those services. A timeout also ends
    /// the delay.
    fn may_list(&mut self, host: &Host, cx: &Context, disseminator: &Disseminator, now: Mono) -> bool {
        if self.list.services().is_some() || !disseminator.is_startup_over() {
            return self.list.services().is_some();
        }
        let deadline = *self.first_list_deadline.get_or_insert(now.after(FIRST_LIST_TIMEOUT));
        let knows_owners = self.maps.maps.keys().all(|node| host.members.member(*node).is_some());
        now >= deadline || knows_owners && self.maps.awaited_agents(host, cx).next().is_none()
    }

    fn is_synchronizing(&self) -> bool {
        self.directory.as_ref().is_some_and(|it| it.has_own_instances && !it.status.is_synchronized)
    }

    /// Returns whether the list, or else the first one to be published, has the services that peers have announced for
    /// the members in gossip.
    pub(super) fn has_services_of_peers(&self, host: &Host, cx: &Context) -> bool {
        let is_pending = self.directory.as_ref().is_some_and(|it| it.has_new_instances || !it.outdated.is_empty());
        let is_outdated = (self.is_changed || is_pending) && self.list.services().is_some();
        !is_outdated && self.maps.awaited_agents(host, cx).all(|node| host.members.state_of(node).is_none())
    }

    /// Ends the startup once nothing is missing. Until then, repeats the requests that may have been lost.
    fn tick_startup(&mut self, host: &Host, cx: &mut Context, now: Mono) {
        if host.completeness == Completeness::Incomplete {
            return;
        }
        if self.is_synchronizing() && host.completeness == Completeness::Complete {
            let awaited =
                Vec::from_iter(self.maps.awaited_agents(host, cx).filter(|node| host.members.is_alive(*node)));
            if awaited.is_empty() {
                self.directory.iter_mut().for_each(|directory| directory.status.is_synchronized = true);
            } else if now >= self.request_at {
                self.request_at = now.after(COMPARE_SOON);
                for node in awaited.into_iter().filter(|node| host.peers.is_up(*node)) {
                    self.maps.request_versions(cx, node);
                }
            }
        }
        if self.list.services().is_some() && !self.is_synchronizing() {
            self.maps.end_startup();
        }
    }

    /// Runs one tick: refreshes the lists if necessary, and periodically compares with a random peer.
    pub(super) fn tick(
        &mut self,
        host: &Host,
        cx: &mut Context,
        disseminator: &mut Disseminator,
        members: &MemberEvents,
        now: Now,
    ) {
        if std::mem::replace(&mut self.members_version, host.members.version()) != host.members.version() {
            self.is_changed |= self.maps.has_new_liveness(host);
            self.directory.iter_mut().for_each(DirectoryBuilder::members_changed);
        }
        if self.maps.has_announced(host.me) && self.list.update_own_address(host, cx) {
            self.members_changed();
        }
        self.tick_startup(host, cx, now.mono);
        let is_due = now.mono >= self.list_at && self.may_list(host, cx, disseminator, now.mono);
        self.is_changed |= self.directory.as_ref().is_some_and(|it| it.has_new_instances);
        let mut must_list = is_due && (self.is_changed || self.list.services().is_none());
        // The directory is published first, so that it has what an event reports.
        if let Some(directory) = &mut self.directory {
            directory.tick(host, cx, now, must_list);
            directory.publish(host, cx, &self.maps);
            self.is_changed |= std::mem::take(&mut directory.has_new_instances);
            must_list |= is_due && self.is_changed;
        }
        if must_list {
            self.is_changed = false;
            if host.members.is_sparse() {
                let owners = self.maps.maps.len();
                self.list_at = now.mono.after(LIST_INTERVAL_PER_AGENT * owners as u32);
            }
            let directory = self.directory.as_ref().map(|it| Arc::clone(&it.published)).unwrap_or_default();
            self.compares_soon |= self.list.update(host, cx, &directory, &self.maps, members);
        }
        if let Some(directory) = self.directory.as_mut().filter(|_| is_due && !self.is_changed) {
            directory.status.reported_sequence = directory.status.sequence;
        }
        self.compare(host, cx, disseminator, now.mono);
    }

    fn compare(&mut self, host: &Host, cx: &mut Context, disseminator: &mut Disseminator, now: Mono) {
        if std::mem::take(&mut self.compares_soon) {
            (self.changed_at, self.compare_at) = (now, self.compare_at.min(now.after(COMPARE_SOON)));
        }
        if self.maps.is_empty() || now < self.compare_at {
            return;
        }
        let changed_recently = now.since(self.changed_at) < COMPARE_IDLE;
        self.compare_at = now.after(if changed_recently { COMPARE_SOON } else { COMPARE_IDLE });
        self.maps.drop_forgotten(host);
        self.note_changes();
        for node in disseminator.random_peers(host, 1) {
            self.maps.send_hash(cx, node);
        }
    }

    /// Sends the queued changes to peers, and publishes them locally.
    pub(super) fn flush(&mut self, host: &Host, cx: &mut Context, disseminator: &mut Disseminator) {
        self.maps.flush(host, cx, disseminator);
        if let Some(directory) = &mut self.directory {
            directory.publish(host, cx, &self.maps);
        }
    }
}
