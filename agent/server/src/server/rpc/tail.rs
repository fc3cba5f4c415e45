//! Serves tails: streams the log to one client from any offset, at the client's own pace.
//!
//! Only records that the node has published as readable are sent. An agent without a log proxies the tail from a
//! replica.
//!
//! Newer clients receive just the matching records, without those that a stream's retention policy hides. Older clients
//! receive every entry that contains a match. Entries are sent whole, so they may include hidden records. A team receives
//! only individual records that it may read.

use super::backlog::Quota;
use super::caller::Caller;
use super::context::{Context, stopped};
use super::key_feed::Subscription;
use super::sink::{ResponseSink, finish_stream};
use super::team_tail::{Selection, filter_proxied, follow_rights};
use crate::server::access::rights::Rights;
use crate::server::disk::search::{ScanStep, TailScan};
use bytes::Bytes;
use quorate_node::node::Published;
use quorate_protocol::api::{
    Code, Failure, ReadLevel, RecordFilter, RequestKind, ResponseKind, Start, StreamsRequest, TailFrom, read_failed,
};
use quorate_protocol::record::kv::{STORE_STREAM, follows_directly};
use quorate_protocol::topics::Bind;
use quorate_protocol::wire::found::decode_found;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_raft::wal::{self, Entry};
use quorate_raft::{LogIndex, Wall};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Maximum number of bytes that one read fetches from the log for this agent's event handlers.
const READ_BYTES: usize = 256 << 10;
/// The lowest feature level (cluster-wide format version) at which agents can send individual records instead of whole
/// entries.
const LEVEL_RECORDS: u32 = 4;
/// The lowest feature level (cluster-wide format version) at which agents send progress frames to clients that read
/// whole entries. A progress frame has no records, and only reports how far the log was scanned.
const LEVEL_PROGRESS: u32 = 5;
/// Timeout for a linearizable read that waits for the leader.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval for entries that are committed but not yet on this agent's disk.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The number of such polls after which the feed of key changes leaves the entries to its subscribers.
const DISK_POLLS_MAX: usize = 200;
/// How long a tail (a streaming read of the log) waits for a newly started agent to learn the commit index.
const STARTUP_WAIT: Duration = Duration::from_secs(5);
/// The interval between keepalive frames while no record matches the client's filters. These frames keep the client's
/// idle timeout from firing.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between progress frames while no record matches the client's filters.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// A client's tail request, normalized across protocol versions.
#[derive(Debug)]
pub(super) struct TailRequest {
    from: TailFrom,
    /// The record filter. Set if the client accepts individual records instead of whole entries.
    only: Option<Box<RecordFilter>>,
    /// Whether the client understands progress frames, which carry only a position.
    accepts_progress: bool,
    /// The current rights of the client's team, if it has one.
    rights: Option<watch::Receiver<Rights>>,
}

impl TailRequest {
    /// Extracts the tail parameters from `request`. Returns `None` if it is not a tail request.
    pub(super) fn from_request(request: &Request) -> Option<Self> {
        let (from, only, accepts_progress) = match request {
            Request::Tail(from) => (from, None, false),
            Request::TailWithProgress(from) => (from, None, true),
            Request::Records(from, only) => (from, Some(only.clone()), true),
            _ => return None,
        };
        Some(Self { from: from.clone(), only, accepts_progress, rights: None })
    }

    /// Builds the request to send to an agent whose feature level (format version) is `level`. Older agents send whole
    /// entries, which every client accepts.
    fn to_request(&self, level: u32) -> Request {
        match &self.only {
            Some(only) if level >= LEVEL_RECORDS => Request::Records(self.from.clone(), only.clone()),
            _ if self.accepts_progress && level >= LEVEL_PROGRESS => Request::TailWithProgress(self.from.clone()),
            _ => Request::Tail(self.from.clone()),
        }
    }
}

