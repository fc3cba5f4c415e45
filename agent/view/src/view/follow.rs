//! Runs a view: acquires its consumer, claims its cursor, and commits each batch together with the cursor.
//!
//! The database's cursor is the only truth. After any failure the view reconnects and reads it, so a commit whose
//! outcome is unknown needs no special case. The consumer's position and the pin follow the cursor.

use super::cursor::{Cursor, Position};
use super::database::Live;
use super::definition::{Definition, Retries};
use super::error::ViewError;
use super::feed::{Feed, boundary, locate, position_at};
use super::progress::Progress;
use super::report::Notice;
use quorate_client::client::gaps::Located;
use quorate_client::client::{ClientError, Code, Consumer, Failure, Start};
use quorate_raft::mutant;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// The interval at which an idle view stores its position if it has advanced, and otherwise verifies its cursor. The
/// pin moves at most this often.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping view waits for its current transaction before it abandons it.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// When a run ends by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    Stopped,
    /// When the records that the log had at the start are applied.
    End,
}

/// Runs the view. Returns its last committed position, or `None` if `stop` resolved before that was known.
pub(super) async fn follow(
    definition: &Definition,
    progress: &Progress,
    until: Until,
    stop: impl Future<Output = ()>,
) -> Result<Option<Position>, ViewError> {
    let mut stop = pin!(stop);
    let (plan, consumer) = tokio::select! {
        started = start(definition, progress, until) => match started? {
            Started::Owner(owner) => *owner,
            Started::Done(position) => return Ok(Some(position)),
        },
        () = &mut stop => return Ok(None),
    };
    let (definition, log_id) = (plan.definition.clone(), plan.log_id.clone());
    let (stopping, committed) = (watch::Sender::new(false), watch::Sender::new(None));
    let mut owner = Owner {
        plan,
        consumer: &consumer,
        token: consumer.token(),
        progress,
        committed: &committed,
        stopping: stopping.subscribe(),
        retries: Retries::default(),
        suspect: None,
    };
    let abandon = async {
        stop.await;
        stopping.send_replace(true);
        sleep(STOP_TIMEOUT).await;
    };
    let result = tokio::select! {
        result = owner.run() => result,
        error = consumer.ended() => Err(lease_error(&definition, &log_id, error).await),
        never = move_pin(&definition, committed.subscribe()) => never,
        () = abandon => Ok(()),
    };
    let position = *committed.borrow();
    // Errors are ignored: the next run corrects both the pin and the consumer's position.
    if let Some(position) = position.filter(|_| definition.pins && result.is_ok()) {
        let _ = definition.pin(position.offset).await;
    }
    let _ = consumer.close().await;
    result.map(|()| position)
}

/// What a run determines before it waits for the consumer.
struct Plan {
    definition: Definition,
    log_id: String,
    until: Option<u64>,
    /// The build that this process serves, or `None` while the view does not exist.
    build: Option<u64>,
}

enum Started {
    Owner(Box<(Plan, Consumer)>),
    /// Another process has applied the log up to the requested end.
    Done(Position),
}

async fn start(definition: &Definition, progress: &Progress, until: Until) -> Result<Started, ViewError> {
    let mut retries = Retries::default();
    loop {
        match try_start(definition, progress, until).await {
            Err(error) if until == Until::Stopped => retries.after(error, definition).await?,
            result => return result,
        }
    }
}

async fn try_start(definition: &Definition, progress: &Progress, until: Until) -> Result<Started, ViewError> {
    let (log_id, definition) = definition.bind().await?;
    let stored = definition.connect().await?.cursor(definition.shard).await?;
    if definition.build.is_some() && stored.as_ref().map(|cursor| cursor.build) != definition.build {
        return Err(ViewError::Rebuilt);
    }
    match &stored {
        Some(cursor) => definition.verify(cursor, &log_id)?,
        // Refuse an impossible view before it leaves a consumer behind.
        None => drop(first_position(&definition).await?),
    }
    let until = if until == Until::End { Some(definition.client.barrier().await?) } else { None };
    let existing = definition.client.consumer_info(&definition.name_in_log()).await?;
    let is_standby = existing.as_ref().is_some_and(|info| info.is_owned) && !definition.takes_over;
    if is_standby {
        (definition.notify)(&Notice::Standby);
    }
    let is_reached = |position: Position| until.is_some_and(|until| position.offset >= until);
    let consumer = tokio::select! {
        consumer = open_consumer(&definition, existing.is_some_and(|info| info.stream != definition.stream)) => consumer?,
        position = progress.wait(&definition, &log_id, is_reached), if is_standby && until.is_some() => {
            return Ok(Started::Done(position?));
        }
    };
    let plan = Plan { definition, log_id, until, build: stored.map(|cursor| cursor.build) };
    Ok(Started::Owner(Box::new((plan, consumer))))
}

