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

use super::archive::ACCESS;
use super::files;
use crate::server::error::Error;
use quorate_node::machine::access::AccessTable;
use quorate_node::node::{AccessCopy, AccessFile};
use quorate_protocol::log;
use std::path::Path;

const MAGIC: &[u8; 8] = b"QRMACCS\0";
const VERSION: u32 = 1;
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
    files::write(data, ACCESS, &encode(copy))
}

fn encode(copy: &AccessCopy) -> Vec<u8> {
    let content = [&copy.log_id[..], &copy.table.encode()].concat();
    [&MAGIC[..], &VERSION.to_le_bytes(), &crc32c::crc32c(&content).to_le_bytes(), &content].concat()
}

fn decode(bytes: &[u8]) -> Option<AccessCopy> {
    let (checksum, content) = bytes.strip_prefix(MAGIC)?.strip_prefix(&VERSION.to_le_bytes())?.split_first_chunk()?;
    let (log_id, table) = content.split_first_chunk().filter(|_| crc32c::crc32c(content).to_le_bytes() == *checksum)?;
    Some(AccessCopy { log_id: *log_id, table: AccessTable::decode(table).ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_node::machine::access::Row;
    use quorate_protocol::access::{Grant, Resource, Right};

    #[test]
    fn any_damage_or_truncation_is_detected() {
        let mut table = AccessTable::default();
        table.insert(Row::Grant { grant: Grant::new("red", Right::Read, Resource::Stream, "blue/"), by: "a".into() });
        table.insert(Row::Ban { name: "x".into(), by: "a".into() });
        let copy = AccessCopy { log_id: [7; 16], table };
        let bytes = encode(&copy);
        assert_eq!(decode(&bytes), Some(copy));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!((decode(&damaged), decode(&bytes[..at])), (None, None), "byte {at}");
        }
    }
}
