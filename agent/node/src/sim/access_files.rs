//! The access table and the signing keys on the simulated disk. Both are replaced as the server replaces them.

use super::bootstrap_file::replace_file;
use super::fake_signer::key_of;
use super::folder::Folder;
use crate::machine::access::AccessTable;
use crate::node::{AccessCopy, AccessFile, Secret, SigningKey};
use quorate_protocol::access::CredentialId;
use quorate_protocol::codec;
use quorate_raft::wal;
use quorate_raft::wal::sim::SimDisk;
use xxhash_rust::xxh3::xxh3_64;

/// A folder of their own hides the files from the main log.
const FOLDER: &str = "data/";
const TABLE: &str = "access";
const KEYS: &str = "ca.key";

fn save(disk: &SimDisk, name: &str, bytes: &[u8]) -> Result<(), wal::Error> {
    let failed = |source| wal::Error::Io { action: "write", file: name.into(), source };
    replace_file(&*Folder::attach(disk, FOLDER), name, bytes).map_err(failed)
}

pub(super) fn save_table(disk: &SimDisk, copy: &AccessCopy) -> Result<(), wal::Error> {
    let content = [&copy.log_id[..], &copy.table.encode()].concat();
    save(disk, TABLE, &[&xxh3_64(&content).to_le_bytes()[..], &content].concat())
}

pub(super) fn load_table(disk: &SimDisk) -> AccessFile {
    let Some(bytes) = disk.contents(&[FOLDER, TABLE].concat()) else { return AccessFile::Missing };
    let decode = || {
        let (checksum, content) = bytes.split_first_chunk::<8>()?;
        let (log_id, table) = content.split_first_chunk().filter(|_| xxh3_64(content).to_le_bytes() == *checksum)?;
        Some(AccessCopy { log_id: *log_id, table: AccessTable::decode(table).ok()? })
    };
    decode().map_or(AccessFile::Invalid, AccessFile::Valid)
}

/// Removes the table's file, or flips one of its bits. Returns whether that has changed anything.
pub(super) fn destroy_table(disk: &SimDisk, is_removed: bool) -> bool {
    let path = [FOLDER, TABLE].concat();
    if is_removed {
        return disk.vanish(&path);
    }
    // A second flip would repair the file.
    matches!(load_table(disk), AccessFile::Valid(_)) && disk.flip_bit(&path, 0, 0)
}

pub(super) fn save_keys(disk: &SimDisk, keys: &[SigningKey]) -> Result<(), wal::Error> {
    let stored: Vec<_> = keys.iter().map(|key| (key.generation, &key.secret)).collect();
    save(disk, KEYS, &codec::encode(&stored))
}

pub(super) fn load_keys(disk: &SimDisk) -> Vec<SigningKey> {
    let bytes = disk.contents(&[FOLDER, KEYS].concat()).unwrap_or_default();
    let stored: Vec<(u32, Secret)> = codec::decode(&bytes, "signing keys").unwrap_or_default();
    let key = |(generation, secret): (u32, Secret)| Some(SigningKey { generation, id: key_of(&secret.0)?, secret });
    stored.into_iter().filter_map(key).collect()
}

pub(super) fn has_key(disk: &SimDisk, id: CredentialId) -> bool {
    load_keys(disk).iter().any(|key| key.id == id)
}