/// Serves one tail until it completes, the client disconnects, or the agent stops. `rights` are those of the client's
/// team, if it has one.
pub(super) async fn serve(
    id: u64,
    mut tail: TailRequest,
    rights: Option<Rights>,
    read_ahead: &Quota,
    mut send: impl ResponseSink,
    mut context: Context,
) {
    // Lower the stream's priority, so that other requests on the connection do not queue behind log data.
    send.in_background();
    let mut stop = context.stop.clone();
    let feed = subscribe_to_keys(&tail, &context);
    let mut published = feed.as_ref().map_or(&context.published, |feed| &feed.published).clone();
    let team = rights.map(|rights| {
        let (rights, current) = watch::channel(rights);
        tail.rights = Some(current);
        (rights, tail.from.clone(), tail.only.clone().unwrap_or_default(), context.access.clone())
    });
    let grant_removed = async {
        let Some((rights, from, filter, tables)) = team else { return std::future::pending().await };
        follow_rights(Selection::of(&from, &filter), rights, tables).await
    };
    let result = tokio::select! {
        // A read of a closed replica fails too, but with a misleading error.
        biased;
        () = stopped(&mut stop) => Err(context.stop_reason()),
        failure = grant_removed => Err(failure),
        result = run(id, tail, feed.as_deref(), read_ahead, &mut send, &mut context) => result,
        () = drained(&mut published) => Err(read_failed(Code::Unavailable, "this agent is drained", "ask another agent")),
    };
    // A client that does not read must not keep the files of a deleted shard open.
    drop((feed, context));
    if let Err(failure) = result {
        let _ = send.send(id, Response::Failed(failure)).await;
    }
    finish_stream(&mut send).await;
}

/// Subscribes to the shared feed of key changes, if the tail follows a store in this agent's own log.
fn subscribe_to_keys(tail: &TailRequest, context: &Context) -> Option<Arc<Subscription>> {
    let is_store = tail.from.stream.as_ref().is_some_and(|stream| stream.starts_with(STORE_STREAM));
    if !(is_store && tail.from.follow && tail.only.is_some() && context.published.borrow().has_log) {
        return None;
    }
    let (subscription, feeder) = context.key_feed.subscribe(&context.published);
    if let Some(feeder) = feeder {
        let context = context.clone();
        tokio::spawn(async move {
            let context = &context;
            feeder.run(|next, published| async move { read_when_written(context, next, &published).await }).await;
        });
    }
    Some(subscription)
}

/// Like [`read`], but waits briefly for entries that are not on this agent's disk yet. Returns `None` on any failure.
async fn read_when_written(context: &Context, next: u64, published: &Published) -> Option<(Vec<Entry>, u64)> {
    for _ in 0..DISK_POLLS_MAX {
        if !published.has_log || next < published.first {
            return None;
        }
        match read(context, next, published.readable, published).await.ok()? {
            Some(read) => return Some(read),
            None => tokio::time::sleep(DISK_POLL_INTERVAL).await,
        }
    }
    None
}

/// Resolves when this agent is drained, meaning that its readers must move to another agent.
async fn drained(published: &mut watch::Receiver<Arc<Published>>) {
    if published.wait_for(|published| published.drained).await.is_err() {
        // The node has exited. Never resolve, because the task that streams the log detects the exit on its own.
        std::future::pending::<()>().await;
    }
}

