//! Reads the log from disk, for a reader that is behind the feed.

use super::errors::{explain_read_error, trimmed};
use crate::server::disk::search::TailScan;
use crate::server::rpc::context::Context;
use crate::server::tail_frame::{Frame, TailFilter};
use quorate_node::node::Published;
use quorate_protocol::api::{Code, Failure, RequestKind, StreamsRequest, TailFrom};
use quorate_protocol::record::kv::{STORE_STREAM, follows_directly};
use quorate_protocol::wire::found::decode_found;
use quorate_protocol::wire::rpc::Response;
use quorate_raft::wal::{self, Entry};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of bytes that one read fetches from the log for this agent's event handlers.
const READ_BYTES: usize = 256 << 10;
/// Timeout for a request to the node, which may wait for the leader.
pub(super) const READ_TIMEOUT: Duration = Duration::from_mins(1);
/// Polling interval for entries that are committed but not yet on this agent's disk.
pub(super) const DISK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The result of one step on disk.
pub(super) enum Step {
    Read(Box<TailScan>, Frame),
    /// Nothing was read, and a new scan continues at this offset.
    RestartAt(u64),
}

/// Reads the next frame of `offsets`.
pub(super) async fn step(
    context: &Context,
    scan: Box<TailScan>,
    offsets: Range<u64>,
    published: Arc<Published>,
) -> Result<Step, Failure> {
    let next = offsets.start;
    if next < published.first {
        let stream = scan.filter.stream.as_deref();
        if !has_ended_before(context, stream, next).await && !keeps_all_changes(context, stream, next).await {
            return Err(trimmed(next, published.first));
        }
        return Ok(Step::RestartAt(published.first));
    }
    let round = published.base.plan;
    match scan_frame(context, scan, offsets, published).await {
        Ok((scan, Some(frame))) => Ok(Step::Read(scan, frame)),
        // Other members have committed the entry, but it is not on this agent's disk yet. Only one disk write is
        // missing, so poll again shortly.
        Ok((_, None)) => {
            tokio::time::sleep(DISK_POLL_INTERVAL).await;
            Ok(Step::RestartAt(next))
        }
        // A concurrent trim deleted the records that the scan was about to read. The node has already published the
        // new first offset.
        Err(failure) if failure.code == Code::NotFound && next < context.published.borrow().first => {
            Ok(Step::RestartAt(next))
        }
        // A round has replaced the records meanwhile.
        Err(_) if context.published.borrow().base.plan != round => Ok(Step::RestartAt(next)),
        Err(failure) => Err(failure),
    }
}

/// Runs one step of a scan on a blocking thread.
async fn scan_frame(
    context: &Context,
    mut scan: Box<TailScan>,
    offsets: Range<u64>,
    published: Arc<Published>,
) -> Result<(Box<TailScan>, Option<Frame>), Failure> {
    let next = offsets.start;
    let stepped = move |reader: &wal::Reader| scan.step(reader, offsets, &published).map(|frame| (scan, frame));
    match context.disk.query(stepped).await {
        Ok(stepped) => Ok(stepped),
        Err(error) => Err(explain_read_error(context, next, &error).await),
    }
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
    let mut scan = Box::new(TailScan::new(TailFilter::new(&from, Some(Box::default())), context.disk.streams()));
    let published = Arc::clone(&context.published.borrow());
    let mut next = published.first;
    while next < published.readable {
        let stepped = scan_frame(context, scan, next..published.readable, Arc::clone(&published)).await;
        let Ok((continued, Some(frame))) = stepped else { return false };
        if let Some((at, oldest)) = decode_found(frame.body).unwrap_or_default().first() {
            return follows_directly(position, at.offset, oldest);
        }
        (scan, next) = (continued, frame.next);
    }
    false
}

/// Reads entries, starting with the one that contains offset `next`. Returns the entries and the offset after their
/// last record. Never reads past the offset that the node has published as readable. Returns `None` if the entries are
/// not on this agent's disk yet.
pub(in crate::server) async fn read(
    context: &Context,
    next: u64,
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
    entries.retain(|e| e.header().index <= last);
    let after = entries.last().map_or(next, |e| e.header().next_offset()).min(published.readable);
    Ok((after > next).then_some((entries, after)))
}
