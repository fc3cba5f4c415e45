//! Creates a backup through a client. Meanwhile, a retention hold keeps the cluster from deleting the records that are
//! being copied.

use super::base::BaseCopy;
use super::error::CreateError;
use super::hold::{self, Hold, ReleaseHandle, ReleaseLink};
use crate::server::offline::backup_format::{Header, ShardOrigin, Summary, Writer};
use crate::server::offline::restore::VerifiedBackup;
use crate::server::wall_clock::now_us;
use quorate_certs::ClusterId;
use quorate_client::client::Client;
use quorate_node::checkpoint;
use quorate_node::machine::retention::RetentionState;
use quorate_protocol::api::{ReadLevel, Start, Status, TailFrom};
use quorate_protocol::codec;
use quorate_raft::wal::Entry;
use std::io::{self, Write};
use std::ops::Range;
use tokio::sync::mpsc::Sender;

/// Size of the chunks of entries that are passed to the writer thread.
const CHUNK_BYTES: usize = 1 << 20;
const QUEUED_CHUNKS_MAX: usize = 16;

/// The progress of a backup, and warnings about it.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub enum CreateEvent {
    /// The backup could not protect its records from deletion, because the disks are too full to store the retention
    /// hold that does so. The backup continues, and fails if its records are trimmed.
    NotHeld,
    /// Copying starts. The estimate is the size of the agent's whole log.
    CopyStarted { estimated_bytes: u64 },
    /// Another `bytes` bytes of log entries were received.
    Copied { bytes: u64 },
    /// Copying has ended, successfully or not.
    CopyEnded,
}

/// Describes a backup that was written completely.
#[derive(Debug)]
pub struct Created {
    /// The offset at which the backup starts.
    pub from: u64,
    /// The totals and the checksum of the backup file.
    pub summary: Summary,
}

/// A backup that is ready to be written.
pub struct Backup {
    client: Client,
    status: Status,
    log_id: [u8; 16],
    origin: Option<ShardOrigin>,
    range: hold::Range,
    /// Whether it is a full backup although an earlier one was to be continued.
    replaces_earlier: bool,
    release: ReleaseLink,
}

impl Backup {
    /// Prepares a full backup, or a continuation of the earlier backup `since`. Changes nothing in the cluster.
    /// `origin` describes the log of `client` if it is a shard.
    ///
    /// While the backup is written, a retention hold protects its records from deletion. The returned handle can
    /// release that hold if the process must exit early. A caller that does not need the handle may drop it.
    pub async fn prepare(
        client: &Client,
        origin: Option<ShardOrigin>,
        since: Option<&VerifiedBackup>,
    ) -> Result<(Self, ReleaseHandle), CreateError> {
        let status = client.status().await.map_err(CreateError::Read)?;
        let log_id = id_of(&status)?;
        if let Some(VerifiedBackup { header, .. }) = since.filter(|since| since.header.log_id != log_id) {
            return Err(CreateError::DifferentLog { previous: header.log_id, current: log_id });
        }
        // Restrict the client to this log id. Otherwise a reconnect could reach a log that was restored from a backup,
        // in which the same offsets may refer to different records.
        let client = client.of_log(&hex::encode(log_id));
        // A continuation needs every record since the previous backup.
        let boundary = client.base_info(None, ReadLevel::Linear).await.map_err(CreateError::Read)?.boundary;
        let from = since.map(|since| since.summary.next);
        let range = from.map_or(hold::Range::All { first: status.first }, hold::Range::From);
        let (release, handle) = hold::release_pair();
        let mut backup = Self { client, status, log_id, origin, range, replaces_earlier: false, release };
        if from.is_some_and(|from| from < boundary) {
            backup.make_full();
        }
        Ok((backup, handle))
    }

    /// Turns a continuation into a full backup that replaces the earlier ones.
    pub fn make_full(&mut self) {
        self.range = hold::Range::All { first: self.status.first };
        self.replaces_earlier = true;
    }

    /// Returns whether a continuation has become a full backup.
    pub fn replaces_earlier(&self) -> bool {
        self.replaces_earlier
    }

