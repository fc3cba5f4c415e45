//! Samples of the frames and control entries that feature levels 3 and 4 (cluster-wide format versions) added.
//! `said.rs` has the earlier kinds.
//!
//! The tests compile this file against the current library. The script `make-frames` compiles it against the library of
//! commit `b22d19c`.

use super::fill::filled;
use super::said::{self, Frame, Frames, ID, batch};
use bytes::Bytes;
use quorate::api::{Append, Overview, TailFrom};
use quorate::codec::{Malformed, decode, encode};
use quorate::machine::milestone::Milestone;
use quorate::machine::service::{self, Service};
use quorate::node::{NewsMessage, PeerMessage, Spare};
use quorate::record::{BATCH_HEADER_BYTES, Record, encode_batch};
use quorate::wire::found::{Found, Place, decode_found};
use quorate::wire::peer::{decode_peer, encode_peer};
use quorate::wire::rpc::{Request, Response};
use quorate_raft::Configuration;
use serde_json::{Value, json};

/// Returns all sample frames up to feature level 4 (the cluster-wide format version), without duplicates.
pub(crate) fn all() -> Vec<Frame> {
    let mut all = Frames(said::all());
    let request = |request: Request| request.encode(ID);
    let response = |response: Response| response.encode(ID);
    let peer = |message: PeerMessage| encode_peer(&message);
    let append = |hops| Append { timeout_ms: 7, hops, on_behalf_of: "client".into(), batch: batch() };

    all.each("request", |options| request(Request::OnTerms(append(0), options)));
    all.each("request", |only| request(Request::Records(TailFrom::default(), only)));

    all.each("response", |notification| response(Response::Notification(notification)));
    all.one("response", response(Response::Overview(Box::new(filled::<Overview>().remove(0)))));
    all.each("response", |retention| response(Response::Kept(retention)));
    all.each("response", |opened| response(Response::Opened(opened)));
    all.each("response", |consumers| response(Response::Consumers(consumers)));
    all.each("response", |streams| response(Response::Streams(streams)));
    all.one("response", response(Response::State { len: 9, bytes: Bytes::from_static(b"piece") }));
    all.one("response", response(Response::Found { committed: 9, next: 8, records: found() }));

    all.one("peer", peer(PeerMessage::ForwardOnTerms { id: ID, append: append(1), terms: filled().remove(0) }));
    all.one("peer", peer(PeerMessage::RepairReply { id: ID, has: Spare::Trimmed }));
    all.each("peer", |message| peer(PeerMessage::State { seed: 5, message }));
    all.one("peer", peer(PeerMessage::News(Box::new(NewsMessage::FactsHash { hash: 6 }))));
    // Encode the gossiped broadcasts without the enclosing peer frame, whose decoder would reject the generated values.
    all.each("news", |broadcast: NewsMessage| vec![encode(&broadcast).into()]);

    all.each("milestone", |(milestone, group): (Milestone, Configuration)| vec![milestone.encode(&group).into()]);
    let entry = |request| vec![service::encode(5, &[request])];
    all.each("service", |hold| entry(Service::Hold(hold)));
    all.each("service", |name| entry(Service::Release(name)));
    all.each("service", |opening| entry(Service::Open(opening)));
    all.each("service", |request| entry(Service::Consume(request)));
    all.each("service", |policy| entry(Service::Stream(policy)));
    all.each("service", |memory| entry(Service::Remember(memory)));
    all.0
}

/// Decodes a frame into JSON, using the library that this file is compiled against.
pub(crate) fn meaning(kind: &str, bytes: Bytes) -> Result<Value, Malformed> {
    Ok(match kind {
        "request" => match Request::decode(bytes.clone())? {
            (id, Request::OnTerms(append, options)) => {
                json!({"body": options, "id": id, "text": format!("{append:?}")})
            }
            (id, Request::Records(from, only)) => json!({"body": (from, only), "id": id}),
            _ => said::meaning(kind, bytes)?,
        },
        "response" => match Response::decode(bytes.clone())? {
            (id, Response::Notification(body)) => json!({"body": body, "id": id}),
            (id, Response::Overview(body)) => json!({"body": body, "id": id}),
            (id, Response::Kept(body)) => json!({"body": body, "id": id}),
            (id, Response::Opened(body)) => json!({"body": body, "id": id}),
            (id, Response::Consumers(body)) => json!({"body": body, "id": id}),
            (id, Response::Streams(body)) => json!({"body": body, "id": id}),
            (id, Response::Found { committed, next, records }) => {
                json!({"body": (committed, next), "id": id, "text": super::said::debug_text(&decode_found(records)?)})
            }
            _ => said::meaning(kind, bytes)?,
        },
        "peer" => match decode_peer(bytes.clone())? {
            PeerMessage::ForwardOnTerms { id, append, terms: options } => {
                json!({"body": options, "id": id, "text": format!("{append:?}")})
            }
            PeerMessage::State { seed, message } => json!({"body": message, "seed": seed}),
            PeerMessage::News(broadcast) => json!({"body": broadcast}),
            _ => said::meaning(kind, bytes)?,
        },
        "news" => json!({"body": decode::<NewsMessage>(&bytes, "news")?}),
        "milestone" => json!({"body": (Milestone::of(&bytes)?, decode::<Configuration>(&bytes, "configuration")?)}),
        "service" => {
            let (running_us, requests) = service::decode(&bytes).map_err(|_| Malformed("service entry"))?;
            let body = match &requests[..] {
                [Service::Hold(hold)] => json!({"hold": hold}),
                [Service::Release(name)] => json!({"release": name}),
                [Service::Open(opening)] => json!({"open": opening}),
                [Service::Consume(request)] => json!({"consume": request}),
                [Service::Stream(policy)] => json!({"stream": policy}),
                [Service::Remember(memory)] => json!({"remember": memory}),
                _ => return Err(Malformed("service entry")),
            };
            json!({"body": body, "running_us": running_us})
        }
        _ => said::meaning(kind, bytes)?,
    })
}

/// Returns an encoded search result with two records and their positions.
fn found() -> Bytes {
    let mut found = Found::default();
    for (value, offset) in [("first", 3), ("second", 700)] {
        let batch = encode_batch([Record::of(value)].iter()).expect("within all limits");
        let place = Place { offset, term: 2, time: -4, lamport: offset + 5, shard: 0 };
        found.put(place, &batch[BATCH_HEADER_BYTES..]);
    }
    found.freeze()
}
