//! Crafted hostile inputs ("bombs"): lengths that claim gigabytes, deep nesting, unexpected types and invalid UTF-8.
//! Each is spliced into every kind of message that a peer or client may send.

use crate::harness::{SERDE_BASE_MEMORY, check_each};
use crate::wire::{peer_messages, requests, responses};
use bytes::Bytes;
use quorate_node::node::{LogMessage, LogRef, PeerMessage};
use quorate_node::wire::{decode_peer, encode_peer};
use quorate_protocol::wire::rpc::{Request, Response};

/// Returns named MessagePack fragments that are not the start of any valid message.
fn bombs() -> Vec<(String, Vec<u8>)> {
    let with = |head: &[u8], rest: &[u8]| [head, rest].concat();
    let huge = [0xff; 4];
    let mut bombs = vec![
        ("array of 2^32 - 1".to_owned(), with(&[0xdd], &huge)),
        ("map of 2^32 - 1".to_owned(), with(&[0xdf], &huge)),
        ("text of 2^32 - 1".to_owned(), with(&[0xdb], &huge)),
        ("bytes of 2^32 - 1".to_owned(), with(&[0xc6], &huge)),
        ("ext of 2^32 - 1".to_owned(), with(&[0xc9], &with(&huge, &[1]))),
        ("array of 2^16 - 1".to_owned(), vec![0xdc, 0xff, 0xff]),
        ("fixext".to_owned(), vec![0xd8, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
        ("never used".to_owned(), vec![0xc1]),
        ("nothing".to_owned(), vec![]),
        ("nil".to_owned(), vec![0xc0]),
        ("not a number".to_owned(), with(&[0xcb], &f64::NAN.to_be_bytes())),
        ("infinity".to_owned(), with(&[0xcb], &f64::INFINITY.to_be_bytes())),
        ("text that is none".to_owned(), vec![0xa4, 0xff, 0xfe, 0xc0, 0x80]),
        ("surrogates".to_owned(), vec![0xa3, 0xed, 0xa0, 0x80]),
        ("2^64 - 1".to_owned(), with(&[0xcf], &[0xff; 8])),
        ("-2^63".to_owned(), with(&[0xd3], &[0x80, 0, 0, 0, 0, 0, 0, 0])),
    ];
    for (what, byte) in [("arrays", 0x91), ("maps", 0x81), ("maps of nil", 0xc0), ("options", 0x92)] {
        for depth in [25, 1_000, 1_000_000] {
            bombs.push((format!("{depth} nested {what}"), vec![byte; depth]));
        }
    }
    // Each of these nested arrays claims the maximum length. A decoder must not preallocate for every nesting level,
    // because those allocations would add up.
    bombs.push(("200 nested promises".to_owned(), [0xdd, 0xff, 0xff, 0xff, 0xff].repeat(200)));
    bombs.push(("a million nils".to_owned(), with(&[0xdd, 0, 0x0f, 0x42, 0x40], &vec![0xc0; 1_000_000])));
    bombs.push(("a million empty texts".to_owned(), with(&[0xdd, 0, 0x0f, 0x42, 0x40], &vec![0xa0; 1_000_000])));
    bombs
}

/// Builds hostile inputs by truncating each valid example at every position from `header_len` on and appending each
/// fragment from `bombs()`. Large fragments are appended only at the first position.
fn splice_bombs(valid: &[Vec<u8>], header_len: usize) -> Vec<(String, Vec<u8>)> {
    let mut all = Vec::new();
    for (what, bomb) in bombs() {
        for (n, example) in valid.iter().enumerate() {
            let positions = if bomb.len() > 10_000 { header_len..header_len + 1 } else { header_len..example.len() };
            for at in positions.filter(|at| *at <= example.len()) {
                all.push((format!("{what} at {at} of example {n}"), [&example[..at], &bomb[..]].concat()));
            }
        }
    }
    all
}

#[test]
fn peer_decoder_bounds_memory_on_hostile_messagepack() {
    let valid: Vec<_> = peer_messages().iter().map(|m| encode_peer(m).concat()).collect();
    check_each(&splice_bombs(&valid, 1), SERDE_BASE_MEMORY, |bytes| drop(decode_peer(Bytes::copy_from_slice(bytes))));
}

#[test]
fn request_and_response_decoders_bound_memory_on_hostile_input() {
    let valid: Vec<_> = requests().iter().map(|r| r.encode(1).concat()).collect();
    check_each(&splice_bombs(&valid, 9), SERDE_BASE_MEMORY, |bytes| {
        drop(Request::decode(Bytes::copy_from_slice(bytes)))
    });
    let valid: Vec<_> = responses().iter().map(|r| r.encode(1).concat()).collect();
    check_each(&splice_bombs(&valid, 9), SERDE_BASE_MEMORY, |bytes| {
        drop(Response::decode(Bytes::copy_from_slice(bytes)))
    });
}

/// A single trailing byte invalidates a message. Messages that carry record batches or log entries are exempt, because
/// their self-delimiting payload extends to the end of the frame.
#[test]
fn trailing_byte_after_message_is_rejected() {
    for message in peer_messages() {
        let mut bytes = encode_peer(&message).concat();
        assert_eq!(decode_peer(bytes.clone().into()).as_ref(), Ok(&message));
        bytes.push(0);
        if !matches!(message, PeerMessage::Log(LogRef::Main, LogMessage::Forward { .. })) {
            assert!(decode_peer(bytes.into()).is_err(), "{message:?}");
        }
    }
    for request in requests() {
        let mut bytes = request.encode(3).concat();
        bytes.push(0xc0);
        if !matches!(request, Request::Append(_)) {
            assert!(Request::decode(bytes.into()).is_err(), "{request:?}");
        }
    }
    for response in responses() {
        let mut bytes = response.encode(3).concat();
        bytes.push(0xc0);
        if !matches!(response, Response::Entries { .. }) {
            assert!(Response::decode(bytes.into()).is_err(), "{response:?}");
        }
    }
}
