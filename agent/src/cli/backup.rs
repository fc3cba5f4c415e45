//! `quorate backup`: all records in one file, through any agent, while everything runs.
//!
//! It never leaves a file under the name that it was given before it has read and checked all of it again.

use super::new_file::NewFile;
use super::output::{self, CliError, Exit, Ui, bytes, now};
use super::{Global, find};
use crate::api::{Code, Failure, KeepAsk, ReadLevel, Start, Status, TailFrom};
use crate::backup::{self, Header, Summary, Writer};
use crate::checkpoint::{self, Checkpoint};
use crate::client::{Client, ClientError};
use crate::limits::printable;
use clap::Args;
use find::Whom;
use quorate_certs::ClusterId;
use quorate_raft::wal::Entry;
use serde::Serialize;
use std::convert::Infallible;
use std::fs::File;
use std::io::BufReader;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::mpsc::Sender;

/// Records are held back for so long at a time.
const HOLD: Duration = Duration::from_secs(60);
/// The leader renews a hold only in its second half, so it is asked several times in each half.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// How often a backup begins again because old records went first: they go at most once a second.
const TRIES: u32 = 10;
/// Entries that go into the file together.
const TOGETHER_BYTES: usize = 1 << 20;
const PIECES_WAITING_MAX: usize = 16;

/// Its arguments.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The file to make; - for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Only records that are not in this backup: the new file continues it
    #[arg(long, env = "QUORATE_SINCE", hide_env = true, value_name = "FILE")]
    since: Option<PathBuf>,
}

#[derive(Serialize)]
struct BackupObject {
    v: u32,
    records: u64,
    bytes: u64,
    first: u64,
    /// None if there is no record.
    last: Option<u64>,
    sha256: String,
}

/// Makes it, and checks it.
pub(super) async fn run(global: &Global, args: &BackupArgs, ui: &Ui) -> Result<(), CliError> {
    let since = args.since.as_deref().map(read_again).transpose()?;
    let client = find::client(global, Whom::Any)?;
    let status = client.status().await.map_err(|error| find::error(error, false))?;
    let log_id = id_of(&status)?;
    if let Some((header, _)) = since.as_ref().filter(|(header, _)| header.log_id != log_id) {
        let what =
            format!("that backup is of log {}, and this is log {}", hex::encode(header.log_id), hex::encode(log_id));
        return Err(CliError::new(Exit::Conflict, what, "make a full backup, without --since"));
    }
    let (first, mut held) = match since {
        Some((_, summary)) => {
            let mut held = Held::new(client.clone(), summary.next);
            held.renew().await?;
            (status.first, held)
        }
        None => {
            let held = Held::all(&client, status.first).await?;
            (held.from, held)
        }
    };
    let from = held.from;
    let file = NewFile::create(&args.file)?;
    let written = tokio::select! {
        written = write(&client, &status, (log_id, first, from), file) => written,
        never = held.keep() => match never {},
    };
    held.release().await;
    let (mut file, summary) = written?;
    if let Some(path) = file.sync().map_err(unwritten)? {
        let (_, again) = read_again(&path)?;
        if again != summary {
            let what = "the file does not hold what was written, and was removed";
            return Err(CliError::new(Exit::Corrupt, what, "check that disk, and make another backup"));
        }
    }
    file.finish().map_err(unwritten)?;
    tell(&args.file, from, &summary, ui)
}

fn tell(file: &Path, first: u64, summary: &Summary, ui: &Ui) -> Result<(), CliError> {
    let Summary { records, next, bytes: size, sha256, .. } = summary;
    let sha256 = hex::encode(sha256);
    let last = next.checked_sub(1).filter(|_| *records > 0);
    let is_stdout = file == Path::new("-");
    if ui.is_json() && !is_stdout {
        return ui.json(&BackupObject { v: 1, records: *records, bytes: *size, first, last, sha256 });
    }
    let span = last.map_or_else(String::new, |last| format!(", offsets {first} to {last}"));
    let said = format!("{}{span}, {}, SHA-256 {sha256}", output::records(*records), bytes(*size));
    if is_stdout {
        ui.note(&said);
        return Ok(());
    }
    ui.line(&said)
}

