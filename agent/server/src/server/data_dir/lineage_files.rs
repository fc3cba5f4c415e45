//! The files by which agents recognize copies of data directories, namesakes and second logs. All are checksummed JSON.
//!
//! None is required. A file that is lost, damaged or out of date weakens the check, but refuses no directory that was
//! never copied.

use super::archive::{NAMESAKE, PEER_STARTS, SECOND_LOG, STARTS};
use super::checksummed_json::ChecksummedFile;
use quorate_node::node::{KnownStarts, Start, Starts, StoredLineage};
use quorate_protocol::log;
use quorate_raft::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The node that has run beside another holder of the name.
#[derive(PartialEq, Serialize, Deserialize)]
struct Namesake {
    node: NodeId,
    name: String,
}

/// Reads the files, and durably records the start `current`, whose epoch must be durable already.
pub(in crate::server) fn begin(dir: &Path, node: NodeId, name: &str, current: Start) -> StoredLineage {
    let starts = Starts::begin(read(dir, STARTS), node, current);
    write_starts(dir, &starts);
    StoredLineage {
        starts: Some(starts),
        known: read(dir, PEER_STARTS),
        is_namesake: is_namesake(dir, node, name),
        second_log: read(dir, SECOND_LOG),
    }
}

pub(in crate::server) fn write_starts(dir: &Path, starts: &Starts) {
    write(dir, STARTS, starts);
}

pub(in crate::server) fn write_known(dir: &Path, known: &KnownStarts) {
    write(dir, PEER_STARTS, known);
}

pub(in crate::server) fn is_namesake(dir: &Path, node: NodeId, name: &str) -> bool {
    read::<Option<Namesake>>(dir, NAMESAKE) == Some(Namesake { node, name: name.into() })
}

pub(in crate::server) fn write_namesake(dir: &Path, node: NodeId, name: &str) {
    write(dir, NAMESAKE, &Namesake { node, name: name.into() });
}

pub(in crate::server) fn write_second_log(dir: &Path, log_id: [u8; 16]) {
    write(dir, SECOND_LOG, &log_id);
}

fn read<T: DeserializeOwned + Default>(dir: &Path, file: &'static str) -> T {
    ChecksummedFile::new(dir, file).read().unwrap_or_else(|why| {
        log::warn!("{why}; the file is ignored, and will be written again");
        T::default()
    })
}

fn write(dir: &Path, file: &'static str, content: &impl Serialize) {
    if let Err(error) = ChecksummedFile::new(dir, file).write(content) {
        log::warn!("the file `{file}` was not updated, which weakens the detection of cloned machines: {error}");
    }
}
