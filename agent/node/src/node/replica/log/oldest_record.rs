//! On the leader of a compacted shard, finds the oldest record that a trim could delete.
//!
//! Offsets have gaps in a base. Moving the first offset within the gap before the oldest record would delete nothing, but
//! would make every reader whose position is in the gap fail, or skip to the end.

use crate::machine::internal_command::decode_carry;
use crate::machine::retention::Base;
use crate::node::context::{Context, Search};
use crate::node::io::{FetchFor, StorageOutput};
use quorate_protocol::wire::found::visit_found;
use quorate_raft::wal::Entry;
use quorate_raft::{LogIndex, Now, mutant};

/// The maximum size of one read: about one entry of a base.
const READ_BYTES: usize = 256 << 10;

/// Returns the current base, and the key that a search in it has.
fn key_of(cx: &Context) -> Option<(&Base, (LogIndex, u64))> {
    cx.state.keep.base().map(|base| (base, (base.sealed_at, cx.state.keep.first())))
}

/// Returns whether making `before` the first offset would delete a record, or `None` until [`search`] has found out.
pub(crate) fn is_deleted_by(cx: &Context, before: u64) -> Option<bool> {
    let oldest = &cx.leading.oldest_record;
    match (key_of(cx), oldest.state) {
        // The last record before the boundary is never compacted away.
        (Some((base, _)), _) if before >= base.boundary => Some(true),
        _ if before <= cx.state.keep.first() => Some(false),
        (None, _) => Some(true),
        (Some((_, key)), Search::Found(offset)) if key == oldest.key => Some(offset < before || mutant!(GapIsTrimmed)),
        (Some(_), _) => None,
    }
}

/// Starts the search for the current base and first offset, unless it has begun.
pub(super) fn search(cx: &mut Context) {
    let Some((base, key)) = key_of(cx) else { return };
    let is_new = cx.leading.oldest_record.key != key || cx.leading.oldest_record.state == Search::Unknown;
    if is_new && cx.raft.durable() >= base.sealed_at {
        let from = base.seek(key.1);
        cx.leading.oldest_record.key = key;
        read(cx, from);
    }
}

fn read(cx: &mut Context, from: LogIndex) {
    let (token, (to, _)) = (cx.token(), cx.leading.oldest_record.key);
    cx.leading.oldest_record.state = Search::Reading(token);
    cx.emit_storage(StorageOutput::Fetch { token, from, to, bytes_max: READ_BYTES, whom: FetchFor::CatchUp });
}

/// Handles the result of a read, and returns whether that read was started here.
pub(super) fn fetched(cx: &mut Context, now: Now, token: u64, entries: &[Entry]) -> bool {
    if cx.leading.oldest_record.state != Search::Reading(token) {
        return false;
    }
    cx.request_tick(now);
    let Some((base, (sealed_at, first))) = key_of(cx).filter(|(_, key)| *key == cx.leading.oldest_record.key) else {
        cx.leading.oldest_record.state = Search::Unknown;
        return true;
    };
    let mut found = None;
    for (_, records) in entries.iter().filter_map(decode_carry).filter(|(it, _)| it.marker == base.plan.marker) {
        let _ = visit_found(records, |position, _, _| {
            found = found.or((position.offset >= first).then_some(position.offset));
        });
    }
    match (found, entries.last().map(|entry| entry.header().index)) {
        (None, Some(last)) if last < sealed_at => read(cx, last.next()),
        // Damaged records must remain deletable.
        _ => cx.leading.oldest_record.state = Search::Found(found.unwrap_or(first)),
    }
    true
}
