//! The agents' records of users' state machines, and the pins that protect records from trimming.
//!
//! Commands create and remove both. A machine's pin moves when the last record of a snapshot is applied.

mod checkpoint;
mod growth;
mod multiset;
#[cfg(test)]
mod tests;

use super::command::{CommandContext, CommandMachine, StateView};
use growth::Growth;
use multiset::Multiset;
use quorate_protocol::api::MACHINE_BODY_BYTES_MAX;
use quorate_protocol::api::pins::{
    COMMANDS, Divergence, EVENTS, MACHINES_MAX, MachineInfo, MachineStart, PINS_MAX, PinCommand, PinError, PinInfo,
    PinProtocol, PinQuery, PinResponse, SNAPSHOTS, SnapshotInfo, StoppedReplica, check_machine_name, check_pin_name,
};
use quorate_protocol::codec;
use quorate_protocol::record;
use quorate_raft::mutant;
use quorate_raft::wal::{ENTRY_HEADER_BYTES, Entry, EntryKind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The maximum size of the items of one page, in bytes. The rest of a response is for its field names.
const PAGE_BYTES_MAX: usize = MACHINE_BODY_BYTES_MAX - 64;
/// The number of characters of a client's name that a report stores.
const CLIENT_CHARS_MAX: usize = 128;

/// All machines and named pins of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pins {
    machines: Arc<BTreeMap<String, Row>>,
    named: Arc<BTreeMap<String, u64>>,
    /// The offsets of both tables, and the sizes of the newest snapshots. The leader needs them on every tick.
    offsets: Multiset,
    snapshot_sizes: Multiset,
    /// Maintained only while there is a machine.
    growth: Growth,
}

/// The stored part of a [`MachineInfo`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Row {
    id: u64,
    pin: u64,
    first_command: u64,
    first_event: u64,
    event_bytes_max: u64,
    snapshot: Option<SnapshotInfo>,
    is_snapshot_requested: bool,
    divergence: Option<Divergence>,
    accepted_before: u64,
    /// Set only at feature level 10. The `backup` command of earlier releases ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stopped: Option<StoppedReplica>,
}

