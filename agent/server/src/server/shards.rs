//! Executes the node's operations on the folders of shards and on the catalog file, and owns the open replicas.
//!
//! The operations run on blocking threads. Nothing is started or written until the node requests the first one.

use super::data_dir::catalog_file::CatalogStore;
use super::data_dir::shard_folders::ShardFolders;
use super::disk::completion::{Completions, DiskEvent};
use super::disk::pool::WriterPool;
use super::disk::workers::{Pace, Workers};
use super::disk::writer::Ended;
use super::disk::{Disk, LogFiles};
use super::error::Error;
use super::open_files::reserve_open_files;
use super::replica::Replica;
use super::rpc::diagnostics::leader_status::LeaderStatusCache;
use super::rpc::relay_pool::RelayPool;
use super::rpc::shard_table::{self, LocalShard, Opening, ShardTable};
use quorate_node::node::{Input, LogRef, OpenedShard, ShardInput, ShardKey, ShardOutput};
use quorate_protocol::api::Failure;
use quorate_protocol::topics::Bind;
use quorate_raft::wal::Resources;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, mpsc, watch};
use tokio::task::JoinSet;

/// Maximum number of folders that are created or opened at once. More would delay the syncs of the logs that are already
/// serving.
const OPENINGS_MAX: usize = 12;
/// Maximum number of further ones for which a client is waiting.
const URGENT_OPENINGS_MAX: usize = 4;
/// Maximum number of folders that are deleted at once. Freeing a large log occupies the file system's journal.
const DELETIONS_MAX: usize = 2;

/// A notification from a thread that works on this agent's storage.
#[derive(Debug)]
pub(super) enum StorageEvent {
    Main(DiskEvent),
    Shard(ShardEvent),
}

/// A [`StorageEvent`] that concerns shards.
#[derive(Debug)]
pub(super) enum ShardEvent {
    /// An event of a replica, which may have been closed since.
    Disk(Arc<Opening>, DiskEvent),
    /// A folder was opened, and needs its threads.
    Opened(ShardKey, [u8; 16], Box<(OpenedShard, LogFiles)>),
    /// Any other result of an operation.
    Finished(Box<ShardInput>),
}

impl From<ShardInput> for ShardEvent {
    fn from(input: ShardInput) -> Self {
        Self::Finished(Box::new(input))
    }
}

struct OpenReplica {
    opening: Arc<Opening>,
    replica: Replica,
    writer: Ended,
}

/// The threads that all shards share.
struct Threads {
    workers: Workers,
    writers: WriterPool,
    handles: Vec<JoinHandle<()>>,
}

/// The queue in which an operation waits for its turn.
struct Turn {
    permits: Arc<Semaphore>,
    /// A notification that a client waits for the result, and the further permits that the operation may then use.
    urgent: Option<(Arc<Notify>, Arc<Semaphore>)>,
}

impl Turn {
    fn of(permits: &Arc<Semaphore>) -> Self {
        Self { permits: Arc::clone(permits), urgent: None }
    }

    /// Waits for a permit. Returns `None` if the agent stops.
    async fn wait(&self) -> Option<SemaphorePermit<'_>> {
        let Some((requested, urgent)) = &self.urgent else { return self.permits.acquire().await.ok() };
        tokio::select! {
            permit = self.permits.acquire() => permit.ok(),
            permit = async { requested.notified().await; urgent.acquire().await } => permit.ok(),
        }
    }
}

/// The shards of one agent.
pub(super) struct Shards {
    folders: Arc<ShardFolders>,
    catalog: Arc<Mutex<CatalogStore>>,
    /// The main log, whose metadata records that a catalog was stored.
    main: Disk,
    pace: Arc<Pace>,
    /// Started when the first shard is open.
    threads: Option<Threads>,
    /// The open replicas by seed.
    open: BTreeMap<u64, OpenReplica>,
    table: watch::Sender<ShardTable>,
    events: mpsc::UnboundedSender<StorageEvent>,
    operations: JoinSet<()>,
    open_permits: Arc<Semaphore>,
    urgent_permits: Arc<Semaphore>,
    delete_permits: Arc<Semaphore>,
    save_permit: Arc<Semaphore>,
    /// The connections over which the replicas request the status of their leaders.
    status_connections: RelayPool,
}

impl Shards {
    pub(super) fn new(
        folders: ShardFolders,
        catalog: CatalogStore,
        main: Disk,
        pace: Arc<Pace>,
        events: mpsc::UnboundedSender<StorageEvent>,
    ) -> Self {
        Self {
            folders: Arc::new(folders),
            catalog: Arc::new(Mutex::new(catalog)),
            main,
            pace,
            threads: None,
            open: BTreeMap::new(),
            table: watch::Sender::default(),
            events,
            operations: JoinSet::new(),
            open_permits: Arc::new(Semaphore::new(OPENINGS_MAX)),
            urgent_permits: Arc::new(Semaphore::new(URGENT_OPENINGS_MAX)),
            delete_permits: Arc::new(Semaphore::new(DELETIONS_MAX)),
            save_permit: Arc::new(Semaphore::new(1)),
            status_connections: RelayPool::default(),
        }
    }

