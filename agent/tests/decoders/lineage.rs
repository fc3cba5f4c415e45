//! Fuzzes the questions and answers about earlier starts, and the frames about registrations and joining agents.

use crate::harness::{SERDE_BASE_MEMORY, feed};
use bytes::Bytes;
use quorate_node::node::{Answer, LeaderRequest, LogMessage, LogRef, PeerMessage, Question};
use quorate_node::wire::{decode_peer, encode_peer};
use quorate_protocol::codec::{decode, encode_named};
use quorate_protocol::wire::enrol::{Applicant, EnrolRequest, decode_application, encode_application};
use quorate_raft::NodeId;
use serde_json::{from_value, json};

#[test]
fn fuzzed_frame_about_lineage_round_trips_or_is_rejected() {
    let rank = json!({"log": 1, "term": 2, "index": 3, "start": [4, 5]});
    let references = json!({"registered": rank, "admitted": {"start": [5, 6], "rank": rank}, "refused": [[6, 7]]});
    let question: Question = from_value(json!({"references": references, "is_namesake": false})).unwrap();
    let answer = json!({"start": [6, 8], "rank": rank, "owned": [[[5, 6], true], [[4, 5], null]], "is_namesake": true});
    let answer: Answer = from_value(answer).unwrap();
    let call = from_value(json!({"proof": vec![8; 32], "csr": [4, 5], "agent_name": "n1"})).unwrap();
    let agent = from_value(json!({"node": 1, "is_namesake": true, "addr": "192.0.2.1:7373"})).unwrap();
    let request = EnrolRequest { csr: vec![4, 5], agent_name: Some("n1".into()) };
    let frames = vec![
        encode_named(&question),
        encode_named(&answer),
        encode_application(request, Some(Applicant { node: NodeId::MIN, is_namesake: true })).into(),
        encode_peer(&PeerMessage::Lineage(from_value(json!({"Registered": rank})).unwrap())).concat(),
        encode_peer(&PeerMessage::Log(
            LogRef::Main,
            LogMessage::Ask { id: 1, timeout_ms: 5, ask: LeaderRequest::Join(call, agent) },
        ))
        .concat(),
    ];
    feed(frames, SERDE_BASE_MEMORY, |bytes| {
        if let Ok(question) = decode::<Question>(bytes, "question") {
            assert_eq!(decode(&encode_named(&question), "question"), Ok(question));
        }
        if let Ok(answer) = decode::<Answer>(bytes, "answer") {
            assert_eq!(decode(&encode_named(&answer), "answer"), Ok(answer));
        }
        if let Ok((request, applicant)) = decode_application(bytes) {
            assert_eq!(decode_application(&encode_application(request.clone(), applicant)), Ok((request, applicant)));
        }
        if let Ok(
            message @ (PeerMessage::Lineage(_)
            | PeerMessage::Log(LogRef::Main, LogMessage::Ask { ask: LeaderRequest::Join(..), .. })),
        ) = decode_peer(Bytes::copy_from_slice(bytes))
        {
            assert_eq!(decode_peer(encode_peer(&message).concat().into()), Ok(message));
        }
    });
}
