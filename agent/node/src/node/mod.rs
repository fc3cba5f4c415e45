//! The logic of the whole agent as one sans-I/O core: it uses no socket, file, clock, logger or source of randomness.
//!
//! `Node` owns the `Host`, the `Replica` of the main log, and the components that concern the whole agent. Components never call each
//! other: a component queues a signal, and `Node` routes it.
//!
//! | component | responsibility |
//! |---|---|
//! | `host` | the state that every component reads: identity, options, gossip members, connected peers |
//! | `context` | the state of one log that components share: Raft, the state machines, timers, outputs |
//! | `replica` | one log: Raft, entries, state machines, appends, commands, reads, leadership |
//! | `group` | rules about the Raft group: which members are healthy, may vote or lead, or can be spared |
//! | `links` | connections, gossip, rejected agents, and reports on the Raft group for agents outside it |
//! | `second_log` | refusing clients if `--bootstrap` has created a second log |
//! | `broken_links` | moving a leader that cannot reach a running voter |
//! | `lineage`, `namesakes` | recognizing copies of data directories, and two machines with one name |
//! | `light` | which agents are light, and so store nothing |
//! | `broadcast` | broadcast of events, queries, key-value facts and services |
//! | `completeness` | whether the lists of members and services are complete, incomplete or stale |
//! | `formation` | bootstrapping a log, or finding the one to join |
//! | `queue` | the leader's queue of pending requests, of which `operations` and `access` have instances |
//! | `operations` | drain, promote, remove, leave, and the other operations on members |
//! | `autopilot` | membership changes by the leader, one step at a time |
//! | `access` | the access table: this agent's copy, requests to change it, and its distribution; the signing key |
//! | `shards` | the catalog of topics, and this agent's replicas of shards |
//! | `placement` | choosing the agents that hold a shard, at first and when agents come and go |
//! | `report` | status, members and diagnostics |

mod access;
mod access_io;
mod address_io;
mod admission;
mod autopilot;
mod boots;
mod broadcast;
mod broadcast_message;
mod broken_links;
mod completeness;
mod context;
mod denied;
mod failures;
mod formation;
mod group;
pub(crate) mod host;
mod io;
mod known;
pub mod level;
mod light;
mod lineage;
mod lineage_io;
mod links;
mod log_ref;
mod message;
mod namesakes;
mod operations;
mod options;
mod placement;
mod queue;
mod references;
mod replica;
mod report;
mod route;
mod second_log;
mod shard_io;
mod shard_message;
mod shards;
mod signing_io;
#[cfg(any(test, feature = "sim"))]
mod sim;
mod starts;
mod state_message;
mod stored_catalog;

pub use crate::checkpoint::seed as log_seed;
pub use crate::machine::bootstrap::Bootstrap;
pub use access_io::AccessFile;
pub use access_io::{AccessCopy, AccessInput, AccessMessage, AccessOutput};
pub use address_io::AddressInput;
pub use admission::{Caller, Gate};
pub use broadcast::{MemberKeys, members_to_restore, services_to_restore};
pub use broadcast_message::{BroadcastItem, BroadcastKind, BroadcastMessage, Changes, ProcessRun, Progress};
pub use denied::Denied;
pub use io::*;
pub use known::KnownPeer;
pub use lineage_io::{KnownStarts, LineageInput, LineageMessage, LineageOutput, Question, StoredLineage};
pub use log_ref::LogRef;
pub use message::*;
pub use options::{
    Boot, CHECKPOINT_BYTES_DEFAULT, CHECKPOINT_ENTRIES_DEFAULT, Formation, GROWTH_DELAY_DEFAULT, LOOK_FOR_DEFAULT,
    NAME_HOLD_DEFAULT, Options, REPLICAS_MAX_DEFAULT, WINDOW_BYTES_MAX, others_in,
};
pub use references::Answer;
pub use shard_io::CatalogFile;
pub use shard_io::ShardBoot;
pub use shard_io::{OpenedShard, Routes, ShardInput, ShardKey, ShardOutput};
pub use shard_io::{Route, SUPERSEDED_SUFFIX};
#[cfg(any(test, feature = "sim"))]
pub(crate) use shard_message::Declarations;
pub use shard_message::{CatalogDigest, Pulse, ReplicaReport, ReportChanges, ShardsMessage};
pub use signing_io::Signer;
pub use signing_io::{
    Certified, EnrolCall, Founding, InitialAuthority, JoiningAgent, KeyMessage, Secret, SigningBoot, SigningInput,
    SigningKey,
};
pub use starts::{Rank, Start, Starts};
pub use state_message::{LogStart, StateHash, StateMessage};
pub use stored_catalog::StoredCatalog;

