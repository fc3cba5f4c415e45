//! Samples of every kind of frame and control entry at feature level 2 (the cluster-wide format version), and a
//! function that decodes them to JSON. `level4.rs` has the kinds that were added later.
//!
//! The tests compile this file against the current library. The script `make-frames` compiles it against the released
//! library.

use super::fill::filled;
use bytes::Bytes;
use quorate::api::{Append, Appended};
use quorate::codec::{Malformed, decode, encode};
use quorate::machine::registry::{Command, Fact};
use quorate::node::{Founding, Mark, PeerMessage, RaftMessage, Spare};
use quorate::pledge::{Founder, Proposal, Report, Words};
use quorate::record::{Record, encode_batch};
use quorate::wire::peer::{decode_peer, encode_peer};
use quorate::wire::rpc::{Request, Response};
use quorate_raft::wal::{CHAIN_GENESIS, Entry, EntryFields, EntryKind};
use quorate_raft::{Configuration, LogIndex, Term, Wall};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The request id used in every frame that has one.
pub(super) const ID: u64 = 0x0102_0304_0506_0708;

/// One encoded sample: a network frame, the payload of a control entry, or one item of the member registry as stored in
/// a checkpoint.
#[derive(Debug)]
pub(crate) struct Frame {
    /// The kind of sample: a frame (`request`, `response`, `peer`), a control entry (`command`, `configuration`,
    /// `founding`), or a member registry item in a checkpoint (`fact`). `level4.rs` adds more kinds.
    pub(crate) kind: &'static str,
    pub(crate) bytes: Bytes,
}

/// Returns all sample frames, without duplicates.
pub(crate) fn all() -> Vec<Frame> {
    let mut all = Frames(Vec::new());
    let request = |request: Request| request.encode(ID);
    let response = |response: Response| response.encode(ID);
    let peer = |message: PeerMessage| encode_peer(&message);
    let entries = || vec![entry(1), entry(2)];

    all.each("request", |ask| request(Request::Ask(ask)));
    all.each("request", |from| request(Request::Tail(from)));
    let append = |hops| Append { timeout_ms: 7, hops, on_behalf_of: "client".into(), batch: batch() };
    all.one("request", request(Request::Append(append(0))));

    all.each("response", |answer| response(Response::Answer(answer)));
    all.each("response", |failure| response(Response::Failed(failure)));
    for deduped in [false, true] {
        all.one("response", response(Response::Appended(Appended { deduped, ..appended() })));
    }
    let concatenated: Vec<u8> = entries().iter().flat_map(|entry| entry.bytes().to_vec()).collect();
    all.one("response", response(Response::Entries { committed: 9, entries: concatenated.into() }));
    all.one("response", response(Response::End { next: 9 }));

    all.each("peer", |message| {
        peer(PeerMessage::Raft(Box::new(RaftMessage { seed: 5, wall: Wall(6), message, entries: entries() })))
    });
    all.each("peer", |ask| peer(PeerMessage::Ask { id: ID, timeout_ms: 7, ask }));
    all.each("peer", |result| peer(PeerMessage::Answered { id: ID, result }));
    all.each("peer", |view| peer(PeerMessage::View(view)));
    all.each("peer", |failure| peer(PeerMessage::Forwarded { id: ID, result: Err(failure) }));
    let (first, last) = (LogIndex(2), LogIndex(9));
    let mark = Mark { index: first, term: Term(3), chain: 4 };
    for message in [
        PeerMessage::Forward { id: ID, append: append(1) },
        PeerMessage::Forwarded { id: ID, result: Ok(appended()) },
        PeerMessage::Joined { log_id: [9; 16] },
        PeerMessage::RepairRequest { id: ID, seed: 5, first, last },
        PeerMessage::RepairReply { id: ID, has: Spare::Entries(entries()) },
        PeerMessage::RepairReply { id: ID, has: Spare::Damaged },
        PeerMessage::RepairReply { id: ID, has: Spare::Absent },
        PeerMessage::RepairReply { id: ID, has: Spare::Busy },
        PeerMessage::Missed { seed: 5, nodes: vec![1, 2] },
        PeerMessage::Chain { seed: 5, mark },
        PeerMessage::Founding(Box::new(report())),
    ] {
        all.one("peer", peer(message));
    }

    all.each("command", |command: Command| vec![encode(&command).into()]);
    all.each("configuration", |configuration: Configuration| vec![encode(&configuration).into()]);
    all.each("founding", |founding: Founding| vec![encode(&founding).into()]);
    all.each("fact", |fact: Fact| vec![encode(&fact).into()]);
    all.0
}

