//! The file `access`, with this agent's copy of the access table.
//!
//! | offset | size | content |
//! |---:|---:|---|
//! | 0 | 8 | `QRMACCS\0` |
//! | 8 | 4 | version: 1 |
//! | 12 | 4 | CRC32C of all that follows |
//! | 16 | 16 | the id of the log that the table comes from |
//! | 32 | | the table, as MessagePack with field names |
//!
//! Integers are little-endian. The file is replaced atomically.
//!
//! A large table is stored in version 2, to which changes are appended:
//!
//! | offset | size | content |
//! |---:|---:|---|
//! | 0 | 8 | `QRMACCS\0` |
//! | 8 | 4 | version: 2 |
//! | 12 | 4 | CRC32C of the content |
//! | 16 | 8 | the length of the content, which starts at offset 24. Later bytes are ignored |
//! | 24 | 16 | the id of the log that the table comes from |
//! | 40 | | the table and then its changes, each as a length of 4 bytes and a delta in MessagePack with field names |
//!
//! A change is synced before the header is overwritten to include it. A crash therefore leaves the old or the new table,
//! and damage to a confirmed revocation is never mistaken for an unfinished write.

use super::archive::ACCESS;
use super::files;
use crate::server::error::Error;
use quorate_node::machine::access::AccessTable;
use quorate_node::node::{AccessCopy, AccessFile};
use quorate_protocol::log;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

const MAGIC: &[u8; 8] = b"QRMACCS\0";
const VERSION: u32 = 1;
const VERSION_APPENDABLE: u32 = 2;
/// The size of the header of version 2.
const HEADER_BYTES: usize = 24;
/// A smaller table is replaced as a whole. Each change repeats the authorities, which take up to 5 KiB.
const APPENDABLE_BYTES_MIN: usize = 16 << 10;
/// Twice the size of the largest table.
const FILE_BYTES_MAX: u64 = 128 << 20;

/// Reads the file. Logs why it is invalid, if it is: the leader then sends a new copy.
pub(in crate::server) fn read(data: &Path) -> AccessFile {
    let path = data.join(ACCESS);
    let why = match files::read_up_to(&path, FILE_BYTES_MAX).map(|bytes| bytes.map(|bytes| decode(&bytes))) {
        Ok(None) => return AccessFile::Missing,
        Ok(Some(Some(copy))) => return AccessFile::Valid(copy),
        Ok(Some(None)) => format!("{} is damaged, or of a later version", path.display()),
        Err(error) => error.to_string(),
    };
    log::warn!("{why}; this agent serves no records or keys until the leader has sent the access table");
    AccessFile::Invalid
}

pub(in crate::server) fn write(data: &Path, copy: &AccessCopy) -> Result<(), Error> {
    Writer::default().save(data, copy.clone())
}

/// Stores successive versions of the table.
#[derive(Debug, Default)]
pub(in crate::server) struct Writer(Option<AppendableFile>);

impl Writer {
    /// Stores `copy` durably.
    pub(in crate::server) fn save(&mut self, data: &Path, copy: AccessCopy) -> Result<(), Error> {
        // After a failed append, the content of the file is unknown, so it is replaced.
        self.0 = self.0.take().and_then(|file| file.append(data, &copy).ok()?);
        if self.0.is_some() {
            return Ok(());
        }
        let table = copy.table.encode();
        if table.len() < APPENDABLE_BYTES_MIN {
            return files::write(data, ACCESS, &encode(&copy.log_id, &table));
        }
        let content = [&copy.log_id[..], &with_length(&table)].concat();
        let length = content.len() as u64;
        let file = AppendableFile { copy, checksum: crc32c::crc32c(&content), length, length_max: 2 * length };
        files::write(data, ACCESS, &[file.header(), content].concat())?;
        // Linux caches a large write in units of up to 2 MiB, and each later change would mark a whole unit as dirty.
        #[cfg(target_os = "linux")]
        if let Ok(written) = std::fs::File::open(data.join(ACCESS)) {
            let _ = rustix::fs::fadvise(&written, 0, None, rustix::fs::Advice::DontNeed);
        }
        self.0 = Some(file);
        Ok(())
    }
}

/// A file of version 2 that this process has written.
#[derive(Debug)]
struct AppendableFile {
    copy: AccessCopy,
    checksum: u32,
    length: u64,
    /// Twice the initial length, so that replacing the file adds a constant cost to each change.
    length_max: u64,
}

impl AppendableFile {
    fn header(&self) -> Vec<u8> {
        [&MAGIC[..], &VERSION_APPENDABLE.to_le_bytes(), &self.checksum.to_le_bytes(), &self.length.to_le_bytes()]
            .concat()
    }

