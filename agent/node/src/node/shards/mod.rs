//! This agent's part in the cluster's shards. Until topics are enabled, it only finds the notices of the main log.
//!
//! | component | responsibility |
//! |---|---|
//! | `distribution` | announcing and fetching the catalog |
//! | `store` | the catalog file |
//! | `folders` | creating, opening and deleting the folders of replicas |
//! | `replicas` | running the open replicas, each an `open_shard` with its leader's `duties` |
//! | `schedule`, `budget` | which replica runs next, and the memory that it may use |
//! | `crowd` | slowing the periodic work of many busy replicas |
//! | `pulses`, `rest`, `holders` | the contact between agents while replicas rest, and the changes that wake them |
//! | `moves` | the membership changes with which a leader follows the catalog |
//! | `offers` | offering recovered logs to the catalog |
//! | `window` | the send window that the replicas share |
//! | `reporting` | reports on the replicas, for other agents |

mod budget;
mod crowd;
mod distribution;
mod duties;
mod folders;
mod holders;
mod leaderless;
mod moves;
mod offers;
mod open_shard;
mod pulses;
mod replicas;
mod reporting;
mod rest;
mod schedule;
mod store;
mod window;

use super::context::{Context, LOG_REPEAT_INTERVAL, ShardIdentity, Timer, has_stepped};
use super::failures::not_applied;
use super::host::Host;
use super::io::{Class, Level, Output, Request, StorageInput};
use super::message::LogMessage;
use super::replica::Replica;
use super::report;
use super::shard_io::{CatalogFile, OpenedShard, Routes, ShardBoot, ShardInput, ShardKey, ShardOutput};
use super::shard_message::{ReplicaReport, ShardsMessage};
use crate::machine::catalog::{Catalog, Content, Shard};
use distribution::Distribution;
use folders::{Folders, Operation};
use holders::HolderWatch;
use leaderless::Leaderless;
use offers::Offers;
use open_shard::{Closing, OpenShard};
use quorate_protocol::api::{Code, RequestKind, ShardMetrics};
use quorate_protocol::capacity::TableUsage;
use quorate_raft::{Mono, NodeId, Now, Wall, mutant};
use replicas::Replicas;
use reporting::Reporting;
use std::sync::Arc;
use std::time::Duration;
use store::CatalogStore;

