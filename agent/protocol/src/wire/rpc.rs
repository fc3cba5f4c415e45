//! The frame format of requests and responses between clients and agents, on `quorate-rpc/1` connections.
//!
//! A connection carries bidirectional streams of frames. A *request stream* is long-lived and pipelined: responses may
//! arrive in any order, and are matched to requests by id. Each *tail* (a streaming read of the log) has its own
//! stream, so that a slow reader does not delay other requests.
//!
//! ```text
//! frame 0  u8   kind
//!       1  u64  request id, chosen by the requester
//!       9  body
//!
//! 1  APPEND        u32 timeout in milliseconds, u8 hops (0 from a client, 1 if forwarded by an agent), u8 length
//!                  and name of the client on whose behalf an agent forwards (empty from a client), then the batch
//! 2  REQUEST       MessagePack `RequestKind`
//! 3  TAIL          MessagePack `TailFrom`; the only frame that the requester sends on its stream
//! 4  APPEND_WITH_OPTIONS
//!                  as APPEND, with a u32 length and MessagePack `AppendOptions` with field names before the batch
//! 5  RECORDS       as TAIL, but MessagePack (`TailFrom`, `RecordFilter`) with field names; the responses are FOUND
//!                  frames
//! 6  PROGRESS      as TAIL, but between ENTRIES frames the agent sends FOUND frames without records to report how
//!                  far it has searched
//! 7  BIND          MessagePack `Bind` with field names; only as the first frame of a stream. The agent responds with
//!                  BOUND or FAILED, and the frames that follow concern that shard
//! 65 APPENDED      u64 first offset, u64 last offset, u64 term, i64 time in microseconds, u64 Lamport time,
//!                  u8 deduplicated
//! 66 RESPONSE      MessagePack `ResponseKind`
//! 67 FAILED        MessagePack `Failure`
//! 68 ENTRIES       u64 end offset of the committed log, then complete entries in their on-disk format; the reader
//!                  checks their CRCs
//! 69 END           u64 next offset; the tail has reached its requested end
//! 70 NOTIFICATION  MessagePack `Notification`; one request may receive several
//! 71 OVERVIEW      MessagePack `Overview`
//! 72 RETENTION     MessagePack `RetentionStatus` with field names
//! 73 STATE         u64 total length of a state snapshot (zero if there is none), then one chunk of it
//! 74 OPENED        MessagePack `OpenProducerResponse` with field names
//! 75 FOUND         u64 end offset of the committed log, u64 offset up to which the agent has searched, then the
//!                  matching records, see `found`
//! 76 CONSUMERS     MessagePack array of `ConsumerInfo` with field names
//! 77 STREAMS       MessagePack array of `StreamInfo` with field names
//! 80 PRODUCERS     MessagePack array with a `ProducerState` or nil for each name that was looked up
//! 81 MACHINE       the encoded response of a replicated state machine, the key-value store or the access table, or
//!                  to a `ControlRequest`
//! 82 TOPICS        MessagePack `TopicResponse` with field names
//! 83 BOUND         u8 1 if the agent has no replica of the shard and relays the stream, else 0
//! 84 MEMBERS       MessagePack `Listing` of `Member` with field names
//! 85 BASE          MessagePack `BaseInfo` with field names; only if the `RecordFilter` requests it
//! ```
//! Integers are little-endian. A response has the id of its request. If a frame cannot be decoded as a request, the
//! agent responds with FAILED and id 0, and ends the stream but not the connection. An agent does not trust the hop
//! count or the client name that a client sends.
//!
//! Unless noted otherwise, MessagePack is positional: a struct is an array of all its fields, in the order in which
//! [`crate::api`] declares them. An enum variant without fields is its name (`"Status"`). A variant with fields is a
//! map with one entry, from its name to its only field (`{"Offset": 7}`), or to an array of its fields if they are
//! named (`{"Await": [7]}`). No field is omitted: an absent option is nil. The format of a batch is described in
//! [`crate::record`], and that of an entry in `quorate_raft::wal`.