/// Acquires the view's consumer. `is_obsolete` means that it exists for another stream, as after a rebuild.
async fn open_consumer(definition: &Definition, is_obsolete: bool) -> Result<Consumer, ClientError> {
    let (client, name) = (&definition.client, definition.name_in_log());
    if is_obsolete {
        while let Err(error) = client.drop_consumer(&name).await {
            let ClientError::Failed(Failure { code: Code::Conflict, .. }) = error else { return Err(error) };
            sleep(IDLE_INTERVAL).await;
        }
    }
    let mut consume = client.consumer(&name).begin(Start::End);
    if let Some(stream) = &definition.stream {
        consume = consume.stream(stream);
    }
    if definition.holds_back {
        consume = consume.hold_back();
    }
    if definition.takes_over { consume.take_over().await } else { consume.open().await }
}

/// Returns the position at which a new view begins. The default table derives nothing from earlier records, so it may
/// begin at the oldest one that remains.
pub(super) async fn first_position(definition: &Definition) -> Result<Position, ViewError> {
    let boundary = boundary(definition).await?;
    match locate(definition, Position { boundary, ..Position::default() }).await? {
        Located::Intact(offset) => Ok(Position { offset, number: 0, boundary }.storable()),
        Located::Gap(first) if definition.skips_trimmed || definition.database.0.has_default_table() => {
            Ok(position_at(first, boundary).storable())
        }
        Located::Gap(first) => Err(ViewError::Incomplete { first: first.position }),
    }
}

/// Explains a lost lease. A restore also ends leases, and needs other advice.
async fn lease_error(definition: &Definition, log_id: &str, error: ClientError) -> ViewError {
    if matches!(error, ClientError::Expired { .. })
        && let Ok(current) = definition.client.log_id().await
        && current != log_id
    {
        return ViewError::OtherLog { expected: log_id.into(), current };
    }
    error.into()
}

/// Moves the pin after the committed position, if the view has a pin.
async fn move_pin(definition: &Definition, committed: watch::Receiver<Option<Position>>) -> ! {
    if !definition.pins {
        std::future::pending::<()>().await;
    }
    let mut pinned = None;
    loop {
        sleep(IDLE_INTERVAL).await;
        let offset = committed.borrow().map(|position| position.offset);
        if let Some(offset) = offset.filter(|_| offset != pinned)
            && definition.pin(offset).await.is_ok()
        {
            pinned = Some(offset);
        }
    }
}

/// A batch that failed. The view applies it again in smaller parts, to commit what precedes the record at fault.
#[derive(Clone, Copy)]
struct Suspect {
    /// The offset after the batch.
    end: u64,
    entries_max: usize,
}

/// Why the view stopped using a connection.
enum Outcome {
    Finished,
    Reconnect,
}

/// The state of a process that owns the view's consumer.
struct Owner<'a> {
    plan: Plan,
    consumer: &'a Consumer,
    /// The token with which the consumer was opened.
    token: u64,
    progress: &'a Progress,
    committed: &'a watch::Sender<Option<Position>>,
    stopping: watch::Receiver<bool>,
    retries: Retries,
    suspect: Option<Suspect>,
}

