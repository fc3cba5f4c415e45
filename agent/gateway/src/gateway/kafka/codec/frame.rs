//! A response frame, and the fields that many responses have.

use super::primitives::Encoder;
use crate::gateway::kafka::error::Error;
use bytes::BufMut;

/// The value of the fields for authorized operations that means "not reported".
pub(super) const OPERATIONS_UNKNOWN: i32 = i32::MIN;

/// A response frame that is being written.
pub(super) struct Frame {
    pub(super) out: Vec<u8>,
    pub(super) version: i16,
}

pub(super) fn put_code<T>(out: &mut Vec<u8>, result: &Result<T, Error>) {
    out.put_i16(result.as_ref().map_or_else(|error| error.code as i16, |_| 0));
}

pub(super) fn put_message<T>(out: &mut Vec<u8>, result: &Result<T, Error>) {
    out.put_nullable_string(result.as_ref().err().and_then(Error::message));
}

pub(super) fn put_i32_if(out: &mut Vec<u8>, is_present: bool, value: i32) {
    if is_present {
        out.put_i32(value);
    }
}