use super::fields::FrameReader;
use crate::api::progress::ProducerState;
pub use crate::api::*;
use crate::codec::{Malformed, decode, encode, encode_named};
use crate::compaction::BaseInfo;
use crate::events::Notification;
use crate::listing::Listing;
use crate::topics::{Bind, TopicResponse};
use bytes::{BufMut, Bytes, BytesMut};

/// A request frame.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Appends a batch (frame kind 1).
    Append(Append),
    /// A request other than an append or a tail (frame kind 2).
    Ask(RequestKind),
    /// Reads log entries (frame kind 3).
    Tail(TailFrom),
    /// Appends a batch with an idempotency key or preconditions (frame kind 4).
    OnTerms(Append, Box<AppendOptions>),
    /// Reads the individual records that match a filter (frame kind 5).
    Records(TailFrom, Box<RecordFilter>),
    /// Reads log entries that match a stream or key, with reports of how far the agent has searched the log (frame kind
    /// 6).
    TailWithProgress(TailFrom),
    /// Directs the rest of the stream at a shard (frame kind 7).
    Bind(Bind),
}

/// A response frame.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The result of a successful append (frame kind 65).
    Appended(Appended),
    /// The response to a [`Request::Ask`], unless that kind of response has its own variant in this enum (frame kind
    /// 66).
    Answer(ResponseKind),
    /// An error response (frame kind 67).
    Failed(Failure),
    /// Complete log entries for a tail (frame kind 68).
    Entries {
        /// The end offset of the committed log when the entries were read.
        committed: u64,
        /// The concatenated entries, in their on-disk format.
        entries: Bytes,
    },
    /// The end of a tail (frame kind 69).
    End {
        /// The offset at which a later read can resume.
        next: u64,
    },
    /// A notification for the client (frame kind 70). It responds to an event, a query, a subscription, or a request
    /// for facts (gossiped key-value pairs).
    Notification(Notification),
    /// The agent's status and metrics (frame kind 71).
    Overview(Box<Overview>),
    /// The retention status (frame kind 72).
    Kept(RetentionStatus),
    /// A chunk of a state snapshot (frame kind 73).
    State {
        /// The total length of the snapshot, in bytes.
        len: u64,
        /// The next chunk of the snapshot.
        bytes: Bytes,
    },
    /// The result of opening a producer (frame kind 74).
    Opened(OpenProducerResponse),
    /// The result of a consumer request (frame kind 76).
    Consumers(Vec<ConsumerInfo>),
    /// One page of the list of streams (frame kind 77).
    Streams(Vec<StreamInfo>),
    /// The result of a producer lookup (frame kind 80).
    Producers(Vec<Option<ProducerState>>),
    /// The encoded response of a replicated state machine to a command or query (frame kind 81).
    Machine(Bytes),
    /// The response to a request about topics (frame kind 82).
    Topics(TopicResponse),
    /// The stream is bound to a shard (frame kind 83).
    Bound {
        /// Whether the agent has no replica, and relays the stream to one that has.
        is_relayed: bool,
    },
    /// The members, and whether their list is complete (frame kind 84).
    Members(Listing<Member>),
    /// The records that match a tail's filters (frame kind 75).
    Found {
        /// The end offset of the committed log when the records were read.
        committed: u64,
        /// The offset up to which the agent has searched. There are no further matches before it.
        next: u64,
        /// The matching records, in the format of [`found`](super::found).
        records: Bytes,
    },
    /// The base of a compacted shard, from which the next records come (frame kind 85).
    Base(BaseInfo),
}

