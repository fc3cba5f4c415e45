//! The frame format of messages between agents, on both the main peer connection and the bulk connection. The seed of a
//! log id is its first eight bytes.
//!
//! ```text
//! 0  u8  kind
//! 1  RAFT             u64 seed of the log id, i64 wall clock in microseconds, u32 length and MessagePack of the Raft
//!                     message, then its entries in their on-disk format
//! 2  FORWARD          u64 id, u32 timeout in milliseconds, u8 length and name of the client, then the batch
//! 3  LEADER_REQUEST   MessagePack (id, timeout in milliseconds, request)
//! 4  FORWARDED        u64 id, then u8 0 and 41 bytes as in `rpc` APPENDED, or u8 1 and a MessagePack failure
//! 5  LEADER_RESPONSE  MessagePack (id, result)
//! 6  VIEW             MessagePack of the Raft group's state as the leader sees it
//! 7  JOINED           the 16-byte log id
//! 8  MISSED           u64 seed of the log id, then the u64 ids of at most 64 nodes that the sender considers down
//! 9  FORWARD_WITH_OPTIONS
//!                     as FORWARD, with a u32 length and MessagePack `AppendOptions` with field names before the
//!                     batch
//! 16 REPAIR           u64 id, u64 seed of the log id, u64 first and u64 last index
//! 17 REPAIR_REPLY     u64 id, then u8 0 and entries in their on-disk format, or u8 1 (corrupt), 2 (absent), 3 (busy)
//!                     or 4 (trimmed)
//! 18 CHAIN            u64 seed of the log id, u64 index, u64 term, u64 chain hash of the entry at that index
//! 32 BOOTSTRAP        a bootstrap protocol report; only to agents whose Hello shows that they expect other initial
//!                     members
//! 40 BROADCAST        a MessagePack message about events and queries
//! 41 STATE            u64 seed of the log id, then a snapshot transfer message as MessagePack with field names
//! 42 SHARD            u64 seed of a shard's log id, then a frame of the kinds 1 to 5, 9, 16 to 18 or 41
//! 43 SHARDS           a message about the catalog or an agent's replicas, as MessagePack with field names; only once
//!                     topics are enabled
//! 44 ACCESS           a message about the access table, as MessagePack with field names
//! 45 SIGNING_KEY      a message about the signing key, as MessagePack with field names; only with an own authority
//! 46 LINEAGE          a message about the registration of a start, as MessagePack with field names; only if both
//!                     greetings have offered `lineage`
//! 47 STABILITY        the failures of the sender and the recipient, and whether the sender is stopping, as
//!                     MessagePack with field names
//! ```
//! Integers are little-endian. Entries are decoded and their checksums verified before the node receives them.

use crate::bootstrap::Report;
use crate::node::{
    BroadcastMessage, ChainPoint, LeaderRequest, LeaderResponse, LogMessage, LogRef, MISSED_MAX, PeerMessage,
    RaftMessage, RepairResponse,
};
use bytes::{BufMut, Bytes, BytesMut};
use quorate_protocol::api::{Append, Appended, Failure};
use quorate_protocol::codec::{Malformed, decode, encode, encode_named};
use quorate_protocol::wire::fields::FrameReader;
use quorate_raft::wal::Entry;
use quorate_raft::{LogIndex, NodeId, Term, Wall};

/// The maximum number of entries in one message.
const ENTRIES_MAX: usize = 65_536;

const RAFT: u8 = 1;
const FORWARD: u8 = 2;
const LEADER_REQUEST: u8 = 3;
const FORWARDED: u8 = 4;
const LEADER_RESPONSE: u8 = 5;
const VIEW: u8 = 6;
const JOINED: u8 = 7;
const MISSED: u8 = 8;
const FORWARD_WITH_OPTIONS: u8 = 9;
const REPAIR: u8 = 16;
const REPAIR_REPLY: u8 = 17;
const CHAIN: u8 = 18;
const BOOTSTRAP: u8 = 32;
const BROADCAST: u8 = 40;
const STATE: u8 = 41;
const SHARD: u8 = 42;
const SHARDS: u8 = 43;
const ACCESS: u8 = 44;
const SIGNING_KEY: u8 = 45;
const LINEAGE: u8 = 46;
const STABILITY: u8 = 47;