/// Streams the requested records. Also returns `Ok` if the client disconnects, since no error could be delivered.
async fn run(
    id: u64,
    tail: TailRequest,
    feed: Option<&Subscription>,
    read_ahead: &Quota,
    send: &mut impl ResponseSink,
    context: &mut Context,
) -> Result<(), Failure> {
    if !context.published.borrow().has_log {
        return proxy(id, tail, send, context).await;
    }
    let TailRequest { from, only, accepts_progress, rights } = tail;
    let is_current = await_commit_index(context, &from).await?;
    // A checkpoint does not show which records were hidden after it was saved.
    if !is_current && only.is_some() && context.published.borrow().hidden.1.concerns(from.stream.as_deref()) {
        let what = "this agent has not heard a leader since its start, so it does not know what stream policies hide";
        return Err(Failure { what: what.into(), ..no_leader_yet(0) });
    }
    let fresh = match from.read {
        ReadLevel::Committed => None,
        ReadLevel::Linear => Some(ask(context, RequestKind::Barrier).await?),
        ReadLevel::After(offset) => Some(ask(context, RequestKind::Await { next: offset.saturating_add(1) }).await?),
    };
    let end = context.published.borrow_and_update().readable.max(fresh.unwrap_or(0));
    let first = context.published.borrow().first;
    let mut next = tokio::select! {
        biased;
        next = start(&from, (first, end), context) => next?,
        () = send.closed() => return Ok(()),
    };
    if next > end && !from.follow {
        let what = format!("offset {next} does not exist yet; the next record will get {end}");
        return Err(if is_current {
            read_failed(Code::NotFound, what, "use -f to wait for it")
        } else {
            no_leader_yet(end)
        });
    }
    let until = match (from.until, from.follow) {
        (Some(until), true) => until,
        (Some(until), false) => until.min(end),
        (None, true) => u64::MAX,
        (None, false) => end,
    };
    let mut last_sent_at = Instant::now();
    // The last position reported to the client, and the earliest time for the next report.
    let (mut reported, mut report_at) = (None, last_sent_at);
    let new_search = |context: &Context| Box::new(TailScan::new(&from, only.clone(), context.disk.streams()));
    let mut search = new_search(context);
    // Pipelining: the previous frame is sent while the next one is read.
    let mut pending_frame = None;
    let mut updates = feed.map_or(&context.published, |feed| &feed.published).clone();
    while next < until {
        let published = Arc::clone(&updates.borrow_and_update());
        if next >= published.readable {
            if send_pending(id, send, &mut pending_frame).await.is_err() {
                return Ok(());
            }
            if !published.has_log {
                // This agent no longer has a usable copy of the log. The client retries, through this agent or another
                // one, and is then served from another agent's copy.
                return Err(read_failed(
                    Code::Unavailable,
                    "this agent's copy of the log is not kept up to date",
                    "ask another agent",
                ));
            }
            // Caught up, so wait for new records. The channel closes if the node exits.
            tokio::select! {
                changed = updates.changed() => if changed.is_err() { return Ok(()) },
                () = async { sleep_until(report_at).await }, if accepts_progress && reported != Some(next) => {
                    (reported, report_at) = (Some(next), Instant::now() + PROGRESS_INTERVAL);
                    pending_frame = Some(progress(published.readable, next));
                }
                // The client has disconnected. Return, so that this read no longer counts against the limit on
                // concurrent reads.
                () = send.closed() => return Ok(()),
            }
            continue;
        }
        // A watch is woken rarely, so a trim may pass its position. It has missed nothing that the feed still has.
        let cached = feed.and_then(|feed| feed.entries_from(next));
        if next < published.first && cached.is_none() {
            // The check below may return an error, so first send the records that were already read.
            let _ = send_pending(id, send, &mut pending_frame).await;
            let stream = from.stream.as_deref();
            if !has_ended_before(context, stream, next).await && !keeps_all_changes(context, stream, next).await {
                return Err(trimmed(next, published.first));
            }
            (next, search) = (published.first, new_search(context));
            continue;
        }
        // A client whose unread frames have used up its quota gets one frame at a time.
        if let Some(Response::Entries { entries: bytes, .. } | Response::Found { records: bytes, .. }) = &pending_frame
            && !read_ahead.try_reserve(2 * bytes.len())
        {
            if send_pending(id, send, &mut pending_frame).await.is_err() {
                return Ok(());
            }
            continue;
        }
        let committed = published.readable;
        if let Some(rights) = &rights {
            search.restrict_to(rights.borrow().clone());
        }
        let step = step(context, search, next..until, published, cached);
        let (sent, read) = tokio::join!(send_pending(id, send, &mut pending_frame), step);
        read_ahead.release(usize::MAX);
        if sent.is_err() {
            return Ok(());
        }
        let found;
        (search, found) = match read {
            // A concurrent trim deleted the records that the scan was about to read. The node has already published the
            // new first offset, so retry.
            Err(failure) if failure.code == Code::NotFound && next < context.published.borrow().first => {
                search = new_search(context);
                continue;
            }
            read => read?,
        };
        let Some(ScanStep { is_empty, response, next: after, .. }) = found else {
            // Other members have committed the entry, but it is not on this agent's disk yet. Only one disk write is
            // missing, so poll again shortly.
            tokio::select! {
                () = tokio::time::sleep(DISK_POLL_INTERVAL) => continue,
                () = send.closed() => return Ok(()),
            }
        };
        next = after;
        if !is_empty || last_sent_at.elapsed() >= KEEPALIVE_INTERVAL {
            last_sent_at = Instant::now();
            let response = if is_empty && accepts_progress { progress(committed, next.min(until)) } else { response };
            // Record whether this frame reports the scan's position to the client. If the scan is filtered, a frame of
            // whole entries does not report the position. Such a frame does not show how far the scan has advanced past
            // the last match.
            if matches!(response, Response::Found { .. }) || !search.is_filtered() {
                reported = Some(next);
            }
            pending_frame = Some(response);
        }
    }
    if send_pending(id, send, &mut pending_frame).await.is_ok() {
        let _ = send.send(id, Response::End { next }).await;
    }
    Ok(())
}

