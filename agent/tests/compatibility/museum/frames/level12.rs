//! Samples of the frames, of the control entry and of the bodies inside frames that feature level 12 added. `level11.rs`
//! has the earlier kinds, with the variants that this level added to them.
//!
//! The tests compile this file against the current library. The script `make-frames` compiles it against the library of
//! commit `c55d2386`.

use super::level11;
use super::said::{Frame, Frames, ID};
use bytes::Bytes;
use quorate::codec::{Malformed, decode};
use quorate::machine::internal_command::{self, InternalCommand};
use quorate::wire::rpc::Response;
use quorate_protocol::api::idle::{DropIdle, IdleQuery, Usage};
use quorate_protocol::api::kafka_lookup::Lookup;
use quorate_protocol::codec::encode_named;
use serde_json::{Value, json};

/// Returns all sample frames up to feature level 12, without duplicates.
pub(crate) fn all() -> Vec<Frame> {
    let mut all = Frames(level11::all());
    all.each("response", |members| Response::Members(members).encode(ID));
    all.each("response", |base| Response::Base(base).encode(ID));
    all.each("round", |step| vec![internal_command::encode(5, &[InternalCommand::Round(step)])]);
    all.each("idle-query", |query: IdleQuery| vec![encode_named(&query).into()]);
    all.each("idle-usage", |usage: Usage| vec![encode_named(&usage).into()]);
    all.each("drop-idle", |command: DropIdle| vec![encode_named(&command).into()]);
    all.each("kafka-lookup", |lookup: Lookup| vec![encode_named(&lookup).into()]);
    all.0
}

/// Decodes a frame into JSON, using the library that this file is compiled against.
pub(crate) fn meaning(kind: &str, bytes: Bytes) -> Result<Value, Malformed> {
    Ok(match kind {
        "response" => match Response::decode(bytes.clone())? {
            (id, Response::Members(body)) => json!({"body": body, "id": id}),
            (id, Response::Base(body)) => json!({"body": body, "id": id}),
            _ => level11::meaning(kind, bytes)?,
        },
        "round" => match &internal_command::decode(&bytes).map_err(|_| Malformed("service entry"))?.1[..] {
            [InternalCommand::Round(step)] => json!({"body": step}),
            _ => return Err(Malformed("step of a round")),
        },
        "idle-query" => json!({"body": decode::<IdleQuery>(&bytes, "query")?}),
        "idle-usage" => json!({"body": decode::<Usage>(&bytes, "response")?}),
        "drop-idle" => json!({"body": decode::<DropIdle>(&bytes, "command")?}),
        "kafka-lookup" => json!({"body": decode::<Lookup>(&bytes, "response")?}),
        _ => level11::meaning(kind, bytes)?,
    })
}