/// The owner of a pin, with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinOwner<'a> {
    Machine(&'a str),
    Named(&'a str),
}

/// If only a machine's replicas may append to a stream with this name, returns the name of that machine. The machine
/// need not exist.
#[inline]
pub(crate) fn reserved_for(stream: &str) -> Option<&str> {
    stream.strip_suffix(EVENTS).or_else(|| stream.strip_suffix(SNAPSHOTS))
}

impl Pins {
    #[inline]
    pub(crate) fn has_machines(&self) -> bool {
        !self.machines.is_empty()
    }

    pub(crate) fn machine_id(&self, name: &str) -> Option<u64> {
        self.machines.get(name).map(|row| row.id)
    }

    /// Returns the name of the existing machine to which `stream` belongs, if any.
    pub(crate) fn machine_of<'a>(&self, stream: &'a str) -> Option<&'a str> {
        reserved_for(stream).or_else(|| stream.strip_suffix(COMMANDS)).filter(|name| self.machines.contains_key(*name))
    }

    /// Lowers `first`, a proposed first offset of the log, to the lowest pin.
    pub(crate) fn clamp(&self, first: u64) -> u64 {
        self.offsets.min().map_or(first, |lowest| first.min(lowest))
    }

    pub(crate) fn has(&self, owner: PinOwner<'_>) -> bool {
        match owner {
            PinOwner::Machine(name) => self.machines.contains_key(name),
            PinOwner::Named(name) => self.named.contains_key(name),
        }
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = PinOwner<'_>> {
        let machines = self.machines.keys().map(|name| PinOwner::Machine(name));
        machines.chain(self.named.keys().map(|name| PinOwner::Named(name)))
    }

    /// Returns the lowest pin and its owner.
    pub fn lowest(&self) -> Option<(u64, PinOwner<'_>)> {
        let machines = self.machines.iter().map(|(name, row)| (row.pin, PinOwner::Machine(name)));
        let named = self.named.iter().map(|(name, offset)| (*offset, PinOwner::Named(name)));
        machines.chain(named).min_by_key(|(offset, _)| *offset)
    }

    /// Returns the disk space to reserve for new snapshots: enough for one of each machine, because all pins must move
    /// before any space is freed, and for the largest one to double.
    pub(crate) fn snapshot_reserve(&self) -> u64 {
        self.snapshot_sizes.saturating_sum().saturating_add(self.snapshot_sizes.max().unwrap_or(0))
    }

    /// Iterates over the machines whose names sort after `after`. The empty string selects all.
    pub fn machines(&self, state: &StateView<'_>, after: &str) -> impl Iterator<Item = MachineInfo> {
        let rows = self.machines.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        rows.map(move |(name, row)| self.info(state, name, row))
    }

    /// Iterates over the named pins whose names sort after `after`. The empty string selects all.
    pub fn named(&self, state: &StateView<'_>, after: &str) -> impl Iterator<Item = PinInfo> {
        let pins = self.named.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        pins.map(move |(name, &offset)| PinInfo {
            name: name.clone(),
            offset,
            blocks_retention: state.is_expired(offset),
        })
    }

    fn machine(&self, state: &StateView<'_>, name: &str) -> Option<MachineInfo> {
        self.machines.get(name).map(|row| self.info(state, name, row))
    }

    fn info(&self, state: &StateView<'_>, name: &str, row: &Row) -> MachineInfo {
        let last_in = |suffix| state.log.next_in(&[name, suffix].concat()).saturating_sub(1);
        // Snapshots do not count as growth. Otherwise one that exceeds the policy would call for the next, without end.
        let is_worthwhile = self.growth.bytes_since(row.pin) >= row.snapshot.map_or(0, |newest| newest.bytes).max(1);
        MachineInfo {
            name: name.into(),
            id: row.id,
            pin: row.pin,
            first_command: row.first_command,
            first_event: row.first_event,
            commands: last_in(COMMANDS),
            events: last_in(EVENTS),
            log_end: state.log.next_offset(),
            event_bytes_max: row.event_bytes_max,
            snapshot: row.snapshot,
            blocks_retention: is_worthwhile && state.is_expired(row.pin),
            is_snapshot_requested: row.is_snapshot_requested,
            divergence: row.divergence.clone(),
            accepted_before: row.accepted_before,
            // Both reports together could exceed the size of response that released replicas accept.
            stopped: row.stopped.clone().filter(|_| row.divergence.is_none()),
        }
    }

    /// Stores the row of a machine, or with `None` removes it.
    fn set_machine(&mut self, name: &str, row: Option<Row>) {
        let machines = Arc::make_mut(&mut self.machines);
        let old = machines.remove(name);
        let pin = |row: &Option<Row>| Some(row.as_ref()?.pin);
        let size = |row: &Option<Row>| Some(row.as_ref()?.snapshot?.bytes);
        self.offsets.replace(pin(&old), pin(&row));
        self.snapshot_sizes.replace(size(&old), size(&row));
        machines.extend(row.map(|row| (name.into(), row)));
    }

    /// Stores a named pin, or with `None` removes it.
    fn set_named(&mut self, name: String, offset: Option<u64>) {
        let named = Arc::make_mut(&mut self.named);
        self.offsets.replace(named.remove(&name), offset);
        named.extend(offset.map(|offset| (name, offset)));
    }

    /// Returns the row of a new machine, or the reason why it cannot be created.
    fn new_row(&self, state: &StateView<'_>, name: &str, start: MachineStart) -> Result<Row, PinError> {
        check_machine_name(name).map_err(|illegal| PinError::Invalid(illegal.to_string()))?;
        if self.machines.len() >= MACHINES_MAX {
            return Err(PinError::Full);
        }
        let streams = [COMMANDS, EVENTS, SNAPSHOTS].map(|suffix| [name, suffix].concat());
        let has_policy = |stream: &&String| state.retention.streams().contains_key(*stream);
        if let Some(stream) = streams.iter().find(has_policy).filter(|_| !mutant!(MachineIgnoresStreamPolicy)) {
            return Err(PinError::StreamHasPolicy(stream.clone()));
        }
        let (log, [commands, events, snapshots]) = (state.log, streams);
        let (first_command, first_event) = (log.next_in(&commands), log.next_in(&events));
        let at_end = Row { pin: log.next_offset(), first_command, first_event, ..Row::default() };
        let MachineStart::First { offset } = start else { return Ok(at_end) };
        if let Some(stream) = [events, snapshots].into_iter().find(|stream| log.next_in(stream) > 1) {
            return Err(PinError::StreamInUse(stream));
        }
        if first_command == 1 {
            return Ok(at_end);
        }
        check_offset(state, offset)?;
        if log.ends_before(&commands, offset) {
            return Err(PinError::Invalid(format!("the first command of {name} is before offset {offset}")));
        }
        Ok(Row { pin: offset, first_command: 1, ..at_end })
    }

    fn change(&mut self, name: &str, change: impl FnOnce(&mut Row)) {
        if let Some(mut row) = self.machines.get(name).cloned() {
            change(&mut row);
            self.set_machine(name, Some(row));
        }
    }

    /// Counts an entry of records as growth, or completes a snapshot. It looks only at the first record, because the
    /// leader gives each record of a snapshot an entry of its own.
    #[inline]
    fn apply_records(&mut self, entry: &Entry) {
        let header = entry.header();
        if !self.has_machines() || header.kind != EntryKind::Normal || header.count == 0 {
            return;
        }
        let batch = entry.bytes().get(ENTRY_HEADER_BYTES..).unwrap_or_default();
        let Some(Ok(first)) = record::outlines(batch).ok().and_then(|mut records| records.next()) else {
            return;
        };
        let Some(name) = first.stream.strip_suffix(SNAPSHOTS).filter(|name| self.machines.contains_key(*name)) else {
            self.growth.add(header.base_offset, header.encoded_len() as u64);
            return;
        };
        let parse = |value| SnapshotInfo::from_header(value, header.base_offset, header.time.0);
        if let Some((id, snapshot)) = first.header(SnapshotInfo::HEADER).and_then(parse) {
            self.complete_snapshot(name, id, snapshot);
        }
    }

    /// Makes `snapshot` the newest one of the machine `name`, unless it is stale or the machine has diverged.
    fn complete_snapshot(&mut self, name: &str, id: u64, snapshot: SnapshotInfo) {
        let is_newer = |row: &Row| {
            (row.pin <= snapshot.resume || mutant!(StaleSnapshotMovesPin))
                && snapshot.resume <= snapshot.offset
                && row.snapshot.is_none_or(|newest| newest.commands <= snapshot.commands)
        };
        let may_move = |row: &Row| row.divergence.is_none() || mutant!(DivergedPinMoves);
        if self.machines.get(name).is_some_and(|row| row.id == id && may_move(row) && is_newer(row)) {
            self.change(name, |row| {
                (row.pin, row.snapshot, row.is_snapshot_requested) = (snapshot.resume, Some(snapshot), false);
            });
        }
    }
}

