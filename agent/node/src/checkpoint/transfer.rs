//! Snapshot transfer between members: reads a checkpoint file in ranges and decodes the received bytes.

use super::{Checkpoint, decode};
use quorate_raft::wal::File;
use std::io;

/// Returns the length of the file and up to `bytes_max` bytes starting at offset `at`.
pub fn read_range(file: &dyn File, at: u64, bytes_max: usize) -> io::Result<(u64, Vec<u8>)> {
    let len = file.len()?;
    let mut bytes = vec![0; usize::try_from(len.saturating_sub(at)).unwrap_or(usize::MAX).min(bytes_max)];
    file.read_at(&mut bytes, at)?;
    Ok((len, bytes))
}

/// Decodes a received checkpoint and returns it with its state hash.
pub fn check(bytes: &[u8]) -> Result<(Box<Checkpoint>, u128), String> {
    let checkpoint = from_bytes(bytes)?;
    let state = checkpoint.state_hash();
    Ok((Box::new(checkpoint), state))
}

/// Decodes a checkpoint that is in memory.
pub fn from_bytes(bytes: &[u8]) -> Result<Checkpoint, String> {
    let read = |at: u64, buf: &mut [u8]| {
        let from = usize::try_from(at).ok().and_then(|at| bytes.get(at..)?.get(..buf.len()));
        from.map(|from| buf.copy_from_slice(from)).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    };
    decode(bytes.len() as u64, read).map_err(|error| error.to_string())
}
