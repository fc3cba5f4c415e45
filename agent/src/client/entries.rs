//! Reading the log: entries, checked, without a gap and without a duplicate, whichever agents come and go meanwhile.
//!
//! It never believes an agent about bytes: every entry's checksums are verified here, and its place is compared with
//! the entry before it.

use super::endurance::Endurance;
use super::error::{ClientError, may_pass};
use super::item::Item;
use super::one_log::another_log;
use super::session::Session;
use super::source::{Received, Source, log_of};
use super::{Client, of_failure};
use crate::api::{Code, Failure, Only, ReadLevel, Start, TailFrom};
use crate::record::outlines;
use crate::wire::found::{Place, decode_found};
use crate::wire::rpc::Response;
use bytes::Bytes;
use quorate_raft::wal::{Entry, EntryHeader, EntryKind};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// Most entries in one frame; an agent sends far fewer.
const ENTRIES_PER_FRAME_MAX: usize = 65_536;
/// An agent that has followed the log for us this long without a word serves, although there is nothing to send: it
/// would have refused before.
const CALM: Duration = Duration::from_secs(10);
/// Between two attempts to continue. A persistent tail doubles it up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(50);
/// An attempt this close to the deadline may time out for lack of time alone. The error before it is reported then.
const LAST_ATTEMPTS: Duration = Duration::from_secs(2);
/// The longest pause of a persistent tail: so soon it goes on after hours without any agent.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time that a tail needs at least to try another agent. With less, it would report that none answers instead of the refusal.
const MOVE_TIME_MIN: Duration = Duration::from_secs(1);

/// Entries from a place in the log on.
pub struct EntryTail {
    client: Client,
    pub(super) from: TailFrom,
    /// Where it began, if that is not the first record of the log.
    begin: Option<u64>,
    /// The next offset that is wanted; `None` until the first entry tells.
    next: Option<u64>,
    /// The furthest committed end any agent has spoken of.
    committed: u64,
    last: Option<EntryHeader>,
    /// The log that the offsets refer to. The first agent that serves the tail determines it, unless the client names one.
    log_id: Option<Arc<str>>,
    /// The number in `from.stream` of the last record that is known to be before `next`.
    passed: Option<u64>,
    source: Option<Source>,
    pub(super) ready: VecDeque<Given>,
    /// Records are wanted, and of those only these.
    only: Option<Only>,
    /// When the present trouble ends the tail; `None` while all is well.
    give_up_at: Option<Instant>,
    /// The error of an attempt within [`LAST_ATTEMPTS`] of that deadline.
    last_failure: Option<ClientError>,
    /// Whether trouble ends it, and the present trouble.
    endurance: Arc<Endurance>,
    /// The next pause of a persistent tail, and the end of the present one.
    pause: Duration,
    resume_at: Option<Instant>,
    /// The agent in use has sent something that nobody should send, or nothing: another one is asked.
    avoids: bool,
    /// Told after what was read before it.
    failed: Option<ClientError>,
    pub(super) ended: bool,
}

impl std::fmt::Debug for EntryTail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EntryTail").field("from", &self.from).field("next", &self.next).finish_non_exhaustive()
    }
}

/// What an agent gives.
#[derive(Debug)]
pub(super) enum Given {
    Entry(Entry),
    Record(Box<Item>),
}

/// What one frame, or its absence, means.
enum Step {
    /// Nothing has come, and nothing has failed.
    Opened,
    More,
    Ended,
    Again(ClientError),
}

impl Client {
    /// The same as [`tail`](Self::tail), as whole entries, as they stand in the log.
    #[must_use]
    pub fn entries(&self, from: TailFrom) -> EntryTail {
        EntryTail::new(self.clone(), from, None)
    }
}

