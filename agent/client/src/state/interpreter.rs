//! The deterministic core of a replica: it applies the records of the command stream, and saves and loads its state.
//!
//! ```text
//! snapshot  0      u8   format = 1, or 2 if the user's state has the encoding of `nested_options.rs`
//!           1      u64  n, little-endian
//!           9      n    the user's state
//!           9 + n       a MessagePack array: counters, ids, number of the first unpublished event, those events
//! ```

use super::encoding::{
    ACTIVATION, CHECKED_HEADER, ID_HEADER, VERSION_HEADER, command_json, encode, header, names_active_version,
};
use super::error::{Difference, Rejection, StopReason, catch_panic};
use super::ids::{FirstUse, IdHash, IdTable};
use super::losses;
use super::machine::{Context, StateMachine};
use super::nested_options;
use super::outbox::{Event, Outbox};
use crate::client::Item;
use quorate_protocol::api::MachineInfo;
use quorate_protocol::limits::shown;
use quorate_protocol::record::Record;
use quorate_raft::mutant;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const FORMAT: u8 = 1;
const FORMAT_NESTED_OPTIONS: u8 = 2;

/// The counters that are equal on all replicas after the same command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counters {
    /// The number of the last applied record in the command stream.
    pub(super) commands: u64,
    /// The offset after that record.
    pub(super) next_offset: u64,
    pub(super) command_bytes: u64,
    pub(super) version: u32,
    pub(super) output_hash: u64,
    pub(super) skipped: u64,
    pub(super) dropped_events: u64,
}

/// The constants of a machine that affect its results.
#[derive(Clone, Copy, Debug)]
pub(super) struct Constants {
    pub(super) id: u64,
    pub(super) event_bytes_max: usize,
}

impl Constants {
    pub(super) fn of(info: &MachineInfo) -> Self {
        Self { id: info.id, event_bytes_max: usize::try_from(info.event_bytes_max).unwrap_or(usize::MAX) }
    }
}

/// What a record of the command stream did.
#[derive(Debug)]
pub(super) enum Outcome<O> {
    Applied(O),
    /// A command with the same id was applied before.
    Duplicate(FirstUse),
    Activated,
    Rejected(Rejection),
}

/// A user's state, with everything else that a snapshot must preserve.
#[derive(Debug)]
pub(super) struct Interpreter<M> {
    pub(super) state: M,
    pub(super) counters: Counters,
    pub(super) outbox: Outbox,
    /// The first data in the snapshot or the commands that this program has dropped.
    pub(super) loss: Option<Difference>,
    /// The first field that it has dropped. A skipped command does not count, or any writer could end all snapshots.
    pub(super) dropped_field: Option<Difference>,
    constants: Constants,
    ids: IdTable,
    /// The encoded output of the last applied command.
    output: Vec<u8>,
}

impl<M: StateMachine> Interpreter<M> {
    /// Creates the initial state of a machine whose first command and event have these numbers.
    pub(super) fn new(constants: Constants, first_command: u64, first_event: u64) -> Self {
        Self {
            state: M::default(),
            counters: Counters { commands: first_command.saturating_sub(1), version: 1, ..Counters::default() },
            outbox: Outbox::new(first_event, VecDeque::new()),
            loss: None,
            dropped_field: None,
            constants,
            ids: IdTable::default(),
            output: Vec::new(),
        }
    }

