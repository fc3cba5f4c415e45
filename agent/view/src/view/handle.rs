//! The [`View`] handle: its settings and its operations.

use super::cursor::Position;
use super::database::{Database, Purpose, Scope};
use super::definition::Definition;
use super::error::ViewError;
use super::feed::BATCH_BYTES;
use super::follow::{Until, follow};
use super::progress::Progress;
use super::replay::replay;
use super::report::{Comparison, Notice};
use super::resume::resume;
use super::sources::Sources;
use super::topic::TopicView;
use quorate_client::client::Client;
use quorate_protocol::limits::shown;
use quorate_protocol::log;
use std::future::pending;
use std::sync::Arc;

/// The maximum length of a view's name, which is PostgreSQL's limit for the name of a table.
const NAME_BYTES_MAX: usize = 63;
/// The databases and the views themselves use table names with these prefixes.
const RESERVED_PREFIXES: [&str; 3] = ["quorate_", "sqlite_", "pg_"];

/// Tables in a database that are derived from the log. Cloning is cheap.
///
/// A view is also the consumer `view/NAME`, so its name must be unique within the log, even across databases. One
/// process at a time runs it, and others wait as standbys. Any process can [`wait_for`](Self::wait_for) it. The view of a
/// team's member is the consumer `TEAM/view/NAME`, and must have a [`stream`](Self::stream).
#[derive(Clone)]
pub struct View {
    definition: Definition,
    progress: Arc<Progress>,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Definition { name, stream, database, .. } = &self.definition;
        f.debug_struct("View").field("name", name).field("stream", stream).field("database", database).finish()
    }
}

impl View {
    /// Describes a view of the whole log. Nothing is connected or created until it runs.
    ///
    /// # Errors
    /// Fails unless `name` has 1 to 63 of the characters `a-z`, `0-9`, `_` and `-`.
    pub fn new(client: &Client, name: &str, database: impl Into<Database>) -> Result<Self, ViewError> {
        Self::check_name(name)?;
        let logged = name.to_owned();
        let log = move |notice: &Notice| match notice.warning_code() {
            None => log::info!(view = logged, "{notice}"),
            Some(_) => log::warn!(view = logged, "{notice}"),
        };
        let definition = Definition {
            client: client.clone(),
            name: name.into(),
            database: database.into(),
            stream: None,
            includes_internal: false,
            pins: false,
            holds_back: false,
            takes_over: false,
            skips_trimmed: false,
            notify: Arc::new(log),
            shard: None,
            build: None,
            batch_bytes: BATCH_BYTES,
            tail_group: None,
        };
        Ok(Self { definition, progress: Arc::default() })
    }

