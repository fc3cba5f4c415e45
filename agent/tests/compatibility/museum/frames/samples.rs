//! Samples of every kind of frame and control entry. `make-frames` also compiles this file with a release's libraries.

use super::bodies::BODIES;
use super::fill::{filled, first};
use quorate_node::bootstrap::{InitialMember, Proposal, Report, StatementSet};
use quorate_node::machine::checkpoint_marker::CheckpointMarker;
use quorate_node::machine::internal_command::{self, InternalCommand};
use quorate_node::node::{BroadcastMessage, ChainPoint, LogMessage, LogRef, PeerMessage, RaftMessage, RepairResponse};
use quorate_node::wire::encode_peer;
use quorate_protocol::api::{Append, Appended, TailFrom};
use quorate_protocol::record::{BATCH_HEADER_BYTES, Record, encode_batch};
use quorate_protocol::wire::found::{Found, RecordPosition};
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_raft::wal::{CHAIN_GENESIS, Entry, EntryFields, EntryKind};
use quorate_raft::{Configuration, LogIndex, NodeId, Term, Wall};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

/// The request id of every frame that has one.
const ID: u64 = 0x0102_0304_0506_0708;

/// An encoded frame, a body inside a frame, or the payload of a control entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sample {
    pub(crate) kind: &'static str,
    pub(crate) bytes: Vec<u8>,
}

/// Returns all samples, without duplicates.
pub(crate) fn all() -> Vec<Sample> {
    let bodies =
        BODIES.iter().flat_map(|body| (body.samples)().into_iter().map(|bytes| Sample { kind: body.kind, bytes }));
    let frames = [fixed_layouts(), requests(), responses(), peer_frames(), control_entries()].concat();
    let mut seen = BTreeSet::new();
    frames.into_iter().chain(bodies).filter(|sample| seen.insert(sample.clone())).collect()
}

/// Returns the frames that contain no MessagePack. The fields of each have distinct values.
pub(crate) fn fixed_layouts() -> Vec<Sample> {
    let appended = Appended { first: 1, last: 2, term: 3, time: -4, lamport: 5, deduped: false };
    let concatenated: Vec<u8> = entries().iter().flat_map(|entry| entry.bytes().to_vec()).collect();
    let responses = [
        Response::Appended(appended),
        Response::Appended(Appended { deduped: true, ..appended }),
        Response::Entries { committed: 9, entries: concatenated.into() },
        Response::End { next: 9 },
        Response::State { len: 9, bytes: "piece".into() },
        Response::Found { committed: 9, next: 8, records: matching_records().into() },
        Response::Machine("body".into()),
        Response::Bound { is_relayed: false },
        Response::Bound { is_relayed: true },
    ];
    let chain = LogMessage::Chain { seed: 5, mark: ChainPoint { index: LogIndex(2), term: Term(3), chain: 4 } };
    let peer_messages = [
        main_log(LogMessage::Forward { id: ID, append: append(1) }),
        main_log(LogMessage::Forwarded { id: ID, result: Ok(appended) }),
        PeerMessage::Joined { log_id: [9; 16] },
        main_log(LogMessage::RepairRequest { id: ID, seed: 5, first: LogIndex(2), last: LogIndex(9) }),
        main_log(LogMessage::RepairReply { id: ID, has: RepairResponse::Entries(entries()) }),
        main_log(LogMessage::RepairReply { id: ID, has: RepairResponse::Damaged }),
        main_log(LogMessage::RepairReply { id: ID, has: RepairResponse::Absent }),
        main_log(LogMessage::RepairReply { id: ID, has: RepairResponse::Busy }),
        main_log(LogMessage::RepairReply { id: ID, has: RepairResponse::Trimmed }),
        PeerMessage::Missed { seed: 5, nodes: first() },
        main_log(chain.clone()),
        PeerMessage::Founding(Box::new(bootstrap_report())),
        PeerMessage::Log(LogRef::Shard(6), chain),
    ];
    [vec![request(Request::Append(append(0)))], responses.map(response).into(), peer_messages.map(peer).into()].concat()
}

fn requests() -> Vec<Sample> {
    [
        each(|kind| request(Request::Ask(kind))),
        each(|from| request(Request::Tail(from))),
        each(|options| request(Request::OnTerms(append(0), options))),
        each(|filter| request(Request::Records(TailFrom::default(), filter))),
        vec![request(Request::TailWithProgress(first())), request(Request::Bind(first()))],
    ]
    .concat()
}

fn responses() -> Vec<Sample> {
    [
        each(|kind| response(Response::Answer(kind))),
        each(|failure| response(Response::Failed(failure))),
        each(|notification| response(Response::Notification(notification))),
        each(|retention| response(Response::Kept(retention))),
        each(|opened| response(Response::Opened(opened))),
        each(|consumers| response(Response::Consumers(consumers))),
        each(|streams| response(Response::Streams(streams))),
        each(|states| response(Response::Producers(states))),
        each(|members| response(Response::Members(members))),
        each(|base| response(Response::Base(base))),
        vec![response(Response::Overview(first())), response(Response::Topics(first()))],
    ]
    .concat()
}

