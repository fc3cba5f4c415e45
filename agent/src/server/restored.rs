//! Restored: a new history with the records of a backup, for one agent alone.
//!
//! It has a new log id and a new node key, so no agent of the old cluster can ever take it for its own log, nor mix in. Every record
//! keeps its offset, its number in its stream, its time and its term. The log begins with a milestone, as one does whose oldest
//! records are trimmed, and the state that belongs to it is saved beside it.

use super::aside::{RECOVERED, RECOVERING, finish_recovery, remove_dir};
use super::data::Data;
use super::error::Error;
use super::files::{at, sync_dir, write};
use super::rebuilt::{Rebuilt, before, same};
use super::unused::save_beside;
use crate::backup::{self, Header, Part};
use crate::checkpoint::{self, Checkpoint};
use crate::codec;
use crate::log_id;
use crate::machine::keep::Keep;
use crate::machine::milestone::Milestone;
use crate::machine::registry::Command;
use crate::machine::service::{self, Service, StreamKeep};
use crate::machine::{At, Machine, State};
use crate::node::level::FEATURE_LEVEL;
use crate::retention::Policy;
use quorate_certs::ClusterId;
use quorate_raft::wal::{Entry, EntryFields, EntryHeader, EntryKind, Meta, Start};
use quorate_raft::{Configuration, HardState, LogIndex, NodeId, Run, Term, Wall, mutant};
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

/// Bytes of log between two milestones: a quarter of a segment.
const MILESTONE_BYTES: u64 = 16 << 20;

/// What a directory holds now.
#[derive(Debug)]
pub(crate) struct Restored {
    /// The id of the new log.
    pub(crate) log_id: [u8; 16],
    /// The trust domain: the certificates of its agents are of this one.
    pub(crate) cluster: ClusterId,
    /// The first record, and the offset behind the last one.
    pub(crate) first: u64,
    pub(crate) next: u64,
    /// The old log deleted records of this age. The new one does not: all records of an old backup may be older.
    pub(crate) age_us: Option<u64>,
}

/// Makes a data directory from a backup and its continuations, in this order. `cluster`: the trust domain, if it is another one than
/// that of the backup. `progress` hears bytes read. If it fails, the directory is empty again.
pub(crate) fn restore(
    path: &Path,
    files: &[PathBuf],
    cluster: Option<ClusterId>,
    ids: ([u8; 16], u64),
    time: &str,
    progress: &mut dyn FnMut(u64),
) -> Result<Restored, Error> {
    refuse_used(path)?;
    let data = Data::open(path)?;
    let made = make(path, &data, files, cluster, ids, time, progress);
    if made.is_err() {
        // The lock is still held, so all that is here is from this attempt. What cannot be removed is told by the next one.
        let _ = remove_contents(path);
    }
    made
}

fn make(
    path: &Path,
    data: &Data,
    files: &[PathBuf],
    cluster: Option<ClusterId>,
    (log_id, seed): ([u8; 16], u64),
    time: &str,
    progress: &mut dyn FnMut(u64),
) -> Result<Restored, Error> {
    let beside = path.join(RECOVERING);
    remove_dir(&beside)?;
    let mut new =
        New { path: path.to_path_buf(), node: data.node()?, log_id, seed, cluster, ..New::default(data.node()?) };
    for file in files {
        let opened = File::open(file).map_err(|error| {
            Error::Options(format!("cannot open {} ({error}); give a file that `quorate backup` made", file.display()))
        })?;
        let counted = Counted { inner: BufReader::with_capacity(1 << 20, opened), progress };
        let mut trouble = None;
        let read = backup::read(counted, &mut |part| match new.take(part) {
            Ok(()) => Ok(()),
            Err(Refused::Backup(why)) => Err(why),
            Err(Refused::System(error)) => {
                trouble = Some(error);
                Err(String::new())
            }
        });
        if let Some(error) = trouble {
            return Err(error);
        }
        let damaged = |error: backup::Invalid| Error::Backup { path: file.clone(), why: error.to_string() };
        let (_, summary) = read.map_err(damaged)?;
        new.next = summary.next;
    }
    let age_us = new.saved.as_ref().and_then(|saved| saved.state.keep.policy().age_us);
    let (state, cluster, first) = new.end()?;
    save_beside(path, &state)?;
    sync_dir(path).map_err(at("sync", path))?;
    write(path, RECOVERED, time.as_bytes())?;
    finish_recovery(path, time)?;
    Ok(Restored { log_id: state.log_id, cluster, first, next: state.last.next_offset(), age_us })
}

/// Nothing is ever written over.
fn refuse_used(path: &Path) -> Result<(), Error> {
    let is_used = match fs::read_dir(path) {
        Ok(mut files) => files.next().is_some(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(at("read", path)(error)),
    };
    let (path, what) = (path.to_path_buf(), "is not empty".to_owned());
    if is_used { Err(Error::Foreign { path, what, next: "restore into a new directory" }) } else { Ok(()) }
}

fn remove_contents(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
    }
    Ok(())
}