/// Returns a progress frame, which says that there are no further matches before `next`.
fn progress(committed: u64, next: u64) -> Response {
    Response::Found { committed, next, records: Bytes::new() }
}

/// Returns whether `stream` is set and is known to have no records at or after `offset`.
pub(in crate::server) async fn has_ended_before(context: &Context, stream: Option<&str>, offset: u64) -> bool {
    let Some(stream) = stream else { return false };
    match context.request(RequestKind::Streams(StreamsRequest::named(stream)), READ_TIMEOUT).await {
        Some(Response::Streams(page)) => page.iter().all(|info| info.name != stream || info.ends_before(offset)),
        _ => false,
    }
}

/// Returns whether `stream` is that of a store, and the trims have deleted none of its records from the offset `position`
/// on. A client cannot find this out if it may read only some of the keys.
async fn keeps_all_changes(context: &Context, stream: Option<&str>, position: u64) -> bool {
    let Some(stream) = stream.filter(|stream| stream.starts_with(STORE_STREAM)) else { return false };
    let from = TailFrom { stream: Some(stream.into()), ..TailFrom::default() };
    let mut search = Box::new(TailScan::new(&from, Some(Box::default()), context.disk.streams()));
    let published = Arc::clone(&context.published.borrow());
    let mut next = published.first;
    while next < published.readable {
        let stepped = step(context, search, next..published.readable, Arc::clone(&published), None).await;
        let Ok((scan, Some(ScanStep { response: Response::Found { records, .. }, next: after, .. }))) = stepped else {
            return false;
        };
        if let Some((at, oldest)) = decode_found(records).unwrap_or_default().first() {
            return follows_directly(position, at.offset, oldest);
        }
        (search, next) = (scan, after);
    }
    false
}

/// Sends the pending frame, if any. Fails if the client has disconnected.
async fn send_pending(id: u64, send: &mut impl ResponseSink, pending_frame: &mut Option<Response>) -> Result<(), ()> {
    match pending_frame.take() {
        Some(response) => send.send(id, response).await.map_err(drop),
        None => Ok(()),
    }
}