    /// Appends the changes that lead to `copy`. Returns `None` if the file must be replaced instead.
    fn append(self, data: &Path, copy: &AccessCopy) -> io::Result<Option<Self>> {
        let change = with_length(&copy.table.encode_changes_since(&self.copy.table));
        let length = self.length + change.len() as u64;
        if copy.log_id != self.copy.log_id || length > self.length_max {
            return Ok(None);
        }
        let mut file = files::private_open_options().open(data.join(ACCESS))?;
        let mut header = vec![0; HEADER_BYTES];
        file.read_exact(&mut header)?;
        if header != self.header() || file.seek(SeekFrom::End(0))? != HEADER_BYTES as u64 + self.length {
            return Ok(None);
        }
        let checksum = crc32c::crc32c_append(self.checksum, &change);
        let next = Self { copy: copy.clone(), checksum, length, length_max: self.length_max };
        file.write_all(&change)?;
        file.sync_data()?;
        file.rewind()?;
        file.write_all(&next.header())?;
        file.sync_data()?;
        Ok(Some(next))
    }
}

fn with_length(delta: &[u8]) -> Vec<u8> {
    [&(delta.len() as u32).to_le_bytes(), delta].concat()
}

fn encode(log_id: &[u8; 16], table: &[u8]) -> Vec<u8> {
    let content = [log_id, table].concat();
    [&MAGIC[..], &VERSION.to_le_bytes(), &crc32c::crc32c(&content).to_le_bytes(), &content].concat()
}

fn decode(bytes: &[u8]) -> Option<AccessCopy> {
    let (version, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let version = u32::from_le_bytes(*version);
    let (checksum, rest) = rest.split_first_chunk()?;
    let content = match version {
        VERSION => rest,
        VERSION_APPENDABLE => {
            let (length, rest) = rest.split_first_chunk()?;
            rest.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?)?
        }
        _ => return None,
    };
    let (log_id, table) = content.split_first_chunk().filter(|_| crc32c::crc32c(content).to_le_bytes() == *checksum)?;
    let table = if version == VERSION { AccessTable::decode(table).ok() } else { decode_changes(table) };
    Some(AccessCopy { log_id: *log_id, table: table? })
}

fn decode_changes(mut bytes: &[u8]) -> Option<AccessTable> {
    let mut table = AccessTable::default();
    while !bytes.is_empty() {
        let (length, rest) = bytes.split_first_chunk()?;
        let (delta, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        table = table.with_changes(delta).ok()?;
        bytes = rest;
    }
    Some(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_node::machine::access::Row;
    use quorate_protocol::access::{Grant, Resource, Right};
    use quorate_raft::Wall;
    use std::fs;

    /// A writer of a table that is large enough for version 2.
    struct Fixture {
        dir: tempfile::TempDir,
        writer: Writer,
        copy: AccessCopy,
    }

    impl Fixture {
        fn new() -> Self {
            let mut copy = AccessCopy::default();
            copy.table.insert(Row::Ban { name: "x".repeat(APPENDABLE_BYTES_MIN), by: "a".into() });
            Self { dir: tempfile::tempdir().unwrap(), writer: Writer::default(), copy }
        }

        /// Replaces a row with one of `size` bytes, checks that the table is stored, and returns the file.
        fn change(&mut self, size: usize) -> Vec<u8> {
            self.copy.table.insert(Row::Ban { name: "y".into(), by: "a".repeat(size) });
            self.copy.table.raise_version(Wall(0));
            self.writer.save(self.dir.path(), self.copy.clone()).unwrap();
            assert_eq!(read(self.dir.path()), AccessFile::Valid(self.copy.clone()));
            fs::read(self.dir.path().join(ACCESS)).unwrap()
        }
    }

    #[test]
    fn unfinished_append_is_ignored_but_damage_to_a_finished_one_is_detected() {
        let mut fixture = Fixture::new();
        let old = fixture.change(1);
        let old_copy = fixture.copy.clone();
        let new = fixture.change(2);
        assert!(new[HEADER_BYTES..].starts_with(&old[HEADER_BYTES..]) && new.len() < old.len() + 256);
        for end in old.len()..=new.len() {
            assert_eq!(decode(&[&old, &new[old.len()..end]].concat()).as_ref(), Some(&old_copy));
        }
        for at in (0..64).chain(old.len()..new.len()) {
            let mut damaged = new.clone();
            damaged[at] ^= 1;
            assert_eq!((decode(&damaged), decode(&new[..at])), (None, None), "byte {at}");
        }
    }

    #[test]
    fn file_is_replaced_if_it_is_too_long_or_cannot_be_continued() {
        let mut fixture = Fixture::new();
        let path = fixture.dir.path().join(ACCESS);
        let sizes = [1, 10_000, 10_001].map(|size| fixture.change(size).len());
        assert!(sizes[2] < 2 * sizes[0], "{sizes:?}");
        fs::remove_file(&path).unwrap();
        let bytes = fixture.change(1);
        fs::write(&path, &bytes[..100]).unwrap();
        fixture.change(2);
        fixture.copy.log_id = [1; 16];
        fixture.change(3);
    }

    #[test]
    fn any_damage_or_truncation_is_detected() {
        let mut table = AccessTable::default();
        table.insert(Row::Grant { grant: Grant::new("red", Right::Read, Resource::Stream, "blue/"), by: "a".into() });
        table.insert(Row::Ban { name: "x".into(), by: "a".into() });
        let copy = AccessCopy { log_id: [7; 16], table };
        let bytes = encode(&copy.log_id, &copy.table.encode());
        assert_eq!(decode(&bytes), Some(copy));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!((decode(&damaged), decode(&bytes[..at])), (None, None), "byte {at}");
        }
    }
}