use crate::checkpoint::Written;
use access::Access;
use autopilot::{Autopilot, Step};
use broadcast::Broadcaster;
use broken_links::LinkWatch;
use completeness::ContactWatch;
use host::Host;
use lineage::Lineage;
use links::Links;
use operations::{Operations, OwnTags};
use placement::Planner;
use quorate_protocol::api::log_id;
use quorate_raft::{Mono, Now};
use replica::Replica;
use report::{Publisher, ReportSources};
use shards::Shards;

/// After this many ticks with only routine inputs, an agent without a log in a large cluster ticks less often.
const QUIET_TICKS: u8 = 4;

/// The sans-I/O core of an agent.
#[derive(Debug)]
pub struct Node {
    host: Host,
    replica: Replica,
    links: Links,
    link_watch: LinkWatch,
    lineage: Lineage,
    formation: formation::Formation,
    operations: Operations,
    autopilot: Autopilot,
    planner: Planner,
    broadcast: Broadcaster,
    contact: ContactWatch,
    notices: report::ClusterNotices,
    shards: Shards,
    access: Access,
    publisher: Publisher,
    /// The time of the latest input, if the components have not run since it arrived.
    pending_input_at: Option<Now>,
    /// The number of ticks since the last input other than a timeout, gossip or an unchanged leader's view.
    quiet_ticks: u8,
}

impl Node {
    /// Restores the agent from its persisted state. Its first outputs can be polled immediately.
    ///
    /// # Errors
    /// Fails if an option is invalid.
    pub fn restore(options: Options, boot: Boot, now: Now) -> Result<Self, quorate_membership::Error> {
        Self::restore_with(
            options,
            boot,
            None,
            (ShardBoot::default(), AccessFile::Missing),
            StoredLineage::default(),
            false,
            now,
        )
    }

    /// Like [`restore`](Self::restore), with shards and the access table. `measured` is the size and the state hash of the checkpoint in `boot`, which
    /// otherwise take as long to compute as saving it.
    pub(crate) fn restore_with(
        options: Options,
        mut boot: Boot,
        measured: Option<Written>,
        (shards, access): (ShardBoot, AccessFile),
        lineage: StoredLineage,
        is_light: bool,
        now: Now,
    ) -> Result<Self, quorate_membership::Error> {
        let (own_tags, tags, tags_check) = OwnTags::begin(&options.tags, boot.tags.clone());
        // `--init` does not search, and its log has an authority of its own.
        let fresh_log_id = match options.formation.look_for.is_zero() {
            true => options.fresh_log_id,
            false => log_id::bootstrapped(options.fresh_log_id, boot.meta.node.get()),
        };
        let mut host = Host::new(Options { tags, fresh_log_id, ..options }, &boot, now)?;
        let shards = Shards::new(&mut host, shards);
        let formation = formation::Formation::restore(&host, &boot, now.mono);
        let broadcast = Broadcaster::new(host.options.seed, std::mem::take(&mut boot.facts), now.mono);
        let boots = boots::Boots::on_disk(lineage.known, &boot);
        let mut replica = Replica::restore(&host, boot, measured, None, now);
        replica.cx.boots = boots;
        replica.cx.is_second_log = lineage.second_log.is_some() && lineage.second_log == replica.cx.log_id;
        host.lifecycle.has_second_log = replica.cx.is_second_log;
        if let Err(why) = tags_check {
            replica.cx.note(Level::Warn, format!("the tags that were set with `quorate tags` are ignored: {why}"));
        }
        let mut node = Self {
            links: Links::new(formation.is_local()),
            link_watch: LinkWatch::default(),
            lineage: Lineage::new(&host, lineage.starts, lineage.is_namesake),
            operations: Operations::new(own_tags),
            autopilot: Autopilot::default(),
            planner: Planner::default(),
            contact: ContactWatch::default(),
            notices: report::ClusterNotices::default(),
            publisher: Publisher::new(replica.cx.raft.committed()),
            access: Access::restore(&replica.cx, access),
            pending_input_at: None,
            quiet_ticks: 0,
            host,
            replica,
            formation,
            broadcast,
            shards,
        };
        light::update_own(&mut node.host, now, is_light, node.access.table());
        node.pump(now);
        Ok(node)
    }