/// Runs one step of a scan, over the `cached` entries if there are any, and otherwise on a blocking thread.
async fn step(
    context: &Context,
    mut search: Box<TailScan>,
    offsets: Range<u64>,
    published: Arc<Published>,
    cached: Option<Vec<Entry>>,
) -> Result<(Box<TailScan>, Option<ScanStep>), Failure> {
    if let Some(entries) = cached {
        // This path never waits for the disk, so it must yield to the node, which shares the thread.
        tokio::task::consume_budget().await;
        let step = search.step_over(&entries, offsets, &published);
        return Ok((search, Some(step)));
    }
    let next = offsets.start;
    let stepped = move |reader: &wal::Reader| search.step(reader, offsets, &published).map(|step| (search, step));
    match context.disk.query(stepped).await {
        Ok(stepped) => Ok(stepped),
        Err(error) => Err(explain_read_error(context, next, &error).await),
    }
}

/// Waits for this agent to learn the commit index, and returns whether the index is known. Right after startup the
/// index is unknown, so responding that there are no records would be wrong.
///
/// If no leader appears in time, the records covered by the checkpoint are still served. A client that follows the log
/// receives the later records once there is a leader.
async fn await_commit_index(context: &mut Context, from: &TailFrom) -> Result<bool, Failure> {
    let started_at = context.shard.as_ref().map_or_else(|| context.backlog.first_tail(), |shard| shard.opened_at);
    let is_current = context.published.wait_for(|p| p.current);
    match timeout_at(started_at + STARTUP_WAIT, is_current).await {
        Ok(Ok(_)) => return Ok(true),
        Ok(Err(_)) => return Err(read_failed(Code::Unavailable, "this agent is stopping", "ask another agent")),
        Err(_) => {}
    }
    let known = context.published.borrow().readable;
    let is_enough = match from.read {
        ReadLevel::Committed => known > 0,
        ReadLevel::After(offset) => known > offset,
        ReadLevel::Linear => false,
    };
    if is_enough { Ok(false) } else { Err(no_leader_yet(known)) }
}

/// Returns the error for a read at or after offset `known` on an agent that has not heard from a leader yet.
fn no_leader_yet(known: u64) -> Failure {
    let what = match known {
        0 => {
            "this agent has not heard a leader since its start, so it does not know which records are committed".into()
        }
        _ => format!(
            "this agent has not heard a leader since its start, so it does not know which records from offset {known} on are committed"
        ),
    };
    read_failed(
        Code::NoQuorum,
        what,
        "start a majority of the voters (`quorate doctor` names them), or ask another agent",
    )
}

/// Sends a read barrier or wait request to the node, and returns the offset up to which the log is readable.
async fn ask(context: &Context, kind: RequestKind) -> Result<u64, Failure> {
    match context.call(kind, READ_TIMEOUT, None).await? {
        Response::Answer(ResponseKind::Readable { next }) => Ok(next),
        _ => Err(context.stop_reason()),
    }
}

/// Resolves the requested start position to an offset, for a log with the offsets `first..end`.
async fn start(from: &TailFrom, (first, end): (u64, u64), context: &Context) -> Result<u64, Failure> {
    Ok(match from.start {
        Start::First => first,
        Start::End => end,
        Start::Offset(offset) => offset,
        Start::AfterFirst(more) => first.saturating_add(more),
        Start::BeforeEnd(back) => end.saturating_sub(back).max(first),
        // Cap at `end`, because newer entries may be on this disk but not yet committed.
        Start::Time(time) => offset_at(context, Wall(time), end).await?.map_or(end, |next| next.min(end).max(first)),
    })
}