impl EntryTail {
    /// With `only` it gives records where the agent can do that, else entries that hold some.
    pub(super) fn new(client: Client, mut from: TailFrom, only: Option<Only>) -> Self {
        // A tail that follows from a fixed offset gets every write anyway.
        let sees_all = from.follow && matches!(from.start, Start::Offset(_));
        if client.reads_own_writes && from.read == ReadLevel::Committed && !sees_all {
            from.read = ReadLevel::Linear;
        }
        let begin = match from.start {
            Start::Offset(offset) => Some(offset),
            _ => None,
        };
        Self {
            log_id: client.log_id.clone(),
            from,
            client,
            begin,
            next: begin,
            committed: 0,
            last: None,
            passed: None,
            source: None,
            ready: VecDeque::new(),
            only,
            give_up_at: None,
            last_failure: None,
            endurance: Arc::default(),
            pause: PAUSE,
            resume_at: None,
            avoids: false,
            failed: None,
            ended: false,
        }
    }

    /// Is there an entry at hand, so that [`next`](Self::next) answers without waiting?
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Where a tail that goes on behind the last entry given out begins: save it, and begin there with
    /// [`Start::Offset`]. `None` before the log has told what `start` means.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        match self.ready.front() {
            // The first one may begin before the place that was asked for.
            Some(Given::Entry(entry)) => Some(entry.header().base_offset.max(self.floor())),
            Some(Given::Record(item)) => Some(item.offset),
            None => self.next,
        }
    }

    /// The first offset that was asked for.
    pub(super) fn floor(&self) -> u64 {
        self.begin.unwrap_or(0)
    }

    /// The same, and no trouble ends it: see [`Tail::persistent`](super::Tail::persistent).
    #[must_use]
    pub fn persistent(self) -> Self {
        self.endurance.persist();
        self
    }

    /// Why nothing comes at present, if something is wrong.
    #[must_use]
    pub fn trouble(&self) -> Option<ClientError> {
        self.endurance.trouble()
    }

    pub(super) fn endurance(&self) -> Arc<Endurance> {
        self.endurance.clone()
    }

    /// The next entry that holds records; `None` when the end is reached. After an error it is `None` too, unless the tail is
    /// [`persistent`](Self::persistent). Entries may hold records that were not asked for.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no entry is lost.
    pub async fn next(&mut self) -> Option<Result<Entry, ClientError>> {
        loop {
            match self.next_given().await? {
                Ok(Given::Entry(entry)) => return Some(Ok(entry)),
                // They come only to who asks for them.
                Ok(Given::Record(_)) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// As [`next`](Self::next), and records if they are wanted.
    pub(super) async fn next_given(&mut self) -> Option<Result<Given, ClientError>> {
        loop {
            if let Some(given) = self.ready.pop_front() {
                return Some(Ok(given));
            }
            let persistent = self.endurance.persists();
            if let Some(error) = self.failed.take() {
                self.ended = !persistent;
                self.disconnect();
                return Some(Err(error));
            }
            if self.ended {
                return None;
            }
            if let Some(at) = self.resume_at {
                sleep_until(at).await;
                self.resume_at = None;
            }
            // A following step may last for hours, so what is said afterwards is judged by a clock read afterwards.
            let patience = || Instant::now() + self.client.shared.timeout;
            match self.step(self.give_up_at.unwrap_or_else(patience)).await {
                // Only what came is progress: an agent that accepts and refuses in turn must not hold us for ever.
                Ok(Step::More) => self.is_well(),
                Ok(Step::Opened) => {}
                Ok(Step::Ended) => {
                    self.ended = true;
                    self.disconnect();
                }
                Ok(Step::Again(error)) if persistent => match self.client.shared.closing.error() {
                    Some(closed) => {
                        self.ended = true;
                        self.disconnect();
                        return Some(Err(closed));
                    }
                    None => self.endure(error),
                },
                Ok(Step::Again(error)) => {
                    self.disconnect();
                    let patience = Instant::now() + self.client.shared.timeout;
                    let left = self.give_up_at.get_or_insert(patience).saturating_duration_since(Instant::now());
                    if left <= PAUSE {
                        self.failed = Some(error);
                    } else {
                        self.last_failure = (left < LAST_ATTEMPTS).then_some(error);
                        sleep(PAUSE).await;
                    }
                }
                Err(error) if persistent => {
                    self.avoids = !matches!(error, ClientError::Unreachable { .. } | ClientError::NotAuthorised { .. });
                    if !error.is_temporary() {
                        self.failed = Some(error.clone());
                    }
                    self.endure(error);
                }
                Err(error @ ClientError::TimedOut { .. }) => self.failed = self.last_failure.take().or(Some(error)),
                Err(error) => self.failed = Some(error),
            }
        }
    }

    fn is_well(&mut self) {
        self.give_up_at = None;
        self.last_failure = None;
        self.pause = PAUSE;
        self.endurance.is_well();
    }

    /// Tries again after a pause, which outlives a caller that does not wait for its end.
    fn endure(&mut self, error: ClientError) {
        self.disconnect();
        self.resume_at = Some(Instant::now() + self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        self.endurance.is_troubled(error);
    }

    fn disconnect(&mut self) {
        self.source = None;
        self.endurance.set_agent(None);
    }

    async fn step(&mut self, deadline: Instant) -> Result<Step, ClientError> {
        let Some(source) = &mut self.source else {
            return Ok(self.open(deadline).await?.map_or(Step::Opened, Step::Again));
        };
        // Silence is no error while following: the connection's own idle timeout tells a dead agent. A reader who was
        // served before, and has now been left in peace for a while, is out of trouble.
        let received = if self.from.follow {
            let served = self.last.is_some() || self.from.read == ReadLevel::Committed;
            if served && (self.give_up_at.is_some() || self.endurance.is_retrying()) {
                let Ok(received) = timeout(CALM, source.receive()).await else {
                    self.is_well();
                    return Ok(Step::Opened);
                };
                received
            } else {
                source.receive().await
            }
        } else {
            let late = |_| ClientError::TimedOut { why: "the agent sent nothing in time".into() };
            timeout_at(deadline, source.receive()).await.map_err(late)?
        };
        match received? {
            Received::Response => {
                let step = self.process().await;
                if let Some(source) = &mut self.source {
                    source.held = None;
                }
                step
            }
            Received::Replaced => {
                self.disconnect();
                self.is_well();
                Ok(Step::Opened)
            }
            Received::Lost(why) => Ok(Step::Again(why)),
        }
    }

    /// Processes the held response. It changes the position only after its last `await`, so a dropped call can be repeated.
    async fn process(&mut self) -> Result<Step, ClientError> {
        let Some(Source { session, held: Some(response), is_verified, .. }) = &self.source else {
            return Ok(Step::Opened);
        };
        let (session, response) = (Arc::clone(session), response.clone());
        let is_refusal = matches!(&response, Response::Failed(failure) if may_pass(failure.code));
        if !is_verified && !is_refusal {
            if let Some(error) = self.verify_log(&session).await? {
                return Ok(Step::Again(error));
            }
            self.source.iter_mut().for_each(|source| source.is_verified = true);
        }
        match response {
            Response::Entries { committed, entries } => {
                let entries = Entry::decode_many(entries, ENTRIES_PER_FRAME_MAX)
                    .map_err(|e| ClientError::Corrupt { why: format!("an entry after {}: {e}", self.place()) })?;
                if self.next.is_none() && entries.first().is_some_and(|entry| entry.header().base_offset > 0) {
                    // The first entry may hold records that were given up.
                    self.begin = Some(self.client.status().await?.first);
                }
                self.committed = self.committed.max(committed);
                for entry in entries {
                    self.take(entry)?;
                }
                Ok(Step::More)
            }
            Response::Found { committed, next, records } => {
                if let Some(stream) = &self.from.stream
                    && self.from.follow
                    && self.passed.is_none()
                    && records.is_empty()
                {
                    self.passed = Some(self.client.records_before(&session, stream, next).await.unwrap_or(0));
                }
                self.committed = self.committed.max(committed);
                self.take_records(next, records)?;
                Ok(Step::More)
            }
            Response::End { next } => {
                self.next = self.next.max(Some(next.min(self.from.until.unwrap_or(u64::MAX))));
                Ok(Step::Ended)
            }
            Response::Failed(failure) if is_refusal => {
                self.leave_after(&session, failure.code).await;
                Ok(Step::Again(of_failure(failure)))
            }
            Response::Failed(failure) if failure.code == Code::NotFound => self.pass_trim(failure).await,
            Response::Failed(failure) => Err(of_failure(failure)),
            _ => Err(ClientError::Protocol { why: "an answer that does not belong to a tail".into() }),
        }
    }

    /// Checks that the agent serves the log of this tail: in a restored log the same offsets are other records. A temporary failure is
    /// a value, not an error.
    async fn verify_log(&mut self, session: &Session) -> Result<Option<ClientError>, ClientError> {
        match log_of(session, Instant::now() + self.client.shared.timeout).await {
            Ok(found) => self.bind(found).map(|()| None),
            Err(error) => Ok(Some(error)),
        }
    }

    fn bind(&mut self, found: Option<String>) -> Result<(), ClientError> {
        let Some(found) = found else { return Ok(()) };
        let wanted = self.log_id.get_or_insert_with(|| found.as_str().into());
        if **wanted == *found { Ok(()) } else { Err(another_log(&found, wanted)) }
    }

    /// Moves on to the next agent after a refusal that another agent may not give.
    async fn leave_after(&self, session: &Arc<Session>, code: Code) {
        let shared = &self.client.shared;
        let left = self.give_up_at.map_or(shared.timeout, |at| at.saturating_duration_since(Instant::now()));
        let has_time = self.endurance.persists() || left > MOVE_TIME_MIN;
        if shared.has_alternatives() && (code == Code::Unavailable || code == Code::NoQuorum && has_time) {
            shared.rotate(session).await;
        } else if code == Code::Unavailable {
            // One name may resolve to several agents.
            shared.leave(session).await;
        }
    }

    /// Continues behind a trim if the numbers of the stream prove that it took none of the records that this tail has not read.
    async fn pass_trim(&mut self, trimmed: Failure) -> Result<Step, ClientError> {
        let (Some(stream), Some(next)) = (&self.from.stream, self.next) else { return Err(of_failure(trimmed)) };
        let client = self.log_id.as_ref().map_or_else(|| self.client.clone(), |id| self.client.of_log(id));
        let successor = self.passed.unwrap_or(0).saturating_add(1);
        match client.oldest_in(stream).await {
            Ok(Some(oldest)) if oldest.stored.seq == successor && oldest.offset > next => {
                (self.begin, self.next) = (Some(oldest.offset), Some(oldest.offset));
                self.disconnect();
                Ok(Step::Opened)
            }
            // Another trim may have overtaken the search.
            Err(error) if error.is_temporary() || error.is_not_found() => Ok(Step::Again(error)),
            Ok(_) | Err(_) => Err(of_failure(trimmed)),
        }
    }

    /// Asks an agent to go on from here. A failure that may pass is a value, not an error.
    async fn open(&mut self, deadline: Instant) -> Result<Option<ClientError>, ClientError> {
        if self.avoids {
            let session = self.client.shared.session(deadline).await?;
            self.client.shared.leave(&session).await;
            self.avoids = false;
        }
        self.settle_start().await?;
        let session = self.client.shared.session(deadline).await?;
        // A restored log may be shorter than the position. Its agent would send nothing for a long time.
        if self.log_id.is_some()
            && let Some(error) = self.verify_log(&session).await?
        {
            return Ok(Some(error));
        }
        let mut from = self.from.clone();
        if let Some(next) = self.next {
            from.start = Start::Offset(next);
            // The agent that takes over may know less than the one before; it must catch up before it says "end".
            if self.committed > 0 && !from.follow {
                from.read = ReadLevel::After(self.committed - 1);
            }
        }
        let health = (from.follow || from.read != ReadLevel::Committed).then(|| self.client.health_of(&session));
        match Source::open(session, from, self.only.as_ref(), health.clone(), deadline).await {
            Ok(source) => self.source = Some(source),
            Err(error) => return Ok(Some(error)),
        }
        self.endurance.set_agent(health);
        Ok(None)
    }

    /// Turns a start that is relative to the end into an offset, once: asked again later it would mean another place,
    /// and records between the two would be lost.
    async fn settle_start(&mut self) -> Result<(), ClientError> {
        if self.next.is_some() {
            return Ok(());
        }
        if matches!(self.from.start, Start::End | Start::BeforeEnd(_) | Start::AfterFirst(_)) {
            let fresh = match self.from.read {
                ReadLevel::Committed => None,
                ReadLevel::Linear => Some(self.client.barrier().await?),
                ReadLevel::After(offset) => Some(self.client.wait_for(offset.saturating_add(1)).await?),
            };
            // After the wait, so that the first offset is as new as the end.
            let status = self.client.status().await?;
            let end = match fresh {
                Some(end) => end,
                // An agent without a log of its own cannot know the end without asking.
                None if status.raft == "none" => self.client.barrier().await?,
                None => status.next,
            };
            self.bind(status.log_id)?;
            self.next = Some(match self.from.start {
                Start::BeforeEnd(n) => end.saturating_sub(n).max(status.first),
                Start::AfterFirst(n) => status.first.saturating_add(n),
                _ => end,
            });
            self.begin = self.next;
            self.committed = self.committed.max(end);
        }
        Ok(())
    }

    /// Accepts records that were looked for up to `next`.
    fn take_records(&mut self, next: u64, records: Bytes) -> Result<(), ClientError> {
        let corrupt = |why: &str| ClientError::Corrupt { why: why.to_owned() };
        let found = decode_found(records).map_err(|error| corrupt(&error.to_string()))?;
        let mut at = self.next.unwrap_or(0);
        for (Place { offset, term, time, lamport, shard }, stored) in found {
            if offset < at || offset >= next {
                return Err(corrupt("the agent sent records in the wrong order"));
            }
            at = offset + 1;
            self.passed = Some(stored.seq);
            let item = Item { offset, term, time, lamport, shard, producer: None, stored };
            self.ready.push_back(Given::Record(Box::new(item)));
        }
        self.next = Some(at.max(next));
        Ok(())
    }

    /// Accepts an entry if it is the next one; drops it if all of it was seen before.
    fn take(&mut self, entry: Entry) -> Result<(), ClientError> {
        let header = *entry.header();
        if header.kind != EntryKind::Normal || header.count == 0 {
            return Ok(());
        }
        let next = self.next.unwrap_or(header.base_offset);
        if header.next_offset() <= next {
            return Ok(());
        }
        let filtered = self.from.stream.is_some() || self.from.key.is_some();
        if header.base_offset > next && !filtered {
            let why = format!(
                "the agent continued from offset {next} at {}, and omitted the records between them",
                header.base_offset
            );
            return Err(ClientError::Corrupt { why });
        }
        if let Some(last) = &self.last {
            let neighbours = last.index.0 + 1 == header.index.0;
            let ordered = last.seed == header.seed && last.index < header.index && last.term <= header.term;
            if !ordered || (neighbours && entry.follows(last).is_err()) {
                let why = format!("the entry at offset {} does not follow the one before it", header.base_offset);
                return Err(ClientError::Corrupt { why });
            }
        }
        if let Some(stream) = &self.from.stream {
            let batch = entry.payload();
            let own = outlines(&batch).into_iter().flatten().flatten().filter(|outline| outline.stream == stream);
            self.passed = own.last().map(|outline| outline.seq()).or(self.passed);
        }
        self.next = Some(header.next_offset());
        self.last = Some(header);
        self.ready.push_back(Given::Entry(entry));
        Ok(())
    }

    fn place(&self) -> String {
        self.next.map_or_else(|| "the start".into(), |next| format!("offset {next}"))
    }
}