    /// Writes the backup to `file`, then flushes and returns `file`. The caller must fsync it.
    ///
    /// # Cancel safety
    /// If the future is dropped, `file` is incomplete. The retention hold, which protects the records from deletion, is
    /// then renewed until its [`ReleaseHandle`] releases it or the runtime shuts down.
    pub async fn write_to<W: Write + Send + 'static>(
        self,
        file: W,
        on_event: &impl Fn(CreateEvent),
    ) -> Result<(W, Created), CreateError> {
        let Self { client, status, log_id, origin, range, replaces_earlier, release } = self;
        let hold = Hold::acquire(&client, range, release).await?;
        if hold.lacked_space {
            on_event(CreateEvent::NotHeld);
        }
        let from = hold.from;
        let first = match range {
            hold::Range::All { .. } => from,
            hold::Range::From(_) => status.first,
        };
        let extent = Extent { log_id, origin, first, from, replaces_earlier };
        let written = write(&client, &status, extent, file, on_event).await;
        hold.release().await;
        written.map(|(file, summary)| (file, Created { from, summary }))
    }
}

fn id_of(status: &Status) -> Result<[u8; 16], CreateError> {
    let id = status.log_id.as_deref().and_then(|id| hex::decode(id).ok()).and_then(|id| <[u8; 16]>::try_from(id).ok());
    id.ok_or(CreateError::NoLog)
}

/// The part of a log that a backup covers. [`Header`] describes the fields.
struct Extent {
    log_id: [u8; 16],
    origin: Option<ShardOrigin>,
    first: u64,
    from: u64,
    replaces_earlier: bool,
}

async fn write<W: Write + Send + 'static>(
    client: &Client,
    status: &Status,
    Extent { log_id, origin, first, from, replaces_earlier }: Extent,
    file: W,
    on_event: &impl Fn(CreateEvent),
) -> Result<(W, Summary), CreateError> {
    let acknowledged = client.barrier().await.map_err(CreateError::Read)?;
    // Include the state snapshot, because the records alone do not describe trimmed records, consumers or policies.
    let state = client.saved_state().await.map_err(CreateError::Read)?;
    // End the backup at the offset of the state snapshot, so that the records and the snapshot are consistent. Later
    // records could depend on internal log entries. Those entries contain no records, so the backup omits them.
    // Decoding a large state takes seconds, during which the runtime must keep the connection and the hold alive.
    let checking = tokio::task::spawn_blocking(move || Ok((check_state(&state, log_id, first), state)));
    let (covered, state) = join_blocking(checking).await?;
    let StateSummary { next: covered, has_keys, has_pins, retention } = covered?;
    let base = BaseCopy::new(client, &retention, from);
    if base.is_some() && from != first {
        return Err(CreateError::Compacted);
    }
    let end = covered.max(acknowledged);
    // Facts belong to the cluster, so only the backup of the main log has them.
    let facts = if origin.is_some() { Vec::new() } else { client.shared_facts().await.map_err(CreateError::Read)? };
    let facts = if facts.is_empty() { Vec::new() } else { codec::encode(&facts) };
    let cluster: Option<ClusterId> = status.cluster.parse().ok();
    let header = Header {
        cluster: cluster.map(ClusterId::to_bytes).unwrap_or_default(),
        log_id,
        first,
        from,
        record_bytes_max: status.record_bytes_max,
        time_us: now_us(),
        state_bytes: state.len() as u64,
        facts_bytes: Some(facts.len() as u64),
        has_keys,
        has_pins,
        origin,
        boundary: base.as_ref().map(BaseCopy::boundary),
        replaces_earlier,
    };
    // Hash and write on a separate thread, because file writes can block. Meanwhile the runtime must keep serving the
    // connection and renewing the hold that protects the records from deletion.
    let (chunks, mut queue) = tokio::sync::mpsc::channel::<Vec<Entry>>(QUEUED_CHUNKS_MAX);
    let writing = tokio::task::spawn_blocking(move || {
        let mut writer = Writer::begin(file, &header)?;
        writer.state(&state)?;
        while let Some(chunk) = queue.blocking_recv() {
            writer.entries(&chunk)?;
        }
        Ok(writer)
    });
    let copied = copy(client, (from..end, status.bytes), base, chunks, on_event).await;
    on_event(CreateEvent::CopyEnded);
    let writer = join_blocking(writing).await?;
    copied?;
    join_blocking(tokio::task::spawn_blocking(move || writer.end(&facts))).await
}