/// Returns the offset of the first entry that is not older than `time`, or `None` if all records before `end` are older.
///
/// Other members can commit an entry before it is on this agent's disk, so a search that finds nothing waits for those entries.
async fn offset_at(context: &Context, time: Wall, end: u64) -> Result<Option<u64>, Failure> {
    loop {
        let published = Arc::clone(&context.published.borrow());
        let search = move |reader: &wal::Reader| {
            // Before searching, check whether all records before `end` are on disk. If the check came after the search,
            // an entry written in between would be missed.
            let is_complete = published.readable >= end
                && (end <= published.first
                    || reader.last_index() >= published.readable_index
                    || reader.seek_offset(end - 1).is_ok_and(|index| index.is_some()));
            let header = reader.seek_time(time)?.map_or(Ok(None), |index| reader.header(index))?;
            Ok((header.map(|header| header.base_offset), is_complete))
        };
        match context.disk.query(search).await.map_err(|error| unreadable(&error))? {
            (None, false) => tokio::time::sleep(DISK_POLL_INTERVAL).await,
            (offset, _) => return Ok(offset),
        }
    }
}

/// Returns the error for a read of a trimmed offset.
fn trimmed(offset: u64, first: u64) -> Failure {
    let what = format!("offset {offset} is trimmed; the first available offset is {first}");
    read_failed(Code::NotFound, what, "read from there, or from the start")
}

fn unreadable(error: &wal::Error) -> Failure {
    let code = if matches!(error, wal::Error::Corrupt { .. }) { Code::Corrupt } else { Code::Unavailable };
    read_failed(code, format!("this agent cannot read its log: {error}"), "ask another agent")
}

/// Converts a log read error to a failure. For corruption, it names the affected offsets, because the records before
/// and after them remain readable.
async fn corruption_failure(context: &Context, error: &wal::Error) -> Failure {
    let wal::Error::Corrupt { entries: Some((first, last)), file, offset, .. } = error else {
        return unreadable(error);
    };
    let (first, last) = (*first, *last);
    let around = move |reader: &wal::Reader| {
        let before = reader.header(first.prev()).ok().flatten().map_or(0, |header| header.next_offset());
        let behind = reader.header(last.next()).ok().flatten().map(|header| header.base_offset);
        Ok((before, behind))
    };
    let (before, behind) = context.disk.query(around).await.unwrap_or((0, None));
    let up_to = behind.map_or_else(|| "the end".to_owned(), |behind| behind.saturating_sub(1).to_string());
    let overlaps = |lost: &(LogIndex, LogIndex)| lost.0 <= last && first <= lost.1;
    if context.published.borrow().lost.iter().any(overlaps) {
        let what = format!("the records at offsets {before} to {up_to} are lost: no member can read them");
        let behind =
            behind.map_or_else(String::new, |behind| format!("read the records after them with -o {behind}; "));
        let hint =
            format!("{behind}restore a member from a backup, or discard the lost records with `quorate recover`");
        return read_failed(Code::Corrupt, what, &hint);
    }
    let what = format!(
        "this agent cannot read the records at offsets {before} to {up_to} ({file} is damaged at byte {offset})"
    );
    let hint = match behind {
        Some(behind) => format!(
            "they are being repaired if another member has them: retry, ask another agent, or read the records after them with -o {behind}"
        ),
        None => "they are being repaired if another member has them: retry, or ask another agent".to_owned(),
    };
    read_failed(Code::Corrupt, what, &hint)
}

/// Reads entries, starting with the one that contains offset `next`. Returns the entries and the offset after their
/// last record. Never reads past the offset that the node has published as readable. Returns `None` if the entries are
/// not on this agent's disk yet.
pub(in crate::server) async fn read(
    context: &Context,
    next: u64,
    until: u64,
    published: &Published,
) -> Result<Option<(Vec<Entry>, u64)>, Failure> {
    let last = published.readable_index;
    let entries = move |reader: &wal::Reader| match reader.seek_offset(next)? {
        Some(index) => reader.read(index, last, READ_BYTES),
        None => Ok(Vec::new()),
    };
    let mut entries: Vec<Entry> = match context.disk.query(entries).await {
        Ok(entries) => entries,
        Err(error) => return Err(explain_read_error(context, next, &error).await),
    };
    entries.retain(|e| e.header().index <= last && e.header().base_offset < until);
    let after = entries.last().map_or(next, |e| e.header().next_offset()).min(published.readable);
    Ok((after > next).then_some((entries, after)))
}

