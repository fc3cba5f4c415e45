//! Tests for frames and for the buffered file reader `Window`. Each invalid field, truncation and read error is tested
//! in isolation.

use std::assert_matches;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::formats::fix_crc_at;
use super::*;
use crate::wal::frame::{FRAME_HEADER_BYTES, FrameRead, Window};

/// An in-memory file with one byte range that fails to read.
#[derive(Default)]
struct FaultyFile {
    bytes: Vec<u8>,
    bad: std::ops::Range<u64>,
    reads: AtomicU64,
    evictions: Mutex<Vec<(u64, u64)>>,
}

impl File for FaultyFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let end = offset + buf.len() as u64;
        if offset < self.bad.end && self.bad.start < end {
            return Err(io::ErrorKind::Other.into());
        }
        // Like the OS, allow a zero-length read at any offset.
        if !buf.is_empty() {
            let from = self.bytes.get(offset as usize..end as usize).ok_or(io::ErrorKind::UnexpectedEof)?;
            buf.copy_from_slice(from);
        }
        Ok(())
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        unreachable!("a window only reads")
    }

    fn sync_data(&self) -> io::Result<()> {
        unreachable!("a window only reads")
    }

    fn sync_all(&self) -> io::Result<()> {
        unreachable!("a window only reads")
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes.len() as u64)
    }

    fn forget_cached(&self, offset: u64, len: u64) {
        self.evictions.lock().unwrap().push((offset, len));
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        unreachable!("a window only reads")
    }
}

fn file_with(bytes: &[u8]) -> Arc<FaultyFile> {
    Arc::new(FaultyFile { bytes: bytes.to_vec(), ..FaultyFile::default() })
}

/// Returns `len` nonzero bytes in which adjacent values differ.
fn noise(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8 + 1).collect()
}

#[test]
fn buffered_reader_returns_file_contents_with_minimal_disk_reads() {
    let bytes = noise(10_000);
    let file = file_with(&bytes);
    let mut window = Window::new(file.clone(), 9_990, 1_000);
    assert_eq!(window.end(), 9_990);
    for at in (0..9_990).step_by(8) {
        assert_eq!(window.get(at as u64, 8).unwrap(), &bytes[at..(at + 8).min(9_990)], "{at}");
    }
    assert_eq!(file.reads.load(Ordering::Relaxed), 10, "a step at a time, and none twice");
    window.get(2_000, 8).unwrap();
    window.get(2_000, 1_000).unwrap();
    assert_eq!(file.reads.load(Ordering::Relaxed), 11, "nor where it stands already");
    // Read backwards, forwards, more bytes than one buffer holds, across the end of the window, and beyond that end.
    for (at, len) in [(500, 10), (480, 30), (8_000, 1_500), (8_100, 1_400), (7_999, 2), (0, 9_990), (9_000, 2_000)] {
        assert_eq!(window.get(at as u64, len).unwrap(), &bytes[at..(at + len).min(9_990)], "{at} {len}");
    }
    assert!(window.get(9_990, 8).unwrap().is_empty() && window.get(20_000, 8).unwrap().is_empty());
    // Check which ranges are buffered and so need no read.
    window.get(3_000, 8).unwrap();
    let ranges = [(2_999, 1), (2_999, 2), (3_000, 0), (3_000, 1_000), (3_999, 1), (3_999, 2), (3_500, 501)];
    assert_eq!(ranges.map(|(at, len)| window.is_buffered(at, len)), [false, false, true, true, true, false, false]);
    assert!(file.evictions.lock().unwrap().is_empty());
    let mut cold = Window::new(file.clone(), 9_990, 1_000).evicted(0);
    cold.get(2_000, 8).unwrap();
    assert_eq!(*file.evictions.lock().unwrap(), [(2_000, 1_000)]);
    cold.get(5_000, 8).unwrap();
    assert_eq!(file.evictions.lock().unwrap().len(), 1, "the system has dropped more than that, and read it since");
    let dropped = cold.evicted_end();
    Window::new(file.clone(), 9_990, 1_000).evicted(dropped).get(0, 8).unwrap();
    assert_eq!(file.evictions.lock().unwrap().len(), 1, "nor does a scrub that goes on there drop it again");
    // An eviction of zero bytes would cover the rest of the file.
    Window::new(file.clone(), 9_990, 1_000).evicted(1_000).get(0, 8).unwrap();
    assert_eq!(file.evictions.lock().unwrap().len(), 1, "the read ends where the earlier eviction ends");
}