/// Encodes a message as a frame in several parts, so that entries and batches are not copied.
#[must_use]
pub fn encode_peer(message: &PeerMessage) -> Vec<Bytes> {
    match message {
        PeerMessage::Log(LogRef::Main, message) => encode_log(message),
        PeerMessage::Log(LogRef::Shard(seed), message) => {
            let mut parts = encode_log(message);
            parts.insert(0, [&[SHARD], &seed.to_le_bytes()[..]].concat().into());
            parts
        }
        PeerMessage::View(view) => tagged(VIEW, view),
        PeerMessage::Joined { log_id } => vec![[&[JOINED], log_id.as_slice()].concat().into()],
        PeerMessage::Missed { seed, nodes } => {
            let mut out = BytesMut::with_capacity(9 + 8 * nodes.len());
            out.put_u8(MISSED);
            out.put_u64_le(*seed);
            nodes.iter().take(MISSED_MAX).for_each(|node| out.put_u64_le(node.get()));
            vec![out.freeze()]
        }
        PeerMessage::News(news) => tagged(BROADCAST, news),
        PeerMessage::Founding(report) => vec![[&[BOOTSTRAP], &report.encode()[..]].concat().into()],
        PeerMessage::Access(message) => vec![[&[ACCESS], &encode_named(message)[..]].concat().into()],
        PeerMessage::SigningKey(message) => vec![[&[SIGNING_KEY], &encode_named(message)[..]].concat().into()],
        PeerMessage::Lineage(message) => vec![[&[LINEAGE], &encode_named(message)[..]].concat().into()],
        PeerMessage::Stability(report) => vec![[&[STABILITY], &encode_named(report)[..]].concat().into()],
        PeerMessage::Shards(message) => vec![[&[SHARDS], &encode_named(message)[..]].concat().into()],
    }
}

fn encode_log(message: &LogMessage) -> Vec<Bytes> {
    match message {
        LogMessage::Raft(raft) => encode_raft(raft),
        LogMessage::Forward { id, append } => {
            vec![forward_header(FORWARD, *id, append, 0).freeze(), append.batch.clone()]
        }
        LogMessage::ForwardOnTerms { id, append, terms: options } => {
            let options = encode_named(options);
            let mut out = forward_header(FORWARD_WITH_OPTIONS, *id, append, 4 + options.len());
            out.put_u32_le(options.len() as u32);
            out.put_slice(&options);
            vec![out.freeze(), append.batch.clone()]
        }
        LogMessage::Forwarded { id, result } => {
            let mut out = BytesMut::with_capacity(64);
            out.put_u8(FORWARDED);
            out.put_u64_le(*id);
            match result {
                Ok(appended) => {
                    out.put_u8(0);
                    appended.put(&mut out);
                }
                Err(failure) => {
                    out.put_u8(1);
                    out.put_slice(&encode(failure));
                }
            }
            vec![out.freeze()]
        }
        LogMessage::Ask { id, timeout_ms, ask: request } => tagged(LEADER_REQUEST, &(id, timeout_ms, request)),
        LogMessage::Answered { id, result } => tagged(LEADER_RESPONSE, &(id, result)),
        LogMessage::RepairRequest { id, seed, first, last } => {
            let mut out = BytesMut::with_capacity(33);
            out.put_u8(REPAIR);
            for field in [*id, *seed, first.0, last.0] {
                out.put_u64_le(field);
            }
            vec![out.freeze()]
        }
        LogMessage::Chain { seed, mark } => {
            let mut out = BytesMut::with_capacity(33);
            out.put_u8(CHAIN);
            for field in [*seed, mark.index.0, mark.term.0, mark.chain] {
                out.put_u64_le(field);
            }
            vec![out.freeze()]
        }
        LogMessage::RepairReply { id, has } => encode_repair_reply(*id, has),
        LogMessage::State { seed, message } => {
            vec![[&[STATE], &seed.to_le_bytes()[..], &encode_named(message)].concat().into()]
        }
    }
}

/// Encodes the header that precedes the batch of a forwarded append, with `more` bytes of extra capacity.
fn forward_header(kind: u8, id: u64, append: &Append, more: usize) -> BytesMut {
    let name = append.on_behalf_of.as_bytes();
    let name = &name[..name.len().min(255)];
    let mut out = BytesMut::with_capacity(14 + name.len() + more);
    out.put_u8(kind);
    out.put_u64_le(id);
    out.put_u32_le(append.timeout_ms);
    out.put_u8(name.len() as u8);
    out.put_slice(name);
    out
}