/// Converts an error from reading at offset `next` to a failure for the client.
async fn explain_read_error(context: &Context, next: u64, error: &wal::Error) -> Failure {
    if !matches!(error, wal::Error::Trimmed { .. }) {
        return corruption_failure(context, error).await;
    }
    // The entry was trimmed during the read. The node publishes the new first offset before or together with the trim.
    let mut updates = context.published.clone();
    let first = updates.wait_for(|now| now.first > next).await.map_or(next + 1, |now| now.first);
    trimmed(next, first)
}

/// Proxies a tail from a replica, for an agent that has no copy of the log.
async fn proxy(
    id: u64,
    mut tail: TailRequest,
    send: &mut impl ResponseSink,
    context: &mut Context,
) -> Result<(), Failure> {
    if tail.from.hops > 0 {
        return Err(no_log());
    }
    tail.from.hops = 1;
    if tail.rights.is_some() {
        // The replica serves this agent, which may read everything. Without any filter it would send whole entries. An
        // empty prefix matches every record.
        tail.only.get_or_insert_default().key_prefix.get_or_insert_default();
    }
    let (mut published, mut leaders) = (context.published.clone(), context.published.clone());
    let (replicas, log_id) = {
        let published = published.borrow();
        (Arc::clone(&published.replicas), published.log_id)
    };
    // If the client follows the log, end its read when the leader changes, because a former leader may be partitioned
    // and receive no new entries.
    let leader = replicas.first().copied().filter(|_| tail.from.follow);
    for addr in replicas.iter().copied() {
        let request = |level| tail.to_request(level);
        let shard = context.shard.as_ref().map(|shard| {
            let relayed_for = Some(Caller::own_identity(&context.name));
            Bind { shard: shard.key.number, log_id: shard.log_id, relayed_for }
        });
        let Some(mut upstream) = context.peers.open_tail(addr, log_id, shard, id, request).await else { continue };
        let mut has_forwarded = false;
        loop {
            let frame = tokio::select! {
                frame = upstream.recv() => frame,
                // A replica that is being followed may send nothing for a long time, so silence proves nothing. Rely on
                // gossip, which detects a dead replica long before the connection times out.
                () = replica_removed(&mut published, addr) => break,
                () = leader_changed(&mut leaders, leader) => return Ok(()),
            };
            let Some(frame) = frame else { break };
            has_forwarded = true;
            let queued = match tail.rights.as_ref().map(|rights| rights.borrow().clone()) {
                Some(rights) => send.queue(id, filter_proxied(frame, &rights)?),
                None => send.queue_encoded(frame),
            };
            if queued.is_err() || send.flush().await.is_err() {
                return Ok(());
            }
        }
        // Don't try the next replica if frames were already forwarded, because only the client knows where to resume.
        if has_forwarded {
            return Ok(());
        }
    }
    Err(no_log())
}

/// Returns the error of an agent that can neither serve nor proxy a tail.
pub(super) fn no_log() -> Failure {
    let what = "this agent has no copy of the log, and no agent that has one answers";
    read_failed(Code::Unavailable, what, "retry, or ask another agent")
}

/// Resolves when the first address in the published list of replicas is no longer `leader`. Never resolves if `leader`
/// is `None`.
async fn leader_changed(published: &mut watch::Receiver<Arc<Published>>, leader: Option<SocketAddr>) {
    let has_changed = |published: &Arc<Published>| leader.is_some() && published.replicas.first() != leader.as_ref();
    let _ = published.wait_for(has_changed).await;
}

/// Resolves when `addr` is removed from the published list of replicas.
async fn replica_removed(published: &mut watch::Receiver<Arc<Published>>, addr: SocketAddr) {
    let _ = published.wait_for(|published| !published.replicas.contains(&addr)).await;
}
