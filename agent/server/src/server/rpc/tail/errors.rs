//! The errors with which a tail ends if its records are trimmed or unreadable.

use crate::server::rpc::context::Context;
use quorate_node::node::Published;
use quorate_protocol::api::{Code, Failure, read_failed};
use quorate_raft::{LogIndex, wal};
use std::sync::Arc;

/// Returns the error for a read of a trimmed offset.
pub(super) fn trimmed(offset: u64, first: u64) -> Failure {
    let what = format!("offset {offset} is trimmed; the first available offset is {first}");
    read_failed(Code::NotFound, what, "read from there, or from the start")
}

pub(super) fn unreadable(error: &wal::Error) -> Failure {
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

/// Converts an error from reading at offset `next` to a failure for the client.
pub(super) async fn explain_read_error(context: &Context, next: u64, error: &wal::Error) -> Failure {
    // The offsets around an entry of a base are not those of its records, and no trim has moved the first offset.
    if context.published.borrow().has_in_base(next) {
        return unreadable(error);
    }
    if !matches!(error, wal::Error::Trimmed { .. }) {
        return corruption_failure(context, error).await;
    }
    // The entry was trimmed during the read. The node publishes the new first offset before or together with the trim.
    let mut updates = context.published.clone();
    let is_explained = |now: &Arc<Published>| now.first > next || now.has_in_base(next);
    let first = updates.wait_for(is_explained).await.map_or(next + 1, |now| now.first);
    if first > next { trimmed(next, first) } else { unreadable(error) }
}

/// Returns the error of an agent that can neither serve nor proxy a tail.
pub(in crate::server::rpc) fn no_log() -> Failure {
    let what = "this agent has no copy of the log, and no agent that has one answers";
    read_failed(Code::Unavailable, what, "retry, or ask another agent")
}

/// Returns the error for a client that would take the records before `boundary` for complete.
pub(super) fn compacted(boundary: u64) -> Failure {
    let what = format!("the records before offset {boundary} are compacted, and this read needs all of them");
    read_failed(Code::Refused, what, "read single records with a current version of the program")
}
