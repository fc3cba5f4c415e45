//! Sends a range of this agent's own log to one client: from the feed where possible, and otherwise from disk.

use super::catch_up::{self, Step};
use super::errors::compacted;
use super::request::TailRequest;
use crate::server::access::rights::Rights;
use crate::server::disk::search::TailScan;
use crate::server::feed::{Fed, Subscription};
use crate::server::rpc::caller::Caller;
use crate::server::rpc::context::Context;
use crate::server::rpc::outbox::Outbox;
use crate::server::rpc::sink::{Closed, ResponseSink};
use crate::server::tail_frame::{FRAME_BYTES, Frame, TailFilter};
use quorate_node::node::Published;
use quorate_protocol::api::{Code, Failure, read_failed};
use quorate_protocol::compaction::BaseInfo;
use quorate_protocol::wire::rpc::Response;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The interval between empty frames while a search finds no match. They keep the client's timeout from firing.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The memory that is reserved for a frame that is not read yet. A frame ends with the entry that fills it.
const FULL_FRAME_BYTES: usize = FRAME_BYTES + FRAME_BYTES / 4;

/// The reason why a tail ends early.
enum Exit {
    Closed,
    Failed(Failure),
}

impl From<Closed> for Exit {
    fn from(Closed: Closed) -> Self {
        Self::Closed
    }
}

pub(super) struct Reader<'a, S> {
    id: u64,
    /// The offsets that remain.
    offsets: Range<u64>,
    filter: TailFilter,
    rights: Option<watch::Receiver<Rights>>,
    /// Whether the client understands progress frames, which carry only a position.
    accepts_progress: bool,
    /// The end that the client has requested, unless it reads to the end of the log.
    until: Option<u64>,
    /// What the client knows about the base of a compacted shard.
    reported_base: Option<BaseInfo>,
    client: &'a Caller,
    outbox: Outbox<'a, S>,
    context: &'a Context,
    /// The state of the search on disk, while the reader is behind the feed.
    scan: Option<Box<TailScan>>,
    last_frame_bytes: usize,
    last_sent_at: Instant,
    /// The last position that the client has learnt, and the feed's round if that position was the end of the log.
    reported: Option<u64>,
    reported_round: Option<u64>,
}

impl<'a, S: ResponseSink> Reader<'a, S> {
    pub(super) fn new(
        id: u64,
        TailRequest { from, only, accepts_progress, rights }: TailRequest,
        offsets: Range<u64>,
        client: &'a Caller,
        outbox: Outbox<'a, S>,
        context: &'a Context,
    ) -> Self {
        Self {
            id,
            offsets,
            filter: TailFilter::new(&from, only),
            rights,
            accepts_progress,
            until: from.until,
            reported_base: None,
            client,
            outbox,
            context,
            scan: None,
            last_frame_bytes: 0,
            last_sent_at: Instant::now(),
            reported: None,
            reported_round: None,
        }
    }

    /// Sends all frames. Also returns `Ok` if the client disconnects.
    pub(super) async fn run(&mut self, subscription: &Subscription) -> Result<(), Failure> {
        let published = Arc::clone(&self.context.published.borrow());
        if self.filter.records().is_some_and(|only| only.reports_base)
            && Box::pin(self.report_base(&published)).await.is_err()
        {
            return Ok(());
        }
        drop(published);
        while !self.offsets.is_empty() {
            match self.step(subscription).await {
                Ok(()) => {}
                Err(Exit::Closed) => return Ok(()),
                Err(Exit::Failed(failure)) => return Err(failure),
            }
        }
        let _ = self.outbox.send(self.id, Response::End { next: self.offsets.start }).await;
        Ok(())
    }

    /// Reads at most one frame and sends it. At the end of the log, then waits for more.
    async fn step(&mut self, subscription: &Subscription) -> Result<(), Exit> {
        if let Some(rights) = &self.rights {
            self.filter.restrict_to(rights.borrow().clone());
        }
        let changed = subscription.changed();
        let Fed { found, published, round } = subscription.frame(&self.filter, self.offsets.clone());
        let has_log = published.has_log;
        drop(published);
        let Some(frame) = found else { return Box::pin(self.step_on_disk()).await };
        self.scan = None;
        let end = frame.committed;
        self.send(frame, Some(round)).await?;
        if self.offsets.start < end || self.offsets.is_empty() || self.is_progress_due(round) {
            // This path never waits for the disk, so it must yield to the node, which shares the thread.
            tokio::task::consume_budget().await;
            return Ok(());
        }
        if !has_log {
            // The client retries, through this agent or another one, and is then served from another agent's copy.
            let what = "this agent's copy of the log is not kept up to date";
            return Err(Exit::Failed(read_failed(Code::Unavailable, what, "ask another agent")));
        }
        tokio::select! {
            biased;
            () = changed => Ok(()),
            () = reached(self.context, self.offsets.end), if self.offsets.end < u64::MAX => Ok(()),
            // A client that has disconnected must not count against the limit on readers.
            () = self.outbox.sink.closed() => Err(Exit::Closed),
        }
    }

