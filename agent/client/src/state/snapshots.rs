//! Writes a snapshot to the log in chunks, and loads the newest one.

use super::encoding::Streams;
use super::error::{Error, StopReason};
use super::feed::is_specific_to_agent;
use super::interpreter::{Constants, Counters, Interpreter};
use super::machine::StateMachine;
use crate::client::{Client, ClientError, Expect, ReadLevel, Start, TailFrom, new_nonce};
use bytes::Bytes;
use quorate_protocol::api::{MachineInfo, SnapshotInfo};
use quorate_protocol::record::Record;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

/// The size of a chunk. Other appends wait behind one chunk at most.
const CHUNK_BYTES: usize = 256 << 10;

/// A serialized state that is ready to be written.
pub(super) struct Draft {
    pub(super) bytes: Bytes,
    pub(super) counters: Counters,
    /// The offset from which a replica must read after it has loaded the snapshot.
    pub(super) resume: u64,
    /// The result of [`count_chunks`] from before the state was serialized, unless a caller has asked for this snapshot.
    pub(super) chunks_before: Option<u64>,
}

/// Returns the number of chunks that all replicas have ever appended.
pub(super) async fn count_chunks(client: &Client, machine: &str) -> Result<u64, ClientError> {
    let info = client.read_your_writes().stream_info(&Streams::of(machine).snapshots).await?;
    Ok(info.map_or(0, |info| info.records))
}

/// Appends a snapshot. The agents adopt it when they apply its last chunk.
///
/// Returns `None` if another replica has appended a chunk since `chunks_before` was counted. Otherwise each replica would
/// append its own copy of a state that takes long to write.
pub(super) async fn write<M: StateMachine>(
    client: &Client,
    info: &MachineInfo,
    Draft { bytes, counters, resume, chunks_before }: Draft,
) -> Result<Option<SnapshotInfo>, Error> {
    let (constants, copy) = (Constants::of(info), bytes.clone());
    // The log is trimmed behind a snapshot, so one that cannot be loaded would lose the state.
    let verify = move || Interpreter::<M>::load(constants, &copy).map(|_| xxh3_64(&copy));
    let checksum = blocking(verify).await.map_err(|why| Error::Snapshot {
        why: format!("the saved state cannot be loaded again ({why}); correct `save`, `load` or the serde attributes"),
    })?;
    if let Some(before) = chunks_before
        && count_chunks(client, &info.name).await? > before
    {
        return Ok(None);
    }
    let mut snapshot = SnapshotInfo {
        id: new_nonce()?,
        resume,
        commands: counters.commands,
        command_bytes: counters.command_bytes,
        version: counters.version,
        bytes: bytes.len() as u64,
        checksum,
        output_hash: counters.output_hash,
        ..Default::default()
    };
    let (stream, key) = (Streams::of(&info.name).snapshots, key_of(&snapshot));
    let expect = [Expect::Machine { name: info.name.clone(), id: info.id }];
    let mut rest = bytes;
    while !rest.is_empty() {
        let value = rest.split_to(rest.len().min(CHUNK_BYTES).min(constants.event_bytes_max.max(1)));
        let mut chunk = Record { stream: stream.clone(), key: key.clone(), value, ..Record::default() };
        if rest.is_empty() {
            chunk.headers.push((SnapshotInfo::HEADER.into(), snapshot.to_header(info.id)));
        }
        let appended = client.append_if(&[chunk], &expect).await?;
        (snapshot.offset, snapshot.time) = (appended.last, appended.time);
    }
    Ok(Some(snapshot))
}

/// Returns the machine's state at its pin. Updates `info` if a newer snapshot has replaced the one that it names.
pub(super) async fn load<M: StateMachine>(client: &Client, info: &mut MachineInfo) -> Result<Interpreter<M>, Error> {
    loop {
        let constants = Constants::of(info);
        let Some(snapshot) = info.snapshot else {
            return Ok(Interpreter::new(constants, info.first_command, info.first_event));
        };
        let offset = snapshot.offset;
        if snapshot.version > M::VERSION {
            return Err(StopReason::TooOld { offset, active: snapshot.version, supported: M::VERSION }.into());
        }
        match read(client, &info.name, &snapshot).await {
            Ok(bytes) => {
                let decode = move || {
                    if xxh3_64(&bytes) != snapshot.checksum {
                        return Err("its checksum is wrong".into());
                    }
                    let mut loaded = Interpreter::load(constants, &bytes)?;
                    loaded.compare_with(&bytes, offset);
                    Ok(loaded)
                };
                return blocking(decode).await.map_err(|why| StopReason::BadSnapshot { offset, why }.into());
            }
            Err(error) if client.is_trim(&error) => {
                *info = refresh(client, info).await?;
                if info.snapshot == Some(snapshot) {
                    return Err(StopReason::BadSnapshot { offset, why: error.what() }.into());
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Fetches the current information about the same machine.
pub(super) async fn refresh(client: &Client, known: &MachineInfo) -> Result<MachineInfo, Error> {
    let current = client.machine_info(&known.name).await?;
    current.filter(|current| current.id == known.id).ok_or(StopReason::Dropped.into())
}

async fn read(client: &Client, machine: &str, snapshot: &SnapshotInfo) -> Result<Vec<u8>, ClientError> {
    let from = TailFrom {
        start: Start::Offset(snapshot.resume),
        until: Some(snapshot.offset + 1),
        stream: Some(Streams::of(machine).snapshots),
        key: Some(key_of(snapshot)),
        read: ReadLevel::After(snapshot.offset),
        ..TailFrom::default()
    };
    // Only a persistent tail moves on to another agent after damaged data.
    let mut chunks = client.tail(from).persistent();
    let (mut bytes, mut last_error) = (Vec::new(), None);
    let mut progress_at = Instant::now();
    loop {
        match timeout(client.timeout().saturating_sub(progress_at.elapsed()), chunks.next()).await {
            Ok(Some(Ok(chunk))) => {
                bytes.extend_from_slice(&chunk.stored.record.value);
                (progress_at, last_error) = (Instant::now(), None);
            }
            Ok(Some(Err(error))) if is_specific_to_agent(&error) => last_error = Some(error),
            Ok(Some(Err(error))) => return Err(error),
            Ok(None) => return last_error.map_or(Ok(bytes), Err),
            Err(_) => {
                let late = ClientError::TimedOut { why: "no agent has sent the snapshot".into() };
                return Err(last_error.or(chunks.trouble()).unwrap_or(late));
            }
        }
    }
}

fn key_of(snapshot: &SnapshotInfo) -> String {
    format!("{:x}", snapshot.id)
}

/// Runs the serialization of a large state outside the async runtime's threads.
pub(super) async fn blocking<T: Send + 'static>(
    run: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(run).await.map_err(|error| error.to_string())?
}