    /// Returns the table through which the streams of clients find their shards.
    pub(super) fn table(&self) -> watch::Receiver<ShardTable> {
        self.table.subscribe()
    }

    /// Returns the open replica of the log whose id begins with `seed`.
    pub(super) fn replica(&self, seed: u64) -> Option<&Replica> {
        self.open.get(&seed).map(|open| &open.replica)
    }

    /// Starts an operation. Its result arrives as a [`ShardEvent`].
    pub(super) fn execute(&mut self, output: ShardOutput) {
        let folders = Arc::clone(&self.folders);
        match output {
            ShardOutput::SaveCatalog(content) => {
                let (catalog, main) = (Arc::clone(&self.catalog), self.main.clone());
                let halted = || Error::Stopped("its main log accepts no more writes".into());
                self.spawn(Turn::of(&self.save_permit), None, move || {
                    let mark = || main.set_has_shards().then_some(()).ok_or_else(halted);
                    let saved = catalog.lock().unwrap_or_else(PoisonError::into_inner).save(&content, mark);
                    ShardInput::CatalogSaved(saved.map_err(cause)).into()
                });
            }
            ShardOutput::Create(key, batch) => {
                let turn = self.begin_opening(key);
                self.spawn(turn, None, move || {
                    ShardInput::Created(key, folders.create(key, &batch).map_err(cause)).into()
                });
            }
            ShardOutput::Open { key, log_id, reset } => {
                reserve_open_files(self.folders.replicas_max());
                let closing = self.remove(key, shard_table::restarting(key.number));
                let turn = self.begin_opening(key);
                self.spawn(turn, closing, move || match folders.open(key, log_id, reset) {
                    Ok(opened) => ShardEvent::Opened(key, log_id, Box::new(opened)),
                    Err(error) => ShardInput::Opened(key, Err(cause(error))).into(),
                });
            }
            ShardOutput::Delete(key) | ShardOutput::Release(key) => {
                let why =
                    if matches!(output, ShardOutput::Delete(_)) { shard_table::deleted } else { shard_table::moved };
                let closing = self.remove(key, why(key.number));
                self.end_opening(key);
                self.spawn(Turn::of(&self.delete_permits), closing, move || {
                    ShardInput::Deleted(key, folders.delete(key).map_err(cause)).into()
                });
            }
            ShardOutput::SetAside(key) => {
                let closing = self.remove(key, shard_table::superseded(key.number));
                self.end_opening(key);
                self.spawn(Turn::of(&self.delete_permits), closing, move || {
                    ShardInput::SetAside(key, folders.set_aside(key).map_err(cause)).into()
                });
            }
            ShardOutput::Routes(routes) => self.table.send_modify(|table| {
                table.last_shard.send_if_modified(|last| std::mem::replace(last, routes.last_shard) != *last);
                table.routes = routes;
            }),
            ShardOutput::Leaderless(logs) => self.table.borrow().set_leaderless(&logs),
        }
    }

    /// Closes the log `closing`, and then runs `operation` in its `turn`. If the agent stops before that,
    /// only the log is closed.
    fn spawn(
        &mut self,
        turn: Turn,
        closing: Option<(Disk, Ended)>,
        operation: impl FnOnce() -> ShardEvent + Send + 'static,
    ) {
        while self.operations.try_join_next().is_some() {}
        let events = self.events.clone();
        self.operations.spawn(async move {
            let permit = turn.wait().await;
            let is_permitted = permit.is_some();
            let work = move || {
                if let Some((disk, writer)) = closing {
                    disk.close(writer);
                }
                if is_permitted {
                    let _ = events.send(StorageEvent::Shard(operation()));
                }
            };
            let _ = tokio::task::spawn_blocking(work).await;
        });
    }

    /// Ends the streams and the events of a replica, if it is open. Returns its log, which the caller must close.
    fn remove(&mut self, key: ShardKey, why: Failure) -> Option<(Disk, Ended)> {
        // A folder that the catalog lacks may have the seed of an open replica, but another number.
        self.open.get(&key.seed).filter(|open| open.opening.key == key)?;
        let OpenReplica { opening, replica, writer } = self.open.remove(&key.seed)?;
        self.pace.replicas.store(self.open.len() as u64, Ordering::Relaxed);
        opening.close(why);
        replica.disk.stop();
        self.table.send_modify(|table| drop(table.open.remove(&key)));
        Some((replica.disk, writer))
    }