/// By default, a `Window` returns a read error to the caller. In lenient mode, it instead treats the bytes of the
/// affected pages as damaged.
#[test]
fn buffered_reader_returns_io_error_by_default_but_marks_pages_damaged_when_lenient() {
    let bytes = noise(40_000);
    let file = Arc::new(FaultyFile { bytes: bytes.clone(), bad: 20_000..20_512, ..FaultyFile::default() });
    let end = 50_000;
    assert!(Window::new(file.clone(), 40_000, 30_000).get(0, 100).is_err());
    let mut window = Window::new(file.clone(), end, 60_000).lenient();
    let got = window.get(0, 50_000).unwrap();
    let mut expected = bytes;
    expected[16_384..20_480].fill(0xff);
    expected[20_480..24_576].fill(0xff);
    expected.resize(50_000, 0xff);
    assert_eq!(got, expected);
    assert_eq!(window.get(100, 10).unwrap(), &expected[100..110]);
    for (at, is_unreadable) in [(16_374, false), (16_375, true), (24_575, true), (24_576, false)] {
        assert_eq!(window.unreadable(at, 10).is_some(), is_unreadable, "10 bytes at {at}");
    }
    let unaligned = Window::new(file, end, 60_000).lenient().get(1_000, 49_000).unwrap();
    assert_eq!(unaligned, &expected[1_000..], "a read that starts inside a page loses the same pages");
}

const UID: u64 = 5;

/// Encodes the frame of `entry` at offset `at`, applies `edits` to its header, and recomputes the header checksum.
fn framed(at: u64, entry: &Entry, edits: &[(usize, &[u8])]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame::encode(&mut frame, UID, at, 0, entry);
    for (at, bytes) in edits {
        frame[*at..*at + bytes.len()].copy_from_slice(bytes);
    }
    let seed = crc32c::crc32c(&[UID.to_le_bytes(), at.to_le_bytes()].concat());
    let crc = crc32c::crc32c_append(seed, &frame[..52]).to_le_bytes();
    frame[52..56].copy_from_slice(&crc);
    frame
}

fn read_frame_at(at: u64, frame: &[u8]) -> FrameRead {
    let bytes = [&vec![9; at as usize][..], frame].concat();
    let mut window = Window::new(file_with(&bytes), bytes.len() as u64, 1 << 20);
    frame::read(&mut window, UID, at).unwrap()
}

#[test]
fn frame_header_decode_validates_every_field() {
    let entry = entry_after(None, 3, b"payload");
    let at = 4096;
    let len = |len: usize| (len as u32).to_le_bytes();
    let decode = |edits: &[(usize, &[u8])]| frame::decode_header(&framed(at, &entry, edits), UID, at);
    let good = decode(&[]).unwrap();
    assert_eq!((good.index, u64::from(good.body_len)), (1, entry.bytes().len() as u64));
    assert_eq!(good.total_len(), frame::framed_len(entry.bytes().len()));
    assert_eq!(frame::decode_header(&framed(at, &entry, &[])[..FRAME_HEADER_BYTES], UID, at), Some(good));
    assert_eq!(frame::decode_header(&framed(at, &entry, &[])[..FRAME_HEADER_BYTES - 1], UID, at), None);
    assert_eq!(decode(&[(0, b"X")]), None, "the magic");
    assert_eq!(decode(&[(44, &[1])]), None, "the zero");
    for (bytes, is_good) in [
        (ENTRY_HEADER_BYTES - 1, false),
        (ENTRY_HEADER_BYTES, true),
        (ENTRY_BYTES_MAX, true),
        (ENTRY_BYTES_MAX + 1, false),
    ] {
        assert_eq!(decode(&[(4, &len(bytes))]).is_some(), is_good, "a body of {bytes}");
    }
    for (frontier, is_good) in [(4095, true), (4096, true), (4097, false)] {
        assert_eq!(decode(&[(12, &len(frontier))]).is_some(), is_good, "durable up to {frontier}");
    }
    let mut flipped = framed(at, &entry, &[]);
    flipped[16] ^= 1;
    assert_eq!(frame::decode_header(&flipped, UID, at), None, "the checksum");
    assert_eq!([0, 1, 7, 8, 9].map(frame::framed_len), [56, 64, 64, 64, 72]);
}

