//! This agent's part in the cluster's shards. Until topics are enabled, it only finds the notices of the main log.
//!
//! | component | responsibility |
//! |---|---|
//! | `distribution` | announcing and fetching the catalog |
//! | `store` | the catalog file |
//! | `folders` | creating, opening and deleting the folders of replicas |
//! | `replicas` | running the open replicas, each an `open_shard` with its leader's `duties` |
//! | `moves` | the membership changes with which a leader follows the catalog |
//! | `offers` | offering recovered logs to the catalog |
//! | `window` | the send window that the replicas share |
//! | `reporting` | reports on the replicas, for other agents |

mod distribution;
mod duties;
mod folders;
mod leaderless;
mod moves;
mod offers;
mod open_shard;
mod replicas;
mod reporting;
mod store;
mod window;

use super::context::{Context, LOG_REPEAT_INTERVAL, ShardIdentity};
use super::failures::not_applied;
use super::host::Host;
use super::io::{Class, Input, Level, Output, Request};
use super::message::PeerMessage;
use super::replica::Replica;
use super::report;
use super::shard_io::{CatalogFile, OpenedShard, Routes, ShardBoot, ShardInput, ShardKey, ShardOutput};
use super::shard_message::{ReplicaReport, ShardsMessage};
use crate::machine::catalog::Catalog;
use distribution::Distribution;
use folders::{Folders, Operation};
use leaderless::Leaderless;
use offers::Offers;
use open_shard::{Closing, OpenShard};
use quorate_protocol::api::{Code, RequestKind, ShardMetrics};
use quorate_protocol::capacity::TableUsage;
use quorate_raft::{Mono, Now, mutant};
use replicas::Replicas;
use reporting::Reporting;
use std::sync::Arc;
use std::time::Duration;
use store::CatalogStore;

/// The interval at which the routes are rebuilt for changed addresses. A new leader or catalog rebuilds them at once.
const ROUTES_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which digests and reports are repeated. A full send queue drops messages without notice.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The replicas of shards on this agent, and its copy of the catalog.
#[derive(Debug)]
pub(super) struct Shards {
    replicas_max: u32,
    distribution: Distribution,
    store: CatalogStore,
    folders: Folders,
    offers: Offers,
    replicas: Replicas,
    reporting: Reporting,
    main_notices: report::LogProblems,
    leaderless: Leaderless,
    routes: Arc<Routes>,
    routes_due: Mono,
    repeat_at: Mono,
    /// The number of replicas that this process has opened.
    openings: u64,
}

impl Shards {
    pub(super) fn new(host: &mut Host, boot: ShardBoot) -> Self {
        let has_shards = !matches!(boot.catalog, CatalogFile::Absent) || !boot.folders.is_empty();
        host.shards.was_on_disk = has_shards && !mutant!(HolderBootstraps);
        host.has_seen_log |= host.shards.was_on_disk;
        host.shards.rejoins = boot.rejoins;
        let store = CatalogStore::new(boot.catalog);
        host.shards.catalog = store.durable().catalog.clone();
        Self {
            replicas_max: boot.replicas_max,
            distribution: Distribution::default(),
            store,
            folders: Folders::new(boot.folders),
            offers: Offers::new(boot.offered, boot.set_aside),
            replicas: Replicas::default(),
            reporting: Reporting::default(),
            main_notices: report::LogProblems::default(),
            leaderless: Leaderless::default(),
            routes: Arc::default(),
            routes_due: Mono(0),
            repeat_at: Mono(0),
            openings: 0,
        }
    }

    pub(super) fn replica(&self, seed: u64) -> Option<&Replica> {
        self.replicas.get(seed).map(|shard| &shard.replica)
    }

    /// Returns the metrics of the open replicas, by shard number.
    pub(super) fn metrics(&self, host: &Host, now: Now) -> Vec<ShardMetrics> {
        let mut all: Vec<ShardMetrics> = self.replicas.iter().map(|shard| shard.metrics(host, now)).collect();
        all.sort_by_key(|metrics| metrics.shard);
        all
    }

    /// Iterates over the tables that are in use in the shards that this agent leads.
    pub(super) fn tables(&self) -> impl Iterator<Item = &TableUsage> {
        self.replicas.iter().flat_map(|shard| &shard.problems.tables).filter(|usage| usage.used > 0)
    }