fn peer_frames() -> Vec<Sample> {
    let raft = |message| RaftMessage { seed: 5, wall: Wall(6), message, entries: entries() };
    [
        each(|message| peer(main_log(LogMessage::Raft(Box::new(raft(message)))))),
        each(|ask| peer(main_log(LogMessage::Ask { id: ID, timeout_ms: 7, ask }))),
        each(|result| peer(main_log(LogMessage::Answered { id: ID, result }))),
        each(|view| peer(PeerMessage::View(view))),
        each(|failure| peer(main_log(LogMessage::Forwarded { id: ID, result: Err(failure) }))),
        each(|message| peer(main_log(LogMessage::State { seed: 5, message }))),
        each(|message| peer(PeerMessage::Shards(message))),
        each(|message| peer(PeerMessage::Access(message))),
        each(|message| peer(PeerMessage::SigningKey(message))),
        each(|message| peer(PeerMessage::Lineage(message))),
        each(|report| peer(PeerMessage::Stability(report))),
        vec![
            peer(main_log(LogMessage::ForwardOnTerms { id: ID, append: append(1), terms: first() })),
            // The decoder of this frame rejects most generated values, so the others are bodies of the kind `news`.
            peer(PeerMessage::News(Box::new(BroadcastMessage::FactsHash { hash: 6 }))),
        ],
    ]
    .concat()
}

fn control_entries() -> Vec<Sample> {
    let entry = |kind, command| Sample { kind, bytes: internal_command::encode(5, &[command]).into() };
    let marker = |(marker, configuration): (CheckpointMarker, Configuration)| Sample {
        kind: "milestone",
        bytes: marker.encode(&configuration),
    };
    [
        each(marker),
        each(|hold| entry("service", InternalCommand::Hold(hold))),
        each(|name| entry("service", InternalCommand::Release(name))),
        each(|request| entry("service", InternalCommand::Open(request))),
        each(|request| entry("service", InternalCommand::Consume(request))),
        each(|policy| entry("service", InternalCommand::Stream(policy))),
        each(|retention| entry("service", InternalCommand::Remember(retention))),
        each(|offset| entry("service", InternalCommand::Expire(offset))),
        each(|time| entry("service", InternalCommand::Clock(time))),
        each(|command| entry("service", InternalCommand::Machine(command))),
        each(|report| entry("service", InternalCommand::ClockReport(report))),
        each(|report| entry("service", InternalCommand::DeletionReport(report))),
        each(|end| entry("service", InternalCommand::SegmentEnd(end))),
        each(|step| entry("round", InternalCommand::Round(step))),
    ]
    .concat()
}

/// Returns a sample for each combination of the variants in `T`.
fn each<T: DeserializeOwned>(sample: impl Fn(T) -> Sample) -> Vec<Sample> {
    filled().into_iter().map(sample).collect()
}

fn request(request: Request) -> Sample {
    Sample { kind: "request", bytes: request.encode(ID).concat() }
}

fn response(response: Response) -> Sample {
    Sample { kind: "response", bytes: response.encode(ID).concat() }
}

fn peer(message: PeerMessage) -> Sample {
    Sample { kind: "peer", bytes: encode_peer(&message).concat() }
}

fn main_log(message: LogMessage) -> PeerMessage {
    PeerMessage::Log(LogRef::Main, message)
}

fn append(hops: u8) -> Append {
    Append { timeout_ms: 7, hops, on_behalf_of: "client".into(), batch: batch().into() }
}

fn batch() -> Vec<u8> {
    let full = Record {
        key: "key".into(),
        kind: "type".into(),
        headers: vec![("name".to_owned(), "value".to_owned())],
        correlation: "correlation".into(),
        causation: "causation".into(),
        ..Record::of("value")
    };
    encode_batch([Record::of(""), full].iter()).expect("within all limits").into()
}

fn entries() -> Vec<Entry> {
    let entry = |index: u64| {
        let fields = EntryFields {
            seed: 5,
            index: LogIndex(index),
            term: Term(3),
            kind: EntryKind::Normal,
            base_offset: 2 * (index - 1),
            count: 2,
            time: Wall(7),
            lamport: 8,
            shard: 0,
            session: 0,
            seq: 0,
        };
        Entry::seal(fields, CHAIN_GENESIS, &batch())
    };
    vec![entry(1), entry(2)]
}

/// Returns two encoded records with their positions.
fn matching_records() -> Vec<u8> {
    let mut records = Found::default();
    for (value, offset) in [("first", 3), ("second", 700)] {
        let batch = encode_batch([Record::of(value)].iter()).expect("within all limits");
        let position = RecordPosition { offset, term: 2, time: -4, lamport: offset + 5, shard: 0 };
        records.put(position, &batch[BATCH_HEADER_BYTES..]);
    }
    records.freeze().into()
}

/// Returns the report of an initial member that has not yet signed the proposal for a new cluster.
fn bootstrap_report() -> Report {
    let member =
        |node: u8| InitialMember { node: NodeId::new(node.into()).unwrap(), key: [node; 32], name: format!("n{node}") };
    let proposal = Proposal::new([1; 16], 2, 1 << 20, vec![member(1), member(2), member(3)]);
    Report {
        key: [1; 32],
        expect: 3,
        record_bytes_max: 1 << 20,
        floor: 1,
        log: Some([8; 16]),
        bootstrap_vote: proposal.map(|proposal| (proposal, StatementSet::default())),
        never: Some(([7; 16], [6; 64])),
    }
}