#[test]
fn frame_read_distinguishes_torn_write_from_corruption() {
    // Choose an offset at which the header spans a sector boundary.
    let at = 4096 + 480;
    let entry = entry_after(None, 3, &noise(1_001));
    let good = framed(at, &entry, &[]);
    assert_matches!(read_frame_at(at, &good), FrameRead::Frame(f) if f.entry == entry && f.header.index == 1);
    assert_matches!(read_frame_at(at, &[&good[..], &[3; 8]].concat()), FrameRead::Frame(_));
    assert_matches!(read_frame_at(at, &[]), FrameRead::End);
    let bad_header = |bytes: &[u8]| match read_frame_at(at, bytes) {
        FrameRead::BadHeader { unwritten, .. } => unwritten,
        other => panic!("{other:?}"),
    };
    let bad_body = |bytes: &[u8]| match read_frame_at(at, bytes) {
        FrameRead::BadBody { header, unwritten, .. } if header.index == 1 => unwritten,
        other => panic!("{other:?}"),
    };
    let changed = |range: std::ops::Range<usize>, value: u8| {
        let mut bytes = good.clone();
        bytes[range].fill(value);
        bytes
    };
    assert!(bad_header(&good[..55]), "the file ends in the header");
    assert!(bad_header(&changed(0..32, 0)), "its first sector was never written");
    assert!(bad_header(&changed(32..600, 0)), "its second one");
    assert!(!bad_header(&changed(1..32, 0)), "a byte of it was");
    assert!(!bad_header(&noise(56)), "all of it was, right up to the end of the file");
    assert!(bad_body(&good[..good.len() - 1]), "the file ends in the padding");
    assert!(bad_body(&good[..57]), "or in the body");
    assert!(bad_body(&changed(544..1056, 0)), "a sector of the body was never written");
    assert!(!bad_body(&changed(545..1056, 0)), "a byte of it was");
    assert!(!bad_body(&changed(700..701, 0)), "rot");
    assert_eq!(good.len() % 8, 0);
    assert!(56 + entry.bytes().len() < good.len(), "there is padding");
    assert!(!bad_body(&changed(good.len() - 1..good.len(), 1)), "rot in the padding");
}

/// A frame header stores the number of file sectors in which the frame's body has only zeros. That number is correct at
/// any frame offset.
#[test]
fn frame_header_counts_all_zero_sectors_at_any_alignment() {
    for at in (4096..4096 + 1024).step_by(8) {
        for zeros in [0, 1, 500, 2_000] {
            let entry =
                entry_after(None, 3, &[&[1; 40][..], &vec![0; zeros], &[1; 300], &vec![0; zeros], &[1]].concat());
            let sector = |n: usize| (at as usize + FRAME_HEADER_BYTES + n) / 512;
            let body = entry.bytes();
            let sectors: std::collections::BTreeSet<usize> = (0..body.len()).map(sector).collect();
            let used = (0..body.len()).filter(|n| body[*n] != 0).map(sector).collect();
            let expected = sectors.difference(&used).count();
            let header = frame::decode_header(&framed(at, &entry, &[]), UID, at).unwrap();
            assert_eq!(header.zero_sectors as usize, expected, "{zeros} zeros at {at}");
        }
    }
}

