//! Decompresses the records of a batch, up to a limit.

use bytes::{Buf, Bytes};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use std::io::Read;

/// The start of the framing that Java clients put around Snappy blocks. Two version numbers follow it.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    TooLarge,
    /// The data is damaged, or the codec is unknown.
    Undecodable,
}

/// Decompresses `data` with the codec that has the number `codec`. Memory stays proportional to `limit`.
pub(super) fn decompress(codec: i16, data: Bytes, limit: usize) -> Result<Bytes, Failure> {
    let (mut out, mut rest) = (Vec::new(), &data[..]);
    match codec {
        0 if data.len() > limit => return Err(Failure::TooLarge),
        0 => return Ok(data),
        1 => read_all(flate2::bufread::GzDecoder::new(&mut rest), &mut out, limit)?,
        2 if data.starts_with(XERIAL_MAGIC) => xerial(&mut rest, &mut out, limit)?,
        2 => snappy(std::mem::take(&mut rest), &mut out, limit)?,
        3 => read_all(lz4_flex::frame::FrameDecoder::new(&mut rest), &mut out, limit)?,
        4 => zstd(&mut rest, &mut out, limit)?,
        _ => return Err(Failure::Undecodable),
    }
    // Clients send one frame. Each further one could cost megabytes of buffers for a few bytes of input.
    if rest.is_empty() { Ok(out.into()) } else { Err(Failure::Undecodable) }
}

fn read_all(from: impl Read, out: &mut Vec<u8>, limit: usize) -> Result<(), Failure> {
    from.take(limit as u64 + 1).read_to_end(out).map_err(|_| Failure::Undecodable)?;
    if out.len() > limit { Err(Failure::TooLarge) } else { Ok(()) }
}

fn snappy(block: &[u8], out: &mut Vec<u8>, limit: usize) -> Result<(), Failure> {
    let (start, length) = (out.len(), snap::raw::decompress_len(block).map_err(|_| Failure::Undecodable)?);
    if length > limit - start {
        return Err(Failure::TooLarge);
    }
    out.resize(start + length, 0);
    snap::raw::Decoder::new().decompress(block, &mut out[start..]).map(drop).map_err(|_| Failure::Undecodable)
}

fn xerial(rest: &mut &[u8], out: &mut Vec<u8>, limit: usize) -> Result<(), Failure> {
    rest.split_off(..XERIAL_HEADER_BYTES).ok_or(Failure::Undecodable)?;
    while let Ok(length) = rest.try_get_u32() {
        snappy(rest.split_off(..length as usize).ok_or(Failure::Undecodable)?, out, limit)?;
    }
    Ok(())
}

/// The crate's streaming decoder is not used, because it buffers a whole window before it returns a byte. The sender
/// chooses the window's size.
fn zstd(rest: &mut &[u8], out: &mut Vec<u8>, limit: usize) -> Result<(), Failure> {
    let mut decoder = FrameDecoder::new();
    decoder.init(&mut *rest).map_err(|_| Failure::Undecodable)?;
    let is_complete = decoder.decode_blocks(rest, BlockDecodingStrategy::UptoBytes(limit + 1));
    if is_complete.map_err(|_| Failure::Undecodable)? { read_all(decoder, out, limit) } else { Err(Failure::TooLarge) }
}