/// Checks that `offset` can be pinned.
fn check_offset(state: &StateView<'_>, offset: u64) -> Result<(), PinError> {
    let (first, next) = (state.retention.first(), state.log.next_offset());
    match offset {
        _ if offset < first => Err(PinError::Trimmed { first }),
        _ if offset > next => Err(PinError::BeyondEnd { next }),
        _ => Ok(()),
    }
}

/// Collects the items that fit into one response, and returns whether more follow.
fn page<T: Serialize>(items: impl Iterator<Item = T>) -> (Vec<T>, bool) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for item in items {
        bytes += codec::encode_named(&item).len();
        if bytes > PAGE_BYTES_MAX {
            return (page, true);
        }
        page.push(item);
    }
    (page, false)
}

impl CommandMachine for Pins {
    type Protocol = PinProtocol;

    fn validate(&self, state: &StateView<'_>, command: &PinCommand) -> Result<(), PinError> {
        match command {
            PinCommand::Create { name, .. } if self.machines.contains_key(name) => Ok(()),
            PinCommand::Create { name, start, .. } => self.new_row(state, name, *start).map(drop),
            PinCommand::Report { name, id, .. }
            | PinCommand::ReportStop { name, id, .. }
            | PinCommand::ClearStop { name, id, .. }
            | PinCommand::Drop { name, id }
                if self.machine_id(name) != Some(*id) =>
            {
                Err(PinError::NoMachine)
            }
            PinCommand::Report { detail, .. } | PinCommand::ReportStop { detail, .. }
                if detail.len() > Divergence::DETAIL_BYTES_MAX =>
            {
                let limit = Divergence::DETAIL_BYTES_MAX;
                Err(PinError::Invalid(format!("the description in a report has at most {limit} bytes")))
            }
            // `Accept` covers only existing offsets, so it could never silence such a report.
            PinCommand::Report { offset, .. } | PinCommand::ReportStop { offset, .. }
                if *offset > state.log.next_offset() =>
            {
                Err(PinError::BeyondEnd { next: state.log.next_offset() })
            }
            PinCommand::Accept { name } | PinCommand::RequestSnapshot { name } if !self.machines.contains_key(name) => {
                Err(PinError::NoMachine)
            }
            PinCommand::Pin { name, offset } => {
                check_pin_name(name).map_err(|illegal| PinError::Invalid(illegal.to_string()))?;
                if self.named.len() >= PINS_MAX && !self.named.contains_key(name) {
                    return Err(PinError::Full);
                }
                check_offset(state, *offset)
            }
            PinCommand::Unpin { name } => {
                check_pin_name(name).map_err(|illegal| PinError::Invalid(illegal.to_string()))
            }
            PinCommand::Report { .. }
            | PinCommand::ReportStop { .. }
            | PinCommand::ClearStop { .. }
            | PinCommand::Drop { .. }
            | PinCommand::Accept { .. }
            | PinCommand::RequestSnapshot { .. } => Ok(()),
        }
    }