const APPEND: u8 = 1;
const REQUEST: u8 = 2;
const TAIL: u8 = 3;
const APPEND_WITH_OPTIONS: u8 = 4;
const RECORDS: u8 = 5;
const PROGRESS: u8 = 6;
const BIND: u8 = 7;
const APPENDED: u8 = 65;
const RESPONSE: u8 = 66;
const FAILED: u8 = 67;
const ENTRIES: u8 = 68;
const END: u8 = 69;
const NOTIFICATION: u8 = 70;
const OVERVIEW: u8 = 71;
const RETENTION: u8 = 72;
const STATE: u8 = 73;
const OPENED: u8 = 74;
const FOUND: u8 = 75;
const CONSUMERS: u8 = 76;
const STREAMS: u8 = 77;
const PRODUCERS: u8 = 80;
const MACHINE: u8 = 81;
const TOPICS: u8 = 82;
const BOUND: u8 = 83;
const MEMBERS: u8 = 84;
const BASE: u8 = 85;

fn frame_header(kind: u8, id: u64, capacity: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(9 + capacity);
    out.put_u8(kind);
    out.put_u64_le(id);
    out
}

fn with_body(kind: u8, id: u64, body: &[u8]) -> Vec<Bytes> {
    let mut out = frame_header(kind, id, body.len());
    out.put_slice(body);
    vec![out.freeze()]
}

/// Encodes the header that precedes the batch of an append, with `more` bytes of extra capacity.
fn append_header(kind: u8, id: u64, append: &Append, more: usize) -> BytesMut {
    let name = append.on_behalf_of.as_bytes();
    let name = &name[..name.len().min(255)];
    let mut out = frame_header(kind, id, 6 + name.len() + more);
    out.put_u32_le(append.timeout_ms);
    out.put_u8(append.hops);
    out.put_u8(name.len() as u8);
    out.put_slice(name);
    out
}

impl Request {
    /// Encodes the request as a frame in several parts, so that a batch is not copied.
    #[must_use]
    pub fn encode(&self, id: u64) -> Vec<Bytes> {
        match self {
            Self::Append(append) => vec![append_header(APPEND, id, append, 0).freeze(), append.batch.clone()],
            Self::OnTerms(append, options) => {
                let options = encode_named(options);
                let mut out = append_header(APPEND_WITH_OPTIONS, id, append, 4 + options.len());
                out.put_u32_le(options.len() as u32);
                out.put_slice(&options);
                vec![out.freeze(), append.batch.clone()]
            }
            Self::Ask(request) => with_body(REQUEST, id, &encode(request)),
            Self::Tail(tail) => with_body(TAIL, id, &encode(tail)),
            Self::TailWithProgress(tail) => with_body(PROGRESS, id, &encode(tail)),
            Self::Records(tail, only) => with_body(RECORDS, id, &encode_named(&(tail, only))),
            Self::Bind(bind) => with_body(BIND, id, &encode_named(bind)),
        }
    }

    /// Decodes a frame into its request id and request. A batch shares the frame's buffer.
    pub fn decode(frame: Bytes) -> Result<(u64, Self), Malformed> {
        let mut fields = FrameReader::new(frame, "request");
        let kind = fields.u8()?;
        let id = fields.u64()?;
        let request = match kind {
            APPEND | APPEND_WITH_OPTIONS => {
                let timeout_ms = fields.u32()?;
                let hops = fields.u8()?;
                let len = fields.u8()?.into();
                let on_behalf_of = if len == 0 { Default::default() } else { fields.text(len)?.into() };
                let options = if kind == APPEND_WITH_OPTIONS { Some(fields.append_options()?) } else { None };
                let append = Append { timeout_ms, hops, on_behalf_of, batch: fields.rest() };
                match options {
                    Some(options) => Self::OnTerms(append, options),
                    None => Self::Append(append),
                }
            }
            REQUEST => Self::Ask(decode(&fields.rest(), "question")?),
            TAIL => Self::Tail(decode(&fields.rest(), "tail request")?),
            PROGRESS => Self::TailWithProgress(decode(&fields.rest(), "tail request")?),
            RECORDS => {
                let (tail, only) = decode(&fields.rest(), "tail request")?;
                Self::Records(tail, only)
            }
            BIND => Self::Bind(decode(&fields.rest(), "bind request")?),
            _ => return Err(Malformed("request kind")),
        };
        Ok((id, request))
    }
}

