//! Which services run beside which agent, and where they work at the moment.
//!
//! Each agent numbers the changes of its own services and tells them. Whoever has missed some is given all that has changed since.

use super::spread::{Spread, say};
use crate::codec::encode;
use crate::events::{Event, ServiceChange};
use crate::node::context::Context;
use crate::node::io::{Class, Output};
use crate::node::message::PeerMessage;
use crate::node::news_message::{Changes, Life, NewsMessage};
use crate::services::{Offer, SERVICES_MAX, Service, ServiceState};
use quorate_membership::State;
use quorate_raft::{Mono, Now, mutant};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Between two comparisons with another agent, if there are any services: soon after a change, since it may have been lost on its way,
/// and seldom at rest.
const COMPARE_SOON: Duration = Duration::from_secs(1);
const COMPARE_AT_REST: Duration = Duration::from_secs(30);
/// Bytes of one frame, about. Larger ones than the second go where they hold up no heartbeat.
const FRAME_BYTES: usize = 64 << 10;
const SMALL_BYTES: usize = 16 << 10;
/// Agents whose services are held: many times the largest cluster.
const BOARDS_MAX: usize = 4096;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Services {
    boards: BTreeMap<u64, Board>,
    /// The hash of how far each of them is, while it is known.
    hash: Option<u64>,
    /// Agents of whose services something is to be told when this turn ends, by whom it came; and from which change on.
    news: BTreeMap<(Option<u64>, u64), u64>,
    /// What this agent says of them to whoever asks; nothing before it has met the others.
    listed: Option<Arc<[Service]>>,
    /// Services that were told to work, by name, node and address.
    working: BTreeMap<(String, u64, String), Service>,
    /// Something may be other than it is listed.
    is_changed: bool,
    /// A peer has connected since the last tick.
    has_new_peer: bool,
    changed_at: Mono,
    compare_at: Mono,
}

/// The services beside one agent.
#[derive(Debug, Default)]
struct Board {
    life: Life,
    /// The number of its last change in that life.
    version: u64,
    /// That agent was there when this was last listed. Gossip tells nobody of a member that fails before it is known by name.
    was_here: bool,
    /// By name and address: the last change, and what it is since then.
    offers: BTreeMap<(String, String), (u64, Offer)>,
}

impl Services {
    /// As this agent sees them.
    pub(super) fn listed(&self) -> &[Service] {
        self.listed.as_deref().unwrap_or_default()
    }

    /// Members or their names have changed, and with them perhaps where services are.
    pub(super) fn members_changed(&mut self) {
        self.is_changed |= !self.boards.is_empty();
    }

    /// A service beside this agent is like this now.
    pub(super) fn offered(&mut self, cx: &Context, offer: Offer) {
        let board = self.boards.entry(cx.me.get()).or_default();
        board.life = (cx.epoch, cx.boot());
        let key = (offer.name.clone(), offer.address.clone());
        if board.offers.get(&key).is_some_and(|(_, held)| *held == offer) || !offer.is_legal() {
            return;
        }
        board.version += 1;
        board.offers.insert(key, (board.version, offer));
        let before = board.version - 1;
        self.changed(None, cx.me.get(), before);
    }

    /// The services of this agent have changed since `before`.
    fn changed(&mut self, from: Option<u64>, node: u64, before: u64) {
        (self.hash, self.is_changed) = (None, true);
        let since = self.news.entry((from, node)).or_insert(before);
        *since = before.min(*since);
    }

    // ---- other agents ----

    fn hash(&mut self) -> u64 {
        let boards = &self.boards;
        *self.hash.get_or_insert_with(|| {
            let held: Vec<_> = boards.iter().map(|(node, board)| (node, board.life, board.version)).collect();
            xxhash_rust::xxh3::xxh3_64(&encode(&held))
        })
    }

    fn held(&self, asks: bool) -> NewsMessage {
        let next = self.boards.iter().map(|(node, board)| (*node, board.life, board.version)).collect();
        NewsMessage::ServicesHeld { asks, next }
    }

    /// Another agent is connected.
    pub(super) fn peer_up(&mut self, cx: &mut Context, node: u64) {
        self.members_changed();
        // This comparison is lost if both agents dialled and its connection is superseded, so more follow soon.
        self.has_new_peer = true;
        let hash = self.hash();
        say(cx, node, NewsMessage::ServicesHash { hash });
    }

    /// Another agent knows of services with this hash.
    pub(super) fn compared(&mut self, cx: &mut Context, node: u64, hash: u64) {
        if self.hash() != hash && !mutant!(ServicesStayApart) {
            say(cx, node, self.held(true));
        }
    }

