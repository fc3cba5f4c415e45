//! The file that stores a node's bootstrap vote on the simulated disk, written as the server writes it.
//!
//! An unreadable file is an error and is never treated as empty.

use super::exit_reason::ExitReason;
use crate::bootstrap::Record;
use quorate_raft::NodeId;
use quorate_raft::wal::{self, Disk};
use std::io;

/// The name of the bootstrap vote file.
pub(super) const NAME: &str = "formation";

/// Replaces the file `name` atomically, by writing a temporary file and renaming it, as
/// `server/data_dir/files.rs` does.
pub(super) fn replace_file(disk: &dyn Disk, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = format!("{name}.new");
    match disk.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.create(&temporary)?;
    file.write_at(bytes, 0)?;
    file.sync_all()?;
    disk.rename(&temporary, name)?;
    disk.sync_dir()
}

/// Loads the node's bootstrap record (its persisted bootstrap vote) at startup. Returns an empty record if the file is
/// missing, and an error if the file is unreadable.
pub(super) fn load(disk: &dyn Disk, node: NodeId) -> Result<Record, ExitReason> {
    let failed = |source| ExitReason::Log(wal::Error::Io { action: "read", file: NAME.into(), source });
    let file = match disk.open(NAME) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Record::default()),
        Err(error) => return Err(failed(error)),
    };
    let len = file.len().map_err(failed)?;
    let mut bytes = vec![0; usize::try_from(len).unwrap_or_default()];
    file.read_at(&mut bytes, 0).map_err(failed)?;
    match Record::decode(&bytes) {
        Ok((owner, record)) if owner == node => Ok(record),
        Ok((owner, _)) => Err(ExitReason::DataLost(format!("the formation file belongs to node {owner}"))),
        Err(error) => Err(ExitReason::BootstrapFile(format!("cannot decode the formation file: {error}"))),
    }
}