fn encode_repair_reply(id: u64, has: &RepairResponse) -> Vec<Bytes> {
    let (status, entries): (u8, &[Entry]) = match has {
        RepairResponse::Entries(entries) => (0, entries),
        RepairResponse::Damaged => (1, &[]),
        RepairResponse::Absent => (2, &[]),
        RepairResponse::Busy => (3, &[]),
        RepairResponse::Trimmed => (4, &[]),
    };
    let mut out = BytesMut::with_capacity(10);
    out.put_u8(REPAIR_REPLY);
    out.put_u64_le(id);
    out.put_u8(status);
    let mut parts = vec![out.freeze()];
    parts.extend(entries.iter().map(|e| e.bytes().clone()));
    parts
}

fn tagged<T: serde::Serialize>(kind: u8, body: &T) -> Vec<Bytes> {
    let body = encode(body);
    let mut out = BytesMut::with_capacity(1 + body.len());
    out.put_u8(kind);
    out.put_slice(&body);
    vec![out.freeze()]
}

fn encode_raft(raft: &RaftMessage) -> Vec<Bytes> {
    let message = encode(&raft.message);
    let mut out = BytesMut::with_capacity(21 + message.len());
    out.put_u8(RAFT);
    out.put_u64_le(raft.seed);
    out.put_i64_le(raft.wall.0);
    out.put_u32_le(message.len() as u32);
    out.put_slice(&message);
    let mut parts = Vec::with_capacity(1 + raft.entries.len());
    parts.push(out.freeze());
    parts.extend(raft.entries.iter().map(|e| e.bytes().clone()));
    parts
}

/// Decodes a frame from another agent. The sender is authenticated, but the content is untrusted.
pub fn decode_peer(frame: Bytes) -> Result<PeerMessage, Malformed> {
    let mut fields = FrameReader::new(frame, "peer frame");
    match fields.u8()? {
        VIEW => Ok(PeerMessage::View(decode(&fields.rest(), "view")?)),
        JOINED => match <[u8; 16]>::try_from(&fields.rest()[..]) {
            Ok(log_id) => Ok(PeerMessage::Joined { log_id }),
            Err(_) => Err(Malformed("joined")),
        },
        MISSED => {
            let seed = fields.u64()?;
            let nodes = fields.rest();
            if !nodes.len().is_multiple_of(8) || nodes.len() > 8 * MISSED_MAX {
                return Err(Malformed("missed"));
            }
            let nodes = nodes.as_chunks::<8>().0.iter().map(|node| NodeId::new(u64::from_le_bytes(*node)));
            Ok(PeerMessage::Missed { seed, nodes: nodes.collect::<Option<_>>().ok_or(Malformed("missed"))? })
        }
        BROADCAST => Ok(PeerMessage::News(Box::new(decode::<BroadcastMessage>(&fields.rest(), "news")?.check()?))),
        BOOTSTRAP => Ok(PeerMessage::Founding(Box::new(Report::decode(&fields.rest())?))),
        SHARDS => Ok(PeerMessage::Shards(Box::new(decode(&fields.rest(), "message about shards")?))),
        ACCESS => Ok(PeerMessage::Access(Box::new(decode(&fields.rest(), "message about access")?))),
        SIGNING_KEY => Ok(PeerMessage::SigningKey(Box::new(decode(&fields.rest(), "message about the signing key")?))),
        LINEAGE => Ok(PeerMessage::Lineage(decode(&fields.rest(), "message about a registration")?)),
        STABILITY => Ok(PeerMessage::Stability(decode(&fields.rest(), "report of failures")?)),
        SHARD => {
            let (seed, kind) = (fields.u64()?, fields.u8()?);
            Ok(PeerMessage::Log(LogRef::Shard(seed), decode_log(kind, fields)?))
        }
        kind => Ok(PeerMessage::Log(LogRef::Main, decode_log(kind, fields)?)),
    }
}

