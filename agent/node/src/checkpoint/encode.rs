//! Streaming checkpoint serialization. The encoded file is never held in memory as a whole.

use super::format::{
    CHUNK_BYTES_MAX, CHUNK_FRAME_BYTES, FOOTER_BYTES, Footer, HEADER_BYTES, Header, ITEM_BYTES_MAX, Section, checksum,
};
use super::{Checkpoint, content};
use crate::machine::Sections;
use bytes::BufMut;
use quorate_protocol::codec;
use xxhash_rust::xxh3::Xxh3;

/// The size and state hash of an encoded checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The length of the file in bytes.
    pub bytes: u64,
    /// The hash of the replicated state. It is equal on all members that checkpoint the same entry.
    pub state: u128,
}

/// Encodes `checkpoint` and passes the bytes of the file to `sink`, in order.
///
/// # Errors
/// Returns the first error from `sink`.
///
/// # Panics
/// Panics if the checkpoint is internally inconsistent, because it must not be written.
pub fn encode<E>(checkpoint: &Checkpoint, sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<Written, E> {
    if let Err(why) = checkpoint.examine() {
        panic!("a checkpoint that no reader accepts: {why}");
    }
    let header = Header {
        cluster: checkpoint.cluster,
        log_id: checkpoint.log_id,
        node: checkpoint.node,
        position: checkpoint.last.position(),
        chain: checkpoint.last.chain,
        next_offset: checkpoint.last.next_offset(),
        uid: 0,
    };
    let mut chunks = ChunkWriter::begin(&header, sink)?;
    let (index, configuration) = &checkpoint.configuration;
    chunks.section(Section::Head as u16, 1)?;
    chunks.item(&content::head(checkpoint, *index))?;
    chunks.section(Section::Configuration as u16, 1)?;
    chunks.item(&codec::encode(configuration))?;
    chunks.section(Section::Runs as u16, checkpoint.runs.len())?;
    for run in &checkpoint.runs {
        chunks.item(&[run.first.0.to_le_bytes(), run.term.0.to_le_bytes()].concat())?;
    }
    chunks.section(Section::Boots as u16, checkpoint.boots.len())?;
    for (node, epoch, boot) in &checkpoint.boots {
        chunks.item(&[node.get().to_le_bytes(), epoch.to_le_bytes(), boot.to_le_bytes()].concat())?;
    }
    checkpoint.state.save(&mut chunks)?;
    chunks.end()
}

/// A writer that splits the content into checksummed chunks.
struct ChunkWriter<F> {
    sink: F,
    uid: u64,
    /// The file offset of the next chunk.
    at: u64,
    /// The current chunk: a length prefix and the content buffered so far.
    chunk: Vec<u8>,
    hash: Xxh3,
    /// The hash of the replicated content, which excludes node-local sections.
    state: Xxh3,
    is_local: bool,
    /// The kind of the current section.
    kind: u16,
    count: u64,
}

impl<F: FnMut(&[u8]) -> Result<(), E>, E> ChunkWriter<F> {
    fn begin(header: &Header, mut sink: F) -> Result<Self, E> {
        let (bytes, uid) = header.encode();
        sink(&bytes)?;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES_MAX + CHUNK_FRAME_BYTES);
        chunk.put_u32_le(0);
        Ok(Self {
            sink,
            uid,
            at: HEADER_BYTES as u64,
            chunk,
            hash: Xxh3::new(),
            state: Xxh3::new(),
            is_local: false,
            kind: 0,
            count: 0,
        })
    }

    fn put(&mut self, mut bytes: &[u8]) -> Result<(), E> {
        self.hash.update(bytes);
        if !self.is_local {
            self.state.update(bytes);
        }
        while !bytes.is_empty() {
            let capacity = CHUNK_BYTES_MAX + 4 - self.chunk.len();
            let (now, later) = bytes.split_at(capacity.min(bytes.len()));
            self.chunk.put_slice(now);
            bytes = later;
            if self.chunk.len() == CHUNK_BYTES_MAX + 4 {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), E> {
        let len = (self.chunk.len() - 4) as u32;
        if len == 0 {
            return Ok(());
        }
        self.chunk[..4].copy_from_slice(&len.to_le_bytes());
        let crc = checksum(self.uid, self.at, &self.chunk);
        self.chunk.put_u32_le(crc);
        (self.sink)(&self.chunk)?;
        self.at += self.chunk.len() as u64;
        self.count += 1;
        self.chunk.truncate(4);
        Ok(())
    }

    fn end(mut self) -> Result<Written, E> {
        self.flush()?;
        let len = self.at + FOOTER_BYTES as u64;
        let footer = Footer { len, hash: self.hash.digest128(), chunks: self.count };
        (self.sink)(&footer.encode(self.uid, self.at))?;
        Ok(Written { bytes: len, state: self.state.digest128() })
    }
}

impl<F: FnMut(&[u8]) -> Result<(), E>, E> Sections for ChunkWriter<F> {
    type Error = E;

    fn section(&mut self, kind: u16, items: usize) -> Result<(), E> {
        assert!(kind > self.kind, "section {kind:#x} follows {:#x}, and no reader accepts that order", self.kind);
        self.kind = kind;
        // The `Boots` section lists the process starts of other nodes that this node knows of. That list differs
        // between members, so it is excluded from the hash by which members compare their state.
        self.is_local = kind == Section::Boots as u16;
        let mut bytes = Vec::with_capacity(16);
        bytes.put_u16_le(kind);
        bytes.put_bytes(0, 6);
        bytes.put_u64_le(items as u64);
        self.put(&bytes)
    }

    fn item(&mut self, bytes: &[u8]) -> Result<(), E> {
        assert!(bytes.len() <= ITEM_BYTES_MAX, "an item of {} bytes exceeds the format's limit", bytes.len());
        self.put(&(bytes.len() as u32).to_le_bytes())?;
        self.put(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::{NodeId, Position};

    #[test]
    #[should_panic(expected = "section 0x800c follows 0x8015")]
    fn writing_sections_out_of_order_panics() {
        let node = NodeId::new(1).unwrap();
        let position = Position::default();
        let header = Header { cluster: [0; 16], log_id: [0; 16], node, position, chain: 0, next_offset: 0, uid: 0 };
        let mut writer = ChunkWriter::begin(&header, |_: &[u8]| Ok::<(), ()>(())).unwrap();
        writer.section(0x8015, 0).unwrap();
        writer.section(0x800C, 0).unwrap();
    }
}