impl Response {
    /// Encodes an append response directly into `out`, which avoids a separate allocation. For any other response,
    /// writes nothing and returns `false`.
    pub fn put_small(&self, id: u64, out: &mut BytesMut) -> bool {
        let Self::Appended(appended) = self else { return false };
        out.put_u8(APPENDED);
        out.put_u64_le(id);
        appended.put(out);
        true
    }

    /// Encodes the response as a frame in several parts, so that entries are not copied.
    #[must_use]
    pub fn encode(&self, id: u64) -> Vec<Bytes> {
        match self {
            Self::Appended(a) => {
                let mut out = frame_header(APPENDED, id, 41);
                a.put(&mut out);
                vec![out.freeze()]
            }
            Self::Answer(answer) => with_body(RESPONSE, id, &encode(answer)),
            Self::Failed(failure) => with_body(FAILED, id, &encode(failure)),
            Self::Entries { committed, entries } => {
                let mut out = frame_header(ENTRIES, id, 8);
                out.put_u64_le(*committed);
                vec![out.freeze(), entries.clone()]
            }
            Self::End { next } => with_body(END, id, &next.to_le_bytes()),
            Self::Notification(notification) => with_body(NOTIFICATION, id, &encode(notification)),
            Self::Overview(overview) => with_body(OVERVIEW, id, &encode(overview)),
            Self::Kept(status) => with_body(RETENTION, id, &encode_named(status)),
            Self::State { len, bytes } => {
                let mut out = frame_header(STATE, id, 8);
                out.put_u64_le(*len);
                vec![out.freeze(), bytes.clone()]
            }
            Self::Opened(opened) => with_body(OPENED, id, &encode_named(opened)),
            Self::Consumers(consumers) => with_body(CONSUMERS, id, &encode_named(consumers)),
            Self::Streams(streams) => with_body(STREAMS, id, &encode_named(streams)),
            Self::Producers(states) => with_body(PRODUCERS, id, &encode(states)),
            Self::Machine(body) => with_body(MACHINE, id, body),
            Self::Topics(topics) => with_body(TOPICS, id, &encode_named(topics)),
            Self::Bound { is_relayed } => with_body(BOUND, id, &[u8::from(*is_relayed)]),
            Self::Base(base) => with_body(BASE, id, &encode_named(base)),
            Self::Members(listing) => with_body(MEMBERS, id, &encode_named(listing)),
            Self::Found { committed, next, records } => {
                let mut out = frame_header(FOUND, id, 16);
                out.put_u64_le(*committed);
                out.put_u64_le(*next);
                vec![out.freeze(), records.clone()]
            }
        }
    }