    /// Applies the next record of the command stream. After an error, the state must not be used.
    ///
    /// A record before the offset `accepted_before` is skipped if this program cannot decode or activate it.
    pub(super) fn apply(&mut self, item: &Item, accepted_before: u64) -> Result<Outcome<M::Output>, StopReason> {
        assert_eq!(item.stored.seq, self.counters.commands + 1, "the caller checks the command's number");
        let (record, is_accepted) = (&item.stored.record, item.offset < accepted_before);
        let outcome = if record.kind == ACTIVATION {
            self.activate(item, is_accepted)?
        } else {
            catch_panic(|| self.execute(item))
                .map_err(|message| StopReason::Panicked { offset: item.offset, message })?
        };
        if let Outcome::Rejected(rejection) = &outcome
            && let Some(why) = decoding_error(rejection)
            && names_active_version(record, self.counters.version)
        {
            if header(record, CHECKED_HEADER).is_some() && !is_accepted {
                return Err(StopReason::Undecodable { offset: item.offset, why });
            }
            self.note_loss(item.offset, || Some(format!("this program skips the command ({why})")));
        }
        // The reason for a rejection may differ between programs, so only the fact is hashed.
        let (tag, output) = match &outcome {
            Outcome::Applied(_) => (1, self.output.as_slice()),
            Outcome::Duplicate(_) => (2, [].as_slice()),
            Outcome::Activated => (3, [].as_slice()),
            Outcome::Rejected(_) => (4, [].as_slice()),
        };
        let counters = &mut self.counters;
        counters.output_hash = xxh3_64_with_seed(output, counters.output_hash.wrapping_add(tag));
        counters.skipped += u64::from(matches!(outcome, Outcome::Rejected(_)));
        counters.command_bytes += record.encoded_len() as u64;
        (counters.commands, counters.next_offset) = (item.stored.seq, item.offset + 1);
        Ok(outcome)
    }

    fn activate(&mut self, item: &Item, is_accepted: bool) -> Result<Outcome<M::Output>, StopReason> {
        let version = match parse_version(&String::from_utf8_lossy(&item.stored.record.value)) {
            Ok(version) => version,
            Err(rejection) => return Ok(Outcome::Rejected(rejection)),
        };
        // An activation that a replica has submitted is never undone.
        let is_submitted = header(&item.stored.record, CHECKED_HEADER) == Some(&format!("{:x}", self.constants.id));
        if version > M::VERSION && is_accepted && !is_submitted {
            let why = format!("this program skips the activation of version {version}");
            self.note_loss(item.offset, || Some(why.clone()));
            return Ok(Outcome::Rejected(Rejection::Undecodable { why }));
        }
        if version > M::VERSION {
            return Err(StopReason::TooOld { offset: item.offset, active: version, supported: M::VERSION });
        }
        self.counters.version = self.counters.version.max(version);
        Ok(Outcome::Activated)
    }

    fn execute(&mut self, item: &Item) -> Outcome<M::Output> {
        let (record, version) = (&item.stored.record, self.counters.version);
        let limits = M::id_limits(version);
        self.ids.expire(item.time, limits);
        let command = match decode::<M>(record, version) {
            Ok(command) => command,
            Err(rejection) => return Outcome::Rejected(rejection),
        };
        if names_active_version(record, version) {
            self.note_dropped_field(item.offset, || losses::of_command(command_json(record), &command));
        }
        let id = header(record, ID_HEADER).filter(|_| !mutant!(CommandIdIgnored)).map(IdHash::of);
        if let Some(first) = id.and_then(|id| self.ids.get(id)) {
            return Outcome::Duplicate(first.clone());
        }
        if id.is_some() && self.ids.is_full(limits) {
            return Outcome::Rejected(Rejection::TooManyIds);
        }
        let (machine, offset, time_us) = (self.constants.id, item.offset, item.time);
        let mut context = Context { machine, offset, time_us, version, events: Vec::new() };
        let output = self.state.apply(&mut context, command);
        self.counters.dropped_events += self.outbox.push::<M>(item, &context.events, self.constants.event_bytes_max);
        self.output.clear();
        if encode(&mut self.output, &output).is_err() {
            self.output.clear();
        }
        if let Some(id) = id {
            self.ids.insert(FirstUse { id, offset, time_us, output: self.output.as_slice().into() });
        }
        Outcome::Applied(output)
    }