    async fn step_on_disk(&mut self) -> Result<(), Exit> {
        // A reader holds no memory while it waits for its turn, so that the readers of the feed do not queue behind it.
        self.outbox.release();
        let published = Arc::clone(&self.context.published.borrow());
        if published.has_in_base(self.offsets.start) {
            self.enter_base(&published).await?;
        }
        let turn = self.context.backlog.disk_turn(&self.client.principal, self.context.shard.is_some());
        tokio::select! {
            biased;
            _ = turn.acquire(1) => {}
            () = self.outbox.sink.closed() => return Err(Exit::Closed),
        }
        self.outbox.reserve(FULL_FRAME_BYTES.max(self.last_frame_bytes)).await?;
        let new_scan = || Box::new(TailScan::new(self.filter.clone(), self.context.disk.streams()));
        let mut scan = self.scan.take().unwrap_or_else(new_scan);
        if let Some(rights) = &self.rights {
            scan.filter.restrict_to(rights.borrow().clone());
        }
        let step = tokio::select! {
            biased;
            step = catch_up::step(self.context, scan, self.offsets.clone(), published) => step.map_err(Exit::Failed)?,
            () = self.outbox.sink.closed() => return Err(Exit::Closed),
        };
        drop(turn);
        match step {
            Step::RestartAt(offset) => self.offsets.start = offset,
            Step::Read(scan, frame) => {
                let next = frame.next;
                self.send(frame, None).await?;
                self.scan = (self.offsets.start == next).then_some(scan);
            }
        }
        Ok(())
    }

    /// Prepares to read from the base of `published`.
    async fn enter_base(&mut self, published: &Published) -> Result<(), Exit> {
        let boundary = published.base.boundary;
        // A key whose newer record lies between the end and the boundary would be missing. A client that learns about the
        // base decides for itself whether that matters.
        let until = self.until.unwrap_or(u64::MAX);
        if self.filter.records().is_none_or(|only| !only.reports_base && until < boundary) {
            return Err(Exit::Failed(compacted(boundary)));
        }
        self.offsets.end = self.offsets.end.max(boundary.min(until));
        Ok(self.report_base(published).await?)
    }

    /// Describes the base to a client that has asked for it, unless it is unchanged.
    async fn report_base(&mut self, published: &Published) -> Result<(), Closed> {
        let info = published.base.info(published.first, self.filter.stream.as_deref());
        if self.reported_base.replace(info) != Some(info) && self.filter.records().is_some_and(|only| only.reports_base)
        {
            self.outbox.send(self.id, Response::Base(info)).await?;
        }
        Ok(())
    }

    fn is_progress_due(&self, round: u64) -> bool {
        self.accepts_progress && self.reported != Some(self.offsets.start) && self.reported_round != Some(round)
    }

    /// Sends `frame` if it is worth sending, and advances the position. `round` is set if the frame is from the feed.
    ///
    /// A frame without memory is dropped instead, and the caller reads it again once the memory is reserved.
    async fn send(&mut self, mut frame: Frame, round: Option<u64>) -> Result<(), Closed> {
        let bytes = frame.body.len();
        self.last_frame_bytes = bytes;
        if !self.outbox.try_reserve(bytes) {
            drop(frame);
            // A reader of the disk reserves it in its next turn.
            return if round.is_some() { self.outbox.reserve(FULL_FRAME_BYTES.max(bytes)).await } else { Ok(()) };
        }
        // Whole entries may follow a base, and their client must know that the offsets before them have no record.
        let is_in_base = self.reported_base.is_some_and(|base| self.offsets.start < base.boundary);
        let has_advanced = std::mem::replace(&mut self.offsets.start, frame.next) != frame.next;
        let round_at_end = round.filter(|_| frame.next >= frame.committed);
        if round_at_end.is_none() {
            self.reported_round = None;
        }
        let is_due = match round_at_end.filter(|_| self.accepts_progress) {
            _ if bytes > 0 || is_in_base => true,
            Some(round) => self.is_progress_due(round) && !self.offsets.is_empty(),
            None => has_advanced && self.last_sent_at.elapsed() >= KEEPALIVE_INTERVAL,
        };
        if !is_due {
            return Ok(());
        }
        // A progress frame is a frame of records without any.
        frame.has_whole_entries &= bytes > 0 || !self.accepts_progress;
        // A frame of whole entries does not show how far a filtered search has advanced past the last match.
        if !frame.has_whole_entries || !self.filter.is_filtered() {
            self.reported = Some(frame.next);
            self.reported_round = round_at_end;
        }
        self.last_sent_at = Instant::now();
        self.outbox.send(self.id, frame.into_response(self.offsets.end)).await
    }
}

/// Resolves when the log has reached the offset `end`.
async fn reached(context: &Context, end: u64) {
    if context.published.clone().wait_for(|published| published.readable >= end).await.is_err() {
        // The node has exited, which ends the tail with an error.
        std::future::pending().await
    }
}
