//! Reads log entries without gaps or duplicates, and fails over between agents.
//!
//! The client does not trust an agent's data: it verifies the checksums of every entry, and checks that the entry
//! follows the previous one.

use super::backoff;
use super::error::ClientError;
use super::item::Item;
use super::log_binding::log_mismatch;
use super::pool::Lane;
use super::retry_state::TailRetryState;
use super::session::Session;
use super::source::{Received, TailSource, agent_log_id};
use super::spread::AgentSelector;
use super::{Client, error_from_failure, last};
use bytes::Bytes;
use quorate_primitives::Backoff;
use quorate_protocol::api::{Code, Failure, ReadLevel, RecordFilter, Start, TailFrom, read_failed};
use quorate_protocol::compaction::{BaseInfo, BaseVerdict, ReadGuard};
use quorate_protocol::limits::printable;
use quorate_protocol::log;
use quorate_protocol::record::outlines;
use quorate_protocol::wire::found::{RecordPosition, decode_found};
use quorate_protocol::wire::rpc::Response;
use quorate_raft::wal::{Entry, EntryHeader, EntryKind};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// The maximum number of entries accepted in one frame. An agent sends far fewer.
const ENTRIES_PER_FRAME_MAX: usize = 65_536;
/// How long a tail that follows the log must stay free of errors after a retry to count as recovered, if it receives no
/// data. The log is then assumed to be idle and the agent healthy, because an unhealthy agent would have rejected the
/// tail sooner.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// The length of the last period before a tail stops retrying. An attempt in this period may time out only because too
/// little time was left. The tail then reports the previous attempt's error instead of the timeout.
const FINAL_ATTEMPTS_WINDOW: Duration = Duration::from_secs(2);
/// After a rejection, a tail tries another agent only if at least this much time remains. With less time, connecting
/// could time out, and the timeout error would hide the rejection.
const FAILOVER_TIME_MIN: Duration = Duration::from_secs(1);
/// The advice for a reader of a compacted shard that a trim has passed.
const TRIMMED_TOMBSTONES_HINT: &str =
    "a trim deletes tombstones too: discard the state that was built from this shard, and read from the start";

/// Reads raw log entries from a position on. Created by [`Client::entries`].
pub struct EntryTail {
    client: Client,
    pub(super) from: TailFrom,
    /// The offset at which the tail started, unless it started at the first record of the log.
    begin: Option<u64>,
    /// The next offset to read. `None` until the start position is resolved.
    next: Option<u64>,
    /// The highest committed end offset that any agent has reported.
    pub(super) committed: u64,
    /// The committed end offset in the first frame. A tail that does not follow the log reads no further after it has
    /// resumed, or else a slow one would never end.
    first_committed: Option<u64>,
    /// The base that a compacted shard had when this tail began.
    pub(super) first_base: Option<BaseInfo>,
    last: Option<EntryHeader>,
    /// The id of the log that the offsets refer to. The first agent that serves the tail determines it, unless the
    /// client specifies one.
    log_id: Option<Arc<str>>,
    /// The sequence number of the stream's last record before the offset `next`, as far as it is known. Used only by a
    /// tail that reads one stream.
    last_seq: Option<u64>,
    source: Option<TailSource>,
    /// Set if the client spreads its reads.
    selector: Option<Box<AgentSelector>>,
    /// The connections that the tail uses if it reads a shard.
    pub(super) lane: Lane,
    pub(super) ready: VecDeque<TailItem>,
    /// If set, the tail requests individual records that match this filter, instead of entries.
    filter: Option<RecordFilter>,
    /// The time at which the tail stops retrying. `None` unless it is currently retrying.
    retry_deadline: Option<Instant>,
    /// The error of the previous attempt, if that attempt failed within [`FINAL_ATTEMPTS_WINDOW`] of the retry
    /// deadline. If the next attempt times out, this error is reported instead of the timeout.
    last_failure: Option<ClientError>,
    /// Whether the tail retries indefinitely, and its current error.
    retry_state: Arc<TailRetryState>,
    /// The backoff before the next retry of a tail that retries indefinitely. The next field, `resume_at`, is the time
    /// at which the current backoff ends.
    backoff: Backoff,
    resume_at: Option<Instant>,
    /// Whether the next attempt must use another agent, because the current one sent invalid data or nothing.
    should_switch_agent: bool,
    /// An error to return after the buffered items.
    pending_error: Option<ClientError>,
    /// Whether `next_item` also returns, with `None`, after a frame without entries.
    returns_on_progress: bool,
    /// Whether the tail fails if its agent receives no entries, and no other agent can take over.
    fails_on_stall: bool,
    pub(super) ended: bool,
}

