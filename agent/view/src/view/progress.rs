//! Waits for a view to reach a position, whichever process runs it.

use super::cursor::{Cursor, Position};
use super::database::Live;
use super::definition::{Definition, Retries};
use super::error::ViewError;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until};

/// The shortest and the longest interval between two reads of the cursor.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(50);

/// The last known cursor of a view, shared by all clones of its handle.
#[derive(Default)]
pub(super) struct Progress {
    seen: watch::Sender<Option<Cursor>>,
    /// Held by the waiter that polls the database on behalf of all.
    polling: Mutex<()>,
    /// The connection that reads the cursor.
    connection: Mutex<Option<Box<dyn Live>>>,
}

impl Progress {
    /// Publishes a cursor that is committed in the database.
    pub(super) fn publish(&self, cursor: &Cursor) {
        self.seen.send_replace(Some(cursor.clone()));
    }

    /// Returns whether a cursor was published.
    pub(super) fn is_known(&self) -> bool {
        self.seen.borrow().is_some()
    }

    /// Reads the cursor from the database.
    pub(super) async fn read(&self, definition: &Definition) -> Result<Option<Cursor>, ViewError> {
        let mut slot = self.connection.lock().await;
        // The database may have closed an idle connection, so its failure is not reported.
        if let Some(connection) = &mut *slot
            && let Ok(cursor) = connection.cursor(definition.shard).await
        {
            return Ok(cursor);
        }
        *slot = None;
        Ok(slot.insert(definition.connect().await?).cursor(definition.shard).await?)
    }

    /// Waits until the view's position in the log `log_id` satisfies `is_reached`.
    pub(super) async fn wait(
        &self,
        definition: &Definition,
        log_id: &str,
        is_reached: impl Fn(Position) -> bool + Send,
    ) -> Result<Position, ViewError> {
        let mut seen = self.seen.subscribe();
        let mut polling = std::pin::pin!(self.poll(definition, log_id));
        loop {
            let own = seen.borrow_and_update().as_ref().filter(|cursor| cursor.log_id == log_id).map(|c| c.position);
            if let Some(position) = own.filter(|position| is_reached(*position)) {
                return Ok(position);
            }
            tokio::select! {
                _ = seen.changed() => {}
                error = &mut polling => return Err(error),
            }
        }
    }

    /// Publishes the database's cursor repeatedly, until a permanent error occurs.
    async fn poll(&self, definition: &Definition, log_id: &str) -> ViewError {
        let _polling = self.polling.lock().await;
        let (mut retries, mut interval) = (Retries::default(), POLL_MIN);
        loop {
            let started = Instant::now();
            let result = match self.read(definition).await {
                Ok(Some(cursor)) => definition.verify(&cursor, log_id).map(|()| self.publish(&cursor)),
                Ok(None) => Ok(()),
                Err(error) => retries.after(error, definition).await,
            };
            if let Err(error) = result {
                return error;
            }
            sleep_until(started + interval).await;
            interval = (interval + interval / 2).min(POLL_MAX);
        }
    }
}
