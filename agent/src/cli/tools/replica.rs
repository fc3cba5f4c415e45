//! Reads the complete log of one specific agent.
//!
//! All entries come from that agent, never from another replica.

use crate::cli::find;
use crate::cli::output::{CliError, Exit};
use quorate_client::client::{Client, ReadLevel, Start, TailFrom};
use quorate_protocol::history::Replica;
use quorate_protocol::limits::printable;
use quorate_protocol::record::{Record, decode_batch};
use xxhash_rust::xxh3::Xxh3;

/// The log contents that one agent returned.
pub(crate) struct ReplicaContents {
    pub(crate) replica: Replica<u64>,
    pub(crate) entries: u64,
}

/// Reads all acknowledged records, starting at offset `first`. `client` must connect only to the agent `name`, without
/// failover. The callback `number` converts each record and its offset into the number that represents the record in
/// the result.
pub(crate) async fn read(
    client: &Client,
    name: &str,
    first: u64,
    number: &dyn Fn(&Record, u64) -> u64,
) -> Result<ReplicaContents, CliError> {
    let from = TailFrom { start: Start::Offset(first), read: ReadLevel::Linear, ..TailFrom::default() };
    let mut tail = client.entries(from);
    let (mut hash, mut values, mut entries, mut next) = (Xxh3::new(), Vec::new(), 0, first);
    while let Some(entry) = tail.next().await {
        let entry = entry.map_err(|e| find::error(e, false))?;
        entries += 1;
        hash.update(entry.bytes());
        let damaged = |why: String| {
            let what = format!("{} sent an entry that does not belong there ({why})", printable(name));
            CliError::new(Exit::Corrupt, what, "")
        };
        let base = entry.header().base_offset;
        // The first entry may start before the requested offset.
        if base != next && (entries > 1 || base > next) {
            return Err(damaged(format!("it begins at {base}, not at {next}")));
        }
        for (offset, stored) in (base..).zip(decode_batch(&entry.payload()).map_err(|e| damaged(e.to_string()))?) {
            if offset >= first {
                values.push(number(&stored.record, offset));
            }
        }
        next = first + values.len() as u64;
    }
    Ok(ReplicaContents { replica: Replica { name: name.to_owned(), values, digest: hash.digest128() }, entries })
}