async fn join_blocking<T>(task: tokio::task::JoinHandle<io::Result<T>>) -> Result<T, CreateError> {
    task.await.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(CreateError::Write)
}

/// What a backup needs to know about its state snapshot.
#[derive(Debug)]
struct StateSummary {
    /// The offset after the last record that the snapshot covers.
    next: u64,
    has_keys: bool,
    has_pins: bool,
    retention: RetentionState,
}

/// Checks that the snapshot `state` can be restored.
fn check_state(state: &[u8], log_id: [u8; 16], first: u64) -> Result<StateSummary, CreateError> {
    let saved = checkpoint::from_bytes(state).ok().filter(|saved| saved.log_id == log_id);
    let state = saved.map(|saved| saved.state).filter(|state| state.log.next_offset() >= first);
    let state = state.ok_or(CreateError::UnusableState)?;
    let (has_keys, has_pins) = (state.keys != Default::default(), state.pins.lowest().is_some());
    Ok(StateSummary { next: state.log.next_offset(), has_keys, has_pins, retention: state.keep })
}

/// Reads the entries in `offsets` and sends them to the writer thread. `size` is an estimate for the progress bar.
/// Stops if the writer has failed; the writer reports the error.
async fn copy(
    client: &Client,
    (offsets, size): (Range<u64>, u64),
    base: Option<BaseCopy>,
    chunks: Sender<Vec<Entry>>,
    on_event: &impl Fn(CreateEvent),
) -> Result<(), CreateError> {
    let Range { start: mut from, end } = offsets;
    on_event(CreateEvent::CopyStarted { estimated_bytes: size });
    if let Some(mut base) = base {
        from = base.boundary();
        while let Some(entry) = base.next_entry().await? {
            on_event(CreateEvent::Copied { bytes: entry.bytes().len() as u64 });
            // The writer has failed, and reports why.
            if chunks.send(vec![entry]).await.is_err() {
                return Ok(());
            }
        }
    }
    let tail =
        TailFrom { start: Start::Offset(from), until: Some(end), read: ReadLevel::Linear, ..TailFrom::default() };
    let mut entries = client.entries(tail);
    let (mut chunk, mut chunk_bytes): (Vec<Entry>, usize) = (Vec::new(), 0);
    let mut is_done = from >= end;
    while !is_done {
        let Some(entry) = entries.next().await.transpose().map_err(CreateError::Read)? else {
            return Err(CreateError::Incomplete { end });
        };
        is_done = entry.header().next_offset() >= end;
        chunk_bytes += entry.bytes().len();
        on_event(CreateEvent::Copied { bytes: entry.bytes().len() as u64 });
        chunk.push(entry);
        if chunk_bytes >= CHUNK_BYTES {
            is_done |= chunks.send(chunk).await.is_err();
            (chunk, chunk_bytes) = (Vec::new(), 0);
        }
    }
    let _ = chunks.send(chunk).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_requires_valid_matching_snapshot() {
        let good = include_bytes!("../../../node/src/checkpoint/checkpoint-v1.ckpt");
        let (saved, _) = checkpoint::check(good).unwrap();
        let (log_id, next) = (saved.log_id, saved.state.log.next_offset());
        let mut damaged = good.to_vec();
        damaged[good.len() / 2] ^= 1;
        assert!(check_state(good, log_id, next).is_ok());
        assert!(check_state(&[], log_id, 0).is_err(), "there is none");
        assert!(check_state(&damaged, log_id, 0).is_err(), "it is damaged");
        assert!(check_state(good, log_id.map(|byte| !byte), next).is_err(), "it is of another log");
        assert!(check_state(good, log_id, next + 1).is_err(), "it is older than the first record");
    }
}