struct Counted<'a, R> {
    inner: R,
    progress: &'a mut dyn FnMut(u64),
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buf)?;
        (self.progress)(read as u64);
        Ok(read)
    }
}

/// Why a restore does not go on.
enum Refused {
    /// Something is wrong with the file.
    Backup(String),
    /// The new directory cannot be written.
    System(Error),
}

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        Self::System(error)
    }
}

/// The new history as it grows.
struct New {
    path: PathBuf,
    node: NodeId,
    log_id: [u8; 16],
    seed: u64,
    cluster: Option<ClusterId>,
    header: Option<Header>,
    /// The newest state in the backups.
    saved: Option<Box<Checkpoint>>,
    log: Option<Rebuilt>,
    state: State,
    runs: Vec<Run>,
    lamport: u64,
    next: u64,
}

impl New {
    fn default(node: NodeId) -> Self {
        Self {
            path: PathBuf::new(),
            node,
            log_id: [0; 16],
            seed: 0,
            cluster: None,
            header: None,
            saved: None,
            log: None,
            state: State::default(),
            runs: Vec::new(),
            lamport: 0,
            next: 0,
        }
    }

    fn take(&mut self, part: Part<'_>) -> Result<(), Refused> {
        match part {
            Part::Header(header) => self.header(header),
            Part::State(bytes) => {
                let (saved, _) = checkpoint::check(&bytes).map_err(Refused::Backup)?;
                // That of a continuation is newer than all records so far.
                if saved.state.log.next_offset() >= self.state.log.next_offset() {
                    let State { log, once, consumers, .. } = saved.state.clone();
                    (self.state.log, self.state.once, self.state.consumers) = (log, once, consumers);
                    self.saved = Some(saved);
                }
                Ok(())
            }
            Part::Entry(entry) => {
                if self.log.is_none() {
                    self.begin(same(entry.header()))?;
                }
                self.mark()?;
                let header = same(entry.header());
                let index = self.last().map_or(LogIndex(1), |last| last.index).next();
                self.push(EntryFields { index, ..header }, &entry.payload())
            }
        }
    }

    fn header(&mut self, header: &Header) -> Result<(), Refused> {
        let refused = |why: String| Err(Refused::Backup(why));
        match &self.header {
            None if header.from != header.first => {
                refused(format!("it continues another backup, from offset {}; give that one first", header.from))
            }
            None => {
                let new = log_id::restored(self.log_id, &header.log_id);
                self.log_id = if mutant!(LogIdKeptByRestore) { header.log_id } else { new };
                self.header = Some(header.clone());
                Ok(())
            }
            Some(first) if first.log_id != header.log_id => refused("it is of another log than the file before".into()),
            Some(_) if header.from != self.next => {
                refused(format!("it goes on at offset {}, and the file before ends at {}", header.from, self.next))
            }
            Some(_) => Ok(()),
        }
    }

    fn last(&self) -> Option<&EntryHeader> {
        self.log.as_ref().and_then(Rebuilt::last)
    }

    /// The log begins, with `first` as its first entry that holds records.
    fn begin(&mut self, first: EntryFields) -> Result<(), Refused> {
        let Some(header) = self.header.clone() else { return Ok(()) };
        if first.base_offset > 0 && self.saved.is_none() {
            return Err(Refused::Backup("it lacks the state that belongs to its records".into()));
        }
        let before = before(&self.log_id, first);
        let start = Start { position: before.position(), chain: before.chain, next_offset: before.next_offset() };
        let cluster = self.cluster.map_or(header.cluster, ClusterId::to_bytes);
        let meta = Meta {
            log_id: Some(self.log_id),
            hard_state: HardState { term: before.term, vote: None },
            start,
            ..Meta::new(cluster, self.node)
        };
        self.log = Some(Rebuilt::create(&self.path.join(RECOVERING), meta, self.seed)?);
        self.runs = vec![Run { first: before.index, term: before.term }];
        self.state.keep = Keep::after(&before);
        let first = Some(first.base_offset).filter(|first| *first > 0);
        let milestone = Milestone { first, ..self.milestone(header.record_bytes_max) };
        self.control(&before, EntryKind::Configuration, milestone.encode(&Configuration::sole(self.node)))?;
        self.control_next(EntryKind::Registry, codec::encode(&Command::RaiseLevel { level: FEATURE_LEVEL }))
    }

    /// Writes a milestone now and then, so that a policy can cut the log between its restored records.
    fn mark(&mut self) -> Result<(), Refused> {
        let is_due = self.state.keep.since_milestone().is_some_and(|(bytes, _)| bytes >= MILESTONE_BYTES);
        let Some(header) = self.header.as_ref().filter(|_| is_due) else { return Ok(()) };
        let milestone = self.milestone(header.record_bytes_max);
        self.control_next(EntryKind::Configuration, milestone.encode(&Configuration::sole(self.node)))
    }

