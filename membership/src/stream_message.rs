//! Encoding of the messages that members exchange over streams: push/pull, tag fetches, fallback probes and suspicion
//! reports.
//!
//! ```text
//! message   version u8 = 2 | kind u8 | body
//! kind 0    nothing: the response to a refused request, or to a matching digest
//! kind 1    table: row*                           request and response
//! kind 2    one gossip datagram (see `packet`)    request and response
//! kind 3    digest: salt u64 | buckets u16 (a power of two from 8 to 256) | hash u32 of each (see `digest`)
//! kind 4    differing: buckets u16 | a bit for each | row*     response to a digest: all rows of the differing buckets
//! kind 5    rows: row*         request for the peer's rows of the same members, and response; the sender's row is first
//! kind 6    tag requests: request*                at most 64
//! kind 7    tags: node u64 | epoch u64 | boot u64 | tags (see `tag_store`), any number     response to tag requests
//! kind 16   suspicion report: identity | incarnation u16       the sender's probe of this member failed; response: nothing
//! row       identity | incarnation u16 | state u8 | age u32, seconds in this state | record (0, or 1 and the record)
//! request   node u64 | epoch u64 | boot u64 | u64 tag version that the requester already has
//! ```

use crate::codec::{get_identity, get_state, put_identity, put_state};
use crate::digest::{BUCKETS_MAX, BUCKETS_MIN, Digest};
use crate::entry::{Entry, SwimState};
use crate::record::{LAMPORT_LIMIT, Record};
use crate::tag_store::TagUpdate;
use crate::types::ProcessRun;
use crate::wire::{self, Malformed};
use bytes::{Buf, BufMut};
use foca::State;

/// Maximum number of tag requests in one message.
pub(crate) const TAG_REQUESTS_MAX: usize = 64;

/// One member's row in a push/pull message.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) swim: SwimState,
    pub(crate) age_s: u32,
    pub(crate) record: Option<Record>,
}

/// A request for a member's tags. `run` identifies the member's process that set the tags, and changes when the member
/// restarts. `known_version` is the tag version that the requester already has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TagRequest {
    pub(crate) node: u64,
    pub(crate) run: ProcessRun,
    pub(crate) known_version: u64,
}

#[derive(Debug)]
pub(crate) enum Message {
    Nothing,
    Table(Vec<Row>),
    Datagram(Vec<u8>),
    Digest(Digest),
    /// The response to a digest: a flag for each bucket that differs, and the rows in those buckets.
    Differing(Vec<bool>, Vec<Row>),
    Rows(Vec<Row>),
    TagRequests(Vec<TagRequest>),
    Tags(Vec<(u64, ProcessRun, TagUpdate)>),
    /// Reports that the sender's probe of this member, at this incarnation, has failed.
    SuspicionReport(SwimState),
}

/// Encodes a report that this node's probe of a member has failed. The report asks the recipient to probe the member
/// too, to confirm the suspicion.
pub(crate) fn suspicion_report(suspected: &SwimState) -> Vec<u8> {
    let mut out = begin(16);
    put_identity(&mut out, &suspected.identity);
    out.put_u16(suspected.incarnation);
    out
}

fn begin(kind: u8) -> Vec<u8> {
    vec![wire::VERSION, kind]
}

pub(crate) fn nothing() -> Vec<u8> {
    begin(0)
}

pub(crate) fn datagram(bytes: &[u8]) -> Vec<u8> {
    let mut out = begin(2);
    out.put_slice(bytes);
    out
}

pub(crate) fn hashes(digest: &Digest) -> Vec<u8> {
    let mut out = begin(3);
    out.put_u64(digest.salt);
    out.put_u16(u16::try_from(digest.hashes.len()).expect("at most 256 buckets"));
    digest.hashes.iter().for_each(|hash| out.put_u32(*hash));
    out
}

pub(crate) fn tag_requests(requests: &[TagRequest]) -> Vec<u8> {
    assert!(requests.len() <= TAG_REQUESTS_MAX, "at most 64 wants");
    let mut out = begin(6);
    for request in requests {
        out.put_u64(request.node);
        put_run(&mut out, request.run);
        out.put_u64(request.known_version);
    }
    out
}

/// Builds the response to tag requests. The builder has no size limit, so the caller must enforce one. The caller
/// always adds the tags of at least one member.
#[derive(Debug)]
pub(crate) struct TagsBuilder(Vec<u8>);

impl TagsBuilder {
    pub(crate) fn new() -> Self {
        Self(begin(7))
    }

    pub(crate) fn push(&mut self, node: u64, run: ProcessRun, update: &TagUpdate) {
        self.0.put_u64(node);
        put_run(&mut self.0, run);
        update.encode(&mut self.0);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }
}

fn put_run(out: &mut Vec<u8>, run: ProcessRun) {
    out.put_u64(run.epoch);
    out.put_u64(run.boot);
}

fn get_run(buf: &mut impl Buf) -> wire::Result<ProcessRun> {
    Ok(ProcessRun { epoch: buf.try_get_u64()?, boot: buf.try_get_u64()? })
}

/// Builds a message of table rows, up to a size limit.
#[derive(Debug)]
pub(crate) struct RowsBuilder {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl RowsBuilder {
    /// Starts a message with a full member table.
    pub(crate) fn table(bytes_max: usize) -> Self {
        Self { bytes: begin(1), bytes_max }
    }

