//! Replays the logs of a stopped data directory, and hashes their state. `make-hashes` also compiles this file with a
//! release's libraries.

use quorate_node::checkpoint::{self, Checkpoint};
use quorate_node::machine::bootstrap::Bootstrap;
use quorate_node::machine::{Sections, State};
use quorate_protocol::codec;
use quorate_raft::wal::{self, Entry, EntryKind, Meta, OsDisk, VerifyEvent};
use quorate_raft::{LogIndex, Run};
use std::fs;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

/// Returns a line with the state hash at the end of each log in `data`, and one for each checkpoint.
pub(crate) fn state_hashes(data: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, folder) in logs(data) {
        let line = |source, it: &Checkpoint| format!("{name} {source} {} {:032x}", it.index().0, it.state_hash());
        lines.extend(checkpoints(&folder).iter().map(|checkpoint| line("checkpoint", checkpoint)));
        lines.push(line("replay", &replay(&folder)));
    }
    lines
}

/// Returns a line with the hash of each section of the state at the end of each log in `data`.
pub(crate) fn section_hashes(data: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, folder) in logs(data) {
        let mut sections = SectionHashes::default();
        let Ok(()) = replay(&folder).state.save(&mut sections);
        lines.extend(
            sections.0.iter().map(|(kind, hash)| format!("{name} section {kind:#06x} {:032x}", hash.digest128())),
        );
    }
    lines
}

/// Returns the name and the folder of the main log and of each shard.
fn logs(data: &Path) -> Vec<(String, PathBuf)> {
    let shard = |folder: PathBuf| {
        let (number, _) = folder.file_name()?.to_str()?.split_once('-')?;
        Some((format!("shard-{number}"), folder))
    };
    let shards = sorted_files(&data.join("shards")).into_iter().filter_map(shard);
    std::iter::once(("main".to_owned(), data.to_owned())).chain(shards).collect()
}

fn sorted_files(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(dir).into_iter().flatten().map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

/// Returns the checkpoints of a log, oldest first.
fn checkpoints(folder: &Path) -> Vec<Checkpoint> {
    let mut files = sorted_files(&folder.join("checkpoints"));
    files.retain(|file| file.extension().is_some_and(|extension| extension == "ckpt"));
    let mut all: Vec<_> = files.iter().map(|file| checkpoint::from_bytes(&fs::read(file).unwrap()).unwrap()).collect();
    all.sort_by_key(Checkpoint::index);
    all
}

/// Applies the entries of a log up to the first damaged one. A trimmed log starts from its oldest usable checkpoint.
fn replay(folder: &Path) -> Checkpoint {
    let mut entries = Vec::new();
    let verified = wal::verify(&OsDisk::open_read_only(folder.join("log")).unwrap(), &mut |event| {
        if let VerifyEvent::Entry { entry, in_force: true, .. } = event {
            entries.push(entry.clone());
        }
        None
    });
    let meta = verified.unwrap().meta.unwrap();
    let start = meta.start.position.index;
    let mut replayed = if start == LogIndex::ZERO {
        bootstrapped(&meta, &entries[0])
    } else {
        checkpoints(folder).into_iter().find(|checkpoint| checkpoint.index() >= start).unwrap()
    };
    for entry in &entries {
        if entry.header().index == replayed.index().next() {
            apply(&mut replayed, entry);
        }
    }
    replayed
}

/// Returns the checkpoint at the first entry of a log.
fn bootstrapped(meta: &Meta, entry: &Entry) -> Checkpoint {
    let header = *entry.header();
    let bootstrap: Bootstrap = codec::decode(&entry.payload(), "bootstrap entry").unwrap();
    let mut state = State::default();
    state.apply(entry).unwrap();
    Checkpoint {
        cluster: meta.cluster,
        log_id: bootstrap.log_id,
        node: meta.node,
        last: header,
        lamport: 0,
        record_bytes_max: bootstrap.record_bytes_max.try_into().unwrap(),
        configuration: (header.index, bootstrap.configuration),
        runs: vec![Run { first: header.index, term: header.term }],
        // The state hash excludes them.
        boots: Vec::new(),
        state,
    }
}

fn apply(checkpoint: &mut Checkpoint, entry: &Entry) {
    let header = *entry.header();
    checkpoint.state.apply(entry).unwrap();
    match header.kind {
        EntryKind::Normal => checkpoint.lamport = checkpoint.lamport.max(header.lamport),
        EntryKind::Configuration => {
            checkpoint.configuration = (header.index, codec::decode(&entry.payload(), "configuration").unwrap());
        }
        EntryKind::Founding | EntryKind::Noop | EntryKind::Registry => {}
    }
    if header.term > checkpoint.last.term {
        checkpoint.runs.push(Run { first: header.index, term: header.term });
    }
    checkpoint.last = header;
}

/// The number and the hash of each section.
#[derive(Default)]
struct SectionHashes(Vec<(u16, Xxh3)>);

impl Sections for SectionHashes {
    type Error = std::convert::Infallible;

    fn section(&mut self, kind: u16, _items: usize) -> Result<(), Self::Error> {
        self.0.push((kind, Xxh3::new()));
        Ok(())
    }

    fn item(&mut self, item: &[u8]) -> Result<(), Self::Error> {
        let (_, hash) = self.0.last_mut().unwrap();
        hash.update(&(item.len() as u64).to_le_bytes());
        hash.update(item);
        Ok(())
    }
}
