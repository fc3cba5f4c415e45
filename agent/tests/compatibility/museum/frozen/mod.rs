//! A frozen copy of the first release's MessagePack decoder and structs. Never change this copy: it must decode exactly
//! the messages that released agents and clients can decode.

mod api;
mod core;
mod facts;
mod log;
mod peer;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The nesting limit of the released decoder.
const DEPTH_MAX: usize = 24;

/// Decodes the frame's MessagePack body as the release does. Returns `None` for frames with a hand-written layout.
pub(crate) fn read(kind: &str, frame: &[u8]) -> Option<Result<Value, String>> {
    Some(match (kind, frame[0]) {
        ("request", 2) => body::<api::Ask>(&frame[9..]),
        ("request", 3) => body::<api::TailFrom>(&frame[9..]),
        ("response", 66) => body::<api::Answer>(&frame[9..]),
        ("response", 67) => body::<api::Failure>(&frame[9..]),
        ("peer", 1) => {
            let length = u32::from_le_bytes(frame[17..21].try_into().unwrap()) as usize;
            body::<peer::Message>(&frame[21..21 + length])
        }
        ("peer", 3) => body::<(u64, u32, peer::LeaderAsk)>(&frame[1..]),
        ("peer", 4) if frame[9] == 1 => body::<api::Failure>(&frame[10..]),
        ("peer", 5) => body::<(u64, Result<peer::LeaderAnswer, api::Failure>)>(&frame[1..]),
        ("peer", 6) => body::<peer::View>(&frame[1..]),
        ("command", _) => body::<log::Command>(frame),
        ("configuration", _) => body::<log::Configuration>(frame),
        ("founding", _) => body::<log::Founding>(frame),
        ("fact", _) => body::<log::Fact>(frame),
        _ => return None,
    })
}

fn body<T: Serialize + for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<Value, String> {
    let mut rest = bytes;
    #[expect(clippy::disallowed_methods, reason = "the released program's own way")]
    let mut reader = rmp_serde::Deserializer::new(&mut rest);
    reader.set_max_depth(DEPTH_MAX);
    let value = T::deserialize(&mut reader).map_err(|e| e.to_string())?;
    drop(reader);
    if rest.is_empty() { Ok(serde_json::to_value(value).unwrap()) } else { Err("bytes are left over".into()) }
}
