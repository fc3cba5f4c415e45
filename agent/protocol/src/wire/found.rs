//! The encoding of the records that match a tail's filters, each with its position in the log.
//!
//! ```text
//! record  offset, term, time, Lamport time, shard: each as a zigzag varint (7 bits per byte, least significant first)
//!         of its difference from the previous record; before the first record, all are zero
//!         then the record as encoded in its batch, see `record`
//! ```

use crate::codec::Malformed;
use crate::record::{Outline, Record, Stored, outline_one, read_one};
use bytes::{Buf, BufMut, Bytes, BytesMut};

const MALFORMED: Malformed = Malformed("records");

/// The position and metadata of a record in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordPosition {
    /// The record's offset.
    pub offset: u64,
    /// The Raft term of the record's entry.
    pub term: u64,
    /// The timestamp of the record's entry, in microseconds since the Unix epoch.
    pub time: i64,
    /// The record's Lamport time.
    pub lamport: u64,
    /// The shard that the record belongs to, or 0 for the main log.
    pub shard: u32,
}

impl RecordPosition {
    fn numbers(&self) -> [i64; 5] {
        [self.offset.cast_signed(), self.term.cast_signed(), self.time, self.lamport.cast_signed(), self.shard.into()]
    }
}

/// An encoder for the matching records that are sent to a reader.
#[derive(Debug, Default)]
pub struct Found {
    bytes: BytesMut,
    last: RecordPosition,
}

impl Found {
    /// Returns the number of bytes encoded so far.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns `true` if no record has been added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Adds a record, given as its encoded bytes from a batch.
    pub fn put(&mut self, position: RecordPosition, record: &[u8]) {
        for (now, before) in position.numbers().into_iter().zip(self.last.numbers()) {
            let delta = now.wrapping_sub(before);
            let mut number = ((delta << 1) ^ (delta >> 63)).cast_unsigned();
            while number >= 0x80 {
                self.bytes.put_u8(number as u8 | 0x80);
                number >>= 7;
            }
            self.bytes.put_u8(number as u8);
        }
        self.bytes.put_slice(record);
        self.last = position;
    }

    /// Adds the placeholder for a hidden record of `stream`.
    pub fn put_placeholder(&mut self, position: RecordPosition, stream: &str) {
        self.put(position, &[]);
        Record { stream: stream.into(), ..Record::default() }.encode(&mut self.bytes);
    }

    /// Adds a decoded record.
    pub fn put_stored(&mut self, position: RecordPosition, stored: &Stored) {
        self.put(position, &[]);
        let seq_at = self.bytes.len() + 4;
        stored.record.encode(&mut self.bytes);
        self.bytes[seq_at..seq_at + 8].copy_from_slice(&stored.seq.to_le_bytes());
    }

    /// Returns the encoded records.
    #[must_use]
    pub fn freeze(self) -> Bytes {
        self.bytes.freeze()
    }
}

/// Decodes the records and their positions. The values share the input buffer.
///
/// # Errors
/// Fails if the bytes are not a valid encoding.
pub fn decode_found(mut bytes: Bytes) -> Result<Vec<(RecordPosition, Stored)>, Malformed> {
    let (mut all, mut position) = (Vec::new(), RecordPosition::default());
    while !bytes.is_empty() {
        let record = take_record(&mut bytes, &mut position)?;
        all.push((position, read_one(&record).map_err(|_| MALFORMED)?));
    }
    Ok(all)
}

/// Returns the encoding of those records in `bytes` that `is_kept` accepts.
pub fn retain_found(bytes: Bytes, is_kept: impl Fn(&Outline<'_>) -> bool) -> Result<Bytes, Malformed> {
    let mut kept = Found::default();
    visit_found(bytes, |position, outline, record| {
        if is_kept(outline) {
            kept.put(position, record);
        }
    })?;
    Ok(kept.freeze())
}

/// Calls `visit` with the position, the outline and the encoding of each record in `bytes`.
pub fn visit_found(
    mut bytes: Bytes,
    mut visit: impl FnMut(RecordPosition, &Outline<'_>, &Bytes),
) -> Result<(), Malformed> {
    let mut position = RecordPosition::default();
    while !bytes.is_empty() {
        let record = take_record(&mut bytes, &mut position)?;
        visit(position, &outline_one(&record).map_err(|_| MALFORMED)?, &record);
    }
    Ok(())
}

/// Removes the next record from `bytes`, and advances `position` from the previous record to this one.
fn take_record(bytes: &mut Bytes, position: &mut RecordPosition) -> Result<Bytes, Malformed> {
    let mut numbers = position.numbers();
    for number in &mut numbers {
        let mut delta = 0_u64;
        for shift in (0..).step_by(7) {
            if shift > 63 || bytes.is_empty() {
                return Err(MALFORMED);
            }
            let byte = bytes.get_u8();
            delta |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        *number = number.wrapping_add((delta >> 1).cast_signed() ^ -(delta & 1).cast_signed());
    }
    let [offset, term, time, lamport, shard] = numbers;
    *position = RecordPosition {
        offset: offset.cast_unsigned(),
        term: term.cast_unsigned(),
        time,
        lamport: lamport.cast_unsigned(),
        shard: u32::try_from(shard).map_err(|_| MALFORMED)?,
    };
    let len = bytes.first_chunk::<4>().map(|len| u32::from_le_bytes(*len) as usize).ok_or(MALFORMED)?;
    if len.saturating_add(4) > bytes.len() {
        return Err(MALFORMED);
    }
    Ok(bytes.split_to(len + 4))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Record, encode_batch, outlines};
    use proptest::prelude::*;

    #[test]
    fn records_round_trip_with_their_positions() {
        let records = [Record::of("a"), Record { key: "k".into(), ..Record::of(vec![7; 300]) }, Record::of("")];
        let batch = encode_batch(records.iter()).unwrap();
        let positions = [
            RecordPosition { offset: 5, term: 1, time: -3, lamport: 9, shard: 0 },
            RecordPosition { offset: 500, term: 7, time: i64::MAX, lamport: u64::MAX, shard: u32::MAX },
            RecordPosition { offset: u64::MAX, term: 0, time: i64::MIN, lamport: 0, shard: 1 },
        ];
        let mut found = Found::default();
        for (position, outline) in positions.iter().zip(outlines(&batch).unwrap()) {
            found.put(*position, outline.unwrap().raw(&batch));
        }
        let read = decode_found(found.freeze()).unwrap();
        assert_eq!(read.iter().map(|(position, _)| *position).collect::<Vec<_>>(), positions);
        assert_eq!(read.into_iter().map(|(_, stored)| stored.record).collect::<Vec<_>>(), records);
    }

    #[test]
    fn position_close_to_previous_record_encodes_in_few_bytes() {
        let mut found = Found::default();
        let position = RecordPosition { offset: 1 << 40, term: 9, time: 1 << 50, lamport: 1 << 40, shard: 0 };
        found.put(position, &[]);
        let before = found.len();
        found.put(
            RecordPosition {
                offset: position.offset + 100,
                time: position.time + 2_000,
                lamport: position.lamport + 100,
                ..position
            },
            &[],
        );
        assert!(found.len() - before <= 8);
    }

    proptest! {
        #[test]
        fn record_decoder_never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_found(bytes.into());
        }
    }
}
