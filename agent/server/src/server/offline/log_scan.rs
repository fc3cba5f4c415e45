//! One pass over the entries of a stopped log, which finds what a recovery keeps and what it discards.

use super::key_losses::KeyLosses;
use super::stopped_dir::OfflineDataDir;
use crate::server::error::Error;
use quorate_node::checkpoint::Checkpoint;
use quorate_node::machine::access::AccessTable;
use quorate_node::machine::catalog::Catalog;
use quorate_node::machine::checkpoint_marker::CheckpointMarker;
use quorate_node::machine::registry::{Command, Registry};
use quorate_node::machine::retention::RetentionState;
use quorate_node::machine::{ApplyContext, Machine, State};
use quorate_node::node::Bootstrap;
use quorate_protocol::codec;
use quorate_raft::wal::{self, Entry, EntryHeader, EntryKind, Start, Verified, VerifyEvent};
use quorate_raft::{Configuration, Wall};

/// Receives the bytes read and their total.
pub(super) type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// Visits the readable entries of the log, including those after damage, until `visit` fails.
pub(super) fn each_entry(
    dir: &OfflineDataDir,
    progress: Progress<'_>,
    visit: &mut dyn FnMut(&Entry) -> Result<(), Error>,
) -> Result<Verified, Error> {
    let mut visit_error = None;
    let mut on_event = |event: VerifyEvent<'_>| {
        match event {
            VerifyEvent::Entry { entry, in_force: true, .. } if visit_error.is_none() => {
                visit_error = visit(entry).err()
            }
            VerifyEvent::Progress { bytes, of: source } => progress(bytes, source),
            VerifyEvent::Entry { .. } | VerifyEvent::Segment { .. } => {}
        }
        None
    };
    let verified = wal::verify(dir.log(), &mut on_event).map_err(|e| Error::from_wal(dir.log().path(), e))?;
    visit_error.map_or(Ok(verified), Err)
}

/// The state of one pass over the log's entries. The pass ends at the first unreadable entry.
#[derive(Default)]
pub(super) struct LogScan {
    start: Start,
    /// Candidate checkpoints, and the newest one found to match the log.
    checkpoints: Vec<Checkpoint>,
    pub(super) checkpoint: Option<Box<Checkpoint>>,
    pub(super) last: Option<EntryHeader>,
    pub(super) last_record: Option<Wall>,
    pub(super) entries: u64,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) configuration: Configuration,
    pub(super) record_bytes_max: Option<u64>,
    pub(super) registry: Registry,
    pub(super) catalog: Catalog,
    pub(super) access: AccessTable,
    pub(super) entries_lost: u64,
    pub(super) records_lost: u64,
    pub(super) keys: KeyLosses,
    broken: bool,

    /// The state of retention after the last kept entry, from the first matching checkpoint on.
    pub(super) retention: Option<RetentionState>,
}

impl LogScan {
    pub(super) fn new(dir: &OfflineDataDir) -> Result<Self, Error> {
        let meta = wal::peek(dir.log()).map_err(|error| Error::from_wal(dir.log().path(), error));
        // Ignore errors here, because the scan reports them.
        let start = meta.map_or_else(|_| Start::default(), |meta| meta.start);
        let checkpoints = if start == Start::default() { Vec::new() } else { dir.checkpoints() };
        Ok(Self { start, checkpoints, ..Self::default() })
    }

    pub(super) fn run(
        &mut self,
        dir: &OfflineDataDir,
        progress: Progress<'_>,
        visit: &mut dyn FnMut(&Entry, Control) -> Result<(), Error>,
    ) -> Result<Verified, Error> {
        each_entry(dir, progress, &mut |entry| match self.accept(entry) {
            Some(control) => visit(entry, control),
            None => {
                self.discard(entry);
                Ok(())
            }
        })
    }

    /// Returns whether the kept entries and their checkpoint form a log that an agent can serve.
    pub(super) fn is_usable(&self) -> bool {
        let has_state = self.last.is_some() && (self.start == Start::default() || self.checkpoint.is_some());
        has_state && self.retention.as_ref().is_none_or(|it| it.is_served_from(self.start.position.index))
    }