    /// Decodes a frame into its request id and response. Entries share the frame's buffer.
    pub fn decode(frame: Bytes) -> Result<(u64, Self), Malformed> {
        let mut fields = FrameReader::new(frame, "response");
        let kind = fields.u8()?;
        let id = fields.u64()?;
        let response = match kind {
            APPENDED => {
                let appended = Appended::take(&mut fields)?;
                fields.end()?;
                Self::Appended(appended)
            }
            RESPONSE => Self::Answer(decode(&fields.rest(), "answer")?),
            FAILED => Self::Failed(decode(&fields.rest(), "failure")?),
            ENTRIES => Self::Entries { committed: fields.u64()?, entries: fields.rest() },
            END => {
                let next = fields.u64()?;
                fields.end()?;
                Self::End { next }
            }
            NOTIFICATION => Self::Notification(decode(&fields.rest(), "answer")?),
            OVERVIEW => Self::Overview(decode(&fields.rest(), "answer")?),
            RETENTION => Self::Kept(decode(&fields.rest(), "answer")?),
            STATE => Self::State { len: fields.u64()?, bytes: fields.rest() },
            OPENED => Self::Opened(decode(&fields.rest(), "answer")?),
            CONSUMERS => Self::Consumers(decode(&fields.rest(), "answer")?),
            STREAMS => Self::Streams(decode(&fields.rest(), "answer")?),
            PRODUCERS => Self::Producers(decode(&fields.rest(), "answer")?),
            MACHINE => Self::Machine(fields.rest()),
            TOPICS => Self::Topics(decode(&fields.rest(), "answer")?),
            BOUND => Self::Bound { is_relayed: fields.u8()? != 0 },
            BASE => Self::Base(decode(&fields.rest(), "answer")?),
            MEMBERS => Self::Members(decode(&fields.rest(), "answer")?),
            FOUND => Self::Found { committed: fields.u64()?, next: fields.u64()?, records: fields.rest() },
            _ => return Err(Malformed("response kind")),
        };
        Ok((id, response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn joined(parts: Vec<Bytes>) -> Bytes {
        Bytes::from(parts.concat())
    }

    #[test]
    fn requests_and_responses_round_trip() {
        let requests = [
            Request::Append(Append {
                timeout_ms: 5,
                hops: 1,
                on_behalf_of: "ci".into(),
                batch: Bytes::from_static(b"xyz"),
            }),
            Request::OnTerms(
                Append { timeout_ms: 5, hops: 0, on_behalf_of: "".into(), batch: Bytes::from_static(b"xyz") },
                Box::new(AppendOptions::new(
                    Some(Idempotency::Id { id: "order-7".into(), is_brief: true }),
                    vec![Expect::Next(7), Expect::NextIn { stream: "orders".into(), number: 1 }],
                )),
            ),
            Request::Ask(RequestKind::Await { next: 7 }),
            Request::Tail(TailFrom {
                start: Start::BeforeEnd(3),
                follow: true,
                read: crate::api::ReadLevel::Committed,
                ..TailFrom::default()
            }),
            Request::TailWithProgress(TailFrom {
                key: Some("ann".into()),
                read: crate::api::ReadLevel::Committed,
                ..TailFrom::default()
            }),
            Request::Records(
                TailFrom {
                    stream: Some("orders".into()),
                    read: crate::api::ReadLevel::Committed,
                    ..TailFrom::default()
                },
                Box::new(RecordFilter::new(Some("created".into()), None, vec![("a".into(), "1".into())])),
            ),
        ];
        for request in requests {
            assert_eq!(Request::decode(joined(request.encode(9))), Ok((9, request)));
        }
        let failure = Failure { code: Code::Busy, effect: Effect::NotApplied, what: "w".into(), hint: "h".into() };
        let responses = [
            Response::Appended(Appended { first: 1, last: 2, term: 3, time: -4, lamport: 5, deduped: true }),
            Response::Answer(ResponseKind::Readable { next: 4 }),
            Response::Failed(failure),
            Response::Entries { committed: 8, entries: Bytes::from_static(b"entry") },
            Response::End { next: 3 },
            Response::Members(Listing::new(Vec::new(), crate::listing::Completeness::Stale)),
            Response::Opened(OpenProducerResponse::new(7, 9)),
            Response::Found { committed: 8, next: 7, records: Bytes::from_static(b"records") },
        ];
        for response in responses {
            assert_eq!(Response::decode(joined(response.encode(9))), Ok((9, response)));
        }
    }

    #[test]
    fn request_with_trailing_bytes_is_rejected() {
        let mut frame = joined(Request::Ask(RequestKind::Status).encode(1)).to_vec();
        frame.push(0);
        assert!(Request::decode(frame.into()).is_err());
    }

    proptest! {
        #[test]
        fn rpc_decoders_never_panic_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = Request::decode(bytes.clone().into());
            let _ = Response::decode(bytes.into());
        }
    }
}