fn decode_log(kind: u8, mut fields: FrameReader) -> Result<LogMessage, Malformed> {
    match kind {
        FORWARD | FORWARD_WITH_OPTIONS => {
            let id = fields.u64()?;
            let timeout_ms = fields.u32()?;
            let len = fields.u8()?.into();
            let on_behalf_of = fields.text(len)?.into();
            let options = if kind == FORWARD_WITH_OPTIONS { Some(fields.append_options()?) } else { None };
            let append = Append { timeout_ms, hops: 1, on_behalf_of, batch: fields.rest() };
            Ok(match options {
                Some(options) => LogMessage::ForwardOnTerms { id, append, terms: options },
                None => LogMessage::Forward { id, append },
            })
        }
        RAFT => {
            let seed = fields.u64()?;
            let wall = Wall(fields.i64()?);
            let len = fields.u32()? as usize;
            let message = decode(&fields.bytes(len)?, "raft message")?;
            let entries = Entry::decode_many(fields.rest(), ENTRIES_MAX).map_err(|_| Malformed("entries"))?;
            Ok(LogMessage::Raft(Box::new(RaftMessage { seed, wall, message, entries })))
        }
        FORWARDED => {
            let id = fields.u64()?;
            let result = match fields.u8()? {
                0 => {
                    let appended = Appended::take(&mut fields)?;
                    fields.end()?;
                    Ok(appended)
                }
                1 => Err(decode::<Failure>(&fields.rest(), "failure")?),
                _ => return Err(Malformed("forward result")),
            };
            Ok(LogMessage::Forwarded { id, result })
        }
        LEADER_REQUEST => {
            let (id, timeout_ms, request): (u64, u32, LeaderRequest) = decode(&fields.rest(), "question")?;
            Ok(LogMessage::Ask { id, timeout_ms, ask: request })
        }
        LEADER_RESPONSE => {
            let (id, result): (u64, Result<LeaderResponse, Failure>) = decode(&fields.rest(), "answer")?;
            Ok(LogMessage::Answered { id, result })
        }
        REPAIR => {
            let (id, seed) = (fields.u64()?, fields.u64()?);
            let (first, last) = (LogIndex(fields.u64()?), LogIndex(fields.u64()?));
            fields.end()?;
            if first == LogIndex::ZERO || last < first {
                return Err(Malformed("repair"));
            }
            Ok(LogMessage::RepairRequest { id, seed, first, last })
        }
        REPAIR_REPLY => decode_repair_reply(fields),
        CHAIN => {
            let seed = fields.u64()?;
            let mark = ChainPoint { index: LogIndex(fields.u64()?), term: Term(fields.u64()?), chain: fields.u64()? };
            fields.end()?;
            Ok(LogMessage::Chain { seed, mark })
        }
        STATE => {
            let seed = fields.u64()?;
            Ok(LogMessage::State { seed, message: Box::new(decode(&fields.rest(), "state")?) })
        }
        _ => Err(Malformed("peer frame kind")),
    }
}

