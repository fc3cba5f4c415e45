//! The file `DATA/rejoin`, in which `quorate recover --rejoin` stores the id of the only main log that the agent may join.
//!
//! The node has set aside its votes in the previous main log, so it must never take part in that log again.

use super::archive::REJOIN;
use super::files;
use crate::server::error::Error;
use std::path::Path;

pub(in crate::server) fn read(data: &Path) -> Result<Option<[u8; 16]>, Error> {
    let path = data.join(REJOIN);
    let Some(text) = files::read(&path)? else { return Ok(None) };
    let mut log_id = [0; 16];
    match hex::decode_to_slice(text.trim_ascii(), &mut log_id) {
        Ok(()) => Ok(Some(log_id)),
        Err(_) => Err(Error::Foreign {
            path,
            what: "does not contain a log id".into(),
            next: "write the id of the cluster's main log into it, as `quorate status` shows it",
        }),
    }
}

pub(in crate::server) fn write(data: &Path, log_id: &[u8; 16]) -> Result<(), Error> {
    files::write(data, REJOIN, format!("{}\n", hex::encode(log_id)).as_bytes())
}
