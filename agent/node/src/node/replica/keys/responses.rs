//! Encodes the responses to requests for keys.

use crate::machine::keys::Version;
use crate::node::context::{Context, Requester};
use crate::node::message::LeaderResponse;
use bytes::Bytes;
use quorate_protocol::api::Failure;
use quorate_protocol::codec;
use quorate_protocol::kv::KeyValue;
use quorate_protocol::kv::request::{Body, KeysResponse, RESPONSE_BYTES_MAX};
use quorate_raft::Mono;
use std::time::Duration;

/// A response of this size fits into the memory that every request reserves.
const RESPONSE_BYTES_MIN: usize = 512;
/// An upper bound for the encoded size of a [`KeyValue`], without its key and value.
pub(super) const VALUE_OVERHEAD_BYTES: usize = 64;

/// Returns the response that makes the client reserve more memory, if `bytes` exceeds what it has reserved. Callers
/// check this before they copy values, so that the reservations bound the work of the event loop.
pub(super) fn too_large(bytes: usize, reserved: u32, is_committed: bool) -> Option<Body> {
    let is_too_large = bytes > RESPONSE_BYTES_MIN.max(reserved.min(RESPONSE_BYTES_MAX) as usize);
    is_too_large.then_some(Body::TooLarge { bytes: bytes as u32, is_committed })
}

/// The party that waits for the response to a request for keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub(super) requester: Requester,
    pub(super) deadline: Mono,
    pub(super) response_bytes_max: u32,
    pub(super) is_write: bool,
}

impl Caller {
    /// Sends a response. `is_committed` means that the response is the outcome of a write and is in the log.
    pub(super) fn respond(self, cx: &mut Context, body: Body, is_committed: bool) {
        cx.counts.key_response(&body);
        let encode = |body| codec::encode(&KeysResponse { applied: cx.applied.index.0, body });
        let mut encoded = encode(body);
        if let Some(body) = too_large(encoded.len(), self.response_bytes_max, is_committed) {
            encoded = encode(body);
        }
        cx.respond(self.requester, Ok(LeaderResponse::Machine(encoded)));
    }

    pub(super) fn fail(self, cx: &mut Context, failure: Failure) {
        if self.is_write {
            cx.counts.key_write_failed(&failure);
        }
        cx.respond(self.requester, Err(failure));
    }
}

/// Copies a key for a response. `clock_us` is the lease clock.
pub(super) fn key_value(version: Version<'_>, clock_us: u64) -> KeyValue {
    let Version { key, value, revision, deadline_us } = version;
    let ttl = deadline_us.map(|deadline_us| Duration::from_micros(deadline_us.saturating_sub(clock_us)));
    KeyValue { key: key.into(), value: Bytes::copy_from_slice(value), revision, ttl }
}