/// Decodes a frame into JSON. The `body` key holds the frame's MessagePack part.
pub(crate) fn meaning(kind: &str, bytes: Bytes) -> Result<Value, Malformed> {
    Ok(match kind {
        "request" => {
            let (id, request) = Request::decode(bytes)?;
            match request {
                Request::Ask(ask) => json!({"body": ask, "id": id}),
                Request::Tail(from) => json!({"body": from, "id": id}),
                other => json!({"id": id, "text": debug_text(&other)}),
            }
        }
        "response" => {
            let (id, response) = Response::decode(bytes)?;
            match response {
                Response::Answer(answer) => json!({"body": answer, "id": id}),
                Response::Failed(failure) => json!({"body": failure, "id": id}),
                other => json!({"id": id, "text": debug_text(&other)}),
            }
        }
        "peer" => match decode_peer(bytes)? {
            PeerMessage::Raft(raft) => {
                json!({"body": raft.message, "seed": raft.seed, "wall": raft.wall, "entries": positions(&raft.entries)})
            }
            PeerMessage::Ask { id, timeout_ms, ask } => json!({"body": (id, timeout_ms, ask)}),
            PeerMessage::Answered { id, result } => json!({"body": (id, result)}),
            PeerMessage::View(view) => json!({"body": view}),
            PeerMessage::Forwarded { id, result: Err(failure) } => json!({"body": failure, "id": id}),
            PeerMessage::RepairReply { id, has: Spare::Entries(entries) } => {
                json!({"id": id, "entries": positions(&entries)})
            }
            other => json!({"text": debug_text(&other)}),
        },
        "command" => json!({"body": decode::<Command>(&bytes, "command")?}),
        "configuration" => json!({"body": decode::<Configuration>(&bytes, "configuration")?}),
        "founding" => json!({"body": decode::<Founding>(&bytes, "founding")?}),
        "fact" => json!({"body": decode::<Fact>(&bytes, "fact")?}),
        _ => return Err(Malformed("kind of frame")),
    })
}

/// Returns the index, term, chain hash and record count of each entry.
fn positions(entries: &[Entry]) -> Value {
    entries.iter().map(Entry::header).map(|of| json!([of.index, of.term, of.chain, of.count])).collect()
}

pub(super) struct Frames(pub(super) Vec<Frame>);

impl Frames {
    pub(super) fn one(&mut self, kind: &'static str, parts: Vec<Bytes>) {
        let bytes = Bytes::from(parts.concat());
        if !self.0.iter().any(|frame| frame.kind == kind && frame.bytes == bytes) {
            self.0.push(Frame { kind, bytes });
        }
    }

    pub(super) fn each<T: DeserializeOwned>(&mut self, kind: &'static str, frame: impl Fn(T) -> Vec<Bytes>) {
        filled().into_iter().for_each(|value| self.one(kind, frame(value)));
    }
}

fn appended() -> Appended {
    Appended { first: 1, last: 2, term: 3, time: -4, lamport: 5, deduped: false }
}

pub(super) fn batch() -> Bytes {
    let full = Record {
        key: "key".into(),
        kind: "type".into(),
        headers: vec![("name".to_owned(), "value".to_owned())],
        correlation: "correlation".into(),
        causation: "causation".into(),
        ..Record::of("value")
    };
    encode_batch([Record::of(""), full].iter()).expect("within all limits")
}

fn entry(index: u64) -> Entry {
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
}

/// Returns a sample message of the bootstrap protocol. In the message, an initial member reports on a proposal for the
/// new cluster. That member has not signed the proposal yet.
fn report() -> Report {
    let founder = |node: u8| Founder { node: node.into(), key: [node; 32], name: format!("n{node}") };
    let proposal = Proposal::new([1; 16], 2, 1 << 20, vec![founder(1), founder(2), founder(3)]);
    let pledge = proposal.map(|proposal| (proposal, Words::default()));
    Report {
        key: [1; 32],
        expect: 3,
        record_bytes_max: 1 << 20,
        floor: 1,
        log: Some([8; 16]),
        pledge,
        never: Some(([7; 16], [6; 64])),
    }
}

/// Formats `value` as a released version would. Released versions have other names for some types and fields.
pub(super) fn debug_text(value: &impl std::fmt::Debug) -> String {
    let renamed = [
        ("ChainPoint {", "Mark {"),
        ("InitialMember {", "Founder {"),
        ("ProposalContent {", "Content {"),
        ("StatementSet", "Words"),
        ("RecordPosition {", "Place {"),
        ("initial_members:", "founders:"),
    ];
    renamed.iter().fold(format!("{value:?}"), |text, (current, released)| text.replace(current, released))
}
