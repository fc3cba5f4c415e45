//! Fuzzes the frames for joining and renewal, the CSR in them, and the frames about the signing key.

use crate::harness::{SERDE_BASE_MEMORY, feed};
use bytes::Bytes;
use quorate_certs::{PrivateKey, PublicKey};
use quorate_node::node::{LeaderRequest, LogMessage, LogRef, PeerMessage};
use quorate_node::wire::{decode_peer, encode_peer};
use quorate_protocol::api::{Code, Effect, Failure};
use quorate_protocol::wire::enrol::{
    EnrolRequest, Enrolled, decode_application, decode_response, encode_application, encode_response,
};
use serde_json::{from_value, json};

#[test]
fn fuzzed_enrolment_frame_round_trips_or_is_rejected() {
    let key = PrivateKey::generate().unwrap();
    let (csr, hash) = (key.csr().unwrap(), key.hash());
    let requests = [None, Some("n1".to_owned())].map(|agent_name| EnrolRequest { csr: csr.clone(), agent_name });
    let failure = Failure { code: Code::Conflict, effect: Effect::NotApplied, what: "why".into(), hint: "how".into() };
    let responses = [Ok(Enrolled { cert_pem: "certificate".into(), ca_pem: "authority".into() }), Err(failure)];
    let frames = requests
        .iter()
        .map(|request| encode_application(request.clone(), None))
        .chain(responses.iter().map(encode_response));
    feed(frames.map(Vec::from).collect(), SERDE_BASE_MEMORY, |bytes| {
        if let Ok((request, applicant)) = decode_application(bytes) {
            if let Ok(requested) = PublicKey::from_csr(&request.csr) {
                assert_eq!(requested.hash(), hash, "the signature of a CSR covers its key");
            }
            assert_eq!(decode_application(&encode_application(request.clone(), applicant)), Ok((request, applicant)));
        }
        if let Ok(response) = decode_response(bytes) {
            assert_eq!(decode_response(&encode_response(&response)), Ok(response));
        }
    });
}

#[test]
fn fuzzed_peer_frame_about_the_signing_key_round_trips_or_is_rejected() {
    let id = [8; 32];
    let messages = [
        json!({"Probe": {"needs_key": true}}),
        json!({"Stored": [id, id]}),
        json!({"Fetch": id}),
        json!({"Key": [1, 2, 3]}),
        json!({"Offer": {"term": 2, "attempt": 1, "generation": 3, "secret": [1, 2, 3]}}),
        json!("Discard"),
    ];
    let call = from_value(json!({"proof": id, "csr": [4, 5], "agent_name": "n1"})).unwrap();
    let forwarded =
        PeerMessage::Log(LogRef::Main, LogMessage::Ask { id: 1, timeout_ms: 5, ask: LeaderRequest::Enrol(call) });
    let messages = messages.into_iter().map(|it| PeerMessage::SigningKey(from_value(it).unwrap())).chain([forwarded]);
    feed(messages.map(|message| encode_peer(&message).concat()).collect(), SERDE_BASE_MEMORY, |bytes| {
        if let Ok(
            message @ (PeerMessage::SigningKey(_)
            | PeerMessage::Log(LogRef::Main, LogMessage::Ask { ask: LeaderRequest::Enrol(_), .. })),
        ) = decode_peer(Bytes::copy_from_slice(bytes))
        {
            assert_eq!(decode_peer(encode_peer(&message).concat().into()), Ok(message));
        }
    });
}