    /// Starts a response to a digest, for the rows of the buckets that differ.
    pub(crate) fn differing(bytes_max: usize, differs: &[bool]) -> Self {
        let mut bytes = begin(4);
        bytes.put_u16(u16::try_from(differs.len()).expect("at most 256 buckets"));
        for eight in differs.chunks(8) {
            bytes.put_u8(eight.iter().rev().fold(0, |byte, bit| byte << 1 | u8::from(*bit)));
        }
        Self { bytes, bytes_max }
    }

    /// Starts a message with the rows of specific members.
    pub(crate) fn rows(bytes_max: usize) -> Self {
        Self { bytes: begin(5), bytes_max }
    }

    /// Adds a row if it fits, and returns whether it did. A dropped member has no `entry`.
    pub(crate) fn push(&mut self, swim: &SwimState, age_s: u32, entry: Option<&Entry>) -> bool {
        let record = entry.and_then(|entry| entry.record.as_deref());
        let start = self.bytes.len();
        put_identity(&mut self.bytes, &swim.identity);
        self.bytes.put_u16(swim.incarnation);
        put_state(&mut self.bytes, swim.liveness);
        self.bytes.put_u32(age_s);
        self.bytes.put_u8(u8::from(record.is_some()));
        if let Some((record, entry)) = record.zip(entry) {
            record.encode_with_tags(&entry.tags_to_gossip(record), &mut self.bytes);
        }
        let fits = self.bytes.len() <= self.bytes_max;
        if !fits {
            self.bytes.truncate(start);
        }
        fits
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.bytes
    }
}

pub(crate) fn decode(mut bytes: &[u8]) -> wire::Result<Message> {
    wire::get_version(&mut bytes)?;
    Ok(match bytes.try_get_u8()? {
        0 if bytes.has_remaining() => return Err(Malformed("bytes after nothing")),
        0 => Message::Nothing,
        1 => Message::Table(get_rows(&mut bytes)?),
        2 => Message::Datagram(bytes.to_vec()),
        3 => {
            let salt = bytes.try_get_u64()?;
            let count = get_buckets(&mut bytes)?;
            let hashes = (0..count).map(|_| Ok(bytes.try_get_u32()?)).collect::<wire::Result<_>>()?;
            if bytes.has_remaining() {
                return Err(Malformed("trailing bytes after the digest"));
            }
            Message::Digest(Digest { salt, hashes })
        }
        4 => {
            let mut differs = Vec::with_capacity(BUCKETS_MAX);
            for _ in 0..get_buckets(&mut bytes)? / 8 {
                let byte = bytes.try_get_u8()?;
                differs.extend((0..8).map(|bit| byte >> bit & 1 == 1));
            }
            Message::Differing(differs, get_rows(&mut bytes)?)
        }
        5 => Message::Rows(get_rows(&mut bytes)?),
        6 => {
            let mut requests = Vec::new();
            while bytes.has_remaining() {
                if requests.len() == TAG_REQUESTS_MAX {
                    return Err(Malformed("too many tag requests in one message"));
                }
                let (node, run) = (wire::get_node(&mut bytes)?, get_run(&mut bytes)?);
                requests.push(TagRequest { node, run, known_version: bytes.try_get_u64()? });
            }
            Message::TagRequests(requests)
        }
        7 => {
            let mut tags = Vec::new();
            while bytes.has_remaining() {
                let (node, run) = (wire::get_node(&mut bytes)?, get_run(&mut bytes)?);
                tags.push((node, run, TagUpdate::decode(&mut bytes, LAMPORT_LIMIT - 1)?));
            }
            Message::Tags(tags)
        }
        16 => {
            let (identity, incarnation) = (get_identity(&mut bytes)?, bytes.try_get_u16()?);
            if bytes.has_remaining() {
                return Err(Malformed("trailing bytes after a suspicion report"));
            }
            Message::SuspicionReport(SwimState { identity, incarnation, liveness: State::Suspect })
        }
        _ => return Err(Malformed("unknown kind of exchange")),
    })
}

fn get_buckets(buf: &mut impl Buf) -> wire::Result<usize> {
    let count = usize::from(buf.try_get_u16()?);
    let legal = (BUCKETS_MIN..=BUCKETS_MAX).contains(&count) && count.is_power_of_two();
    if legal { Ok(count) } else { Err(Malformed("illegal number of buckets")) }
}

fn get_rows(buf: &mut impl Buf) -> wire::Result<Vec<Row>> {
    let mut rows = Vec::new();
    while buf.has_remaining() {
        rows.push(get_row(buf)?);
    }
    Ok(rows)
}

fn get_row(buf: &mut impl Buf) -> wire::Result<Row> {
    let identity = get_identity(buf)?;
    let incarnation = buf.try_get_u16()?;
    let liveness = get_state(buf)?;
    let age_s = buf.try_get_u32()?;
    let record = match buf.try_get_u8()? {
        0 => None,
        1 => Some(Record::decode(buf)?),
        _ => return Err(Malformed("invalid record presence flag")),
    };
    if record.as_ref().is_some_and(|record| record.node != identity.node) {
        return Err(Malformed("a row with another member's record"));
    }
    Ok(Row { swim: SwimState { identity, incarnation, liveness }, age_s, record })
}
