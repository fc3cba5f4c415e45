//! The view under test: its cluster, its database, and the tasks and processes that run it.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::database::{Db, shared_server};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use quorate::client::{Client, Item};
use quorate::record::Record;
use quorate::view::{BoxError, Database, Mapping, Postgres, Sqlite, View, ViewError};
use quorate_certs::Role;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Runs `test` with SQLite and then with PostgreSQL, on one agent.
pub(crate) fn with_each_database(test: impl Fn(&Subject<'_>)) {
    let cluster = Cluster::of(1);
    test(&Subject::new(&cluster, Db::sqlite(&cluster.path("a view's file?.db"))));
    if let Some(server) = shared_server() {
        test(&Subject::new(&cluster, Db::postgres(&server)));
    }
}

pub(crate) fn with_postgres(test: impl FnOnce(&Subject<'_>)) {
    if let Some(server) = shared_server() {
        test(&Subject::new(&Cluster::of(1), Db::postgres(&server)));
    }
}

#[derive(Clone)]
pub(crate) struct Subject<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) client: Client,
    pub(crate) db: Db,
    /// The name of both the view and its stream.
    pub(crate) name: &'static str,
}

impl<'a> Subject<'a> {
    pub(crate) fn new(cluster: &'a Cluster, db: Db) -> Self {
        println!("with {db:?}");
        Self { cluster, client: cluster.client(&cluster.running()[0]), name: db.kind(), db }
    }

    pub(crate) fn record(&self, kind: &str, key: &str, value: impl Into<Vec<u8>>) -> Record {
        Record { stream: self.name.into(), kind: kind.into(), key: key.into(), ..Record::of(value.into()) }
    }

    /// Appends `records` atomically, and returns the offset of the last one.
    #[track_caller]
    pub(crate) fn append(&self, records: &[Record]) -> u64 {
        self.cluster.block_on(self.client.append(records)).unwrap().first + records.len() as u64 - 1
    }

    pub(crate) fn view(&self, database: impl Into<Database>) -> View {
        View::new(&self.client, self.name, database).unwrap().stream(self.name)
    }

    pub(crate) fn default_table(&self) -> Database {
        match &self.db {
            Db::Postgres(url) => Postgres::new(url).unwrap().into(),
            Db::Sqlite(path) => Sqlite::new(path).into(),
        }
    }

    pub(crate) fn mapped(&self, mapping: &str) -> View {
        let mapping: Mapping = mapping.parse().unwrap();
        match &self.db {
            Db::Postgres(url) => self.view(Postgres::new(url).unwrap().mapping(&mapping).unwrap()),
            Db::Sqlite(path) => self.view(Sqlite::new(path).mapping(&mapping).unwrap()),
        }
    }

    /// Returns a view whose closure inserts each offset into the table `applied`, and then calls `hook`, which may block.
    pub(crate) fn hooked(&self, hook: impl Fn(&[Item]) -> Result<(), BoxError> + Send + Sync + 'static) -> View {
        const SCHEMA: &str = "CREATE TABLE applied (at bigint NOT NULL)";
        const INSERT: &str = "INSERT INTO applied VALUES ($1)";
        let hook = Arc::new(hook);
        match &self.db {
            Db::Postgres(url) => self.view(Postgres::new(url).unwrap().handler(SCHEMA, move |tx, batch| {
                let hook = Arc::clone(&hook);
                async move {
                    for item in &batch {
                        tx.execute(&tx.prepare_cached(INSERT).await?, &[&item.offset.cast_signed()]).await?;
                    }
                    tokio::task::spawn_blocking(move || hook(&batch)).await?
                }
            })),
            Db::Sqlite(path) => self.view(Sqlite::new(path).handler(SCHEMA, move |tx, batch| {
                for item in batch {
                    tx.prepare_cached(INSERT)?.execute([item.offset.cast_signed()])?;
                }
                hook(batch)
            })),
        }
    }

