//! Fuzzes the frames about topics and shards. Their types have private fields, so the examples are built from JSON.

use crate::harness::{SERDE_BASE_MEMORY, feed};
use crate::wire::peer_messages;
use bytes::Bytes;
use quorate::topics::TopicOptions;
use quorate_node::node::{LeaderRequest, LogMessage, LogRef, PeerMessage};
use quorate_node::wire::{decode_peer, encode_peer};
use quorate_protocol::api::RequestKind;
use quorate_protocol::topics::{TopicFilter, TopicRequest, TopicResponse};
use quorate_protocol::wire::rpc::{Request, Response};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const ID: [u8; 16] = [7; 16];
const HASH: [u8; 32] = [8; 32];

fn from_json<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn topic_requests() -> [TopicRequest; 4] {
    [
        TopicRequest::List { filter: TopicFilter::Name("orders".into()), from_leader: true },
        TopicRequest::Create { name: "orders".into(), options: TopicOptions::new(3), nonce: ID },
        TopicRequest::Delete { name: "orders".into(), first_shard: 4 },
        TopicRequest::Rebuild { agent: "n1".into(), shard: Some(4) },
    ]
}

#[test]
fn fuzzed_client_frame_about_topics_round_trips_or_is_rejected() {
    let bind = from_json(json!({"shard": 4, "log_id": ID, "relayed_for": {"name": "app", "role": "read"}}));
    let requests = topic_requests().map(|request| Request::Ask(RequestKind::Topics { request, timeout_ms: 5 }));
    let shard = json!({
        "shard": 4, "log_id": ID, "state": "ready", "leader": "a", "term": 2, "voters": ["a", "b"], "learners": [],
        "target": ["a", "b"], "tolerates": 0, "first": 1, "next": 9, "bytes": 5, "addrs": ["10.0.0.1:7373"], "impaired": ["b"],
    });
    let topics: TopicResponse = from_json(json!({
        "topics": [{"name": "orders", "state": "degraded", "replicas": 3, "shards": [shard]}],
        "is_created": true, "version": 6, "problems": [{"agent": "b", "shard": 4, "kind": "Lost", "what": "why"}],
    }));
    let requests = requests.into_iter().chain([Request::Bind(bind)]).map(|request| request.encode(9));
    let base = Response::Base(from_json(json!({"first": 1, "boundary": 9, "purged_end": 4})));
    let responses =
        [Response::Topics(topics), base, Response::Bound { is_relayed: true }].map(|response| response.encode(9));
    feed(requests.chain(responses).map(|parts| parts.concat()).collect(), SERDE_BASE_MEMORY, |bytes| {
        let bytes = Bytes::copy_from_slice(bytes);
        if let Ok((id, request)) = Request::decode(bytes.clone()) {
            assert_eq!(Request::decode(request.encode(id).concat().into()), Ok((id, request)));
        }
        if let Ok((id, response @ (Response::Topics(_) | Response::Base(_) | Response::Bound { .. }))) =
            Response::decode(bytes)
        {
            assert_eq!(Response::decode(response.encode(id).concat().into()), Ok((id, response)));
        }
    });
}

#[test]
fn fuzzed_peer_frame_about_shards_round_trips_or_is_rejected() {
    let led = json!({"seed": 7, "term": 2, "voters": [1, 2], "learners": [], "impaired": [2], "first": 1, "next": 9, "bytes": 5});
    let problem = json!({"shard": 4, "seed": 7, "kind": "Disk", "what": "why"});
    let report = json!({"replicas_max": 64, "disk_slots": 9, "led": [led], "released": [8], "problems": [problem]});
    let general = [
        json!({"Digest": {"main_log": ID, "version": 6, "hash": HASH}}),
        json!("Fetch"),
        json!({"Catalog": [1, 2, 3]}),
        json!({"Changes": {"base": 1, "sequence": 2, "report": report, "no_longer_led": [5]}}),
    ];
    let general = general.map(|message| PeerMessage::Shards(from_json(message)));
    let asks = topic_requests().map(|request| {
        PeerMessage::Log(LogRef::Main, LogMessage::Ask { id: 3, timeout_ms: 9, ask: LeaderRequest::Topics(request) })
    });
    let wrapped = peer_messages().into_iter().step_by(4).filter_map(|message| match message {
        PeerMessage::Log(_, message) => Some(PeerMessage::Log(LogRef::Shard(7), message)),
        _ => None,
    });
    let examples = general.into_iter().chain(asks).chain(wrapped).map(|message| encode_peer(&message).concat());
    feed(examples.collect(), SERDE_BASE_MEMORY, |bytes| {
        if let Ok(message) = decode_peer(Bytes::copy_from_slice(bytes)) {
            assert_eq!(decode_peer(encode_peer(&message).concat().into()), Ok(message));
        }
    });
}
