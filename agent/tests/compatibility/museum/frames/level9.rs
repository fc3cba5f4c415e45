//! Samples of the frames and control entries that feature levels 5 to 9 added. `level4.rs` has the earlier kinds, with
//! the variants that these levels added to them.
//!
//! The tests compile this file against the current library. The script `make-frames` compiles it against the library of
//! commit `9d7fa16c`.

use super::fill::first;
use super::level4;
use super::said::{Frame, Frames, ID};
use bytes::Bytes;
use quorate::codec::Malformed;
use quorate::machine::internal_command::{self, InternalCommand};
use quorate::node::PeerMessage;
use quorate::wire::peer::{decode_peer, encode_peer};
use quorate::wire::rpc::{Request, Response};
use serde_json::{Value, json};

/// Returns all sample frames up to feature level 9, without duplicates.
pub(crate) fn all() -> Vec<Frame> {
    let mut all = Frames(level4::all());
    let response = |response: Response| response.encode(ID);
    let peer = |message: PeerMessage| encode_peer(&message);
    let entry = |command| vec![internal_command::encode(5, &[command])];

    all.one("request", Request::TailWithProgress(first()).encode(ID));
    all.one("request", Request::Bind(first()).encode(ID));

    all.each("response", |states| response(Response::Producers(states)));
    all.one("response", response(Response::Machine(Bytes::from_static(b"body"))));
    all.one("response", response(Response::Topics(first())));
    all.each("response", |is_relayed| response(Response::Bound { is_relayed }));

    all.one("peer", peer(PeerMessage::Shard { seed: 5, message: Box::new(PeerMessage::Joined { log_id: [9; 16] }) }));
    all.each("peer", |message| peer(PeerMessage::Shards(message)));
    all.each("peer", |message| peer(PeerMessage::Access(message)));
    all.each("peer", |message| peer(PeerMessage::SigningKey(message)));

    all.each("service", |offset| entry(InternalCommand::Expire(offset)));
    all.each("service", |time| entry(InternalCommand::Clock(time)));
    all.each("service", |command| entry(InternalCommand::Machine(command)));
    all.0
}

/// Decodes a frame into JSON, using the library that this file is compiled against.
pub(crate) fn meaning(kind: &str, bytes: Bytes) -> Result<Value, Malformed> {
    let added = match kind {
        "request" => match Request::decode(bytes.clone())? {
            (id, Request::TailWithProgress(body)) => Some(json!({"body": body, "id": id})),
            (id, Request::Bind(body)) => Some(json!({"body": body, "id": id})),
            _ => None,
        },
        "response" => match Response::decode(bytes.clone())? {
            (id, Response::Producers(body)) => Some(json!({"body": body, "id": id})),
            (id, Response::Topics(body)) => Some(json!({"body": body, "id": id})),
            _ => None,
        },
        "peer" => match decode_peer(bytes.clone())? {
            PeerMessage::Shards(body) => Some(json!({"body": body})),
            PeerMessage::Access(body) => Some(json!({"body": body})),
            PeerMessage::SigningKey(body) => Some(json!({"body": body})),
            _ => None,
        },
        "service" => match &internal_command::decode(&bytes).map_err(|_| Malformed("service entry"))?.1[..] {
            [InternalCommand::Expire(offset)] => Some(json!({"body": {"expire": offset}})),
            [InternalCommand::Clock(time)] => Some(json!({"body": {"clock": time}})),
            [InternalCommand::Machine(command)] => Some(json!({"body": {"machine": command}})),
            _ => None,
        },
        _ => None,
    };
    added.map_or_else(|| level4::meaning(kind, bytes), Ok)
}