    #[doc(hidden)]
    pub fn check_name(name: &str) -> Result<(), ViewError> {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-');
        let rule = if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
            format!("use 1 to {NAME_BYTES_MAX} of the characters a-z 0-9 _ -")
        } else if let Some(prefix) = RESERVED_PREFIXES.iter().find(|prefix| name.starts_with(**prefix)) {
            format!("it must not begin with {prefix}")
        } else {
            return Ok(());
        };
        Err(ViewError::invalid(format!("the view name {} is invalid: {rule}", shown(name))))
    }

    /// Restricts the view to the records of `stream`, including its dead letters.
    #[must_use]
    pub fn stream(mut self, stream: &str) -> Self {
        self.definition.stream = Some(stream.into());
        self.definition.database = self.definition.database.0.for_scope(Scope::Stream(stream));
        self
    }

    /// Protects the records that the view has not applied with the pin `view/NAME`, also while the view is stopped.
    /// The pin stays until [`Client::unpin`] removes it.
    #[must_use]
    pub fn pin(mut self) -> Self {
        self.definition.pins = true;
        self
    }

    /// Makes retention wait for the view, within the limit of [`Consume::hold_back`](quorate_client::client::Consume::hold_back).
    #[must_use]
    pub fn hold_back(mut self) -> Self {
        self.definition.holds_back = true;
        self
    }

    /// Fences the process that runs the view, instead of waiting as a standby. After a crash, this avoids the ten
    /// seconds until the previous lease expires.
    #[must_use]
    pub fn take_over(mut self) -> Self {
        self.definition.takes_over = true;
        self
    }

    /// Continues at the oldest remaining record if records were trimmed before the view read them. The tables then lack
    /// their effects.
    #[must_use]
    pub fn skip_trimmed(mut self) -> Self {
        self.definition.skips_trimmed = true;
        self
    }

    /// Calls `notify` for each [`Notice`], instead of logging it with `tracing`.
    #[must_use]
    pub fn on_notice(mut self, notify: impl Fn(&Notice) + Send + Sync + 'static) -> Self {
        self.definition.notify = Arc::new(notify);
        self
    }

    /// Makes the view follow all shards of `topic` instead of the client's log. Its settings apply to each shard.
    #[must_use]
    pub fn of_topic(self, topic: &str) -> TopicView {
        TopicView::new(self.definition, topic)
    }

    /// Creates the view if necessary, and applies records until a permanent error occurs. Outages of the database and
    /// of the cluster are retried.
    ///
    /// # Cancel safety
    /// This method is cancel safe. The current transaction is either committed with its position or rolled back, and
    /// the consumer is released in the background.
    pub async fn run(&self) -> Result<(), ViewError> {
        self.run_until(pending()).await
    }

    /// Like [`run`](Self::run), but returns after `stop` has resolved. It waits up to three seconds for the current
    /// transaction, reports its position and releases the consumer, so that a standby takes over at once.
    ///
    /// # Cancel safety
    /// See [`run`](Self::run).
    pub async fn run_until(&self, stop: impl Future<Output = ()>) -> Result<(), ViewError> {
        self.follow(false, stop).await.map(drop)
    }

    /// Like [`run`](Self::run), but returns when the records that are in the log at the time of the call are applied,
    /// by this process or another one. It fails if the database is unreachable at the start, or the cluster at any time.
    ///
    /// # Cancel safety
    /// See [`run`](Self::run).
    pub async fn catch_up(&self) -> Result<Position, ViewError> {
        Ok(self.follow(true, pending()).await?.unwrap_or_default())
    }

    /// Returns the position that is committed in the database, or `None` if the view does not exist.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn position(&self) -> Result<Option<Position>, ViewError> {
        Ok(self.progress.read(&self.definition).await?.map(|cursor| cursor.position))
    }

    /// Waits until the record at `offset` is applied, so that later queries see it. It has no timeout.
    ///
    /// Another process may run the view. If the record belongs to another stream, the wait can take a second.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for(&self, offset: u64) -> Result<Position, ViewError> {
        let log_id = self.definition.client.log_id().await?;
        self.progress.wait(&self.definition, &log_id, |position| position.offset > offset).await
    }

    /// Like [`wait_for`](Self::wait_for), for the record with this sequence number in the view's stream.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for_number(&self, number: u64) -> Result<Position, ViewError> {
        if self.definition.stream.is_none() {
            return Err(ViewError::invalid("only a view of one stream has sequence numbers"));
        }
        let log_id = self.definition.client.log_id().await?;
        self.progress.wait(&self.definition, &log_id, |position| position.number >= number).await
    }

    /// Replays the log into temporary tables, and compares them with the view's tables at its position. The view may
    /// run meanwhile.
    ///
    /// # Errors
    /// Fails with [`ViewError::Incomplete`] if any of the view's records were trimmed.
    ///
    /// # Cancel safety
    /// This method is cancel safe. In PostgreSQL, the temporary tables remain until the next check or rebuild.
    pub async fn check(&self) -> Result<Comparison, ViewError> {
        self.replay(false, pending()).await?.ok_or(ViewError::NotFound)
    }

    /// Replays the log into new tables, and replaces the view's tables with them in one transaction. Processes that run
    /// the view fail with [`ViewError::Rebuilt`]; run it again afterwards.
    ///
    /// # Errors
    /// See [`check`](Self::check).
    ///
    /// # Cancel safety
    /// If the future is dropped, the view has either all of its old tables or all of the new ones.
    pub async fn rebuild(&self) -> Result<Position, ViewError> {
        Ok(self.replay(true, pending()).await?.ok_or(ViewError::NotFound)?.position)
    }

    /// Lets a view that fails with [`ViewError::OtherLog`] keep its tables and continue in a restored or recovered log.
    /// It applies no records; run the view afterwards. It changes nothing if the view already belongs to this log.
    ///
    /// `common_end` is the offset after the last record that both logs have in common. After a restore, pass `None`: the
    /// view's position at the time of the backup is used.
    ///
    /// # Errors
    /// Fails with [`ViewError::NotInHistory`] if the view may have applied records which this log does not have.
    ///
    /// # Cancel safety
    /// If the future is dropped, the view belongs to either log. It is safe to repeat the call.
    pub async fn resume(&self, common_end: Option<u64>) -> Result<Position, ViewError> {
        let sources = Sources::of_log(&self.definition).await?;
        Ok(resume(&self.definition, &sources, |_| common_end).await?[0])
    }

    /// Runs the view until `stop` resolves, or to the log's current end.
    #[doc(hidden)]
    pub async fn follow(
        &self,
        is_until_end: bool,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<Position>, ViewError> {
        let until = if is_until_end { Until::End } else { Until::Stopped };
        Box::pin(follow(&self.definition, &self.progress, until, stop)).await
    }

    /// Rebuilds or checks the view. Returns `None` only if `stop` resolves first.
    #[doc(hidden)]
    pub async fn replay(
        &self,
        is_rebuild: bool,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<Comparison>, ViewError> {
        let purpose = if is_rebuild { Purpose::Rebuild } else { Purpose::Check };
        let replayed = Box::pin(replay(&self.definition, Sources::of_log(&self.definition), purpose, stop)).await?;
        Ok(replayed.map(|replayed| Comparison { position: replayed.positions[0], tables: replayed.tables }))
    }
}