/// The interval at which the routes are rebuilt for changed addresses. A new leader or catalog rebuilds them at once.
const ROUTES_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which digests and reports are repeated. A full send queue drops messages without notice.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
/// A pass over all shards takes time in proportion to their number, and so do its intervals: the shortest one, and the
/// one without a known change.
const PASS_GAP_PER_SHARD: Duration = Duration::from_micros(200);
const PASS_INTERVAL_PER_SHARD: Duration = Duration::from_millis(2);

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
    holders: HolderWatch,
    /// The clocks at the last tick.
    clocks: Option<(Mono, Wall)>,
    /// When the last pass over all shards began, and whether something has changed since.
    passed_at: Mono,
    has_changed: bool,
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
        host.shards.wants_own_kafka_topics = boot.wants_own_kafka_topics;
        let store = CatalogStore::new(boot.catalog);
        host.shards.replace_catalog(store.durable().catalog.clone());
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
            holders: HolderWatch::default(),
            clocks: None,
            passed_at: Mono(0),
            has_changed: true,
            routes: Arc::default(),
            routes_due: Mono(0),
            repeat_at: Mono(0),
            openings: 0,
        }
    }

    pub(super) fn replica(&self, seed: u64) -> Option<&Replica> {
        self.replicas.get(seed).map(|shard| &shard.replica)
    }

    /// Like [`replica`](Self::replica), after the replica has accounted for its rest.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn current_replica(&mut self, host: &Host, now: Now, seed: u64) -> Option<&Replica> {
        self.replicas.get_mut(host, now, seed).map(|shard| &shard.replica)
    }

    /// Returns the metrics of the open replicas, by shard number.
    pub(super) fn metrics(&mut self, host: &Host, now: Now) -> Vec<ShardMetrics> {
        self.replicas.catch_up(host, now);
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

    pub(super) fn has_replicas(&self) -> bool {
        !self.replicas.is_empty()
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
        if let Some(shard) = self.replicas.get_mut(host, now, seed) {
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
    pub(super) fn handle_storage(&mut self, host: &Host, now: Now, seed: u64, input: StorageInput) {
        if let Some(shard) = self.replicas.get_mut(host, now, seed) {
            shard.handle_storage(host, now, input);
        }
    }

    /// Makes the shard `seed` send its entries to `node` again, because they did not fit into the send queue.
    pub(super) fn entries_dropped(&mut self, host: &Host, now: Now, seed: u64, node: NodeId) {
        if let Some(shard) = self.replicas.get_mut(host, now, seed) {
            shard.entries_dropped(now.mono, node);
        }
    }

    /// Handles a message about the log `seed`. The sender's catalog may be newer or older, so an unknown log is no error.
    pub(super) fn handle_log_message(&mut self, host: &Host, now: Now, node: NodeId, seed: u64, message: LogMessage) {
        if let Some(shard) = self.replicas.get_mut(host, now, seed) {
            shard.message(host, now, node, message);
        }
    }

    pub(super) fn handle_message(
        &mut self,
        host: &mut Host,
        main: &mut Context,
        now: Now,
        node: NodeId,
        message: ShardsMessage,
    ) {
        if !host.peers.is_up(node) {
            return;
        }
        match message {
            ShardsMessage::Probe(id) => return distribution::send(main, node, Class::Peer, ShardsMessage::Probed(id)),
            ShardsMessage::Probed(id) => return self.replicas.probed(host, now.mono, node, id),
            ShardsMessage::Pulse(pulse) => return self.replicas.handle_pulse(host, now, node, pulse),
            ShardsMessage::GetReport => self.reporting.on_request(node),
            ShardsMessage::Changes(changes) => {
                let Some(report) = self.reporting.on_changes(host, main, node, changes) else { return };
                if !self.store_report(host, node, report) {
                    return;
                }
            }
            ShardsMessage::Fetch => return self.distribution.on_fetch(main, now.mono, node),
            ShardsMessage::GetVersion => return distribution::send_version(main, node),
            ShardsMessage::Version(version) => self.distribution.on_version(host, main, node, version),
            ShardsMessage::Digest(digest) => self.distribution.on_digest(node, digest),
            ShardsMessage::Catalog(bytes) => self.distribution.on_catalog(node, &bytes),
        }
        self.request_pass(main, now.mono);
    }

    /// Schedules a pass over all shards, because something has changed.
    fn request_pass(&mut self, main: &mut Context, now: Mono) {
        self.has_changed = true;
        main.timers.wake(Timer::Tick, self.replicas.changes_due.max(now));
    }

    /// Stores an agent's report. Returns whether it differs from the last one in more than offsets and sizes.
    fn store_report(&mut self, host: &mut Host, node: NodeId, report: ReplicaReport) -> bool {
        let is_new = host.shards.reports.get(&node).is_none_or(|last| reporting::differs_in_health(last, &report));
        host.shards.reports.insert(node, report);
        if is_new {
            self.routes_due = Mono(0);
            host.shards.reports_version += 1;
        }
        is_new
    }

    /// Handles the result of an operation on a folder or on the catalog file.
    pub(super) fn handle_input(&mut self, host: &Host, main: &mut Context, now: Now, input: ShardInput) {
        let (key, operation, error) = match input {
            ShardInput::Size(key, bytes) => {
                return self
                    .replicas
                    .get_mut(host, now, key.seed)
                    .into_iter()
                    .for_each(|it| it.set_size(now.mono, bytes));
            }
            ShardInput::Space(space) => return self.replicas.handle_space(host, now, space),
            ShardInput::CatalogSaved(result) => {
                self.store.saved(now.mono, result.is_ok());
                if let Err(error) = result
                    && main.notes.is_due(now.mono, None, "catalog not saved", LOG_REPEAT_INTERVAL)
                {
                    main.note(Level::Error, format!("cannot store the catalog, so changes of topics wait: {error}"));
                }
                return self.request_pass(main, now.mono);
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
        self.request_pass(main, now.mono);
    }

    /// Starts the replica of an opened folder, unless its topic was deleted meanwhile.
    fn start_replica(&mut self, host: &Host, now: Now, key: ShardKey, opened: OpenedShard) {
        let catalog = self.store.durable().catalog.content();
        let is_live =
            catalog.shards.get(&key.number).is_some_and(|shard| !shard.is_deleted && shard.seed() == key.seed);
        let Some((name, topic)) = catalog.topic_of(key.number).filter(|_| is_live) else { return };
        let (first_shard, shards) = (topic.first_shard, topic.options.shards);
        let identity = ShardIdentity {
            number: key.number,
            seed: key.seed,
            topic: name.to_owned(),
            first_shard,
            shards,
            is_compacted: topic.options.compaction.is_some(),
        };
        self.openings += 1;
        let random = [host.options.seed, host.boot(), key.seed, self.openings].map(u64::to_le_bytes);
        let seed = xxhash_rust::xxh3::xxh3_64(random.as_flattened());
        let inherited_floor = self.store.inherited_floor(key.seed);
        self.replicas.insert(OpenShard::new(host, key, identity, opened, inherited_floor, seed, now));
    }

    pub(super) fn peer_up(&mut self, host: &Host, now: Now, node: NodeId) {
        self.repeat_to(node);
        self.replicas
            .connection_changed(host, now, (node, false), |shard| shard.replica.handle_peer_up(host, now, node));
    }

    /// Wakes the replicas that depend on `node`, because its link has become lossy or has recovered.
    pub(super) fn link_changed(&mut self, host: &Host, now: Now, node: NodeId) {
        self.replicas.connection_changed(host, now, (node, true), |shard| shard.replica.cx.request_tick(now));
    }

    pub(super) fn peer_down(&mut self, host: &mut Host, now: Now, node: NodeId) {
        host.shards.remove_report(node, |node| host.members.state_of(node).is_some());
        (self.routes_due, self.has_changed) = (Mono(0), true);
        self.distribution.peer_down(node);
        self.reporting.peer_down(node);
        self.replicas.forget_window(node);
        self.replicas
            .connection_changed(host, now, (node, false), |shard| shard.replica.handle_peer_down(host, now, node));
    }

    pub(super) fn frames_lost(&mut self, host: &Host, now: Now, node: NodeId) {
        self.repeat_to(node);
        self.replicas
            .connection_changed(host, now, (node, true), |shard| shard.replica.handle_frames_lost(host, now, node));
    }

    /// Makes the next tick send this agent's digest and report to `node` again.
    fn repeat_to(&mut self, node: NodeId) {
        self.distribution.frames_lost(node);
        self.reporting.frames_lost(node);
        self.has_changed = true;
    }

    /// Makes every replica tick, because the agent stops. The leaders come first, since they must hand over.
    pub(super) fn stopping(&mut self, host: &Host, now: Now) {
        self.replicas.wake(host, now, |shard| shard.replica.cx.raft.is_leader());
        self.replicas.wake(host, now, |_| true);
    }

    /// Starts a checkpoint of each replica before the agent stops.
    pub(super) fn checkpoint_all(&mut self, host: &Host, main: &mut Context, now: Now) {
        self.replicas.checkpoint_all(host, main, now);
    }

    // ---- running ----

    /// Runs the replicas that have had an input or are due.
    #[inline]
    pub(super) fn pump(&mut self, host: &Host, main: &mut Context, now: Now) {
        if !self.replicas.is_due(host, main, now.mono) {
            return;
        }
        for (key, reset) in self.replicas.run(host, main, now) {
            self.replicas.close(host, main, now.mono, key.seed, Closing::Reset);
            self.folders.reopening(key);
            main.emit(Output::Shards(ShardOutput::Open { key, log_id: reset.log_id, reset: Some(reset.start) }));
        }
    }

    /// Brings the catalog up to date, and passes over all shards if that is due.
    pub(super) fn tick(&mut self, host: &mut Host, main: &mut Replica, now: Now) {
        if self.main_notices.tick(host, main, now) {
            host.shards.main_notices.clone_from(&self.main_notices.found);
            host.shards.main_tables.clone_from(&self.main_notices.tables);
        }
        self.leaderless.update_main_log(host, &mut main.cx);
        let is_enabled = main.cx.state.catalog.is_enabled() || host.shards.catalog().is_enabled();
        if !is_enabled && !self.distribution.has_digests() && self.folders.is_empty() {
            return;
        }
        if now.mono >= self.repeat_at {
            self.repeat_at = now.mono.after(REPEAT_INTERVAL);
            host.peers.up().for_each(|peer| self.repeat_to(peer.node));
        }
        self.update_catalog(host, main, now);
        // A step that a shard has not reported in its log would count as downtime after a crash, and expire its records.
        let clocks = (now.mono, now.wall);
        if self.clocks.replace(clocks).is_some_and(|before| has_stepped(before, clocks)) {
            self.replicas.wake(host, now, |_| true);
        }
        let changed = self.holders.changed(host, &main.cx, now);
        if !changed.is_empty() {
            self.replicas.wake(host, now, |shard| changed.iter().any(|node| shard.depends_on(*node)));
        }
        self.has_changed |= self.replicas.take_changed() || !changed.is_empty() || self.store.needs_save(now.mono);
        let shards = host.shards.content().shards.len() as u32;
        if self.has_changed && now.mono < self.replicas.changes_due {
            self.request_pass(&mut main.cx, now.mono);
        } else if self.has_changed || now.mono.since(self.passed_at) >= PASS_INTERVAL_PER_SHARD * shards {
            (self.passed_at, self.has_changed) = (now.mono, false);
            self.replicas.changes_due = now.mono.after(PASS_GAP_PER_SHARD * shards);
            self.pass_over_shards(host, &mut main.cx, now);
        }
    }

    /// Brings the folders, the catalog file, the report and the routes up to date.
    fn pass_over_shards(&mut self, host: &mut Host, main: &mut Context, now: Now) {
        let me = host.me;
        self.leaderless.update_shards(host, main, &self.replicas);
        // The leader may have assigned a shard to this agent before it restarted as a light one.
        if !host.lifecycle.is_stopping && !host.is_light {
            self.close_moved(host, main, now.mono);
            self.offers.tick(&self.folders, &mut self.store);
            for key in self.folders.next_superseded(self.store.durable().catalog.content(), now.mono) {
                self.replicas.close(host, main, now.mono, key.seed, Closing::Superseded);
                main.emit(Output::Shards(ShardOutput::SetAside(key)));
            }
            for output in self.folders.next_operations(me, &mut self.store, now.mono) {
                if let ShardOutput::Delete(key) = output {
                    self.replicas.close(host, main, now.mono, key.seed, Closing::Deleted);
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
        if host.shards.catalog().is_enabled() {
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
            let has_moved = !shard.is_deleted && shard.former.contains(&host.me);
            (has_moved && replica.may_release(shard.placed, now)).then(|| (replica.key, replica.vote()))
        };
        for (key, vote) in self.replicas.iter().filter_map(releasable).collect::<Vec<_>>() {
            main.note(Level::Info, format!("shard {} has moved away, so this agent deletes its replica", key.number));
            self.store.keep_vote(key.seed, vote);
            self.replicas.close(host, main, now, key.seed, Closing::Moved);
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
                self.store.offer(host.me, main_log, &main.state.catalog);
            }
        }
        if let Some((main_log, catalog)) = self.distribution.confirmed(host, main, self.store.latest())
            && is_recent(catalog)
        {
            self.store.offer(host.me, main_log, catalog);
        }
        self.distribution.fetch(host, main, now.mono, self.store.latest());
        let stored = self.store.durable();
        let unconfirmed = self.distribution.unconfirmed(host, main, stored).filter(|_| self.folders.is_empty());
        let catalog = unconfirmed.unwrap_or(&stored.catalog);
        if catalog.version() != host.shards.catalog().version() {
            let previous = host.shards.replace_catalog(catalog.clone());
            (self.routes_due, self.has_changed) = (Mono(0), true);
            for seed in concerned_shards(previous.content(), host.shards.content()) {
                self.replicas.request_tick(now, seed);
            }
        }
    }

    fn own_report(&self, host: &Host, main: &Context, now: Mono) -> ReplicaReport {
        let (me, catalog) = (host.me, self.store.durable().catalog.content());
        let (held, reserve) = (catalog.held_by(me).count() as u64, host.options.disk_reserve_bytes);
        let clamp = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        let mut report = ReplicaReport {
            replicas_max: self.replicas_max,
            disk_slots: clamp(main.disk.replica_slots(reserve, held)),
            spare_mib: clamp(main.disk.spare_bytes(reserve, held + 1) >> 20),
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

/// Returns the seeds of the shards whose replicas must tick after the catalog has changed from `old` to `new`.
fn concerned_shards<'a>(old: &'a Content, new: &'a Content) -> impl Iterator<Item = u64> + 'a {
    let concerns_all = old.level != new.level || old.settings != new.settings;
    let is_concerned = move |(number, shard): &(&u32, &Shard)| {
        let has_changed_holder = || shard.holders.iter().any(|node| old.holders.get(node) != new.holders.get(node));
        concerns_all || old.shards.get(number) != Some(shard) || has_changed_holder()
    };
    let altered =
        new.topics.iter().filter(|(name, it)| old.compaction_of(name, it.first_shard) != it.options.compaction);
    let altered = altered.flat_map(|(_, topic)| new.shards.range(topic.shards()));
    new.shards.iter().filter(is_concerned).chain(altered).map(|(_, shard)| shard.seed())
}
