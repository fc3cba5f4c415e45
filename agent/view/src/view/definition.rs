//! The settings of a view, and the checks and the retry policy that all of its operations share.

use super::cursor::{Cursor, Position};
use super::database::{Database, Failure, Live, Purpose};
use super::error::{ViewError, describe};
use super::report::Notice;
use quorate_client::client::{Client, ClientError, Item};
use quorate_primitives::Backoff;
use quorate_protocol::limits::check_readable_stream;
use std::sync::Arc;
use std::time::Duration;

/// The first and the longest delay between two attempts.
const RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));

/// Everything that the user has specified about a view, and which part of it this is.
#[derive(Clone)]
pub(super) struct Definition {
    pub(super) client: Client,
    pub(super) name: String,
    pub(super) database: Database,
    pub(super) stream: Option<String>,
    /// Whether the stored view [includes the internal streams](Cursor::includes_internal).
    pub(super) includes_internal: bool,
    pub(super) pins: bool,
    pub(super) holds_back: bool,
    pub(super) takes_over: bool,
    pub(super) skips_trimmed: bool,
    pub(super) notify: Arc<dyn Fn(&Notice) + Send + Sync>,
    /// The shard, if this is the part of a topic's view that follows it.
    pub(super) shard: Option<u32>,
    /// The build that the process serves, if that is known before it follows the log.
    pub(super) build: Option<u64>,
    /// The memory size at which a batch takes no further entry. The feed reads as much again while the database works.
    pub(super) batch_bytes: usize,
    /// Identifies the tails that share connections.
    pub(super) tail_group: Option<u64>,
}

impl Definition {
    /// Returns the name of the view's consumer and of its pin.
    pub(super) fn name_in_log(&self) -> String {
        match self.client.team() {
            Some(team) => format!("{team}/view/{}", self.name),
            None => format!("view/{}", self.name),
        }
    }

    /// Returns whether the view applies `item`.
    pub(super) fn selects(&self, item: &Item) -> bool {
        let stream = &item.stored.record.stream;
        match &self.stream {
            Some(own) => own == stream,
            None => !item.is_internal() || self.includes_internal || self.database.0.names_stream(stream),
        }
    }

    /// Returns the id of the cluster's log, and the definition with a client that uses no other log.
    pub(super) async fn bind(&self) -> Result<(String, Self), ViewError> {
        self.stream.as_deref().map_or(Ok(()), check_readable_stream)?;
        let log_id = self.client.log_id().await?;
        let client = self.client.of_log(&log_id);
        Ok((log_id, Self { client, ..self.clone() }))
    }

    /// Connects to the live tables.
    pub(super) async fn connect(&self) -> Result<Box<dyn Live>, ViewError> {
        let connected = self.database.0.connect(&self.name).await;
        self.report_warnings();
        connected.map_err(|failure| match failure {
            Failure { cause, is_temporary: false, .. } => ViewError::Connect { cause },
            failure => failure.into(),
        })
    }

    /// Reports the driver's new warnings.
    pub(super) fn report_warnings(&self) {
        self.database.0.warnings().take().iter().for_each(&*self.notify);
    }

    /// Creates the view unless it exists. Warns if its schema could not be rebuilt, while that is still easy to change.
    pub(super) async fn create(&self, live: &mut dyn Live, cursors: Vec<Cursor>) -> Result<(), ViewError> {
        live.create(cursors).await?;
        let driver = &self.database.0;
        if !driver.has_default_table()
            && let Err(Failure { cause, is_temporary: false, .. }) = driver.scratch(&self.name, Purpose::Trial).await
        {
            let text = || format!("the view is created, but cannot be checked or rebuilt ({})", describe(&cause));
            driver.warnings().add("view_not_rebuildable", text);
        }
        self.report_warnings();
        Ok(())
    }

    /// Checks that a stored cursor was made for this log and this stream.
    pub(super) fn verify(&self, cursor: &Cursor, log_id: &str) -> Result<(), ViewError> {
        if let Some(topic) = cursor.topic() {
            return Err(ViewError::OtherTopic { stored: Some(topic.into()), requested: None });
        }
        if cursor.log_id != log_id {
            return Err(ViewError::OtherLog { expected: cursor.log_id.clone(), current: log_id.into() });
        }
        if cursor.stream != self.stream {
            return Err(ViewError::OtherStream { stored: cursor.stream.clone(), requested: self.stream.clone() });
        }
        Ok(())
    }

    /// Returns the cursor for a new set of tables.
    pub(super) fn new_cursor(&self, log_id: &str, position: Position) -> Result<Cursor, ViewError> {
        let build = getrandom::u64().map_err(|error| ViewError::invalid(format!("no random numbers ({error})")))?;
        Ok(Cursor {
            shard: None,
            log_id: log_id.into(),
            stream: self.stream.clone(),
            includes_internal: self.includes_internal,
            position,
            token: 0,
            build: build >> 1,
        })
    }

    /// Moves the view's pin to `offset`, or to the first available offset if that is later.
    pub(super) async fn pin(&self, mut offset: u64) -> Result<(), ClientError> {
        loop {
            match self.client.pin(&self.name_in_log(), offset).await {
                Err(ClientError::Trimmed { first, .. }) if first > offset => offset = first,
                result => return result,
            }
        }
    }
}

/// The consecutive temporary errors of one operation.
#[derive(Debug, Default)]
pub(super) struct Retries {
    failures: u32,
    /// The cause that was reported last. A repeated cause is reported only once.
    reported: String,
}

impl Retries {
    /// Returns whether a failure was reported.
    pub(super) fn is_retrying(&self) -> bool {
        !self.reported.is_empty()
    }

    /// Waits before the next attempt, or returns `error` if it is permanent.
    pub(super) async fn after(&mut self, error: ViewError, definition: &Definition) -> Result<(), ViewError> {
        if !error.is_temporary() {
            return Err(error);
        }
        let [why, _] = error.what_and_next();
        if why != self.reported {
            self.reported.clone_from(&why);
            (definition.notify)(&Notice::Retrying { why });
        }
        let pause = RETRY.after(self.failures);
        self.failures = self.failures.saturating_add(1);
        tokio::time::sleep(pause).await;
        Ok(())
    }
}