/// A body that is a valid entry but does not match its frame header is rejected.
#[test]
fn frame_with_mismatched_entry_is_rejected() {
    let at = 4096;
    let entry = entry_after(None, 3, b"one payload");
    let body_crc = |body: &[u8]| crc32c::crc32c(body).to_le_bytes();
    // Simulate a misdirected write: the body is replaced with another entry that has the same length, index, base
    // offset and time.
    let other_entry = entry_after(None, 3, b"two payload");
    let mut swapped = framed(at, &entry, &[]);
    swapped[FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + other_entry.bytes().len()].copy_from_slice(other_entry.bytes());
    assert_matches!(read_frame_at(at, &swapped), FrameRead::BadBody { unwritten: false, .. });
    // Corrupt in turn each frame header field that must match the entry: group id, index, base offset and time.
    for key in [8, 16, 24, 32] {
        let wrong = framed(at, &entry, &[(key, &[77])]);
        assert_matches!(read_frame_at(at, &wrong), FrameRead::InvalidEntry(EntryError::Contradiction(_)), "byte {key}");
        let header = frame::decode_header(&wrong, UID, at).unwrap();
        assert_eq!(header.entry_header(entry.bytes()), None, "byte {key}");
    }
    let header = frame::decode_header(&framed(at, &entry, &[]), UID, at).unwrap();
    assert_eq!(header.entry_header(entry.bytes()), Some(*entry.header()));
    assert_eq!(
        header.entry_header(&entry.bytes()[..ENTRY_HEADER_BYTES]),
        Some(*entry.header()),
        "whatever the payload is"
    );
    assert_eq!(header.entry_header(entry_after(None, 3, b"longer than that").bytes()), None);
    // An intact frame around an entry in an unknown format.
    let mut newer = entry.bytes().to_vec();
    newer[0] = 99;
    fix_crc_at(&mut newer, 92);
    let mut frame = framed(at, &entry, &[(48, &body_crc(&newer))]);
    frame[FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + newer.len()].copy_from_slice(&newer);
    let found = read_frame_at(at, &frame);
    assert_matches!(found, FrameRead::InvalidEntry(_));
}

/// Valid frame headers are found at any offset after damage, including across the boundary between two read chunks.
#[test]
fn tail_scan_finds_every_valid_frame_after_damage() {
    let mut entries = chain_of(None, 3, [100, 0, 300, 5]);
    let offsets = [4096, 4096 + (64 << 10) - 8, 4096 + (64 << 10) + 400, 200_000_u64];
    let mut bytes = vec![0; 300_000];
    let frontiers = [100_u32, 4_000, 3_000, 50];
    for ((entry, at), frontier) in entries.iter().zip(offsets).zip(frontiers) {
        let frame = framed(at, entry, &[(12, &frontier.to_le_bytes())]);
        bytes[at as usize..at as usize + frame.len()].copy_from_slice(&frame);
    }
    let survey = |bytes: &[u8], from| {
        let mut window = Window::new(file_with(bytes), bytes.len() as u64, 1 << 12);
        frame::scan_tail(&mut window, UID, from).unwrap()
    };
    let next = |bytes: &[u8], from| {
        let mut window = Window::new(file_with(bytes), bytes.len() as u64, 1 << 12);
        frame::next(&mut window, UID, from).unwrap().map(|(at, header)| (at, header.index))
    };
    let mut from = 8;
    for (at, index) in offsets.iter().zip(1..) {
        assert_eq!(next(&bytes, from), Some((*at, index)));
        assert_eq!(next(&bytes, *at), Some((*at, index)));
        from = at + 8;
    }
    assert_eq!(next(&bytes, from), None);
    let last = entries.pop().unwrap();
    let end = 200_000 + frame::framed_len(last.bytes().len());
    let scan = survey(&bytes, 8);
    // The last body ends with a nonzero byte, followed by zero padding.
    let written = bytes.iter().rposition(|b| *b != 0).unwrap() as u64 + 1;
    assert_eq!((scan.frontier, scan.written_end), (4_000, written));
    let found = scan.last.unwrap();
    assert_eq!((found.index, found.end, found.entry), (4, end, Some(*last.header())));
    assert_eq!(survey(&bytes, offsets[2]).frontier, 3_000);
    // Damage the last entry but leave its frame header intact.
    bytes[200_000 + FRAME_HEADER_BYTES + 20] ^= 1;
    bytes[299_990] = 1;
    let scan = survey(&bytes, 8);
    let found = scan.last.unwrap();
    assert_eq!((found.index, found.end, found.entry, scan.written_end), (4, end, None, 299_991));
    let nothing = survey(&vec![0; 200_000], 5_000);
    assert_eq!((nothing.frontier, nothing.written_end, nothing.last.is_none()), (0, 5_000, true));
}
