//! Builds one response frame of a tail: either whole entries, or only the matching records. The entries come from the
//! feed or from the disk.

use super::access::rights::Rights;
use bytes::{Bytes, BytesMut};
use quorate_node::compaction::{RecordRef, position_in};
use quorate_node::node::Published;
use quorate_protocol::api::{RecordFilter, TailFrom};
use quorate_protocol::record::{self, Outline};
use quorate_protocol::wire::found::Found;
use quorate_protocol::wire::rpc::Response;
use quorate_raft::wal::{ENTRY_HEADER_BYTES, Entry};
use std::ops::Range;

/// A frame is sent once it reaches this many bytes.
pub(super) const FRAME_BYTES: usize = 256 << 10;
/// An entry larger than this starts a new frame.
const LARGE_BYTES: usize = 1 << 20;

/// The records that a tail selects.
#[derive(Clone, Debug)]
pub(super) struct TailFilter {
    pub(super) stream: Option<String>,
    key: Option<String>,
    /// The record filter. Set if the client accepts individual records instead of whole entries.
    only: Option<Box<RecordFilter>>,
    /// The rights of the client's team, if it has one.
    rights: Option<Rights>,
}

impl TailFilter {
    pub(super) fn new(from: &TailFrom, only: Option<Box<RecordFilter>>) -> Self {
        Self { stream: from.stream.clone(), key: from.key.clone(), only, rights: None }
    }

    /// Selects individual records, and only those that `rights` cover.
    pub(super) fn restrict_to(&mut self, rights: Rights) {
        self.only.get_or_insert_default();
        self.rights = Some(rights);
    }

    /// Returns whether the client requested only a subset of the records.
    pub(super) fn is_filtered(&self) -> bool {
        let has_filter = self.only.as_ref().is_some_and(|only| !only.is_all());
        self.stream.is_some() || self.key.is_some() || has_filter || self.rights.is_some()
    }

    /// Returns whether `other` is known to select the same records, in the same encoding.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let has_rights = self.rights.is_some() || other.rights.is_some();
        !has_rights && self.stream == other.stream && self.key == other.key && self.only == other.only
    }

    /// Returns whether the frames also contain records of streams that are not selected.
    pub(super) fn includes_other_streams(&self) -> bool {
        self.stream.is_some() && self.only.is_none()
    }

    /// Returns the filter of a client that accepts single records. Any other needs whole entries.
    pub(super) fn records(&self) -> Option<&RecordFilter> {
        self.only.as_deref()
    }

    fn has_stream_and_key(&self, outline: &Outline<'_>) -> bool {
        self.stream.as_ref().is_none_or(|stream| stream == outline.stream)
            && self.key.as_ref().is_none_or(|key| outline.has_key(key))
    }

    /// Returns whether the client may read a record in `buffer`, and its other filters match.
    fn admits(&self, outline: &Outline<'_>, buffer: &Bytes) -> bool {
        self.rights.as_ref().is_none_or(|rights| rights.can_read_record(outline))
            && self.records().is_none_or(|only| only.is_all() || is_taken(only, outline, buffer))
    }
}

/// A frame, and how far the log was searched for it.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    /// The offset at which the next frame starts.
    pub(super) next: u64,
    /// The end of the readable log.
    pub(super) committed: u64,
    /// The encoded entries or records. Empty if nothing has matched.
    pub(super) body: Bytes,
    pub(super) has_whole_entries: bool,
}

impl Frame {
    /// Converts the frame for a tail that ends before the offset `until`.
    pub(super) fn into_response(self, until: u64) -> Response {
        let Self { next, committed, body, has_whole_entries } = self;
        match has_whole_entries {
            true => Response::Entries { committed, entries: body },
            false => Response::Found { committed, next: next.min(until), records: body },
        }
    }
}

/// A frame under construction.
pub(super) struct FrameBuilder<'a> {
    filter: &'a TailFilter,
    offsets: Range<u64>,
    published: &'a Published,
    body: Body,
}

enum Body {
    Entries(BytesMut),
    Records(Found),
}

impl<'a> FrameBuilder<'a> {
    pub(super) fn new(filter: &'a TailFilter, offsets: Range<u64>, published: &'a Published) -> Self {
        // Send whole entries, which is cheaper, unless some records must be left out. Records must also be left out at
        // the start of a trimmed log, because the first entry may still contain trimmed records.
        let starts_at_trim_point = published.first > 0 && offsets.start == published.first;
        let leaves_out = filter.is_filtered()
            || !published.hidden.1.is_empty()
            || starts_at_trim_point
            || offsets.start < published.base.boundary;
        let by_record = filter.only.is_some() && leaves_out;
        let body = if by_record { Body::Records(Found::default()) } else { Body::Entries(BytesMut::new()) };
        Self { filter, offsets, published, body }
    }

