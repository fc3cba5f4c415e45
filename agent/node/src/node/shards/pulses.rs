//! The pulses that replace the heartbeats of resting shards.
//!
//! A leader *declares* a shard and its term to each follower, which confirms with the same declaration. Each agent keeps
//! a copy of its peers' declarations, and pulses carry only the changes. After a lost change, no pulse counts until the
//! peer has sent all its declarations again.

use super::distribution::send;
use crate::node::context::{Context, has_stepped};
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::shard_message::{Declarations, Pulse, ShardsMessage};
use quorate_protocol::topics::SHARD_REPLICAS_MAX_CEILING;
use quorate_raft::{Mono, NodeId, Now, Term, Wall, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of declarations of one peer. It allows for replicas that are moving away.
const DECLARED_MAX: usize = 2 * SHARD_REPLICAS_MAX_CEILING as usize;
/// The shards of a peer wake when its pulses have been missing for this many maximum election timeouts. A shard that is
/// in use does not wait for that.
const SILENCE_TIMEOUTS: u32 = 2;

/// The pulses of all peers.
#[derive(Debug, Default)]
pub(super) struct Pulses {
    links: BTreeMap<NodeId, Link>,
    /// When the next pulses are due. `None` if no link needs any.
    due: Option<Mono>,
}

/// The declarations between this agent and one peer.
#[derive(Debug, Default)]
pub(super) struct Link {
    own: BTreeMap<u64, Term>,
    own_version: u64,
    /// The seeds whose declarations have changed since the last pulse.
    changed: BTreeSet<u64>,
    /// Whether the peer is known to have all earlier declarations.
    is_peer_current: bool,
    theirs: BTreeMap<u64, Term>,
    /// The version of `theirs`, or `None` if a change was missed.
    their_version: Option<u64>,
    /// The arrival time and the wall clock of the last pulse that counts.
    pub(super) last: (Mono, Wall),
    /// The total time during which pulses arrived without a gap.
    pub(super) contact_time: Duration,
    pub(super) is_silent: bool,
}

impl Link {
    /// Returns whether the peer has declared the shard `seed` in `term`.
    pub(super) fn has_declared(&self, seed: u64, term: Term) -> bool {
        self.theirs.get(&seed) == Some(&term)
    }

    /// Returns whether `pulse` follows the declarations that this agent knows.
    fn continues_with(&self, Pulse(_, version, declarations, _): &Pulse) -> bool {
        match declarations {
            _ if mutant!(LostPulseIgnored) => true,
            Declarations::Same => self.their_version == Some(*version),
            Declarations::Changed(_) => self.their_version == Some(version.wrapping_sub(1)),
            Declarations::All(_) => true,
        }
    }

    fn needs_pulses(&self) -> bool {
        !self.own.is_empty() || !self.theirs.is_empty() || !self.changed.is_empty()
    }

    fn next_pulse(&mut self, wall: Wall) -> Pulse {
        let changed = std::mem::take(&mut self.changed);
        let declarations = if !std::mem::replace(&mut self.is_peer_current, true) {
            Declarations::All(self.own.iter().map(|(seed, term)| (*seed, *term)).collect())
        } else if changed.is_empty() {
            Declarations::Same
        } else {
            Declarations::Changed(changed.into_iter().map(|seed| (seed, self.own.get(&seed).copied())).collect())
        };
        self.own_version = self.own_version.wrapping_add(u64::from(declarations != Declarations::Same));
        // A silent peer may have stopped after a last change that was lost.
        Pulse(wall, self.own_version, declarations, self.their_version.is_none() || self.is_silent)
    }
}

impl Pulses {
    pub(super) fn link(&self, peer: NodeId) -> Option<&Link> {
        self.links.get(&peer)
    }

    fn link_mut(&mut self, host: &Host, now: Mono, peer: NodeId) -> &mut Link {
        // The versions must differ from those of an earlier link and of an earlier process.
        self.links
            .entry(peer)
            .or_insert_with(|| Link { own_version: host.boot().wrapping_add(now.0), ..Link::default() })
    }

    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        self.due
    }

    /// Makes the pulses due if they nearly are, and the main log is sending. They then share its packets and wake-ups.
    #[inline]
    pub(super) fn join_main_log(&mut self, host: &Host, main: &Context, now: Mono) {
        let Some(due) = &mut self.due else { return };
        if due.since(now) < host.options.raft.heartbeat_at_rest() / 4 && main.effects.has_raft_message() {
            *due = now;
        }
    }

    /// Declares the shard `seed` in `term` to `peer`, or withdraws it.
    pub(super) fn declare(&mut self, host: &Host, now: Mono, peer: NodeId, seed: u64, term: Option<Term>) {
        let link = self.link_mut(host, now, peer);
        match term {
            Some(term) => link.own.insert(seed, term),
            None => link.own.remove(&seed),
        };
        link.changed.insert(seed);
        self.due.get_or_insert(now);
    }

    /// Returns the seeds of the shards whose declarations `pulse` changes.
    pub(super) fn changed_by(&self, peer: NodeId, pulse: &Pulse) -> Vec<u64> {
        let unknown = Link::default();
        let link = self.links.get(&peer).unwrap_or(&unknown);
        match &pulse.2 {
            Declarations::Changed(changes) if link.continues_with(pulse) => {
                changes.iter().take(DECLARED_MAX).map(|(seed, _)| *seed).collect()
            }
            Declarations::All(all) => {
                let all: BTreeMap<u64, Term> = all.iter().take(DECLARED_MAX).copied().collect();
                let seeds = all.keys().chain(link.theirs.keys().filter(|seed| !all.contains_key(seed)));
                seeds.copied().filter(|seed| all.get(seed) != link.theirs.get(seed)).collect()
            }
            Declarations::Same | Declarations::Changed(_) => Vec::new(),
        }
    }

    /// Handles a pulse from `peer`. Returns whether it ends a silence, or shows a step of the peer's clock.
    pub(super) fn receive(&mut self, host: &Host, now: Mono, peer: NodeId, pulse: Pulse) -> bool {
        self.due.get_or_insert(now);
        let link = self.link_mut(host, now, peer);
        let continues = link.continues_with(&pulse);
        let Pulse(wall, version, declarations, wants_all) = pulse;
        link.is_peer_current &= !wants_all;
        link.their_version = continues.then_some(version);
        match declarations {
            _ if !continues => return false,
            Declarations::Same => {}
            Declarations::All(all) => link.theirs = all.into_iter().take(DECLARED_MAX).collect(),
            Declarations::Changed(changes) => {
                for (seed, term) in changes {
                    link.theirs.remove(&seed);
                    link.theirs.extend(term.filter(|_| link.theirs.len() < DECLARED_MAX).map(|term| (seed, term)));
                }
            }
        }
        // During a longer gap, either agent may have been paused.
        let gap = now.since(link.last.0);
        if gap <= host.options.raft.election_timeout_max * SILENCE_TIMEOUTS {
            link.contact_time += gap;
        }
        let before = std::mem::replace(&mut link.last, (now, wall));
        std::mem::take(&mut link.is_silent) || before != Link::default().last && has_stepped(before, link.last)
    }

    /// Forgets the declarations of `peer`, whose connection has ended or begun.
    pub(super) fn reset(&mut self, now: Mono, peer: NodeId) {
        let Some(link) = self.links.get_mut(&peer) else { return };
        link.theirs.clear();
        (link.their_version, link.is_peer_current, link.is_silent) = (None, false, false);
        if link.own.is_empty() {
            self.links.remove(&peer);
        } else {
            self.due.get_or_insert(now);
        }
    }

    /// Sends the pulses if they are due. Returns the peers that have just been found silent.
    pub(super) fn send(&mut self, host: &Host, main: &mut Context, now: Now) -> Vec<NodeId> {
        if self.due.take_if(|due| *due <= now.mono).is_none() {
            return Vec::new();
        }
        let (raft, mut silent) = (&host.options.raft, Vec::new());
        let silence_max = raft.election_timeout_max * SILENCE_TIMEOUTS + main.raft.overload_allowance();
        for (&peer, link) in &mut self.links {
            let is_missing = now.mono.since(link.last.0) >= silence_max;
            if is_missing && !link.theirs.is_empty() && !link.is_silent && !mutant!(SilenceIgnored) {
                link.is_silent = true;
                silent.push(peer);
            }
            if !host.peers.is_up(peer) {
                link.changed.clear();
            } else if link.needs_pulses() || !link.is_peer_current {
                send(main, peer, Class::Peer, ShardsMessage::Pulse(link.next_pulse(now.wall)));
                // The main log's next heartbeat comes first.
                self.due = Some(now.mono.after(raft.heartbeat_at_rest() * 9 / 8));
            }
        }
        silent
    }
}