    /// Returns whether no replica has a pending request or an unfinished leadership transfer.
    pub(super) fn is_idle(&self, host: &Host, now: Now) -> bool {
        self.replicas.iter().all(|shard| shard.is_idle(host, now.mono))
    }

    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        self.replicas.poll_timeout()
    }

    // ---- inputs ----

    /// Serves a client's request for the shard `seed`. Returns it if it asks for a report or concerns the whole agent.
    pub(super) fn request(
        &mut self,
        host: &Host,
        main: &mut Context,
        now: Now,
        seed: u64,
        request: Request,
    ) -> Option<RequestKind> {
        if let Some(shard) = self.replicas.get_mut(seed) {
            return shard.request(host, now, request);
        }
        let is_deleted = host.shards.content().shards.values().any(|shard| shard.is_deleted && shard.seed() == seed);
        let failure = if is_deleted {
            not_applied(Code::NotFound, "the topic of this shard was deleted", "see `quorate topic list`")
        } else {
            not_applied(Code::Unavailable, "this agent has no open replica of the shard", "ask another agent")
        };
        main.reply(request.id, Err(failure));
        None
    }

    /// Handles the result of a disk operation of the shard `seed`.
    pub(super) fn handle_storage(&mut self, host: &Host, now: Now, seed: u64, input: Input) {
        if let Some(shard) = self.replicas.get_mut(seed) {
            shard.replica.handle_storage(host, now, input);
        }
    }

    /// Makes the shard `seed` send its entries to `node` again, because they did not fit into the send queue.
    pub(super) fn entries_dropped(&mut self, now: Now, seed: u64, node: u64) {
        if let Some(shard) = self.replicas.get_mut(seed) {
            shard.entries_dropped(now.mono, node);
        }
    }

    /// Handles a message about the log `seed`. The sender's catalog may be newer or older, so an unknown log is no error.
    pub(super) fn handle_log_message(&mut self, host: &Host, now: Now, node: u64, seed: u64, message: PeerMessage) {
        if let Some(shard) = self.replicas.get_mut(seed) {
            shard.message(host, now, node, message);
        }
    }

    pub(super) fn handle_message(
        &mut self,
        host: &mut Host,
        main: &mut Context,
        now: Now,
        node: u64,
        message: ShardsMessage,
    ) {
        if !host.peers.is_up(node) {
            return;
        }
        match message {
            ShardsMessage::Probe(id) => return distribution::send(main, node, Class::Peer, ShardsMessage::Probed(id)),
            ShardsMessage::Probed(id) => return self.replicas.probed(now.mono, node, id),
            ShardsMessage::Fetch => return self.distribution.on_fetch(main, now.mono, node),
            ShardsMessage::GetVersion => return distribution::send_version(main, node),
            ShardsMessage::Version(version) => self.distribution.on_version(host, main, node, version),
            ShardsMessage::Digest(digest) => self.distribution.on_digest(node, digest),
            ShardsMessage::Catalog(bytes) => self.distribution.on_catalog(node, &bytes),
            ShardsMessage::Report(report) => {
                if !self.store_report(host, node, reporting::bounded(report)) {
                    return;
                }
            }
        }
        main.request_tick(now);
    }

    /// Stores an agent's report. Returns whether it differs from the last one in more than offsets and sizes.
    fn store_report(&mut self, host: &mut Host, node: u64, report: ReplicaReport) -> bool {
        let is_new = host.shards.reports.get(&node).is_none_or(|last| reporting::differs_in_health(last, &report));
        host.shards.reports.insert(node, report);
        if is_new {
            self.routes_due = Mono(0);
        }
        is_new
    }

    /// Handles the result of an operation on a folder or on the catalog file.
    pub(super) fn handle_input(&mut self, host: &Host, main: &mut Context, now: Now, input: ShardInput) {
        let (key, operation, error) = match input {
            ShardInput::Size(key, bytes) => {
                return self.replicas.get_mut(key.seed).into_iter().for_each(|shard| shard.bytes = bytes);
            }
            ShardInput::CatalogSaved(result) => {
                self.store.saved(now.mono, result.is_ok());
                if let Err(error) = result
                    && main.notes.is_due(now.mono, 0, "catalog not saved", LOG_REPEAT_INTERVAL)
                {
                    main.note(Level::Error, format!("cannot store the catalog, so changes of topics wait: {error}"));
                }
                return main.request_tick(now);
            }
            ShardInput::Created(key, result) => (key, Operation::Create, result.err()),
            ShardInput::Deleted(key, result) => (key, Operation::Delete, result.err()),
            ShardInput::SetAside(key, result) => {
                if result.is_ok() {
                    self.offers.on_set_aside(key);
                    main.note(Level::Warn, key.describe_superseded());
                }
                (key, Operation::SetAside, result.err())
            }
            ShardInput::Opened(key, Ok(opened)) => {
                self.start_replica(host, now, key, *opened);
                (key, Operation::Open, None)
            }
            ShardInput::Opened(key, Err(error)) => (key, Operation::Open, Some(error)),
        };
        if self.folders.finished(now.mono, key, operation, error.as_deref()) {
            main.note(Level::Error, format!("the folder shards/{key} is not usable: {}", error.unwrap_or_default()));
        }
        main.request_tick(now);
    }

    /// Starts the replica of an opened folder, unless its topic was deleted meanwhile.
    fn start_replica(&mut self, host: &Host, now: Now, key: ShardKey, opened: OpenedShard) {
        let catalog = self.store.durable().catalog.content();
        let is_live =
            catalog.shards.get(&key.number).is_some_and(|shard| !shard.is_deleted && shard.seed() == key.seed);
        let Some((name, topic)) = catalog.topic_of(key.number).filter(|_| is_live) else { return };
        let (first_shard, shards) = (topic.first_shard, topic.options.shards);
        let identity = ShardIdentity { number: key.number, topic: name.to_owned(), first_shard, shards };
        self.openings += 1;
        let random = [host.options.seed, host.boot(), key.seed, self.openings].map(u64::to_le_bytes);
        let seed = xxhash_rust::xxh3::xxh3_64(random.as_flattened());
        let inherited_floor = self.store.inherited_floor(key.seed);
        self.replicas.insert(OpenShard::new(host, key, identity, opened, inherited_floor, seed, now), now.mono);
    }

    pub(super) fn peer_up(&mut self, host: &Host, now: Now, node: u64) {
        self.repeat_to(node);
        self.replicas.for_each(|shard| shard.replica.handle_peer_up(host, now, node));
    }

    pub(super) fn peer_down(&mut self, host: &mut Host, now: Now, node: u64) {
        host.shards.reports.remove(&node);
        self.routes_due = Mono(0);
        self.distribution.peer_down(node);
        self.reporting.peer_down(node);
        self.replicas.peer_down(node);
        self.replicas.for_each(|shard| shard.replica.handle_peer_down(host, now, node));
    }

    pub(super) fn frames_lost(&mut self, host: &Host, now: Now, node: u64) {
        self.repeat_to(node);
        self.replicas.for_each(|shard| shard.replica.handle_frames_lost(host, now, node));
    }

    /// Makes the next tick send this agent's digest and report to `node` again.
    fn repeat_to(&mut self, node: u64) {
        self.distribution.frames_lost(node);
        self.reporting.frames_lost(node);
    }

    /// Makes every replica tick now, because state that they read from the host has changed.
    pub(super) fn request_ticks(&mut self, now: Now) {
        self.replicas.for_each(|shard| shard.replica.cx.request_tick(now));
    }

    /// Starts a checkpoint of each replica before the agent stops.
    pub(super) fn checkpoint_all(&mut self, host: &Host, main: &mut Context, now: Now) {
        self.replicas.checkpoint_all(host, main, now);
    }

    // ---- running ----

    /// Runs the replicas that have had an input or are due.
    #[inline]
    pub(super) fn pump(&mut self, host: &Host, main: &mut Context, now: Now) {
        if !self.replicas.is_due(now.mono) {
            return;
        }
        for (key, reset) in self.replicas.run(host, main, now) {
            self.replicas.close(main, key.seed, Closing::Reset);
            self.folders.reopening(key);
            main.emit(Output::Shards(ShardOutput::Open { key, log_id: reset.log_id, reset: Some(reset.start) }));
        }
    }

    /// Brings the catalog, the folders, the report and the routes up to date.
    pub(super) fn tick(&mut self, host: &mut Host, main: &mut Replica, now: Now) {
        if self.main_notices.tick(host, main, now) {
            host.shards.main_notices.clone_from(&self.main_notices.found);
            host.shards.main_tables.clone_from(&self.main_notices.tables);
        }
        self.leaderless.tick(host, &mut main.cx, &self.replicas, now.mono);
        let is_enabled = main.cx.state.catalog.is_enabled() || host.shards.catalog.is_enabled();
        if !is_enabled && !self.distribution.has_digests() && self.folders.is_empty() {
            return;
        }
        if now.mono >= self.repeat_at {
            self.repeat_at = now.mono.after(REPEAT_INTERVAL);
            host.peers.up().for_each(|peer| self.repeat_to(peer.node));
        }
        self.update_catalog(host, main, now);
        let (main, me) = (&mut main.cx, host.me.get());
        if !host.lifecycle.is_stopping {
            self.close_moved(host, main, now.mono);
            self.offers.tick(&self.folders, &mut self.store);
            for key in self.folders.next_superseded(self.store.durable().catalog.content(), now.mono) {
                self.replicas.close(main, key.seed, Closing::Superseded);
                main.emit(Output::Shards(ShardOutput::SetAside(key)));
            }
            for output in self.folders.next_operations(me, &mut self.store, now.mono) {
                if let ShardOutput::Delete(key) = output {
                    self.replicas.close(main, key.seed, Closing::Deleted);
                }
                main.emit(Output::Shards(output));
            }
        }
        let has_ended = |shard: &OpenShard| !shard.replica.cx.raft.has_inherited_vote_floor();
        self.store.forget_floors(|seed| self.replicas.get(seed).is_some_and(has_ended));
        if let Some(stored) = self.store.next_save(now.mono) {
            main.emit(Output::Shards(ShardOutput::SaveCatalog(stored)));
        }
        let report = self.own_report(host, main, now.mono);
        if host.shards.catalog.is_enabled() {
            self.reporting.tick(host, main, now.mono, &report);
        }
        self.store_report(host, me, report);
        if now.mono >= self.routes_due {
            self.routes_due = now.mono.after(ROUTES_INTERVAL);
            let routes = report::routes(host);
            if routes != *self.routes {
                self.routes = Arc::new(routes);
                main.emit(Output::Shards(ShardOutput::Routes(Arc::clone(&self.routes))));
            }
        }
    }

    /// Stops the replicas that have moved away, and stores their votes. Their folders are deleted once that is durable.
    fn close_moved(&mut self, host: &Host, main: &mut Context, now: Mono) {
        let catalog = self.store.durable().catalog.clone();
        let releasable = |replica: &OpenShard| {
            let shard = catalog.content().shards.get(&replica.key.number).filter(|it| it.seed() == replica.key.seed)?;
            let has_moved = !shard.is_deleted && shard.former.contains(&host.me.get());
            (has_moved && replica.may_release(shard.placed, now)).then(|| (replica.key, replica.vote()))
        };
        for (key, vote) in self.replicas.iter().filter_map(releasable).collect::<Vec<_>>() {
            main.note(Level::Info, format!("shard {} has moved away, so this agent deletes its replica", key.number));
            self.store.keep_vote(key.seed, vote);
            self.replicas.close(main, key.seed, Closing::Moved);
            self.folders.closed(key);
        }
    }

    /// Stores the newest catalog that this agent can trust, and selects the one that it acts on.
    fn update_catalog(&mut self, host: &mut Host, main: &mut Replica, now: Now) {
        let has_state = main.has_valid_state();
        let main = &mut main.cx;
        // A lost file is rebuilt from the first catalog, which must therefore list every shard that this disk has had.
        // A recovered main log replays catalogs that are far older than the stored one, and none of them may be acted on.
        let needs_current = self.store.is_lost() || distribution::has_other_main_log(host, main, self.store.latest());
        let version_min = if needs_current { self.distribution.current_version(host, main, now.mono) } else { Some(0) };
        let is_recent = |catalog: &Catalog| version_min.is_some_and(|version| catalog.version() >= version);
        if let Some(main_log) = main.log_id.filter(|_| has_state && main.state.catalog.is_enabled()) {
            self.distribution.announce(host, main, main_log);
            if is_recent(&main.state.catalog) {
                self.store.offer(main_log, &main.state.catalog);
            }
        }
        if let Some((main_log, catalog)) = self.distribution.confirmed(host, main, self.store.latest())
            && is_recent(catalog)
        {
            self.store.offer(main_log, catalog);
        }
        self.distribution.fetch(host, main, now.mono, self.store.latest());
        let stored = self.store.durable();
        let unconfirmed = self.distribution.unconfirmed(host, main, stored).filter(|_| self.folders.is_empty());
        let catalog = unconfirmed.unwrap_or(&stored.catalog);
        if catalog.version() != host.shards.catalog.version() {
            (host.shards.catalog, self.routes_due) = (catalog.clone(), Mono(0));
            self.request_ticks(now);
        }
    }

    fn own_report(&self, host: &Host, main: &Context, now: Mono) -> ReplicaReport {
        let (me, catalog) = (host.me.get(), self.store.durable().catalog.content());
        let held = catalog.held_by(me).count() as u64;
        let disk_slots = main.disk.replica_slots(host.options.disk_reserve_bytes, held);
        let mut report = ReplicaReport {
            replicas_max: self.replicas_max,
            disk_slots: u32::try_from(disk_slots).unwrap_or(u32::MAX),
            led: self.replicas.iter().filter_map(|shard| shard.led.clone()).collect(),
            released: self.folders.released(me, catalog),
            unlisted: self.folders.unlisted(me, catalog),
            problems: self.folders.problems(me, &self.store),
            offers: Vec::new(),
            log_problems: self.replicas.iter().flat_map(|shard| &shard.problems.found).cloned().collect(),
            nearly_full: self.tables().filter(|usage| usage.is_nearly_full()).cloned().collect(),
            appends: self.replicas.iter().map(|shard| shard.replica.cx.counts.all(now).appends_acked).sum(),
        };
        self.offers.add_to(&mut report, &self.store);
        reporting::bounded(report)
    }
}