    pub(super) fn len(&self) -> usize {
        match &self.body {
            Body::Entries(bytes) => bytes.len(),
            Body::Records(found) => found.len(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() >= FRAME_BYTES
    }

    pub(super) fn has_space_for(&self, entry: &Entry) -> bool {
        !self.is_full() && (self.len() == 0 || entry.bytes().len() <= LARGE_BYTES)
    }

    /// Adds the matching records of `entry`. `candidates` are records of the entry with their offsets, and must include
    /// all that can match. The entry's checksums have already been verified, and every member has applied it.
    pub(super) fn add<'e>(&mut self, entry: &'e Entry, candidates: impl Iterator<Item = (u64, Outline<'e>)>) {
        let filter = self.filter;
        let mut matching = candidates.filter(|(_, outline)| filter.has_stream_and_key(outline));
        let header = entry.header();
        let (found, only) = match (&mut self.body, &filter.only) {
            (Body::Records(found), Some(only)) => (found, only),
            (Body::Records(_), None) => unreachable!("only a client with a record filter gets records"),
            (Body::Entries(entries), _) => {
                // All candidates are consumed, because the caller may build an index from them.
                let has_match = if self.filter.is_filtered() { matching.count() > 0 } else { header.count > 0 };
                if has_match {
                    entries.extend_from_slice(entry.bytes());
                }
                return;
            }
        };
        let mut last_hidden = None;
        for (offset, outline) in &mut matching {
            let is_hidden = self.published.hidden.1.has(outline.stream, outline.seq(), header.time.0);
            let is_selected = self.offsets.contains(&offset)
                && (!is_hidden || only.placeholders)
                && filter.admits(&outline, entry.bytes());
            if !is_selected {
                continue;
            }
            let position = position_in(header, offset);
            if is_hidden {
                last_hidden = Some((position, outline.stream));
                continue;
            }
            if let Some((position, stream)) = last_hidden.take() {
                found.put_placeholder(position, stream);
            }
            found.put(position, outline.raw(batch_of(entry)));
        }
        if let Some((position, stream)) = last_hidden {
            found.put_placeholder(position, stream);
        }
    }

    /// Adds a record of a base, if it matches. A compacted shard hides no records.
    pub(super) fn add_carried(&mut self, RecordRef { position, outline, raw, buffer }: RecordRef<'_>) {
        let Body::Records(found) = &mut self.body else {
            unreachable!("a base is refused to readers of whole entries")
        };
        if self.offsets.contains(&position.offset)
            && self.filter.has_stream_and_key(outline)
            && self.filter.admits(outline, buffer)
        {
            found.put(position, raw);
        }
    }

    /// Completes a frame for which the log was searched up to the offset `next`.
    pub(super) fn finish(self, next: u64) -> Frame {
        let has_whole_entries = matches!(self.body, Body::Entries(_));
        let body = match self.body {
            Body::Entries(entries) => entries.freeze(),
            Body::Records(found) => found.freeze(),
        };
        Frame { next, committed: self.published.readable, body, has_whole_entries }
    }
}

/// Returns the payload of an entry that has records.
pub(super) fn batch_of(entry: &Entry) -> &[u8] {
    &entry.bytes()[ENTRY_HEADER_BYTES..]
}

/// Returns the records of `entry` with their offsets: those of `stream`, or else all.
pub(super) fn records_of<'a>(entry: &'a Entry, stream: Option<&'a str>) -> impl Iterator<Item = (u64, Outline<'a>)> {
    let mut outlines = record::outlines(batch_of(entry)).ok().filter(|_| entry.header().count > 0);
    let mut next = entry.header().base_offset;
    std::iter::from_fn(move || {
        let outlines = outlines.as_mut()?;
        let offset = next + stream.map_or(0, |stream| outlines.skip_to(stream)) as u64;
        next = offset + 1;
        Some((offset, outlines.next()?.ok()?))
    })
}

/// Applies a filter to a record. Most records that a watch of keys rejects need not be decoded for that.
fn is_taken(filter: &RecordFilter, outline: &Outline<'_>, buffer: &Bytes) -> bool {
    let is_related =
        |prefix: &String| outline.key().is_ok_and(|key| key.starts_with(prefix) || prefix.starts_with(key));
    filter.key_prefix.as_ref().is_none_or(is_related)
        && outline.read(buffer).is_ok_and(|stored| filter.takes(&stored.record))
}