    /// Returns the content of the table `applied`.
    pub(crate) fn applied(&self) -> Vec<u64> {
        self.db.query("SELECT at FROM applied ORDER BY at").iter().map(|offset| offset.parse().unwrap()).collect()
    }

    pub(crate) fn catch_up(&self, view: &View) -> Result<u64, ViewError> {
        self.cluster.block_on(view.catch_up()).map(|position| position.offset)
    }

    /// Waits until the view has applied the record at `offset`, through a handle that shares nothing with its runner.
    pub(crate) fn wait_for(&self, offset: u64) {
        let observer = self.view(self.default_table());
        let waiting =
            async { tokio::time::timeout(crate::harness::cluster::WAIT_TIMEOUT, observer.wait_for(offset)).await };
        self.cluster.block_on(waiting).unwrap().unwrap();
    }

    /// Returns the view's next offset according to the database.
    pub(crate) fn cursor(&self) -> u64 {
        self.db.query("SELECT next_offset FROM quorate_views")[0].parse().unwrap()
    }

    pub(crate) fn consumer(&self) -> quorate::client::ConsumerInfo {
        self.cluster.block_on(self.client.consumer_info(&format!("view/{}", self.name))).unwrap().unwrap()
    }

    pub(crate) fn spawn(&self, view: &View) -> Task<'a> {
        let (view, (stop, stopped)) = (view.clone(), oneshot::channel());
        let handle = self.cluster.spawn_task(async move { view.run_until(async { drop(stopped.await) }).await });
        Task { cluster: self.cluster, stop, handle }
    }

    /// Writes a new file, and returns its path.
    pub(crate) fn file(&self, content: &str) -> String {
        static WRITTEN: AtomicUsize = AtomicUsize::new(0);
        let path = self.cluster.path(&format!("file{}", WRITTEN.fetch_add(1, Ordering::Relaxed)));
        fs::write(&path, content).unwrap();
        path.to_str().unwrap().into()
    }

    /// Builds `quorate view` for this view, with further `args`.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let addrs: Vec<String> =
            self.cluster.running().iter().map(|name| self.cluster.addr(name).to_string()).collect();
        let mut command =
            self.cluster.command(&["view", self.db.kind(), "--name", self.name, "--addr", &addrs.join(",")]);
        command.arg("--certs").arg(self.cluster.client_certs("app", Role::Append)).args(args);
        command.env("QUORATE_URL", self.db.url()).env("QUORATE_STREAM", self.name);
        command
    }

    #[track_caller]
    pub(crate) fn run(&self, args: &[&str]) -> CommandOutput {
        CommandOutput::run(&mut self.command(args))
    }

    pub(crate) fn start(&self, args: &[&str]) -> Process {
        let log = PathBuf::from(self.file(""));
        Process { program: Program::start(self.command(args).stderr(fs::File::create(&log).unwrap())), log }
    }
}

/// A task that runs a view. Dropping the handle stops it.
pub(crate) struct Task<'a> {
    cluster: &'a Cluster,
    stop: oneshot::Sender<()>,
    handle: JoinHandle<Result<(), ViewError>>,
}

impl Task<'_> {
    #[track_caller]
    pub(crate) fn stop(self) {
        drop(self.stop);
        self.cluster.block_on(self.handle).unwrap().unwrap();
    }

    /// Waits until the view fails.
    #[track_caller]
    pub(crate) fn error(self) -> ViewError {
        wait_until("the view fails", || self.handle.is_finished().then_some(()));
        self.cluster.block_on(self.handle).unwrap().unwrap_err()
    }
}

/// A process that runs a view. Dropping the handle kills it with SIGKILL.
pub(crate) struct Process {
    pub(crate) program: Program,
    log: PathBuf,
}

impl Process {
    pub(crate) fn stderr(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    #[track_caller]
    pub(crate) fn wait_stderr(&self, text: &str) {
        wait_until(text, || self.stderr().contains(text).then_some(()));
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("stderr of the view: {}", self.stderr());
        }
    }
}