fn id_of(status: &Status) -> Result<[u8; 16], CliError> {
    let id = status.log_id.as_deref().and_then(|id| hex::decode(id).ok()).and_then(|id| <[u8; 16]>::try_from(id).ok());
    id.ok_or_else(|| {
        CliError::new(Exit::NoQuorum, "there is no log yet", "wait until the agent has joined its cluster")
    })
}

async fn write(
    client: &Client,
    status: &Status,
    (log_id, first, from): ([u8; 16], u64, u64),
    file: NewFile,
) -> Result<(NewFile, Summary), CliError> {
    let told = |error| find::error(error, false);
    // The records alone tell nothing of those that are gone, of consumers and of policies.
    let state = client.saved_state().await.map_err(told)?;
    check_state(&state, log_id, first)?;
    let end = client.barrier().await.map_err(told)?;
    let cluster: Option<ClusterId> = status.cluster.parse().ok();
    let header = Header {
        cluster: cluster.map(ClusterId::to_bytes).unwrap_or_default(),
        log_id,
        first,
        from,
        record_bytes_max: status.record_bytes_max,
        time_us: now(),
        state_bytes: state.len() as u64,
    };
    // Hashing and writing have a thread of their own: the connection is read and the hold is renewed while the file takes nothing.
    let (pieces, mut queue) = tokio::sync::mpsc::channel::<Vec<Entry>>(PIECES_WAITING_MAX);
    let writing = tokio::task::spawn_blocking(move || {
        let mut writer = Writer::begin(file, &header)?;
        writer.state(&state)?;
        while let Some(piece) = queue.blocking_recv() {
            writer.entries(&piece)?;
        }
        Ok(writer)
    });
    let copied = copy(client, (from..end, status.bytes), pieces).await;
    let writer = writing.await.unwrap_or_else(|error| Err(std::io::Error::other(error))).map_err(unwritten)?;
    copied?;
    writer.end().map_err(unwritten)
}

/// A backup whose state could not be restored fails when it is made. Only a log that was never trimmed can do without one.
fn check_state(state: &[u8], log_id: [u8; 16], first: u64) -> Result<(), CliError> {
    let is_fit = |(state, _): (Box<Checkpoint>, _)| state.log_id == log_id && state.state.log.next_offset() >= first;
    if (first == 0 && state.is_empty()) || checkpoint::check(state).is_ok_and(is_fit) {
        return Ok(());
    }
    let what = "the agent has given no state that belongs to its log";
    Err(CliError::new(Exit::NoQuorum, what, "try again in a minute, or ask another agent"))
}

/// Reads the entries with these offsets, of about so many bytes. It stops if the writer has failed, which tells why.
async fn copy(client: &Client, (offsets, size): (Range<u64>, u64), pieces: Sender<Vec<Entry>>) -> Result<(), CliError> {
    let (Range { start: from, end }, told) = (offsets, |error| find::error(error, false));
    let bar = output::bytes_bar();
    bar.set_length(size);
    let tail =
        TailFrom { start: Start::Offset(from), until: Some(end), read: ReadLevel::Linear, ..TailFrom::default() };
    let mut entries = client.entries(tail);
    let (mut together, mut weigh): (Vec<Entry>, usize) = (Vec::new(), 0);
    let mut ended = from >= end;
    while !ended {
        let Some(entry) = entries.next().await.transpose().map_err(told)? else { break };
        ended = entry.header().next_offset() >= end;
        weigh += entry.bytes().len();
        bar.inc(entry.bytes().len() as u64);
        together.push(entry);
        if weigh >= TOGETHER_BYTES {
            ended |= pieces.send(together).await.is_err();
            (together, weigh) = (Vec::new(), 0);
        }
    }
    bar.finish_and_clear();
    let _ = pieces.send(together).await;
    Ok(())
}

