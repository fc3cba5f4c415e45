//! Fuzzes the wire formats: peer and client frames, record batches, log entries and control entries.

use crate::harness::{HANDWRITTEN_BASE_MEMORY, SERDE_BASE_MEMORY, feed};
use bytes::{Bytes, BytesMut};
use quorate_node::machine::bootstrap::{Bootstrap, Registration};
use quorate_node::machine::registry::Command;
use quorate_node::node::{
    ChainPoint, LeaderRequest, LeaderResponse, LogMessage, LogRef, PeerMessage, RaftMessage, RepairResponse, View,
};
use quorate_node::wire::{decode_peer, encode_peer};
use quorate_protocol::api::*;
use quorate_protocol::codec::{decode, encode};
use quorate_protocol::limits::RECORD_BYTES_MAX_DEFAULT;
use quorate_protocol::record::{self, Record};
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_raft::wal::{CHAIN_GENESIS, Entry, EntryFields, EntryKind};
use quorate_raft::{Configuration, LogIndex, Message, NodeId, Term, Wall};

fn node(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

fn main_log(message: LogMessage) -> PeerMessage {
    PeerMessage::Log(LogRef::Main, message)
}

fn failure() -> Failure {
    Failure { code: Code::Busy, effect: Effect::NotApplied, what: "what".into(), hint: "hint".into() }
}

fn appended() -> Appended {
    Appended { first: 1, last: 2, term: 3, time: -4, lamport: 5, deduped: true }
}

fn batch() -> Bytes {
    let headers = vec![("name".to_owned(), "value".to_owned()), ("n".to_owned(), String::new())];
    let full = Record {
        key: "key".into(),
        kind: "type".into(),
        headers,
        correlation: "c".into(),
        causation: "d".into(),
        ..Record::of("value")
    };
    record::encode_batch([Record::of(""), full].iter()).unwrap()
}

pub(crate) fn entries() -> Vec<Entry> {
    let mut previous = CHAIN_GENESIS;
    let kinds = [
        (EntryKind::Normal, batch()),
        (EntryKind::Noop, Bytes::new()),
        (EntryKind::Registry, encode(&command()).into()),
    ];
    let mut sealed = Vec::new();
    for (index, (kind, payload)) in (1..).zip(kinds) {
        let fields = EntryFields {
            seed: 7,
            index: LogIndex(index),
            term: Term(3),
            kind,
            base_offset: 0,
            count: 0,
            time: Wall(5),
            lamport: index,
            shard: 0,
            session: 0,
            seq: 0,
        };
        let entry = Entry::seal(fields, previous, &payload);
        previous = entry.header().chain;
        sealed.push(entry);
    }
    sealed
}

fn command() -> Command {
    Command::Register(Registration { node: node(7), name: "a1".into(), epoch: 2, boot: 9 })
}

fn operated() -> Operated {
    Operated { name: "a1".into(), node: 7, heir: Some("b".into()), voters: vec!["b".into()], ..Operated::default() }
}

/// Returns one example of each Raft message.
pub(crate) fn raft_messages() -> Vec<Message> {
    let position = serde_json::json!({"index": 4, "term": 3});
    let bodies = serde_json::json!([
        {"p": {"round": 1, "last": position}},
        {"P": {"round": 1, "granted": true}},
        {"v": {"last": position, "transfer": true}},
        {"V": {"granted": true}},
        {"a": {"prev": position, "last": position, "commit": 1, "round": 9, "quiet": false}},
        {"A": {"matched": 1, "verified": 1, "round": 0}},
        {"C": {"prev": 1, "last": 1, "runs": [{"first": 1, "term": 1}, {"first": 3, "term": 2}], "round": 0}},
        "S",
        {"r": {"id": 1}},
        {"R": {"id": 1, "index": 1}},
        {"t": {"last": position}},
    ]);
    let fence = serde_json::json!({"admitted": 1, "from_boot": 2, "to_boot": 3});
    let all = bodies.as_array().unwrap().iter();
    all.map(|body| serde_json::from_value(serde_json::json!({"term": 3, "fence": fence, "body": body})).unwrap())
        .collect()
}

pub(crate) fn peer_messages() -> Vec<PeerMessage> {
    let raft = |message| {
        main_log(LogMessage::Raft(Box::new(RaftMessage { seed: 7, wall: Wall(1), message, entries: entries() })))
    };
    let mut all: Vec<_> = raft_messages().into_iter().map(raft).collect();
    let append = Append { timeout_ms: 7, hops: 1, on_behalf_of: "ci".into(), batch: batch() };
    all.push(main_log(LogMessage::Forward { id: 1, append }));
    all.push(main_log(LogMessage::Forwarded { id: 2, result: Ok(appended()) }));
    all.push(main_log(LogMessage::Forwarded { id: 2, result: Err(failure()) }));
    all.push(main_log(LogMessage::Ask { id: 3, timeout_ms: 9, ask: LeaderRequest::Remove { node: node(4) } }));
    all.push(main_log(LogMessage::Answered { id: 3, result: Ok(LeaderResponse::Readable { next: 8 }) }));
    let operate =
        LeaderRequest::Operate { name: "a1".into(), node: Some(node(7)), verb: Verb::Promote { allow_even: true } };
    all.push(main_log(LogMessage::Ask { id: 5, timeout_ms: 9, ask: operate }));
    all.push(main_log(LogMessage::Ask { id: 6, timeout_ms: 0, ask: LeaderRequest::Drained }));
    all.push(main_log(LogMessage::Answered { id: 5, result: Ok(LeaderResponse::Operated(operated())) }));
    let view = View {
        voters: [1, 2, 3].map(node).into(),
        learners: vec![node(4)],
        waiting: Some("why".into()),
        ..View::default()
    };
    all.push(PeerMessage::View(view));
    all.push(main_log(LogMessage::RepairRequest { id: 4, seed: 7, first: LogIndex(2), last: LogIndex(9) }));
    let repair_responses =
        [RepairResponse::Entries(entries()), RepairResponse::Damaged, RepairResponse::Absent, RepairResponse::Busy];
    all.extend(repair_responses.map(|has| main_log(LogMessage::RepairReply { id: 4, has })));
    all.push(main_log(LogMessage::Chain { seed: 7, mark: ChainPoint { index: LogIndex(4), term: Term(3), chain: 5 } }));
    all
}

pub(crate) fn requests() -> Vec<Request> {
    let tail = TailFrom {
        start: Start::Time(-5),
        until: Some(9),
        stream: Some("s".into()),
        key: Some("k".into()),
        read: ReadLevel::After(3),
        ..TailFrom::default()
    };
    vec![
        Request::Append(Append { timeout_ms: 5, hops: 1, on_behalf_of: "ci".into(), batch: batch() }),
        Request::Ask(RequestKind::Await { next: 7 }),
        Request::Ask(RequestKind::Status),
        Request::Ask(RequestKind::Facts { others: true }),
        Request::Ask(RequestKind::Operate {
            name: "a1".into(),
            verb: Verb::Remove { replace_with: Some("b".into()) },
            timeout_ms: 7,
        }),
        Request::Tail(tail),
    ]
}

pub(crate) fn responses() -> Vec<Response> {
    let member = Member {
        name: "a1".into(),
        id: 7,
        addr: "10.0.0.1:7373".into(),
        state: "alive".into(),
        raft: "voter".into(),
        lag: Some(3),
        rtt_ms: Some(0.5),
        version: "0.1.0".into(),
        tags: [("rack".to_owned(), "r1".to_owned())].into(),
        draining: true,
        pinned: Some("learner".into()),
    };
    vec![
        Response::Appended(appended()),
        Response::Answer(ResponseKind::Members(vec![member.clone(), member])),
        Response::Answer(ResponseKind::Facts(Box::default())),
        Response::Answer(ResponseKind::Readable { next: 4 }),
        Response::Answer(ResponseKind::Operated(operated())),
        Response::Failed(failure()),
        Response::Entries { committed: 8, entries: entries().iter().flat_map(|e| e.bytes().to_vec()).collect() },
        Response::End { next: 3 },
    ]
}

/// Any peer message that decodes successfully must survive an encode/decode round trip.
#[test]
fn fuzzed_peer_message_round_trips_or_is_rejected() {
    let examples = peer_messages().iter().map(|m| encode_peer(m).concat()).collect();
    feed(examples, SERDE_BASE_MEMORY, |bytes| {
        if let Ok(message) = decode_peer(Bytes::copy_from_slice(bytes)) {
            let again = encode_peer(&message).concat();
            assert_eq!(decode_peer(again.into()), Ok(message));
        }
    });
}

#[test]
fn fuzzed_client_request_round_trips_or_is_rejected() {
    let examples = requests().iter().map(|r| r.encode(9).concat()).collect();
    feed(examples, SERDE_BASE_MEMORY, |bytes| {
        if let Ok((id, request)) = Request::decode(Bytes::copy_from_slice(bytes)) {
            let again = request.encode(id).concat();
            assert_eq!(Request::decode(again.into()), Ok((id, request)));
        }
    });
}

/// The types that describe a producer's progress are private, so the valid example messages are deserialized from JSON.
#[test]
fn fuzzed_producer_progress_message_round_trips_or_is_rejected() {
    let progress = r#"{"lines":7,"hash":340282366920938463463374607431768211455}"#;
    let lookup = r#"{"who":"ci","names":["a","b"],"min_token":9}"#;
    let states = format!(r#"[null,{{"appended":5,"stored":{{"progress":{progress},"first_offset":3}}}}]"#);
    let options = format!(r#"{{"once":{{"Producer":{{"name":"a","token":9,"at":5}}}},"progress":{progress}}}"#);
    let append = Append { timeout_ms: 5, hops: 0, on_behalf_of: "".into(), batch: batch() };
    let ask = LeaderRequest::Producers(serde_json::from_str(lookup).unwrap());
    let answer = LeaderResponse::Producers(serde_json::from_str(&states).unwrap());
    let frames = [
        Request::OnTerms(append, serde_json::from_str(&options).unwrap()).encode(9),
        Request::Ask(RequestKind::Producers { lookup: serde_json::from_str(lookup).unwrap(), timeout_ms: 5 }).encode(9),
        Response::Producers(serde_json::from_str(&states).unwrap()).encode(9),
        encode_peer(&main_log(LogMessage::Ask { id: 3, timeout_ms: 9, ask })),
        encode_peer(&main_log(LogMessage::Answered { id: 3, result: Ok(answer) })),
    ];
    feed(frames.iter().map(|parts| parts.concat()).collect(), SERDE_BASE_MEMORY, |bytes| {
        let bytes = Bytes::copy_from_slice(bytes);
        if let Ok((id, request)) = Request::decode(bytes.clone()) {
            assert_eq!(Request::decode(request.encode(id).concat().into()), Ok((id, request)));
        }
        if let Ok((id, response @ Response::Producers(_))) = Response::decode(bytes.clone()) {
            assert_eq!(Response::decode(response.encode(id).concat().into()), Ok((id, response)));
        }
        if let Ok(message) = decode_peer(bytes) {
            assert_eq!(decode_peer(encode_peer(&message).concat().into()), Ok(message));
        }
    });
}

/// A client must tolerate arbitrary responses. The round trip compares encoded bytes instead of values, because a
/// response may contain NaN, which does not equal itself.
#[test]
fn fuzzed_response_round_trips_or_is_rejected() {
    let examples = responses().iter().map(|r| r.encode(9).concat()).collect();
    feed(examples, SERDE_BASE_MEMORY, |bytes| {
        if let Ok((id, response)) = Response::decode(Bytes::copy_from_slice(bytes)) {
            let again = response.encode(id).concat();
            let (_, read) = Response::decode(again.clone().into()).expect("what was written is read");
            assert_eq!(read.encode(id).concat(), again);
        }
    });
}

/// An accepted batch re-encodes to the same bytes, except for the sequence numbers that the leader assigns.
#[test]
fn fuzzed_record_batch_round_trips_or_is_rejected() {
    feed(vec![batch().to_vec()], HANDWRITTEN_BASE_MEMORY, |bytes| {
        let bytes = Bytes::copy_from_slice(bytes);
        let checked = record::check_batch(&bytes, RECORD_BYTES_MAX_DEFAULT);
        if let Ok(count) = checked {
            let stored = record::decode_batch(&bytes).expect("it was checked");
            assert_eq!(stored.len(), count as usize);
            let records: Vec<_> = stored.into_iter().map(|s| s.record).collect();
            let again = record::encode_batch(records.iter()).expect("it was checked");
            assert_eq!(again.len(), bytes.len());
            let read: Vec<_> = record::decode_batch(&again).expect("just made").into_iter().map(|s| s.record).collect();
            assert_eq!(read, records);
            assert_eq!(record::join(&mut BytesMut::from(&bytes[..]), &bytes).is_ok(), count < 8_192);
        }
        let _ = record::decode_batch(&bytes);
    });
}

#[test]
fn fuzzed_log_entries_round_trip_or_are_rejected() {
    let example: Vec<u8> = entries().iter().flat_map(|e| e.bytes().to_vec()).collect();
    feed(vec![example], HANDWRITTEN_BASE_MEMORY, |bytes| {
        if let Ok(read) = Entry::decode_many(Bytes::copy_from_slice(bytes), 100) {
            let again: Vec<u8> = read.iter().flat_map(|e| e.bytes().to_vec()).collect();
            assert_eq!(again, bytes);
        }
    });
}

/// Every node decodes the payloads of control entries (configuration, bootstrap and member registration) that other
/// nodes wrote, so decoding must tolerate any input.
#[test]
fn fuzzed_control_entry_payload_round_trips_or_is_rejected() {
    let configuration =
        Configuration { voters: [node(1), node(2)].into(), outgoing: [node(3)].into(), learners: [node(4)].into() };
    let initial_member = Registration { node: node(7), name: "a1".into(), epoch: 2, boot: 9 };
    let bootstrap_entry = Bootstrap {
        log_id: [7; 16],
        configuration: configuration.clone(),
        founder: initial_member,
        record_bytes_max: 9,
        others: Vec::new(),
    };
    let examples = vec![encode(&configuration), encode(&bootstrap_entry), encode(&command())];
    feed(examples, SERDE_BASE_MEMORY, |bytes| {
        if let Ok(value) = decode::<Configuration>(bytes, "configuration") {
            assert_eq!(decode::<Configuration>(&encode(&value), "configuration"), Ok(value));
        }
        if let Ok(value) = decode::<Bootstrap>(bytes, "founding") {
            assert_eq!(decode::<Bootstrap>(&encode(&value), "founding"), Ok(value));
        }
        if let Ok(value) = decode::<Command>(bytes, "command") {
            assert_eq!(decode::<Command>(&encode(&value), "command"), Ok(value));
        }
    });
}