impl Owner<'_> {
    async fn run(&mut self) -> Result<(), ViewError> {
        while !*self.stopping.borrow() {
            match self.serve().await {
                Ok(Outcome::Finished) => break,
                Ok(Outcome::Reconnect) => {}
                Err(error @ ViewError::Client(_)) if self.plan.until.is_some() => return Err(error),
                Err(error) => self.retries.after(error, &self.plan.definition).await?,
            }
        }
        Ok(())
    }

    /// Applies batches on one connection.
    async fn serve(&mut self) -> Result<Outcome, ViewError> {
        let mut live = self.plan.definition.connect().await?;
        let mut cursor = self.claim(&mut *live).await?;
        let definition = Definition { includes_internal: cursor.includes_internal, ..self.plan.definition.clone() };
        let mut feed = Feed::start(&definition, cursor.position, self.plan.until);
        // The position that was read. It is ahead of the cursor only by offsets without records of this view.
        let mut read = cursor.position;
        let mut skips_one = read.number > 0 && mutant!(ViewResumesLate);
        let mut idle_at = Instant::now() + IDLE_INTERVAL;
        loop {
            self.suspect = self.suspect.filter(|suspect| cursor.position.offset < suspect.end);
            let entries_max = self.suspect.map_or(usize::MAX, |suspect| suspect.entries_max);
            let (batch, is_last) = tokio::select! {
                biased;
                _ = self.stopping.changed() => return Ok(Outcome::Finished),
                () = sleep_until(idle_at) => (None, false),
                batch = feed.next(entries_max) => batch.map(|batch| (batch, true))?,
            };
            let is_last = is_last && batch.is_none();
            read = batch.as_ref().map_or(read, |batch| batch.end);
            let (offsets, entries, mut items) = match batch {
                Some(batch) if batch.items.is_empty() => continue,
                Some(batch) => (batch.offsets(), batch.entries, batch.items),
                None => (None, 0, Vec::new()),
            };
            if !items.is_empty() && std::mem::take(&mut skips_one) {
                items.remove(0);
            }
            let is_current = if read == cursor.position {
                live.cursor(cursor.shard).await?.as_ref() == Some(&cursor)
            } else {
                let to = if mutant!(ViewCursorNotAdvanced) { cursor.position } else { read };
                match live.advance(cursor.clone(), to, items).await {
                    Err(failure) if !failure.is_temporary && entries > 1 => {
                        self.suspect = Some(Suspect { end: read.offset, entries_max: entries / 2 });
                        false
                    }
                    result => result.map_err(|failure| failure.in_batch(offsets))?,
                }
            };
            self.plan.definition.report_warnings();
            if !is_current {
                return Ok(Outcome::Reconnect);
            }
            if self.retries.is_retrying() {
                (self.plan.definition.notify)(&Notice::Started { offset: cursor.position.offset });
            }
            cursor.position = read;
            self.consumer.report(read.offset, next_number(&cursor));
            self.publish(&cursor);
            self.retries = Retries::default();
            if is_last {
                return Ok(Outcome::Finished);
            }
            idle_at = Instant::now() + IDLE_INTERVAL;
        }
    }

    /// Creates the view if necessary, and fences its previous owners. Returns the cursor to continue from.
    async fn claim(&mut self, live: &mut dyn Live) -> Result<Cursor, ViewError> {
        let Plan { definition, log_id, build, .. } = &mut self.plan;
        if build.is_none() && live.cursor(None).await?.is_none() {
            let first = first_position(definition).await?;
            definition.create(live, vec![definition.new_cursor(log_id, first)?]).await?;
        }
        let stored = live.cursor(definition.shard).await?.ok_or(ViewError::Rebuilt)?;
        if *build.get_or_insert(stored.build) != stored.build {
            return Err(ViewError::Rebuilt);
        }
        definition.verify(&stored, log_id)?;
        let claim = Cursor { token: self.token, ..stored.clone() };
        live.evict(claim.clone()).await?;
        live.claim(claim).await?;
        let cursor =
            live.cursor(stored.shard).await?.filter(|cursor| cursor.build == stored.build).ok_or(ViewError::Rebuilt)?;
        if cursor.token != self.token {
            return Err(ViewError::Fenced);
        }
        let (offset, known) = (cursor.position.offset, *self.committed.borrow());
        if known != Some(cursor.position) {
            if offset > definition.client.barrier().await? {
                return Err(ViewError::AheadOfLog { offset });
            }
            if definition.pins {
                definition.pin(offset).await?;
            }
            self.consumer.reset(offset, next_number(&cursor))?;
        }
        // After a failure, a new connection does not show that the cause is gone: a full disk still accepts one.
        if self.suspect.is_none() && !self.retries.is_retrying() {
            (definition.notify)(&Notice::Started { offset });
        }
        self.publish(&cursor);
        Ok(cursor)
    }

    fn publish(&self, cursor: &Cursor) {
        self.committed.send_replace(Some(cursor.position));
        self.progress.publish(cursor);
    }
}

/// Returns the sequence number of the next record, if the view reads one stream.
fn next_number(cursor: &Cursor) -> Option<u64> {
    cursor.stream.as_ref().map(|_| cursor.position.number + 1)
}