fn unwritten(error: std::io::Error) -> CliError {
    CliError::system("cannot write the backup", &error, "make room, or give another file")
}

/// Reads a backup from its beginning to its end.
fn read_again(path: &Path) -> Result<(Header, Summary), CliError> {
    let shown = printable(&path.display().to_string());
    let file =
        File::open(path).map_err(|error| CliError::system(&format!("cannot read {shown}"), &error, "give a backup"))?;
    backup::read(BufReader::new(file), &mut |_| Ok(())).map_err(|error| {
        CliError::new(Exit::Corrupt, format!("{shown} is no whole backup ({error})"), "use another one")
    })
}

/// Nothing from this offset on is given up meanwhile.
struct Held {
    client: Client,
    name: String,
    from: u64,
    is_needed: bool,
}

impl Held {
    fn new(client: Client, from: u64) -> Self {
        let name = format!("backup-{}-{}", std::process::id(), now());
        Self { client, name, from, is_needed: true }
    }

    /// Holds all records that there are. The oldest ones may go before the leader hears of it.
    async fn all(client: &Client, first: u64) -> Result<Self, CliError> {
        let mut held = Self::new(client.clone(), first);
        for _ in 1..TRIES {
            match held.renew().await {
                Err(error) if error.exit == Exit::NotFound => {
                    held.from = client.keep(KeepAsk::Show).await.map_err(find::error_of_wish)?.first;
                }
                other => return other.map(|()| held),
            }
        }
        held.renew().await.map(|()| held)
    }

    async fn renew(&mut self) -> Result<(), CliError> {
        let lasts_us = u64::try_from(HOLD.as_micros()).unwrap_or(u64::MAX);
        match self.client.keep(KeepAsk::Hold { name: self.name.clone(), from: self.from, lasts_us }).await {
            Ok(kept) if kept.first > self.from => {
                let what = format!("offset {} is trimmed; the first record has {}", self.from, kept.first);
                Err(CliError::new(Exit::NotFound, what, "make a full backup, without --since"))
            }
            Ok(_) => Ok(()),
            // Where not every agent can give up records, none does.
            Err(ClientError::Failed(Failure { code: Code::Refused, .. })) => {
                self.is_needed = false;
                Ok(())
            }
            Err(error) => Err(find::error_of_wish(error)),
        }
    }

    /// Renews the hold for as long as it is polled. A failure ends nothing: while nobody leads no hold runs out, and the reader of
    /// the log notices if records are gone.
    async fn keep(&mut self) -> Infallible {
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            if self.is_needed {
                let _ = self.renew().await;
            }
        }
    }

    /// If nobody hears it, it ends by itself.
    async fn release(&self) {
        if self.is_needed {
            let _ = self.client.keep(KeepAsk::Release { name: self.name.clone() }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// H3.
    #[test]
    fn no_backup_of_a_trimmed_log_is_made_without_a_state_that_fits() {
        let good = include_bytes!("../../tests/data/checkpoint-v1.ckpt");
        let (saved, _) = checkpoint::check(good).unwrap();
        let (log_id, next) = (saved.log_id, saved.state.log.next_offset());
        let mut damaged = good.to_vec();
        damaged[good.len() / 2] ^= 1;
        assert!(check_state(good, log_id, next).is_ok() && check_state(&[], log_id, 0).is_ok());
        assert!(check_state(&[], log_id, 1).is_err(), "there is none");
        assert!(check_state(&damaged, log_id, 0).is_err(), "it is damaged");
        assert!(check_state(good, log_id.map(|byte| !byte), next).is_err(), "it is of another log");
        assert!(check_state(good, log_id, next + 1).is_err(), "it is older than the first record");
    }
}