    /// Writes what operators had set, as the newest state tells it. Gives the policy of the log, which needs a milestone.
    fn settings(&mut self) -> Result<Option<Policy>, Refused> {
        let Some(saved) = self.saved.as_ref().map(|saved| saved.state.clone()) else { return Ok(None) };
        if let Some(settings) = saved.registry.settings() {
            self.control_next(EntryKind::Registry, codec::encode(&Command::Configure(settings.clone())))?;
        }
        let request = |(stream, policy): (&String, &Policy)| {
            Service::Stream(StreamKeep { stream: stream.clone(), policy: *policy })
        };
        let streams: Vec<Service> = saved.keep.streams().iter().map(request).collect();
        for requests in streams.chunks(service::REQUESTS_MAX) {
            self.control_next(EntryKind::Normal, service::encode(saved.keep.running_us(), requests).into())?;
        }
        Ok(Some(Policy { age_us: None, ..saved.keep.policy() }).filter(|policy| !policy.is_off()))
    }

    fn milestone(&self, record_bytes_max: u64) -> Milestone {
        Milestone::new(record_bytes_max, self.saved.as_ref().map_or(0, |saved| saved.state.keep.running_us()))
    }

    fn control_next(&mut self, kind: EntryKind, payload: Vec<u8>) -> Result<(), Refused> {
        let Some(last) = self.last().copied() else { return Ok(()) };
        self.control(&last, kind, payload)
    }

    fn control(&mut self, last: &EntryHeader, kind: EntryKind, payload: Vec<u8>) -> Result<(), Refused> {
        let Some(log) = &mut self.log else { return Ok(()) };
        let entry = log.control(last, last.term, kind, &payload.into())?;
        self.apply(&entry)
    }

    fn push(&mut self, fields: EntryFields, payload: &bytes::Bytes) -> Result<(), Refused> {
        let Some(log) = &mut self.log else { return Ok(()) };
        let entry = log.push(fields, payload)?;
        self.apply(&entry)
    }

    /// The saved state counts the records up to some offset already.
    fn apply(&mut self, entry: &Entry) -> Result<(), Refused> {
        let header = entry.header();
        if self.runs.last().is_none_or(|run| run.term != header.term) {
            self.runs.push(Run { first: header.index, term: header.term });
        }
        self.lamport = self.lamport.max(header.lamport);
        let State { registry, log, keep, once, consumers } = &mut self.state;
        let is_new = header.count > 0 && header.base_offset >= log.next_offset();
        let at = At { level: FEATURE_LEVEL };
        let applied = registry.apply(&at, entry).and_then(|()| keep.apply(&at, entry));
        let applied = applied.and_then(|()| {
            if !is_new {
                return Ok(());
            }
            log.apply(&at, entry)?;
            once.apply(&at, entry)?;
            consumers.apply(&at, entry)
        });
        applied.map_err(|why| Refused::Backup(format!("its records contradict its state: {why}")))
    }

    /// A milestone comes last: at its state other agents can join.
    fn end(mut self) -> Result<(Checkpoint, ClusterId, u64), Error> {
        let Some(header) = self.header.clone() else {
            return Err(Error::Options("no backup was given".into()));
        };
        let (last, index) = match self.finish(&header) {
            Ok(ended) => ended,
            Err(Refused::System(error)) => return Err(error),
            Err(Refused::Backup(why)) => return Err(Error::Backup { path: self.path, why }),
        };
        let cluster = self.cluster.unwrap_or(ClusterId::from_bytes(header.cluster));
        let first = self.state.keep.first();
        let state = Checkpoint {
            cluster: cluster.to_bytes(),
            log_id: self.log_id,
            node: self.node,
            last,
            lamport: self.lamport,
            record_bytes_max: header.record_bytes_max as usize,
            configuration: (index, Configuration::sole(self.node)),
            runs: self.runs,
            boots: Vec::new(),
            state: self.state,
        };
        Ok((state, cluster, first))
    }

    fn finish(&mut self, header: &Header) -> Result<(EntryHeader, LogIndex), Refused> {
        if self.log.is_none() {
            self.begin(EntryFields {
                seed: 0,
                index: LogIndex(1),
                term: Term(1),
                kind: EntryKind::Normal,
                base_offset: header.from,
                count: 0,
                time: Wall(header.time_us),
                lamport: 0,
                shard: 0,
                session: 0,
                seq: 0,
            })?;
        }
        self.state.once.producers.disown();
        self.state.consumers.disown();
        // The first entry may hold records that were trimmed.
        let first = Some(header.first).filter(|first| *first > 0);
        let milestone = Milestone { first, keep: self.settings()?, ..self.milestone(header.record_bytes_max) };
        self.control_next(EntryKind::Configuration, milestone.encode(&Configuration::sole(self.node)))?;
        let last = self.last().copied();
        let (Some(last), Some(log)) = (last, &mut self.log) else {
            return Err(Refused::Backup("it is empty".into()));
        };
        log.end(last.term)?;
        if self.state.log.next_offset() != last.next_offset() {
            let (state, next) = (self.state.log.next_offset(), last.next_offset());
            return Err(Refused::Backup(format!("its state is of offset {state}, and its records end at {next}")));
        }
        Ok((last, last.index))
    }
}