fn decode_repair_reply(mut fields: FrameReader) -> Result<LogMessage, Malformed> {
    let id = fields.u64()?;
    let has = match fields.u8()? {
        0 => {
            let entries = Entry::decode_many(fields.rest(), ENTRIES_MAX).map_err(|_| Malformed("entries"))?;
            if entries.is_empty() {
                return Err(Malformed("no entries"));
            }
            return Ok(LogMessage::RepairReply { id, has: RepairResponse::Entries(entries) });
        }
        1 => RepairResponse::Damaged,
        2 => RepairResponse::Absent,
        3 => RepairResponse::Busy,
        4 => RepairResponse::Trimmed,
        _ => return Err(Malformed("spare")),
    };
    fields.end()?;
    Ok(LogMessage::RepairReply { id, has })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;
    use crate::node::View;
    use proptest::prelude::*;
    use quorate_protocol::api::{AppendOptions, Code, Effect, Idempotency};
    use quorate_raft::wal::{EntryFields, EntryKind};

    fn round_trip(message: &PeerMessage) {
        let frame = Bytes::from(encode_peer(message).concat());
        assert_eq!(decode_peer(frame).as_ref(), Ok(message));
    }

    fn log_round_trip(message: LogMessage) {
        round_trip(&PeerMessage::Log(LogRef::Main, message.clone()));
        round_trip(&PeerMessage::Log(LogRef::Shard(7), message));
    }

    #[test]
    fn peer_messages_round_trip() {
        let append = Append { timeout_ms: 7, hops: 1, on_behalf_of: "ci".into(), batch: Bytes::from_static(b"batch") };
        let options = AppendOptions::new(Some(Idempotency::Producer { name: "p".into(), token: 7, at: 9 }), Vec::new());
        log_round_trip(LogMessage::ForwardOnTerms { id: 1, append: append.clone(), terms: Box::new(options) });
        log_round_trip(LogMessage::Forward { id: 1, append });
        round_trip(&PeerMessage::Stability(crate::node::StabilityReport {
            flaps: 3,
            observed_flaps: 1,
            is_stopping: true,
        }));
        let appended = Appended { first: 1, last: 2, term: 3, time: -4, lamport: 5, deduped: false };
        log_round_trip(LogMessage::Forwarded { id: 2, result: Ok(appended) });
        let failure = Failure { code: Code::Busy, effect: Effect::NotApplied, what: "w".into(), hint: "h".into() };
        log_round_trip(LogMessage::Forwarded { id: 2, result: Err(failure) });
        log_round_trip(LogMessage::Ask { id: 3, timeout_ms: 9, ask: LeaderRequest::Remove { node: node_id(4) } });
        log_round_trip(LogMessage::Answered { id: 3, result: Ok(LeaderResponse::Readable { next: 8 }) });
        round_trip(&PeerMessage::Shards(Box::new(crate::node::ShardsMessage::Probe(9))));
        round_trip(&PeerMessage::Joined { log_id: [9; 16] });
        assert!(
            decode_peer(Bytes::from_static(&[JOINED; 16])).is_err()
                && decode_peer(Bytes::from_static(&[JOINED; 18])).is_err()
        );
        let (first, last) = (LogIndex(4), LogIndex(9));
        log_round_trip(LogMessage::RepairRequest { id: 4, seed: 5, first, last });
        for has in [
            RepairResponse::Damaged,
            RepairResponse::Absent,
            RepairResponse::Busy,
            RepairResponse::Entries(vec![entry(1), entry(2)]),
        ] {
            log_round_trip(LogMessage::RepairReply { id: 6, has });
        }
        for nodes in [vec![], vec![NodeId::MIN, NodeId::MAX], vec![node_id(3); MISSED_MAX]] {
            round_trip(&PeerMessage::Missed { seed: 5, nodes });
        }
        assert!(decode_peer(Bytes::from(vec![MISSED; 9 + 8 * (MISSED_MAX + 1)])).is_err());
        assert!(decode_peer(Bytes::from(vec![MISSED; 12])).is_err());
        let mark = ChainPoint { index: first, term: Term(2), chain: 77 };
        log_round_trip(LogMessage::Chain { seed: 5, mark });
        let backwards = LogMessage::RepairRequest { id: 4, seed: 5, first: last, last: first };
        let nothing = LogMessage::RepairReply { id: 6, has: RepairResponse::Entries(Vec::new()) };
        for bad in [backwards, nothing] {
            assert!(decode_peer(Bytes::from(encode_log(&bad).concat())).is_err(), "{bad:?}");
        }
        round_trip(&PeerMessage::View(View {
            voters: vec![node_id(1), node_id(2)],
            waiting: Some("why".into()),
            ..View::default()
        }));
    }

    #[test]
    fn shard_frame_contains_only_a_message_about_its_log() {
        let decode_wrapped = |message: PeerMessage| {
            let frame = [&[SHARD], &7_u64.to_le_bytes()[..], &encode_peer(&message).concat()].concat();
            decode_peer(frame.into())
        };
        let reply = LogMessage::RepairReply { id: 6, has: RepairResponse::Entries(vec![entry(1)]) };
        let of_shard = PeerMessage::Log(LogRef::Shard(7), reply.clone());
        assert_eq!(decode_wrapped(PeerMessage::Log(LogRef::Main, reply)), Ok(of_shard.clone()));
        assert!(decode_wrapped(of_shard).is_err());
        assert!(decode_wrapped(PeerMessage::Joined { log_id: [9; 16] }).is_err());
    }

    fn entry(index: u64) -> Entry {
        let fields = EntryFields {
            seed: 5,
            index: LogIndex(index),
            term: Term(1),
            kind: EntryKind::Normal,
            base_offset: index,
            count: 1,
            time: Wall(7),
            lamport: 8,
            shard: 0,
            session: 0,
            seq: 0,
        };
        Entry::seal(fields, 9, b"payload")
    }

    proptest! {
        #[test]
        fn repair_frame_decoder_never_panics_on_arbitrary_bytes(kind in 16u8..19, bytes in proptest::collection::vec(any::<u8>(), 0..256)) {
            let mut frame = vec![kind];
            frame.extend(bytes);
            let _ = decode_peer(frame.into());
        }

        #[test]
        fn peer_frame_decoder_never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..128)) {
            let _ = decode_peer(bytes.into());
        }
    }
}
