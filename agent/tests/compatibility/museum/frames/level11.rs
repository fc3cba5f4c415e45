//! Samples of the control entry and of the bodies inside frames that feature level 11 added. `level10.rs` has the
//! earlier kinds, with the variants that this level added to them.
//!
//! The tests compile this file against the current library. The script `make-frames` compiles it against the library of
//! commit `e4e76a3a`.

use super::level10;
use super::said::{Frame, Frames};
use bytes::Bytes;
use quorate::codec::{Malformed, decode};
use quorate::machine::internal_command::{self, InternalCommand};
use quorate_protocol::access::AccessRequest;
use quorate_protocol::api::allowances::Allowance;
use quorate_protocol::api::deletions::DeletedEnd;
use quorate_protocol::codec::encode_named;
use serde_json::{Value, json};

/// Returns all sample frames up to feature level 11, without duplicates.
pub(crate) fn all() -> Vec<Frame> {
    let mut all = Frames(level10::all());
    all.each("service", |report| vec![internal_command::encode(5, &[InternalCommand::DeletionReport(report)])]);
    all.each("access-request", |request: AccessRequest| vec![encode_named(&request).into()]);
    all.each("allowance", |allowance: Allowance| vec![encode_named(&allowance).into()]);
    all.each("deleted-end", |end: DeletedEnd| vec![encode_named(&end).into()]);
    all.0
}

/// Decodes a frame into JSON, using the library that this file is compiled against.
pub(crate) fn meaning(kind: &str, bytes: Bytes) -> Result<Value, Malformed> {
    Ok(match kind {
        "service" => match &internal_command::decode(&bytes).map_err(|_| Malformed("service entry"))?.1[..] {
            [InternalCommand::DeletionReport(report)] => json!({"body": {"deletion_report": report}}),
            _ => level10::meaning(kind, bytes)?,
        },
        "access-request" => json!({"body": decode::<AccessRequest>(&bytes, "request")?}),
        "allowance" => json!({"body": decode::<Allowance>(&bytes, "response")?}),
        "deleted-end" => json!({"body": decode::<DeletedEnd>(&bytes, "response")?}),
        _ => level10::meaning(kind, bytes)?,
    })
}