    /// Adds `entry` to the kept entries and returns its decoded control payload. Returns `None` if it cannot follow the
    /// entries kept so far.
    fn accept(&mut self, entry: &Entry) -> Option<Control> {
        let header = entry.header();
        let follows = match &self.last {
            Some(last) => entry.follows(last).is_ok(),
            None => header.index == self.start.position.index.next() && entry.chains_to(self.start.chain).is_ok(),
        };
        if follows { self.keep(entry) } else { None }
    }

    /// Like [`accept`](Self::accept), but `entry` may follow a gap.
    pub(super) fn keep(&mut self, entry: &Entry) -> Option<Control> {
        let header = entry.header();
        let control = Control::decode(entry).filter(|_| !self.broken)?;
        match &control {
            Control::Bootstrap(bootstrap) => {
                self.configuration = bootstrap.configuration.clone();
                self.record_bytes_max = Some(bootstrap.record_bytes_max);
                let initial_members = bootstrap.founders().cloned();
                initial_members.for_each(|member| self.registry.command(Command::Register(member)));
            }
            Control::Configuration(configuration) => {
                self.configuration = configuration.clone();
                let marker = CheckpointMarker::of(&entry.payload()).ok().flatten();
                self.record_bytes_max = marker.map(|marker| marker.record_bytes_max).or(self.record_bytes_max);
            }
            Control::Registry(command) => {
                self.registry.command(command.clone());
                self.access.apply_registry_command(header.time, self.registry.level(), command);
                self.catalog.apply_registry_entry(&self.registry, header.time, command.clone().into_catalog_change());
            }
            Control::None => {}
        }
        self.retention
            .take_if(|retention| retention.apply(&ApplyContext { level: self.registry.level() }, entry).is_err());
        if let Some(at) = self.checkpoints.iter().position(|checkpoint| checkpoint.last == *header) {
            let checkpoint = self.checkpoints.swap_remove(at);
            self.adopt_settings(&checkpoint);
            self.adopt_state(&checkpoint.state);
            self.retention = Some(checkpoint.state.keep.clone());
            self.checkpoint = Some(Box::new(checkpoint));
        }
        self.keys.observe_entry(entry, false);
        self.last = Some(*header);
        self.last_record = if header.count > 0 { Some(header.time) } else { self.last_record };
        self.entries += 1;
        self.records += u64::from(header.count);
        self.bytes += entry.bytes().len() as u64;
        Some(control)
    }

    /// Takes the settings that `checkpoint` has in place of the trimmed entries.
    pub(super) fn adopt_settings(&mut self, checkpoint: &Checkpoint) {
        self.configuration = checkpoint.configuration.1.clone();
        self.record_bytes_max = Some(checkpoint.record_bytes_max as u64);
    }

    /// Takes the tables of `state`, which includes all kept entries so far.
    pub(super) fn adopt_state(&mut self, state: &State) {
        self.registry = state.registry.clone();
        self.catalog = state.catalog.clone();
        self.access = state.access.clone();
        self.keys.observe_state(state);
    }

    pub(super) fn discard(&mut self, entry: &Entry) {
        self.broken = true;
        self.keys.observe_entry(entry, true);
        self.entries_lost += 1;
        self.records_lost += u64::from(entry.header().count);
    }
}

/// The membership change that an entry contains, if any.
pub(super) enum Control {
    None,
    Bootstrap(Bootstrap),
    Configuration(Configuration),
    Registry(Command),
}

impl Control {
    /// Decodes the control payload of `entry`. Returns `None` if it is malformed, in which case no later entry may be
    /// kept.
    fn decode(entry: &Entry) -> Option<Self> {
        let payload = entry.payload();
        match entry.header().kind {
            EntryKind::Normal | EntryKind::Noop => Some(Self::None),
            EntryKind::Founding => codec::decode(&payload, "bootstrap entry").ok().map(Self::Bootstrap),
            EntryKind::Configuration => codec::decode(&payload, "configuration").ok().map(Self::Configuration),
            EntryKind::Registry => codec::decode(&payload, "registration").ok().map(Self::Registry),
        }
    }
}
