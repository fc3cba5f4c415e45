//! Fuzzes the checkpoint decoder: for any input, it uses bounded memory and returns a checkpoint or an error.

use crate::harness::{SERDE_BASE_MEMORY, feed};
use quorate_node::checkpoint::{decode, encode, verify};
use std::io;

/// A valid checkpoint file in format version 1.
const GOLDEN: &[u8] = include_bytes!("../../node/src/checkpoint/checkpoint-v1.ckpt");

fn reader(bytes: &[u8]) -> impl FnMut(u64, &mut [u8]) -> io::Result<()> + '_ {
    |at, buf| {
        let from = usize::try_from(at).map_err(io::Error::other)?;
        let piece = bytes.get(from..).and_then(|rest| rest.get(..buf.len())).ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(piece);
        Ok(())
    }
}

/// Recomputes the checksums of the header, each chunk and the footer, so that fuzzed input gets past them.
fn with_valid_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    if bytes.len() < 128 {
        return bytes;
    }
    let uid = xxhash_rust::xxh3::xxh3_64(&bytes[..104]);
    bytes[104..112].copy_from_slice(&uid.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[..124]);
    bytes[124..128].copy_from_slice(&crc.to_le_bytes());
    let (mut at, mut content, mut chunks) = (128, Vec::new(), 0_u64);
    while let Some(prefix) = bytes.get(at..).and_then(|rest| rest.first_chunk::<4>()) {
        let n = u32::from_le_bytes(*prefix) as usize;
        let len = bytes.len();
        let body = if n == 0 { 44 } else { n + 4 };
        if at + body + 4 > len {
            break;
        }
        if n == 0 {
            let hash = xxhash_rust::xxh3::xxh3_128(&content);
            bytes[at + 8..at + 16].copy_from_slice(&(len as u64).to_le_bytes());
            bytes[at + 16..at + 32].copy_from_slice(&hash.to_le_bytes());
            bytes[at + 32..at + 40].copy_from_slice(&chunks.to_le_bytes());
        } else {
            content.extend_from_slice(&bytes[at + 4..at + 4 + n]);
            chunks += 1;
        }
        let seed = [uid.to_le_bytes(), (at as u64).to_le_bytes()].concat();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&seed), &bytes[at..at + body]);
        bytes[at + body..at + body + 4].copy_from_slice(&crc.to_le_bytes());
        if n == 0 {
            break;
        }
        at += body + 4;
    }
    bytes
}

#[test]
fn fuzzed_checkpoint_is_decoded_or_rejected() {
    assert!(decode(GOLDEN.len() as u64, reader(GOLDEN)).is_ok());
    feed(vec![GOLDEN.to_vec()], SERDE_BASE_MEMORY, |bytes| {
        let _ = decode(bytes.len() as u64, reader(bytes));
        let _ = verify(bytes.len() as u64, reader(bytes));
    });
}

/// The checksums are recomputed after fuzzing, so that corrupt lengths, counts and orderings reach the decoder.
#[test]
fn fuzzed_checkpoint_with_valid_checksums_round_trips_or_is_rejected() {
    assert_eq!(with_valid_checksums(GOLDEN), GOLDEN, "a good file stays as it is");
    feed(vec![GOLDEN.to_vec()], SERDE_BASE_MEMORY, |bytes| {
        let bytes = with_valid_checksums(bytes);
        if let Ok(read) = decode(bytes.len() as u64, reader(&bytes)) {
            // An accepted checkpoint must survive an encode/decode round trip.
            let mut again = Vec::new();
            let written = encode(&read, |piece| {
                again.extend_from_slice(piece);
                Ok::<(), ()>(())
            });
            assert_eq!(written.map(|written| written.bytes), Ok(again.len() as u64));
            assert_eq!(decode(again.len() as u64, reader(&again)).ok(), Some(read));
        }
    });
}
