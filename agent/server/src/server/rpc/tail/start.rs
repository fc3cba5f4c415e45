//! Resolves the offsets of a tail, once this agent is as up to date as its read level demands.

use super::catch_up::{DISK_POLL_INTERVAL, READ_TIMEOUT};
use super::errors::unreadable;
use super::request::TailRequest;
use crate::server::rpc::context::Context;
use quorate_node::compaction;
use quorate_protocol::api::{Code, Failure, ReadLevel, RequestKind, ResponseKind, Start, TailFrom, read_failed};
use quorate_protocol::wire::rpc::Response;
use quorate_raft::Wall;
use quorate_raft::wal;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout_at;

/// How long a tail waits for a newly started agent to learn the commit index.
const STARTUP_WAIT: Duration = Duration::from_secs(5);

/// Returns the offsets that `tail` reads. The range of a tail without an end ends at `u64::MAX`.
pub(super) async fn offsets_of(tail: &TailRequest, context: &Context) -> Result<Range<u64>, Failure> {
    let TailRequest { from, only, .. } = tail;
    let is_current = await_commit_index(context, from).await?;
    // A checkpoint does not show which records were hidden after it was saved.
    if !is_current && only.is_some() && context.published.borrow().hidden.1.concerns(from.stream.as_deref()) {
        let what = "this agent has not heard a leader since its start, so it does not know what stream policies hide";
        return Err(Failure { what: what.into(), ..no_leader_yet(0) });
    }
    let fresh = match from.read {
        ReadLevel::Committed => None,
        ReadLevel::Linear | ReadLevel::Auto => Some(ask(context, RequestKind::Barrier).await?),
        ReadLevel::After(offset) => Some(ask(context, RequestKind::Await { next: offset.saturating_add(1) }).await?),
    };
    let end = context.published.borrow().readable.max(fresh.unwrap_or(0));
    let first = context.published.borrow().first;
    let next = start(from, (first, end), context).await?;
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
    Ok(next..until)
}

/// Waits for this agent to learn the commit index, and returns whether the index is known. Right after startup the
/// index is unknown, so responding that there are no records would be wrong.
///
/// If no leader appears in time, the records covered by the checkpoint are still served. A client that follows the log
/// receives the later records once there is a leader.
async fn await_commit_index(context: &Context, from: &TailFrom) -> Result<bool, Failure> {
    let started_at = context.shard.as_ref().map_or_else(|| context.backlog.first_tail(), |shard| shard.opened_at);
    let mut published = context.published.clone();
    let is_current = published.wait_for(|p| p.current);
    match timeout_at(started_at + STARTUP_WAIT, is_current).await {
        Ok(Ok(_)) => return Ok(true),
        Ok(Err(_)) => return Err(read_failed(Code::Unavailable, "this agent is stopping", "ask another agent")),
        Err(_) => {}
    }
    let known = context.published.borrow().readable;
    let is_enough = match from.read {
        ReadLevel::Committed => known > 0,
        ReadLevel::After(offset) => known > offset,
        ReadLevel::Linear | ReadLevel::Auto => false,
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
            let boundary = published.base.boundary;
            if published.has_in_base(published.first) {
                let found = compaction::offset_at(reader, &published.base, time.0)?;
                if found != Some(boundary) {
                    return Ok((found, false));
                }
            }
            // Before searching, check whether all records before `end` are on disk. If the check came after the search,
            // an entry written in between would be missed.
            let is_complete = published.readable >= end
                && (end <= published.first.max(boundary)
                    || reader.last_index() >= published.readable_index
                    || reader.seek_offset(end - 1).is_ok_and(|index| index.is_some()));
            let header = reader.seek_time(time)?.map_or(Ok(None), |index| reader.header(index))?;
            Ok((header.map(|header| header.base_offset.max(boundary)), is_complete))
        };
        match context.disk.query(search).await.map_err(|error| unreadable(&error))? {
            (None, false) => tokio::time::sleep(DISK_POLL_INTERVAL).await,
            (offset, _) => return Ok(offset),
        }
    }
}