impl std::fmt::Debug for EntryTail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EntryTail").field("from", &self.from).field("next", &self.next).finish_non_exhaustive()
    }
}

/// An item received from an agent: a complete entry or a single record.
#[derive(Debug)]
pub(super) enum TailItem {
    Entry(Entry),
    Record(Box<Item>),
}

enum Step {
    /// No data arrived, and nothing failed.
    Opened,
    More,
    Ended,
    Retry(ClientError),
}

impl Client {
    /// Like [`tail`](Self::tail), but yields complete log entries instead of individual records.
    ///
    /// An entry can hold the records of several teams, so agents refuse this to a team's member.
    #[must_use]
    pub fn entries(&self, from: TailFrom) -> EntryTail {
        EntryTail::new(self.clone(), from, None)
    }

    /// Returns a tail for [`EntryTail::next_or_progress`]. It requests whole entries if the client may read them.
    #[doc(hidden)]
    pub fn records_by_entry(&self, from: TailFrom) -> EntryTail {
        EntryTail::new(
            self.clone(),
            from,
            (self.team().is_some() || self.is_compacted()).then(RecordFilter::with_internal),
        )
    }
}

impl EntryTail {
    /// Creates a tail. If `filter` is set, the tail yields individual records.
    /// Otherwise it yields the whole entries that contain the records.
    pub(super) fn new(client: Client, mut from: TailFrom, mut filter: Option<RecordFilter>) -> Self {
        filter.iter_mut().for_each(|filter| filter.reports_base = client.is_compacted());
        from.read = from.read.resolve(from.follow);
        // A tail that follows the log from a fixed offset eventually sees every write, so it does not need a
        // linearizable read.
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
            selector: client.spreads_reads.then(|| Box::new(AgentSelector::new(&client, from.follow))),
            from,
            client,
            begin,
            next: begin,
            committed: 0,
            first_committed: None,
            first_base: None,
            last: None,
            last_seq: None,
            source: None,
            lane: Lane::Readers,
            ready: VecDeque::new(),
            filter,
            retry_deadline: None,
            last_failure: None,
            retry_state: Arc::default(),
            backoff: backoff::TAIL,
            resume_at: None,
            should_switch_agent: false,
            pending_error: None,
            returns_on_progress: false,
            fails_on_stall: false,
            ended: false,
        }
    }

    /// Returns `true` if an entry is buffered, so that [`next`](Self::next) returns without waiting.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the offset after the last entry returned, or `None` until the start position is resolved. Pass it to
    /// [`Start::Offset`] to resume later.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        match self.ready.front() {
            // The first entry may begin before the requested start offset.
            Some(TailItem::Entry(entry)) => Some(entry.header().base_offset.max(self.start_offset())),
            Some(TailItem::Record(item)) => Some(item.offset),
            None => self.next,
        }
    }

    /// Returns the first requested offset.
    pub(super) fn start_offset(&self) -> u64 {
        self.begin.unwrap_or(0)
    }

    /// Makes the tail retry indefinitely. See [`Tail::persistent`](super::Tail::persistent).
    #[must_use]
    pub fn persistent(self) -> Self {
        self.retry_state.set_persistent();
        self
    }

    /// Returns the error that currently prevents entries from arriving, if any.
    #[must_use]
    pub fn trouble(&self) -> Option<ClientError> {
        self.retry_state.last_error()
    }

    pub(super) fn retry_state(&self) -> Arc<TailRetryState> {
        self.retry_state.clone()
    }

    /// Returns the next entry that contains records, or `None` at the end. An entry may also contain records that were
    /// not requested.
    ///
    /// After an error, this returns `None` unless the tail is [`persistent`](Self::persistent).
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, no entry is lost.
    pub async fn next(&mut self) -> Option<Result<Entry, ClientError>> {
        loop {
            match self.next_item().await? {
                Ok(TailItem::Entry(entry)) => return Some(Ok(entry)),
                // Agents send individual records only on request.
                Ok(TailItem::Record(_)) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Lets the tail of a shard share its connection with all tails of the same `group`. One that is not read may then
    /// delay the others.
    #[doc(hidden)]
    pub fn join_group(&mut self, group: u64) {
        self.lane = Lane::Group(group);
    }

    /// Like [`next`](Self::next), but returns the records of the entry, and the offset up to which the log has no others
    /// for this tail. Returns `Ok(None)` when only the [`position`](Self::position) may have advanced. Do not mix the two
    /// methods on one tail.
    #[doc(hidden)]
    pub async fn next_or_progress(&mut self) -> Option<Result<Option<(Vec<Item>, u64)>, ClientError>> {
        self.returns_on_progress = true;
        let Some(next) = self.next_item().await else { return (!self.ended).then_some(Ok(None)) };
        let records = next.and_then(|next| match next {
            TailItem::Entry(entry) => Ok((Item::all_of(&entry)?.collect(), entry.header().next_offset())),
            TailItem::Record(first) => Ok(self.with_rest_of_entry(*first)),
        });
        Some(records.map(Some))
    }

    /// Takes the buffered records that follow `first` in its entry. They have its timestamp, and an agent sends them in
    /// the same frame. Also returns the position after them.
    fn with_rest_of_entry(&mut self, first: Item) -> (Vec<Item>, u64) {
        let (time, mut end, mut items) = (first.time, first.offset + 1, vec![first]);
        while matches!(self.ready.front(), Some(TailItem::Record(item)) if item.time == time)
            && let Some(TailItem::Record(item)) = self.ready.pop_front()
        {
            end = item.offset + 1;
            items.push(*item);
        }
        (items, self.position().unwrap_or(end))
    }

    /// Like [`next`](Self::next), but also yields individual records if the tail requested them.
    pub(super) async fn next_item(&mut self) -> Option<Result<TailItem, ClientError>> {
        loop {
            if let Some(tail_item) = self.ready.pop_front() {
                return Some(Ok(tail_item));
            }
            let persistent = self.retry_state.is_persistent();
            if let Some(error) = self.pending_error.take() {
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
            // While the tail follows the log, one step may last hours. So compute the retry deadline from the current
            // time whenever it is needed. A deadline computed before a long step would already have passed.
            let new_deadline = || Instant::now() + self.client.timeout;
            match self.step(self.retry_deadline.unwrap_or_else(new_deadline)).await {
                // Only received data counts as progress. Otherwise an agent that alternately accepts and rejects the
                // tail would cause endless retries.
                Ok(Step::More) => {
                    self.reset_retries();
                    if self.reports_progress_now() {
                        return None;
                    }
                }
                Ok(Step::Opened) => {}
                Ok(Step::Ended) => {
                    self.ended = true;
                    self.disconnect();
                }
                Ok(Step::Retry(_)) if self.client.shared.closing.error().is_some() => {
                    self.ended = true;
                    self.disconnect();
                    return self.client.shared.closing.error().map(Err);
                }
                Ok(Step::Retry(error)) if persistent => self.schedule_retry(error),
                Ok(Step::Retry(error)) => {
                    self.disconnect();
                    let new_deadline = Instant::now() + self.client.timeout;
                    let left =
                        self.retry_deadline.get_or_insert(new_deadline).saturating_duration_since(Instant::now());
                    if left.is_zero() && !matches!(error, ClientError::Failed(_)) {
                        self.pending_error = self.last_failure.take().or(Some(error));
                    } else if left <= backoff::TAIL.pause() {
                        self.pending_error = Some(error);
                    } else {
                        self.last_failure = (left < FINAL_ATTEMPTS_WINDOW).then_some(error);
                        sleep(backoff::TAIL.pause()).await;
                    }
                }
                Err(error) if persistent => {
                    self.should_switch_agent =
                        !matches!(error, ClientError::Unreachable { .. } | ClientError::NotAuthorised { .. });
                    if !error.is_temporary() {
                        self.pending_error = Some(error.clone());
                    }
                    self.schedule_retry(error);
                }
                Err(error @ ClientError::TimedOut { .. }) => {
                    self.pending_error = self.last_failure.take().or(Some(error))
                }
                Err(error) => self.pending_error = Some(error),
            }
        }
    }

    /// Makes the tail return after each frame of progress, and fail at a stalled agent.
    pub(super) fn report_promptly(&mut self) {
        self.returns_on_progress = true;
        self.fails_on_stall = true;
    }

    /// Makes a tail that has just returned an error read again, from `offset` or else from its position.
    pub(super) fn restart(&mut self, offset: Option<u64>) {
        assert!(self.ready.is_empty() && self.source.is_none(), "an error follows all items, and disconnects");
        (self.begin, self.next, self.ended) = (offset.or(self.begin), offset.or(self.next), false);
        self.reset_retries();
    }

    fn reset_retries(&mut self) {
        self.retry_deadline = None;
        self.last_failure = None;
        self.backoff = backoff::TAIL;
        self.retry_state.clear_error();
    }

    /// Schedules a retry after a backoff. The resume time is stored, so it survives a dropped future.
    fn schedule_retry(&mut self, error: ClientError) {
        self.disconnect();
        self.resume_at = Some(Instant::now() + self.backoff.advance());
        self.retry_state.set_error(error);
    }

    fn disconnect(&mut self) {
        self.source = None;
        if let Some(selector) = &mut self.selector {
            selector.disconnected();
        }
        self.retry_state.set_agent(None);
    }

    async fn step(&mut self, deadline: Instant) -> Result<Step, ClientError> {
        let Some(source) = &mut self.source else {
            // Rare steps are boxed, so that a waiting tail needs no memory for them.
            return Ok(Box::pin(self.open(deadline)).await?.map_or(Step::Opened, Step::Retry));
        };
        // While the tail follows the log, silence is not an error, because the connection's idle timeout detects a dead
        // agent. A tail that is retrying counts as recovered after `QUIET_PERIOD` without an error, provided that an
        // agent has served it before.
        let received = if self.from.follow {
            let served = self.last.is_some() || self.from.read == ReadLevel::Committed;
            if served && (self.retry_deadline.is_some() || self.retry_state.is_retrying()) {
                let Ok(received) = timeout(QUIET_PERIOD, source.receive(self.fails_on_stall)).await else {
                    self.reset_retries();
                    return Ok(Step::Opened);
                };
                received
            } else {
                source.receive(self.fails_on_stall).await
            }
        } else {
            let needs_quorum = self.last.is_none() && self.from.read == ReadLevel::Linear;
            let why = if needs_quorum { "; without a quorum, only the read level `committed` works" } else { "" };
            let late = |_| ClientError::TimedOut { why: format!("the agent sent nothing in time{why}") };
            timeout_at(deadline, source.receive(self.fails_on_stall)).await.map_err(late)?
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
                self.reset_retries();
                Ok(Step::Opened)
            }
            Received::Stalled(why) => Err(why),
            Received::Lost(why) => Ok(Step::Retry(why)),
        }
    }

    /// Processes the response that was received last and stored in `TailSource::held`. Cancel safe, because the tail's
    /// position changes only after the last `await`.
    async fn process(&mut self) -> Result<Step, ClientError> {
        let Some(TailSource { session, held: Some(response), is_verified, .. }) = &self.source else {
            return Ok(Step::Opened);
        };
        let (session, response) = (Arc::clone(session), response.clone());
        let is_refusal = matches!(&response, Response::Failed(failure) if failure.code.is_retryable());
        if !is_verified && !is_refusal {
            if let Some(error) = Box::pin(self.verify_log(&session)).await? {
                return Ok(Step::Retry(error));
            }
            self.source.iter_mut().for_each(|source| source.is_verified = true);
        }
        if let Response::Entries { committed, .. } | Response::Found { committed, .. } = response {
            self.first_committed.get_or_insert(committed);
        }
        match response {
            Response::Entries { committed, entries } => {
                let entries = Entry::decode_many(entries, ENTRIES_PER_FRAME_MAX).map_err(|e| ClientError::Corrupt {
                    why: format!("an entry after {}: {e}", self.describe_position()),
                })?;
                if self.next.is_none() && entries.first().is_some_and(|entry| entry.header().base_offset > 0) {
                    // The first entry may contain records from before the trim point, so start at the first offset that
                    // is still available.
                    self.begin = Some(Box::pin(self.client.status()).await?.first);
                }
                self.committed = self.committed.max(committed);
                for entry in entries {
                    self.accept_entry(entry)?;
                }
                Ok(Step::More)
            }
            Response::Found { committed, next, records } => {
                if let Some(stream) = &self.from.stream
                    && self.from.follow
                    && self.last_seq.is_none()
                    && records.is_empty()
                {
                    self.last_seq =
                        Some(Box::pin(self.client.records_before(&session, stream, next)).await.unwrap_or(0));
                }
                self.committed = self.committed.max(committed);
                self.accept_records(next, records)?;
                Ok(Step::More)
            }
            Response::Base(base) => self.accept_base(&session, base).await,
            Response::End { next } => {
                self.next = self.next.max(Some(next.min(self.from.until.unwrap_or(u64::MAX))));
                Ok(Step::Ended)
            }
            Response::Failed(failure) if is_refusal => {
                Box::pin(self.switch_agent_after(&session, failure.code)).await;
                Ok(Step::Retry(error_from_failure(failure)))
            }
            Response::Failed(mut failure) if failure.code == Code::NotFound => {
                if self.client.is_compacted() && self.client.is_trim(&ClientError::Failed(failure.clone())) {
                    failure.hint = TRIMMED_TOMBSTONES_HINT.into();
                }
                Box::pin(self.skip_trimmed_range(failure)).await
            }
            Response::Failed(failure) => Err(error_from_failure(failure)),
            _ => Err(ClientError::Protocol { why: "the response does not match the tail request".into() }),
        }
    }

    /// Checks that this tail can still reach the true state with the records of `base`.
    async fn accept_base(&mut self, session: &Arc<Session>, base: BaseInfo) -> Result<Step, ClientError> {
        // A tail that has not found its start yet has read nothing.
        self.first_base.take_if(|_| self.next.is_none());
        let first_base = *self.first_base.get_or_insert(base);
        let stored = if let Start::Offset(offset) = self.from.start { Some(offset) } else { None };
        // The lookup of one record builds no table.
        let stored = stored.filter(|offset| self.from.until != offset.checked_add(1));
        let since = match self.client.read_guard {
            ReadGuard::Undecided => first_base.boundary_for(stored),
            ReadGuard::Fresh => first_base.boundary,
            ReadGuard::Since(boundary) => boundary,
            ReadGuard::Unchecked => base.boundary,
        };
        match base.check(since, self.next.unwrap_or(0)) {
            BaseVerdict::Readable => {}
            BaseVerdict::Missed(failure) => return Err(ClientError::Failed(failure)),
            BaseVerdict::Outdated => {
                Box::pin(self.switch_agent_after(session, Code::Unavailable)).await;
                let what = "the agent has not applied the latest round of compaction";
                return Ok(Step::Retry(ClientError::Failed(read_failed(Code::Unavailable, what, "ask another agent"))));
            }
        }
        if let Some(until) = self.from.until.filter(|until| self.next < Some(*until))
            && self.client.read_guard == ReadGuard::Undecided
        {
            base.check_end(first_base.boundary, until).map_err(ClientError::Failed)?;
        }
        // A read that stops at the end must include the records that have replaced others. The agent extends its own
        // end, but not one that the tail has given it.
        let is_passed = |end: Option<u64>| end.is_some_and(|end| end < base.boundary);
        let extends_until = self.client.read_guard == ReadGuard::Fresh && is_passed(self.from.until);
        if extends_until {
            self.from.until = Some(base.boundary);
        }
        if extends_until || !self.from.follow && is_passed(self.first_committed) {
            self.first_committed = self.first_committed.max(Some(base.boundary));
            self.committed = self.committed.max(base.boundary);
            self.disconnect();
        }
        Ok(Step::Opened)
    }

    /// Checks that the agent serves the same log as the tail's earlier agents. A log restored from a backup counts as a
    /// different log, because its offsets may refer to different records. Returns a temporary failure as `Ok(Some(_))`.
    async fn verify_log(&mut self, session: &Session) -> Result<Option<ClientError>, ClientError> {
        match agent_log_id(session, Instant::now() + self.client.timeout).await {
            Ok(found) => self.bind(found).map(|()| None),
            Err(error) => Ok(Some(error)),
        }
    }

    fn bind(&mut self, actual: Option<String>) -> Result<(), ClientError> {
        let Some(actual) = actual else { return Ok(()) };
        let expected = self.log_id.get_or_insert_with(|| actual.as_str().into());
        if **expected == *actual { Ok(()) } else { Err(log_mismatch(&actual, expected)) }
    }

    /// Switches to the next agent after a rejection that may be specific to the current one.
    async fn switch_agent_after(&self, session: &Arc<Session>, code: Code) {
        let shared = &self.client.shared;
        let left = self.retry_deadline.map_or(self.client.timeout, |at| at.saturating_duration_since(Instant::now()));
        let has_time = self.retry_state.is_persistent() || left > FAILOVER_TIME_MIN;
        if shared.has_alternatives() && (code == Code::Unavailable || code == Code::NoQuorum && has_time) {
            shared.rotate(session).await;
        } else if code == Code::Unavailable {
            // Reconnect even though only one address is known, because a single host name may resolve to several
            // agents.
            shared.switch_agent(session).await;
        }
    }

    /// Handles a trim that has passed the position of a tail that reads one stream. The trim may have deleted only
    /// records of other streams. If the sequence number of the stream's oldest remaining record proves that, the tail
    /// resumes at that record.
    async fn skip_trimmed_range(&mut self, trimmed: Failure) -> Result<Step, ClientError> {
        let (Some(stream), Some(next)) = (&self.from.stream, self.next) else {
            return Err(error_from_failure(trimmed));
        };
        let client = self.log_id.as_ref().map_or_else(|| self.client.clone(), |id| self.client.of_log(id));
        let successor = self.last_seq.unwrap_or(0).saturating_add(1);
        match client.oldest_in(stream).await {
            Ok(Some(oldest)) if oldest.stored.seq == successor && oldest.offset > next => {
                (self.begin, self.next) = (Some(oldest.offset), Some(oldest.offset));
                self.disconnect();
                Ok(Step::Opened)
            }
            // Retry on "not found" too, because another trim may have happened during the search for the oldest record.
            Err(error) if error.is_temporary() || client.is_trim(&error) => Ok(Step::Retry(error)),
            Ok(_) | Err(_) => Err(error_from_failure(trimmed)),
        }
    }

    /// Asks an agent to serve the tail from the current position. Returns a temporary failure as `Ok(Some(_))`.
    async fn open(&mut self, deadline: Instant) -> Result<Option<ClientError>, ClientError> {
        if self.should_switch_agent {
            let session = self.client.shared.session(deadline).await?;
            self.client.shared.switch_agent(&session).await;
            self.should_switch_agent = false;
        }
        self.resolve_start().await?;
        let mut session = self.client.shared.session(deadline).await?;
        if let Some(selector) = &mut self.selector {
            session = selector.session(session, deadline).await;
        }
        // Check the log id before requesting the tail. A log that was restored from a backup may end before the tail's
        // position. An agent with such a log would send nothing for a long time.
        if self.log_id.is_some()
            && let Some(error) = self.verify_log(&session).await?
        {
            return Ok(Some(error));
        }
        let mut from = self.from.clone();
        if let Some(next) = self.next {
            from.start = Start::Offset(next);
            // The new agent may lag behind the previous one. It must catch up before it reports the end of the log.
            if self.committed > 0 && !from.follow {
                from.read = ReadLevel::After(self.committed - 1);
                from.until = from.until.into_iter().chain(self.first_committed).min();
            }
        }
        let health = (from.follow || from.read != ReadLevel::Committed).then(|| match &mut self.selector {
            Some(selector) => selector.supervise(&session),
            None => self.client.health_of(&session),
        });
        match TailSource::open(
            Arc::clone(&session),
            (&self.client.shared.dialler(), self.lane),
            from,
            self.filter.as_ref(),
            health.clone(),
            deadline,
        )
        .await
        {
            Ok(source) => self.source = Some(source),
            Err(error) if !error.is_temporary() => return Err(error),
            Err(error) => {
                if session.binding().is_some() {
                    self.client.shared.switch_agent(&session).await;
                }
                return Ok(Some(error));
            }
        }
        let agent = &session.connection().welcome().name;
        log::debug!("reading shard {} from {}", self.client.shard_number(), printable(agent));
        self.retry_state.set_agent(health);
        Ok(None)
    }

    /// Returns whether the reader of these entries leaves out the records of internal streams.
    pub(super) fn hides_internal(&self) -> bool {
        self.from.stream.is_none() && self.filter.as_ref().is_some_and(|filter| !filter.includes_internal)
    }

    /// Returns whether the tail returns to its caller now, to report that its position has advanced.
    pub(super) fn reports_progress_now(&self) -> bool {
        self.returns_on_progress && self.ready.is_empty()
    }

    /// Resolves a relative start position to an offset, once. Resolving it again after a failover could give a later
    /// offset and skip records.
    async fn resolve_start(&mut self) -> Result<(), ClientError> {
        if self.next.is_some() {
            return Ok(());
        }
        if matches!(self.from.start, Start::End | Start::BeforeEnd(_) | Start::AfterFirst(_)) {
            let fresh = match self.from.read {
                ReadLevel::Committed => None,
                ReadLevel::Linear | ReadLevel::Auto => Some(self.client.barrier().await?),
                ReadLevel::After(offset) => Some(self.client.wait_for(offset.saturating_add(1)).await?),
            };
            // Fetch the status only after the agent has caught up as far as the read level requires. Otherwise the
            // log's first offset, which comes from the status, could be older than the end offset.
            let status = self.client.status().await?;
            let end = match fresh {
                Some(end) => end,
                // An agent without a copy of the log must ask the leader for the end offset.
                None if status.raft == "none" => self.client.barrier().await?,
                None => status.next,
            };
            self.bind(status.log_id)?;
            self.next = Some(match self.from.start {
                Start::BeforeEnd(n) if self.filter.is_some() && self.client.is_compacted() || self.hides_internal() => {
                    last::start_of_last(self.client.clone(), self.from.read, n).await?
                }
                Start::BeforeEnd(n) => end.saturating_sub(n).max(status.first),
                Start::AfterFirst(n) => status.first.saturating_add(n),
                _ => end,
            });
            self.begin = self.next;
            self.retry_state.set_start(self.next);
            self.committed = self.committed.max(end);
        }
        Ok(())
    }

    /// Validates and buffers the records that an agent found for the tail's filter. The agent has searched the log up
    /// to the offset `next`.
    fn accept_records(&mut self, next: u64, records: Bytes) -> Result<(), ClientError> {
        let corrupt = |why: &str| ClientError::Corrupt { why: why.to_owned() };
        let found = decode_found(records).map_err(|error| corrupt(&error.to_string()))?;
        let mut at = self.next.unwrap_or(0);
        for (RecordPosition { offset, term, time, lamport, shard }, stored) in found {
            if offset < at || offset >= next {
                return Err(corrupt("the agent sent records in the wrong order"));
            }
            at = offset + 1;
            self.last_seq = Some(stored.seq);
            let item = Item { offset, term, time, lamport, shard, producer: None, stored };
            self.ready.push_back(TailItem::Record(Box::new(item)));
        }
        self.next = Some(at.max(next));
        Ok(())
    }

    /// Validates and buffers the next entry. Ignores an entry whose records were all seen before.
    fn accept_entry(&mut self, entry: Entry) -> Result<(), ClientError> {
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
            let is_adjacent = last.index.0 + 1 == header.index.0;
            let ordered = last.seed == header.seed && last.index < header.index && last.term <= header.term;
            if !ordered || (is_adjacent && entry.follows(last).is_err()) {
                let why = format!("the entry at offset {} does not follow the one before it", header.base_offset);
                return Err(ClientError::Corrupt { why });
            }
        }
        if let Some(stream) = &self.from.stream {
            let batch = entry.payload();
            let own = outlines(&batch).into_iter().flatten().flatten().filter(|outline| outline.stream == stream);
            self.last_seq = own.last().map(|outline| outline.seq()).or(self.last_seq);
        }
        self.next = Some(header.next_offset());
        self.last = Some(header);
        self.ready.push_back(TailItem::Entry(entry));
        Ok(())
    }

    fn describe_position(&self) -> String {
        self.next.map_or_else(|| "the start".into(), |next| format!("offset {next}"))
    }
}
