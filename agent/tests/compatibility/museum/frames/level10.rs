//! Samples of the control entry that feature level 10 added, and of the bodies inside frames that it extended.
//! `level9.rs` has the earlier kinds, with the variants that this level added to them.
//!
//! The tests compile this file against the current library. The script `make-frames` compiles it against the library of
//! commit `39347720`.

use super::level9;
use super::said::{Frame, Frames};
use bytes::Bytes;
use quorate::codec::{Malformed, decode, encode};
use quorate::machine::internal_command::{self, InternalCommand};
use quorate_protocol::api::ages::AgeQuery;
use quorate_protocol::api::pins::PinCommand;
use quorate_protocol::codec::encode_named;
use quorate_protocol::kv::request::KeysResponse;
use serde_json::{Value, json};

/// Returns all sample frames up to feature level 10, without duplicates.
pub(crate) fn all() -> Vec<Frame> {
    let mut all = Frames(level9::all());
    all.each("service", |report| vec![internal_command::encode(5, &[InternalCommand::ClockReport(report)])]);
    all.each("pin-command", |command: PinCommand| vec![encode_named(&command).into()]);
    all.each("age-query", |query: AgeQuery| vec![encode_named(&query).into()]);
    all.each("keys-response", |response: KeysResponse| vec![encode(&response).into()]);
    all.0
}

/// Decodes a frame into JSON, using the library that this file is compiled against.
pub(crate) fn meaning(kind: &str, bytes: Bytes) -> Result<Value, Malformed> {
    Ok(match kind {
        "service" => match &internal_command::decode(&bytes).map_err(|_| Malformed("service entry"))?.1[..] {
            [InternalCommand::ClockReport(report)] => json!({"body": {"clock_report": report}}),
            _ => level9::meaning(kind, bytes)?,
        },
        "pin-command" => json!({"body": decode::<PinCommand>(&bytes, "command")?}),
        "age-query" => json!({"body": decode::<AgeQuery>(&bytes, "query")?}),
        "keys-response" => json!({"body": decode::<KeysResponse>(&bytes, "response")?}),
        _ => level9::meaning(kind, bytes)?,
    })
}