    /// Lists a folder as being created or opened, and returns the turn for that operation.
    fn begin_opening(&self, key: ShardKey) -> Turn {
        let requested = self.table.borrow().pending.get(&key).cloned().unwrap_or_default();
        self.table.send_if_modified(|table| table.pending.insert(key, Arc::clone(&requested)).is_none());
        Turn { urgent: Some((requested, Arc::clone(&self.urgent_permits))), ..Turn::of(&self.open_permits) }
    }

    fn end_opening(&self, key: ShardKey) {
        self.table.send_if_modified(|table| table.pending.remove(&key).is_some());
    }

    /// Processes an event, and returns the input for the node, if there is one.
    pub(super) fn handle_event(&mut self, event: ShardEvent) -> Option<Input> {
        let input = match event {
            ShardEvent::Disk(opening, _) if opening.close_reason().is_some() => return None,
            ShardEvent::Disk(opening, DiskEvent::Size(bytes)) => ShardInput::Size(opening.key, bytes),
            ShardEvent::Disk(opening, event) => {
                return Some(Input::Storage(LogRef::Shard(opening.key.seed), event.into_input()?));
            }
            ShardEvent::Opened(key, log_id, opened) => {
                let (shard, files) = *opened;
                let started = self.start(key, log_id, files);
                let started = started.map_err(|source| cause(Error::System { what: "a thread", source }));
                ShardInput::Opened(key, started.map(|()| Box::new(shard)))
            }
            ShardEvent::Finished(input) => *input,
        };
        if let ShardInput::Opened(key, _) | ShardInput::Created(key, Err(_)) = &input {
            self.end_opening(*key);
        }
        Some(Input::Shards(input))
    }

    fn start_threads(&self, resources: Resources) -> std::io::Result<Threads> {
        let (workers, mut handles) = Workers::start(&self.pace, "s-")?;
        let events = self.events.clone();
        let report = move |space| drop(events.send(StorageEvent::Shard(ShardInput::Space(space).into())));
        let (writers, last_thread) = WriterPool::start(resources, Arc::clone(&self.pace), report)?;
        handles.push(last_thread);
        Ok(Threads { workers, writers, handles })
    }

    /// Starts to write an opened log, and lets streams bind to it.
    fn start(&mut self, key: ShardKey, log_id: [u8; 16], files: LogFiles) -> std::io::Result<()> {
        let threads = self.threads.take().map_or_else(|| self.start_threads(files.writer.resources().clone()), Ok)?;
        let threads = self.threads.insert(threads);
        let opening = Arc::new(Opening::new(key, log_id));
        let (events, source) = (self.events.clone(), Arc::clone(&opening));
        let done = Completions::new(move |event| {
            let _ = events.send(StorageEvent::Shard(ShardEvent::Disk(Arc::clone(&source), event)));
        });
        let (disk, writer) = Disk::start_in(&threads.writers, files, key.number, threads.workers.clone(), done);
        let bind = Bind { shard: key.number, log_id, relayed_for: None };
        let replica = Replica::new(disk.clone(), LeaderStatusCache::of_shard(bind, self.status_connections.clone()));
        let local = LocalShard::new(Arc::clone(&opening), replica.published.subscribe(), disk, replica.feeder.feed());
        self.table.send_modify(|table| drop(table.open.insert(key, local)));
        self.open.insert(key.seed, OpenReplica { opening, replica, writer });
        self.pace.replicas.store(self.open.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Ends the streams of all shards, and cancels the operations that have not started.
    pub(super) fn stop(self) -> StoppedShards {
        for permits in [self.open_permits, self.urgent_permits, self.delete_permits, self.save_permit] {
            permits.close();
        }
        self.table.send_modify(|table| table.open.clear());
        for OpenReplica { opening, replica, .. } in self.open.into_values() {
            opening.stop();
            replica.disk.stop();
        }
        StoppedShards { operations: self.operations, threads: self.threads.map(|it| it.handles).unwrap_or_default() }
    }
}

/// The work on shards that continues after the event loop has exited.
pub(super) struct StoppedShards {
    operations: JoinSet<()>,
    threads: Vec<JoinHandle<()>>,
}

impl StoppedShards {
    /// Waits for the operations in progress, and returns the disk threads. Those close their logs and exit once the
    /// streams of clients are dropped.
    pub(super) async fn finish(mut self) -> Vec<JoinHandle<()>> {
        while self.operations.join_next().await.is_some() {}
        self.threads
    }
}

/// Returns the description of an error without its hint, which is written for the main log.
fn cause(error: Error) -> String {
    let [what, _] = error.what_and_next();
    what
}