    fn execute(
        &mut self,
        state: &StateView<'_>,
        at: &CommandContext<'_>,
        command: PinCommand,
    ) -> Result<Option<MachineInfo>, PinError> {
        self.validate(state, &command)?;
        let (next, client) = (state.log.next_offset(), at.client.chars().take(CLIENT_CHARS_MAX).collect());
        let machine = match command {
            PinCommand::Create { name, .. } if self.machines.contains_key(&name) => Some(name),
            PinCommand::Create { name, id, start, event_bytes_max } => {
                let row = Row { id, event_bytes_max, ..self.new_row(state, &name, start)? };
                if !self.has_machines() {
                    self.growth = Growth::starting_at(next);
                }
                self.set_machine(&name, Some(row));
                Some(name)
            }
            PinCommand::Report { name, offset, detail, .. } => {
                self.change(&name, |row| {
                    if offset >= row.accepted_before {
                        row.divergence.get_or_insert(Divergence { offset, client, detail });
                    }
                });
                Some(name)
            }
            PinCommand::ReportStop { name, offset, detail, .. } => {
                self.change(&name, |row| row.stopped = Some(StoppedReplica { offset, client, detail }));
                Some(name)
            }
            PinCommand::ClearStop { name, offset, .. } => {
                self.change(&name, |row| drop(row.stopped.take_if(|stopped| stopped.offset <= offset)));
                Some(name)
            }
            PinCommand::Accept { name } => {
                self.change(&name, |row| {
                    (row.divergence, row.accepted_before, row.is_snapshot_requested) = (None, next, true);
                });
                Some(name)
            }
            PinCommand::RequestSnapshot { name } => {
                self.change(&name, |row| row.is_snapshot_requested = true);
                Some(name)
            }
            PinCommand::Drop { name, .. } => {
                self.set_machine(&name, None);
                if !self.has_machines() {
                    self.growth = Growth::default();
                }
                None
            }
            PinCommand::Pin { name, offset } => {
                self.set_named(name, Some(offset));
                None
            }
            PinCommand::Unpin { name } => {
                self.set_named(name, None);
                None
            }
        };
        Ok(machine.and_then(|name| self.machine(state, &name)))
    }

    /// Allows every command that may let retention free space. A report is allowed too, because a snapshot that it
    /// should prevent can be written while disks are full.
    fn is_allowed_on_full_disks(&self, command: &PinCommand) -> bool {
        match command {
            PinCommand::Create { .. } => false,
            PinCommand::Pin { name, offset } => self.named.get(name).is_some_and(|current| current <= offset),
            PinCommand::Report { .. }
            | PinCommand::ReportStop { .. }
            | PinCommand::ClearStop { .. }
            | PinCommand::Accept { .. }
            | PinCommand::RequestSnapshot { .. }
            | PinCommand::Drop { .. }
            | PinCommand::Unpin { .. } => true,
        }
    }
}

impl Pins {
    pub(crate) fn query(&self, state: &StateView<'_>, query: PinQuery) -> PinResponse {
        match query {
            PinQuery::Machine(name) => PinResponse::Machine(self.machine(state, &name).map(Box::new)),
            PinQuery::Machines { after } => {
                let (machines, more) = page(self.machines(state, &after));
                PinResponse::Machines { machines, more }
            }
            PinQuery::Pins { after } => {
                let (pins, more) = page(self.named(state, &after));
                PinResponse::Pins { pins, more }
            }
        }
    }
}