    /// Another agent knows this much: it gets what it lacks, and is asked for what it has and this one lacks.
    pub(super) fn told(&mut self, cx: &mut Context, with: u64, asks: bool, next: &[(u64, Life, u64)]) {
        let theirs: BTreeMap<u64, (Life, u64)> =
            next.iter().map(|(node, life, version)| (*node, (*life, *version))).collect();
        for (node, board) in &self.boards {
            let (life, version) = theirs.get(node).copied().unwrap_or_default();
            let is_ahead =
                if life == board.life { board.version > version } else { follows(cx, *node, board.life, life) };
            if is_ahead && *node != with {
                let after = if life == board.life { version } else { 0 };
                give(cx, &[with], *node, board, after, true);
            }
        }
        let lacks = |(node, (life, version)): (&u64, &(Life, u64))| {
            let (mine, held) = self.boards.get(node).map_or_else(Default::default, |board| (board.life, board.version));
            *node != cx.me.get() && if mine == *life { held < *version } else { follows(cx, *node, *life, mine) }
        };
        if asks && theirs.iter().any(lacks) {
            say(cx, with, self.held(false));
        }
    }

    /// Another agent tells of changes.
    pub(super) fn given(&mut self, cx: &mut Context, from: u64, changes: Changes, pass_on: bool) {
        let Changes { node, life, after, version, offers } = changes;
        if node == cx.me.get() || is_over(cx, node, life) {
            return;
        }
        if self.boards.len() >= BOARDS_MAX && !self.boards.contains_key(&node) {
            return;
        }
        let board = self.boards.entry(node).or_default();
        let is_next = life != board.life && follows(cx, node, life, board.life);
        if is_next && after == 0 {
            *board = Board { life, ..Board::default() };
        }
        if life != board.life || after > board.version {
            // Something is missing in between, or this is of another life.
            if is_next || life == board.life {
                say(cx, from, self.held(false));
            }
            return;
        }
        if version <= board.version {
            return;
        }
        let before = std::mem::replace(&mut board.version, version);
        for (changed, offer) in offers.into_iter().filter(|(changed, _)| *changed > before) {
            let key = (offer.name.clone(), offer.address.clone());
            if board.offers.len() < SERVICES_MAX || board.offers.contains_key(&key) {
                board.offers.insert(key, (changed, offer));
            }
        }
        if pass_on {
            self.changed(Some(from), node, before);
        } else {
            (self.hash, self.is_changed) = (None, true);
        }
    }

    // ---- what is told here ----

    /// One round of the policies.
    pub(super) fn turn(&mut self, cx: &mut Context, spread: &mut Spread, now: Now) {
        self.is_changed |= self.boards.iter().any(|(node, board)| cx.members.is_alive(*node) != board.was_here);
        let must_list = std::mem::take(&mut self.is_changed) || self.listed.is_none();
        let mut compares_soon = std::mem::take(&mut self.has_new_peer);
        if !spread.has_looked() {
            self.is_changed = must_list;
        } else if must_list {
            compares_soon |= self.list(cx);
        }
        if compares_soon {
            (self.changed_at, self.compare_at) = (now.mono, self.compare_at.min(now.mono.after(COMPARE_SOON)));
        }
        if self.boards.is_empty() || now.mono < self.compare_at {
            return;
        }
        let is_lively = now.mono.since(self.changed_at) < COMPARE_AT_REST;
        self.compare_at = now.mono.after(if is_lively { COMPARE_SOON } else { COMPARE_AT_REST });
        let is_gone = |node: &u64| *node != cx.me.get() && cx.members.member(*node).is_none();
        if self.boards.keys().any(is_gone) {
            self.boards.retain(|node, _| !is_gone(node));
            (self.hash, self.is_changed) = (None, true);
        }
        let hash = self.hash();
        for node in spread.some_hearers(cx, 1) {
            say(cx, node, NewsMessage::ServicesHash { hash });
        }
    }

