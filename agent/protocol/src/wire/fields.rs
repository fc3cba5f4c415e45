//! Reads fields from the front of a frame, with bounds checks and without copying the payload.

use super::Malformed;
use crate::api::{AppendOptions, Appended};
use crate::codec::decode;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The maximum size of an append's encoded options.
const APPEND_OPTIONS_BYTES_MAX: usize = 64 << 10;

/// A cursor over the undecoded remainder of a frame.
#[derive(Debug)]
pub struct FrameReader {
    rest: Bytes,
    what: &'static str,
}

#[doc(hidden)]
impl FrameReader {
    pub fn new(rest: Bytes, what: &'static str) -> Self {
        Self { rest, what }
    }
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let chunk = *self.rest.first_chunk::<N>().ok_or(Malformed(self.what))?;
        self.rest.advance(N);
        Ok(chunk)
    }
    pub fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.take::<1>()?[0])
    }
    pub fn u32(&mut self) -> Result<u32, Malformed> {
        self.take().map(u32::from_le_bytes)
    }
    pub fn u64(&mut self) -> Result<u64, Malformed> {
        self.take().map(u64::from_le_bytes)
    }
    pub fn i64(&mut self) -> Result<i64, Malformed> {
        self.take().map(i64::from_le_bytes)
    }
    pub fn bytes(&mut self, len: usize) -> Result<Bytes, Malformed> {
        if len > self.rest.len() {
            return Err(Malformed(self.what));
        }
        Ok(self.rest.split_to(len))
    }
    pub fn text(&mut self, len: usize) -> Result<String, Malformed> {
        let bytes = self.bytes(len)?;
        std::str::from_utf8(&bytes).map(str::to_owned).map_err(|_| Malformed(self.what))
    }
    /// Reads length-prefixed append options.
    pub fn append_options(&mut self) -> Result<Box<AppendOptions>, Malformed> {
        let len = self.u32()? as usize;
        if len > APPEND_OPTIONS_BYTES_MAX {
            return Err(Malformed(self.what));
        }
        decode(&self.bytes(len)?, "terms")
    }
    pub fn rest(self) -> Bytes {
        self.rest
    }
    pub fn end(self) -> Result<(), Malformed> {
        if self.rest.is_empty() { Ok(()) } else { Err(Malformed(self.what)) }
    }
}

impl Appended {
    /// Encodes the result of an append in 41 bytes: first offset, last offset, term, time, Lamport time and the
    /// deduplicated flag.
    #[doc(hidden)]
    pub fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.first);
        out.put_u64_le(self.last);
        out.put_u64_le(self.term);
        out.put_i64_le(self.time);
        out.put_u64_le(self.lamport);
        out.put_u8(self.deduped.into());
    }

    #[doc(hidden)]
    pub fn take(fields: &mut FrameReader) -> Result<Self, Malformed> {
        Ok(Self {
            first: fields.u64()?,
            last: fields.u64()?,
            term: fields.u64()?,
            time: fields.i64()?,
            lamport: fields.u64()?,
            deduped: match fields.u8()? {
                0 => false,
                1 => true,
                _ => return Err(Malformed(fields.what)),
            },
        })
    }
}