    /// Marks the state restored from disk as unconfirmed: no majority has confirmed its hash yet. An earlier
    /// [`StorageOutput::MarkState`] saved this condition. Must be called before the first input.
    pub(crate) fn resume_unconfirmed_state(&mut self) {
        self.replica.resume_unconfirmed_state();
    }

    /// Handles one input. Follow-up work is deferred until the outputs are polled. Inputs that arrive together
    /// therefore drive the Raft and gossip cores only once, and their appends share one log entry.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.pending_input_at = Some(now);
        self.contact.observe(now.mono, &input);
        let (host, cx) = (&mut self.host, &mut self.replica.cx);
        if self.quiet_ticks > 0 && !is_routine(cx, &input) && std::mem::take(&mut self.quiet_ticks) >= QUIET_TICKS {
            cx.timers.wake_soon(now.mono);
        }
        match input {
            Input::Timeout => {}
            Input::PeerUp(peer) => self.peer_up(now, peer),
            Input::PeerDown { node } => self.peer_down(now, node),
            Input::FramesLost { node } => self.frames_lost(now, node),
            Input::EntriesDropped { node, seed } => self.shards.entries_dropped(host, now, seed, node),
            Input::Peer { node, message } => self.peer_message(now, node, message),
            Input::Malformed { node, what } => {
                let what = format!("rejected a frame: malformed {what}");
                cx.cut_off(host, now, node, Offence::Malformed, &what);
            }
            Input::Datagram { node, bytes } => self.links.datagram(host, now, node, bytes),
            Input::Exchange { node, token, bytes } => self.links.exchange(host, cx, now, node, token, bytes),
            Input::ExchangeReply { node, bytes } => {
                host.gossip(now, quorate_membership::Input::ExchangeReply { from: node.get(), bytes });
            }
            Input::SeedAnswered { seed, node } => self.formation.seed_answered(&seed, node),
            Input::SeedWaiting { seed } => self.formation.seed_waits(&seed),
            Input::SeedFailed { seed, why, refusal } => self.formation.seed_failed(host, cx, now, &seed, &why, refusal),
            Input::Resolved { name, found, missing } => self.formation.resolved(host, cx, now, &name, found, missing),
            Input::BootstrapVoteSaved { change } => self.formation.on_bootstrap_vote_saved(now, change),
            Input::Lineage(input) => self.lineage.handle_input(host, cx, now, input),
            Input::PeerRejected { node, name, addr, why } => {
                if matches!(Denied::word_of(&why), Some("name_held" | "name_kept")) {
                    namesakes::on_refusal(cx, now.mono, node, &name, &why);
                }
                self.links.rejected_peers.record_rejection(host, cx, now, (node, name), addr, why);
            }
            Input::Storage(LogRef::Main, input) => self.replica.handle_storage(host, now, input),
            Input::Storage(LogRef::Shard(seed), input) => self.shards.handle_storage(host, now, seed, input),
            Input::FactsSaved { id, result } => self.broadcast.on_facts_saved(cx, id, result),
            Input::QueryAnswered { id, response } => self.broadcast.respond_to_query(host, cx, id, response),
            Input::LocalAddress(ip) => host.local_address = Some(ip),
            Input::RoundTrip { node, min } => host.peers.set_round_trip(node, min),
            Input::Packets { node, sent, lost } => self.count_packets(now, node, (sent, lost)),
            Input::Overload { delay } => {
                host.own_delay = delay;
                self.replica.follow_overload(host);
            }
            Input::Address(input) => {
                if self.links.address_input(host, cx, now, input) {
                    self.broadcast.addresses_changed();
                }
            }
            Input::ConfiguredTags(tags) => self.operations.configure_tags(host, cx, now, tags),
            Input::Registered { sequence, changed } => self.broadcast.register(host, cx, sequence, changed),
            Input::Request(LogRef::Main, request) => self.request(now, request),
            Input::Request(LogRef::Shard(seed), request) => self.shard_request(now, seed, request),
            Input::DialFailed { node } => self.links.dial_failed(now, node),
            Input::TagsSaved { id, result } => self.operations.tags_saved(cx, id, result),
            Input::Stop => {
                self.broadcast.withdraw_services(host);
                self.operations.stop(host, cx, now);
                self.shards.stopping(host, now);
            }
            Input::Signing(input) => self.signing_input(now, input),
            Input::Access(input) => self.access.handle_input(host, cx, now, input),
            Input::Shards(input) => self.shards.handle_input(host, cx, now, input),
        }
    }

    /// Returns the next action for the I/O layer to perform. Actions must be performed in order.
    pub fn poll_output(&mut self) -> Option<Output> {
        if let Some(now) = self.pending_input_at.take() {
            self.pump(now);
        }
        self.replica.cx.effects.next_output()
    }

    /// Returns when to call [`handle`](Self::handle) with [`Input::Timeout`] if no other input arrives.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Mono> {
        if self.pending_input_at.is_some() {
            return Some(Mono(0));
        }
        let gossip = self.host.members.poll_timeout().map(|m| Mono(m.0));
        let all = [gossip, self.replica.poll_timeout(), self.formation.poll_timeout(), self.shards.poll_timeout()];
        all.into_iter().flatten().min()
    }

    /// Returns the status of this agent, as shown to operators.
    #[must_use]
    pub fn status(&self, now: Now) -> quorate_protocol::api::Status {
        report::status(self.parts(now), self.replica.tolerance())
    }

    /// Returns whether the cluster is too large for all agents to be connected to each other.
    pub fn is_in_large_cluster(&self) -> bool {
        self.host.members.is_sparse()
    }

    /// Returns the access table that this node enforces, or `None` if it has no valid copy.
    pub fn access_table(&self) -> Option<&crate::machine::access::AccessTable> {
        self.access.table()
    }

    /// Drives the Raft and gossip cores, applies committed entries, and runs the periodic tick if it is due.
    fn pump(&mut self, now: Now) {
        self.replica.handle_timeout(now);
        if self.host.members.poll_timeout().is_some_and(|t| t.0 <= now.mono.0) {
            self.host.gossip(now, quorate_membership::Input::Timeout);
        }
        self.formation.timeout(&mut self.replica.cx, now);
        self.process_pending(now);
        self.replica.apply(&self.host, now);
        self.process_pending(now);
        if self.links.have_neighbours_changed(&self.host) {
            self.replica.cx.request_tick(now);
        }
        let is_tick_due = self.replica.cx.timers.is_due(now.mono);
        if is_tick_due {
            self.replica.cx.timers.begin_tick(now.mono);
            self.tick(now);
            self.rest_if_quiet();
        }
        // Propose the pending appends last. A commit earlier in this call may have freed capacity for the next entry.
        self.replica.serve_keys(&self.host, now);
        self.replica.propose_appends(&self.host, now);
        self.process_pending(now);
        self.broadcast.flush(&self.host, &mut self.replica.cx, now);
        self.replica.checkpoint(&self.host, now);
        if let Some(published) =
            self.publisher.next(&self.host, &self.replica, Some(self.lineage.own()), now, is_tick_due)
        {
            self.publisher.publish(&mut self.replica.cx, published);
        }
        self.shards.pump(&self.host, &mut self.replica.cx, now);
    }

    /// Runs the periodic tick of every component. Each component decides what to do from the current state, not from
    /// past events.
    fn tick(&mut self, now: Now) {
        self.replica.tick_clocks(&self.host, now);
        self.formation.tick(&mut self.host, &mut self.replica.cx, now);
        self.process_pending(now);
        self.tick_identities(now);
        self.links.tick(&mut self.host, &mut self.replica.cx, now);
        self.replica.tick_log(&self.host, now);
        self.autopilot.tick(&mut self.host, &mut self.replica.cx, now);
        self.replica.tick_leadership(&self.host, now);
        self.link_watch.tick(&self.host, &mut self.replica, now);
        self.process_pending(now);
        self.shards.tick(&mut self.host, &mut self.replica, now);
        let is_ending = self.host.lifecycle.is_stopping || self.host.lifecycle.is_drained;
        let is_idle = is_ending && self.replica.is_idle() && self.shards.is_idle(&self.host, now);
        self.access.tick(&self.host, &mut self.replica.cx, now);
        self.host.access = self.access.table().cloned();
        light::update_own(&mut self.host, now, false, self.access.table());
        self.operations.tick(&mut self.host, &mut self.replica.cx, now, is_idle);
        self.replica.tick_commands(&self.host, now);
        self.process_pending(now);
        self.change_group(now);
        self.process_pending(now);
        self.replica.tick_requests(&self.host, now);
        self.broadcast.tick(&self.host, &mut self.replica.cx, now);
        self.process_pending(now);
        self.update_completeness(now);
        self.notices.tick(&mut self.host, &self.replica.cx, &self.broadcast, now);
    }

    fn tick_identities(&mut self, now: Now) {
        let (host, cx) = (&self.host, &mut self.replica.cx);
        self.lineage.tick(host, cx, now);
        for namesakes::Report { node, name, addr, why } in namesakes::tick(host, cx, now.mono) {
            self.links.rejected_peers.record_rejection(host, cx, now, (node, name), addr, why.to_string());
        }
    }

    /// Decides again whether the lists of members and services are complete, and publishes a change.
    fn update_completeness(&mut self, now: Now) {
        let (host, cx) = (&self.host, &self.replica.cx);
        let next = self.contact.completeness(host, cx, now.mono, || self.broadcast.has_services_of_peers(host, cx));
        if std::mem::replace(&mut self.host.completeness, next) != next {
            self.replica.cx.emit(Output::Completeness(next));
        }
    }

    /// Postpones the next tick of an agent that only gossips. Wakeups are most of its cost, and it sends no heartbeats.
    fn rest_if_quiet(&mut self) {
        let (host, cx) = (&self.host, &mut self.replica.cx);
        let is_ordinary = host.members.is_sparse() && !cx.in_raft(host) && !self.shards.has_replicas();
        let may_rest = is_ordinary && cx.reachable_leader(host).is_some() && !cx.has_leader_hint;
        self.quiet_ticks = if may_rest { self.quiet_ticks.saturating_add(1) } else { 0 };
        if self.quiet_ticks >= QUIET_TICKS {
            cx.timers.rest();
        }
    }

    /// On the leader, proposes at most one step towards the desired Raft membership.
    fn change_group(&mut self, now: Now) {
        if !self.autopilot.can_change_group(&self.replica.cx, now) {
            return;
        }
        let (host, cx) = (&self.host, &mut self.replica.cx);
        let founders = self.formation.voted_proposal().map_or(&[][..], |proposal| proposal.founders());
        let requested = if !cx.has_min_level() {
            None
        } else if host.is_founding(&cx.state.access) {
            self.access.next_command(host, cx, now, founders)
        } else {
            let requested = self.operations.next_command(host, cx, now);
            let requested = requested.or_else(|| self.access.next_command(host, cx, now, founders));
            requested.or_else(|| self.planner.next_command(host, cx, now))
        };
        let Some((ticket, step)) = self.autopilot.next(&self.host, &mut self.replica.cx, now, requested) else {
            return self.replica.propose_marker(&self.host, now);
        };
        match step {
            Step::Registry(command, _) => self.replica.propose_registry(&self.host, now, ticket, &command),
            Step::Change { voters, learners, .. } => self.replica.propose_configuration(now, ticket, voters, learners),
        }
    }

    fn parts(&self, now: Now) -> ReportSources<'_> {
        self.parts_of(&self.replica, now)
    }

    /// Returns the sources of a report on `replica`, which is that of the main log or of a shard.
    fn parts_of<'a>(&'a self, replica: &'a Replica, now: Now) -> ReportSources<'a> {
        ReportSources {
            now,
            host: &self.host,
            cx: &replica.cx,
            log: replica.log(),
            appends: replica.appends(),
            links: &self.links,
            formation: &self.formation,
            leadership: replica.leadership(),
        }
    }
}

/// Returns whether `input` also arrives in an idle cluster. Gossip requests a tick itself if a member changes.
fn is_routine(cx: &context::Context, input: &Input) -> bool {
    if let Input::Peer { message: PeerMessage::View(view), .. } = input {
        let is_same =
            |old: &View| (old.leader, &old.draining, old.departed) == (view.leader, &view.draining, view.departed);
        return cx.view.as_ref().is_some_and(is_same);
    }
    matches!(
        input,
        Input::Timeout
            | Input::Datagram { .. }
            | Input::Exchange { .. }
            | Input::ExchangeReply { .. }
            | Input::Storage(LogRef::Main, StorageInput::Space { .. })
            | Input::LocalAddress(_)
            | Input::RoundTrip { .. }
            | Input::Packets { .. }
            | Input::Overload { .. }
            | Input::Address(AddressInput::Resolved(_))
    )
}