    /// Works out what this agent says of all services, and tells what has changed in it; says whether anything has.
    fn list(&mut self, cx: &mut Context) -> bool {
        let mut listed = Vec::new();
        let mut working = BTreeMap::new();
        for (node, board) in &mut self.boards {
            board.was_here = cx.members.is_alive(*node);
            let Some(member) = cx.members.member(*node).filter(|member| member.state != State::Left) else { continue };
            if is_over(cx, *node, board.life) {
                continue;
            }
            let (agent, place) = (cx.name_of(*node), cx.place_of(&member));
            // A former disk: gossip cannot ask it at an address that the next one has by now, and takes long to give it up.
            if is_former(cx, *node, &agent) {
                continue;
            }
            for (_, offer) in board.offers.values() {
                let Some(state) = offer.state else { continue };
                let address = match offer.address.strip_prefix(':') {
                    Some(port) if place.is_ipv6() => format!("[{}]:{port}", place.ip()),
                    Some(port) => format!("{}:{port}", place.ip()),
                    None => offer.address.clone(),
                };
                let (name, agent, tags) = (offer.name.clone(), agent.clone(), offer.tags.clone());
                let mut service =
                    Service { name, address, agent, state, since: offer.since, reason: offer.reason.clone(), tags };
                if !member.state.is_present() {
                    let reason = format!("agent {} has failed", service.agent);
                    (service.state, service.since, service.reason) = (ServiceState::Lost, member.since_wall_us, reason);
                }
                if service.state == ServiceState::Healthy {
                    working.insert((service.name.clone(), *node, offer.address.clone()), service.clone());
                }
                listed.push(service);
            }
        }
        listed.sort_by(|a, b| (&a.name, &a.agent, &a.address).cmp(&(&b.name, &b.agent, &b.address)));
        let before = std::mem::replace(&mut self.working, working);
        for (key, service) in before.iter().filter(|(key, _)| !self.working.contains_key(key)) {
            let is_it = |now: &&Service| {
                (&now.name, &now.agent, &now.address) == (&service.name, &service.agent, &service.address)
            };
            let gone = || Service { reason: self.why_gone(cx, key.1), ..service.clone() };
            let service = listed.iter().find(is_it).cloned().unwrap_or_else(gone);
            cx.happened(Event::Service { change: ServiceChange::Failed, service });
        }
        for (_, service) in self.working.iter().filter(|(key, _)| !before.contains_key(key)) {
            cx.happened(Event::Service { change: ServiceChange::Back, service: service.clone() });
        }
        let is_other = self.listed.as_deref() != Some(&listed[..]);
        if is_other {
            let listed: Arc<[Service]> = listed.into();
            self.listed = Some(listed.clone());
            cx.emit(Output::Services(listed));
        }
        is_other
    }

    /// Why a service is not listed any more.
    fn why_gone(&self, cx: &Context, node: u64) -> String {
        let is_here = cx.members.member(node).is_some_and(|member| member.state.is_present());
        let is_offered = self.boards.get(&node).is_some_and(|board| !is_over(cx, node, board.life));
        match (is_here, is_offered) {
            (true, true) => "it is not offered any more".into(),
            (true, false) => format!("agent {} has started again", cx.name_of(node)),
            _ => format!("agent {} has left", cx.name_of(node)),
        }
    }

    /// The end of a turn: what is new is told.
    pub(super) fn flush(&mut self, cx: &mut Context, spread: &mut Spread) {
        if self.news.is_empty() {
            return;
        }
        for ((from, node), after) in std::mem::take(&mut self.news) {
            let (to, pass_on) = spread.audience(cx, from);
            let to: Vec<u64> = to.into_iter().filter(|to| *to != node).collect();
            if let Some(board) = self.boards.get(&node) {
                give(cx, &to, node, board, after, pass_on);
            }
        }
    }
}

/// Has another disk the name of this one by now? An agent outside the group has no registry, and goes by who is connected.
fn is_former(cx: &Context, node: u64, name: &str) -> bool {
    let is_another_here = || !cx.peers.is_up(node) && cx.peers.up().any(|peer| peer.name == name);
    match cx.state.registry.holder(name) {
        _ if name == cx.options.name && node != cx.me.get() => true,
        Some(holder) => holder.node != node,
        None => node != cx.me.get() && is_another_here(),
    }
}

/// Has that agent been started again since?
fn is_over(cx: &Context, node: u64, life: Life) -> bool {
    // Of itself an agent may have read about a former life only.
    node != cx.me.get()
        && cx.boots.of(node).is_some_and(|known| life.0 < known.0 || (life.0 == known.0 && life != known))
}

/// Is this life of an agent a later one than the other?
fn follows(cx: &Context, node: u64, life: Life, other: Life) -> bool {
    life.0 > other.0 || (life.0 == other.0 && cx.boots.of(node) == Some(life))
}

/// Gives others all that has changed on this board since `after`, in frames that hold up nobody for long.
fn give(cx: &mut Context, to: &[u64], node: u64, board: &Board, mut after: u64, pass_on: bool) {
    let mut changed: Vec<&(u64, Offer)> = board.offers.values().filter(|(at, _)| *at > after).collect();
    changed.sort_by_key(|(at, _)| *at);
    let mut changed = changed.into_iter().peekable();
    loop {
        let (mut bytes, mut offers) = (0, Vec::new());
        while let Some((at, offer)) = changed.next_if(|(_, offer)| bytes == 0 || bytes + offer.bytes() <= FRAME_BYTES) {
            bytes += offer.bytes();
            offers.push((*at, offer.clone()));
        }
        let is_last = changed.peek().is_none();
        let version = if is_last { board.version } else { offers.last().map_or(after, |(at, _)| *at) };
        let class = if bytes <= SMALL_BYTES { Class::Peer } else { Class::Bulk };
        let changes = Changes { node, life: board.life, after, version, offers };
        for to in to {
            let message = NewsMessage::Services { changes: changes.clone(), pass_on };
            cx.send(*to, class, PeerMessage::News(Box::new(message)));
        }
        if is_last {
            return;
        }
        after = version;
    }
}
