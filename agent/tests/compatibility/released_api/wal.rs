//! The released API of `quorate_raft::wal`, the write-ahead log.

use bytes::Bytes;
use quorate::raft::wal::*;
use quorate::raft::{HardState, LogIndex, NodeId, PersistTicket, Position, Wall};
use std::path::Path;
use std::sync::Arc;

held! {
    struct DamagedRange { file, at, what, first, last }
    enum Repaired { Wants(a), Whole { first, last } }
    struct SuspectTail { file, at, what, up_to }
    struct Scrubbed { next, bytes, other, damaged }
    struct Space { free, total }
    enum EntryKind { Normal, Noop, Configuration, Founding, Registry }
    struct EntryHeader {
        seed, index, term, kind, base_offset, count, time, lamport, shard, session, seq, chain, payload_len,
        payload_crc,
    }
    struct EntryFields { seed, index, term, kind, base_offset, count, time, lamport, shard, session, seq }
    struct Meta { cluster, node, log_id, boot_epoch, hard_state, start, tail, suspect }
    struct Start { position, chain, next_offset }
    struct Tail { seq, uid, base, durable, last, ends }
    struct Opened { writer, reader, meta, recovered }
    struct Options { segment_bytes, prepare_bytes, index_every_bytes, verify_at_open_bytes, seed }
    struct Recovered {
        start, runs, last, control, remembered, torn_bytes_cut, damaged, suspect, suspect_tail, mended, segments,
        verified_bytes,
    }
    enum Given { Wants(a), Unsealed, Proven(a) }
    struct Damage { file, offset, what, entries, records }
    struct TornTail { file, offset, bytes }
    struct Verified {
        meta, segments, entries, records, superseded, harmless, sidecars, sidecars_useless, bytes, last, torn_tail,
        damaged, more_damaged,
    }
    enum Seen<'_> { Segment { name, seq, base, bytes }, Entry { entry, at, end, in_force }, Progress { bytes, of } }
    struct Batch { log_id, hard_state, suspect, truncate_from, append }
}

functions! {
    EntryKind::from_u8: fn(u8) -> Option<EntryKind>;
    EntryKind::is_remembered: fn(EntryKind) -> bool;
    EntryHeader::position: fn(&EntryHeader) -> Position;
    EntryHeader::next_offset: fn(&EntryHeader) -> u64;
    EntryHeader::encoded_len: fn(&EntryHeader) -> usize;
    Entry::seal: fn(EntryFields, u64, &[u8]) -> Entry;
    Entry::seal_with_crc: fn(EntryFields, u64, &[u8], u32) -> Entry;
    Entry::decode: fn(Bytes) -> Result<Entry, EntryError>;
    Entry::decode_many: fn(Bytes, usize) -> Result<Vec<Entry>, EntryError>;
    Entry::header: fn(&Entry) -> &EntryHeader;
    Entry::payload: fn(&Entry) -> Bytes;
    Entry::bytes: fn(&Entry) -> &Bytes;
    Entry::follows: fn(&Entry, &EntryHeader) -> Result<(), EntryError>;
    Entry::chains_to: fn(&Entry, u64) -> Result<(), EntryError>;
    encode_header: fn(&EntryHeader) -> Vec<u8>;
    decode_header: fn(&[u8]) -> Result<EntryHeader, EntryError>;
    Error::is_retriable: fn(&Error) -> bool;
    Error::is_of_repair: fn(&Error) -> bool;
    Writer::repairer: fn(&Writer) -> Repairer;
    Writer::repair: fn(&mut Writer, &[Entry]) -> Result<Repaired, Error>;
    Writer::end_segment: fn(&mut Writer) -> Result<(), Error>;
    Writer::put_in_place: fn(&mut Writer, Proven) -> Result<Repaired, Error>;
    Meta::new: fn([u8; 16], NodeId) -> Meta;
    Meta::seed: fn(&Meta) -> Option<u64>;
    Opened::control: fn(&Opened, LogIndex) -> Result<Vec<Entry>, Error>;
    exists: fn(&Arc<dyn Disk>) -> Result<bool, Error>;
    peek: fn(&dyn Disk) -> Result<Meta, Error>;
    create: fn(&Arc<dyn Disk>, Meta) -> Result<(), Error>;
    open: fn(Arc<dyn Disk>, Options) -> Result<Opened, Error>;
    OsDisk::path: fn(&OsDisk) -> &Path;
    Queue::push: fn(&mut Queue, PersistTicket, Batch);
    Queue::front: fn(&Queue) -> Option<&Batch>;
    Queue::is_empty: fn(&Queue) -> bool;
    Queue::write_next: fn(&mut Queue, &mut Writer) -> Option<Result<(PersistTicket, Batch), Error>>;
    Queue::overtake: fn(&mut Queue, &mut Writer) -> Result<Option<(PersistTicket, HardState)>, Error>;
    Reader::read: fn(&Reader, LogIndex, LogIndex, usize) -> Result<Vec<Entry>, Error>;
    Reader::header: fn(&Reader, LogIndex) -> Result<Option<EntryHeader>, Error>;
    Reader::seek_offset: fn(&Reader, u64) -> Result<Option<LogIndex>, Error>;
    Reader::seek_time: fn(&Reader, Wall) -> Result<Option<LogIndex>, Error>;
    Reader::damaged: fn(&Reader) -> Vec<DamagedRange>;
    Reader::first_index: fn(&Reader) -> LogIndex;
    Reader::last_index: fn(&Reader) -> LogIndex;
    Reader::bytes_on_disk: fn(&Reader) -> u64;
    Repairer::give: fn(&mut Repairer, &[Entry]) -> Result<Given, Error>;
    Reader::scrub: fn(&Reader, ScrubCursor, u64) -> Result<Scrubbed, Error>;
    verify: fn(&dyn Disk, &mut dyn FnMut(Seen<'_>) -> Option<String>) -> Result<Verified, Error>;
    Writer::meta: fn(&Writer) -> &Meta;
    Writer::last: fn(&Writer) -> Option<&EntryHeader>;
    Writer::space: fn(&Writer) -> std::io::Result<Space>;
    Writer::write: fn(&mut Writer, &Batch) -> Result<(), Error>;
    Writer::sync: fn(&mut Writer) -> Result<(), Error>;
    Writer::close: fn(Writer) -> Result<(), Error>;
    Writer::mark_idle: fn(&mut Writer);
}

constants! {
    usize: ENTRY_HEADER_BYTES, ENTRY_PAYLOAD_BYTES_MAX, ENTRY_BYTES_MAX, META_BYTES, SEGMENT_HEADER_BYTES;
    usize: DAMAGED_RANGES_MAX, DAMAGES_MAX;
    u64: CHAIN_GENESIS, SEGMENT_BYTES_MAX;
}