    /// Stores what `find` describes, unless an earlier loss is known.
    fn note_loss(&mut self, offset: u64, find: impl FnOnce() -> Option<String>) {
        if self.loss.is_none() {
            self.loss = find().map(|detail| Difference { offset, detail });
        }
    }

    fn note_dropped_field(&mut self, offset: u64, find: impl FnOnce() -> Option<String>) {
        if self.dropped_field.is_none()
            && let Some(detail) = find()
        {
            self.note_loss(offset, || Some(detail.clone()));
            self.dropped_field = Some(Difference { offset, detail });
        }
    }

    /// Finds out whether the state lacks anything of the `snapshot` at `offset`, from which it was just loaded.
    pub(super) fn compare_with(&mut self, snapshot: &[u8], offset: u64) {
        let saved = catch_panic(|| self.state.save(self.counters.version));
        self.note_dropped_field(offset, || losses::of_state(split(snapshot).ok()?.0, &saved.ok()?.ok()?));
    }

    /// Serializes everything.
    pub(super) fn save(&self) -> Result<Vec<u8>, String> {
        let state = catch_panic(|| self.state.save(self.counters.version))?.map_err(|error| error.to_string())?;
        let format = if state.starts_with(nested_options::PREFIX) { FORMAT_NESTED_OPTIONS } else { FORMAT };
        let mut bytes = [&[format][..], &(state.len() as u64).to_le_bytes(), &state].concat();
        drop(state);
        let rest = (&self.counters, self.ids.uses(), self.outbox.first(), self.outbox.events());
        rmp_serde::encode::write(&mut bytes, &rest).map_err(|error| error.to_string())?;
        Ok(bytes)
    }

    /// Deserializes the result of [`save`](Self::save).
    pub(super) fn load(constants: Constants, bytes: &[u8]) -> Result<Self, String> {
        let (state, rest) = split(bytes)?;
        let (counters, ids, first_event, events): (Counters, Vec<FirstUse>, u64, VecDeque<Event>) =
            quorate_protocol::codec::decode(rest, "snapshot").map_err(|error| error.to_string())?;
        let state = catch_panic(|| M::load(counters.version, state))?.map_err(|error| error.to_string())?;
        let (outbox, ids) = (Outbox::new(first_event, events), ids.into_iter().collect());
        Ok(Self { state, counters, outbox, loss: None, dropped_field: None, constants, ids, output: Vec::new() })
    }
}

/// Splits a snapshot into the user's state and the rest.
fn split(snapshot: &[u8]) -> Result<(&[u8], &[u8]), &'static str> {
    let [FORMAT | FORMAT_NESTED_OPTIONS, bytes @ ..] = snapshot else {
        return Err("a newer release of the quorate library has written it");
    };
    bytes
        .split_first_chunk()
        .and_then(|(length, bytes)| bytes.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?))
        .ok_or("it is truncated")
}

/// Decodes a command of the version `active`. A newer program rejects what an older one cannot decode.
fn decode<M: StateMachine>(record: &Record, active: u32) -> Result<M::Command, Rejection> {
    let require = |needed| if needed > active { Err(Rejection::Inactive { needed, active }) } else { Ok(()) };
    require(header(record, VERSION_HEADER).map_or(Ok(active), parse_version)?)?;
    let command = serde_json::from_slice(command_json(record))
        .map_err(|error| Rejection::Undecodable { why: error.to_string() })?;
    require(M::command_version(&command))?;
    Ok(command)
}

/// Describes the rejection of a command that names an active version, if this program is the cause.
fn decoding_error(rejection: &Rejection) -> Option<String> {
    match rejection {
        Rejection::Undecodable { why } => Some(why.clone()),
        Rejection::Inactive { needed, .. } => Some(format!("`command_version` has moved it to version {needed}")),
        Rejection::TooManyIds => None,
    }
}

fn parse_version(text: &str) -> Result<u32, Rejection> {
    text.trim().parse().map_err(|_| Rejection::Undecodable { why: format!("{} is not a version", shown(text)) })
}
