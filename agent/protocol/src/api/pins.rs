//! What the agents store about users' state machines, and the pins that protect records from trimming.

use super::machine::{CommandProtocol, MACHINE_BODY_BYTES_MAX, Protocol, QueryProtocol};
use crate::limits::{Illegal, STREAM_BYTES_MAX, check_stream, shown};
use serde::{Deserialize, Serialize};

/// The maximum number of state machines in a log.
pub const MACHINES_MAX: usize = 1024;
/// The maximum number of named pins in a log.
pub const PINS_MAX: usize = 1024;

/// The suffix that follows a state machine's name in the name of its stream of commands.
pub const COMMANDS: &str = "/commands";
/// The suffix of the stream with a state machine's events.
pub const EVENTS: &str = "/events";
/// The suffix of the stream with a state machine's snapshots.
pub const SNAPSHOTS: &str = "/snapshots";
/// The type of the record that a machine publishes instead of an event that is too large.
pub const DROPPED_EVENT: &str = "quorate-dropped";

/// A state machine, as the agents know it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineInfo {
    /// The machine's name.
    pub name: String,
    /// Distinguishes this machine from a dropped one of the same name.
    pub id: u64,
    /// The offset from which a new replica reads. No record at or after it can be trimmed.
    pub pin: u64,
    /// The number of the machine's first command in its stream. It is 1 unless the machine was restarted.
    pub first_command: u64,
    /// The number of the machine's first event in its stream. It is 1 unless the machine was restarted.
    pub first_event: u64,
    /// The number of the last record in the stream of commands, or 0.
    pub commands: u64,
    /// The number of the last record in the stream of events, or 0.
    pub events: u64,
    /// The offset of the log's next record, when `commands` and `events` were counted.
    pub log_end: u64,
    /// The maximum size of an event, in bytes: the log's limit for values when the machine was created.
    pub event_bytes_max: u64,
    /// The newest complete snapshot.
    pub snapshot: Option<SnapshotInfo>,
    /// Whether retention would delete enough records to justify a new snapshot, if the pin allowed it.
    pub blocks_retention: bool,
    /// Whether an operator has asked for a snapshot that has not been written yet.
    pub is_snapshot_requested: bool,
    /// The first divergence that a replica has reported. Until an operator accepts it, the pin does not move.
    pub divergence: Option<Divergence>,
    /// Replicas do not report differences from the events and snapshots before this offset, and skip the commands
    /// and activations before it at which they would stop.
    pub accepted_before: u64,
    /// The latest report of a replica whose program cannot continue. It is cleared when a replica passes the offset
    /// in the report, and is `None` while there is a divergence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<StoppedReplica>,
}

/// A complete snapshot of a state machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotInfo {
    /// A random number, which is the key of the snapshot's records in hexadecimal.
    pub id: u64,
    /// The offset from which a replica reads after it has loaded the snapshot.
    pub resume: u64,
    /// The number of the last command that the snapshot includes.
    pub commands: u64,
    /// The total size of all commands up to the last one that the snapshot includes, in bytes.
    pub command_bytes: u64,
    /// The version of the machine that was active.
    pub version: u32,
    /// The snapshot's size, in bytes.
    pub bytes: u64,
    /// The XXH3 hash of the snapshot.
    pub checksum: u64,
    /// A rolling hash of the outputs of all commands in the snapshot.
    pub output_hash: u64,
    /// The offset of the snapshot's last record.
    pub offset: u64,
    /// The time at which the snapshot's last record was appended, in microseconds since the Unix epoch.
    pub time: i64,
}

impl SnapshotInfo {
    /// The header that marks a snapshot's last record. Its value is the machine's id and the fields from `id` to
    /// `output_hash`, in hexadecimal and separated by dots.
    #[doc(hidden)]
    pub const HEADER: &str = "quorate-snapshot";

    /// Returns the value of [`HEADER`](Self::HEADER).
    #[doc(hidden)]
    pub fn to_header(self, machine: u64) -> String {
        let Self { id, resume, commands, command_bytes, version, bytes, checksum, output_hash, .. } = self;
        format!(
            "{machine:x}.{id:x}.{resume:x}.{commands:x}.{command_bytes:x}.{version:x}.{bytes:x}.{checksum:x}.{output_hash:x}"
        )
    }

    /// Parses the header of the record at `offset`. Returns the machine's id and the snapshot.
    #[doc(hidden)]
    pub fn from_header(header: &str, offset: u64, time: i64) -> Option<(u64, Self)> {
        let mut fields = header.split('.');
        let mut next = || u64::from_str_radix(fields.next()?, 16).ok();
        let (machine, id, resume, commands, command_bytes) = (next()?, next()?, next()?, next()?, next()?);
        let (version, bytes, checksum, output_hash) = (next()?.try_into().ok()?, next()?, next()?, next()?);
        let snapshot =
            Self { id, resume, commands, command_bytes, version, bytes, checksum, output_hash, offset, time };
        fields.next().is_none().then_some((machine, snapshot))
    }
}

/// A replica's report that its results differ from the published ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The offset of the event or snapshot that the replica disagrees with.
    pub offset: u64,
    /// The name in the certificate of the replica.
    pub client: String,
    /// A description of the difference, of at most [`Divergence::DETAIL_BYTES_MAX`] bytes.
    pub detail: String,
}

impl Divergence {
    /// The maximum size of [`detail`](Self::detail), in bytes.
    pub const DETAIL_BYTES_MAX: usize = 512;
}

/// A replica's report that its program cannot continue, for example because it has panicked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedReplica {
    /// The offset of the command, activation or snapshot at which the replica has stopped.
    pub offset: u64,
    /// The name in the certificate of the replica.
    pub client: String,
    /// The reason why the replica has stopped, in at most [`Divergence::DETAIL_BYTES_MAX`] bytes.
    pub detail: String,
}

/// A named pin, which protects the records from an offset on against retention and trims until it is removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinInfo {
    /// The pin's name. The pin of a SQL view is `view/NAME`.
    pub name: String,
    /// The first protected offset.
    pub offset: u64,
    /// Whether retention would delete records if the pin allowed it.
    pub blocks_retention: bool,
}

/// The commands and queries for machines and pins.
pub struct PinProtocol;

impl Protocol for PinProtocol {
    const ID: u16 = 2;
}

impl CommandProtocol for PinProtocol {
    type Command = PinCommand;
    /// The machine after the command, if the command names one and it still exists.
    type Output = Option<MachineInfo>;
    type Error = PinError;
}

impl QueryProtocol for PinProtocol {
    type Query = PinQuery;
    type Response = PinResponse;

    fn response_bytes_max(query: &PinQuery) -> usize {
        match query {
            PinQuery::Machine(_) => 2 << 10,
            PinQuery::Machines { .. } | PinQuery::Pins { .. } => MACHINE_BODY_BYTES_MAX,
        }
    }
}

/// A change to a machine or a pin. Repeating a command that took effect changes nothing more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum PinCommand {
    /// Creates a machine. If it exists, this changes nothing and returns it.
    Create {
        name: String,
        id: u64,
        start: MachineStart,
        event_bytes_max: u64,
    },
    /// Reports a divergence, unless one is reported already or `offset` is before `accepted_before`.
    Report {
        name: String,
        id: u64,
        offset: u64,
        detail: String,
    },
    /// Clears the divergence, accepts everything that was published so far, and requests a snapshot.
    Accept {
        name: String,
    },
    RequestSnapshot {
        name: String,
    },
    /// Removes the machine if it has this id.
    Drop {
        name: String,
        id: u64,
    },
    /// Creates a pin, or moves it in either direction.
    Pin {
        name: String,
        offset: u64,
    },
    Unpin {
        name: String,
    },
    /// Reports that a replica has stopped at `offset`. Unlike a divergence, that does not hold the pin.
    ReportStop {
        name: String,
        id: u64,
        offset: u64,
        detail: String,
    },
    /// Clears a reported stop at or before `offset`, which a replica has passed.
    ClearStop {
        name: String,
        id: u64,
        offset: u64,
    },
}

/// Where a new machine begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum MachineStart {
    /// With command number 1, which is at or after this offset. If there are no commands yet, the machine is pinned at
    /// the end of the log instead.
    First { offset: u64 },
    /// At the end of the log, after whatever its streams contain.
    End,
}

/// The reason why a [`PinCommand`] changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum PinError {
    /// A name or a size is invalid. The text states the rule.
    Invalid(String),
    NoMachine,
    /// The stream of events or snapshots has records, but no machine.
    StreamInUse(String),
    /// One of the machine's streams has its own retention policy.
    StreamHasPolicy(String),
    /// The offset to pin was trimmed.
    Trimmed {
        first: u64,
    },
    /// The offset to pin is beyond the end of the log.
    BeyondEnd {
        next: u64,
    },
    /// There are [`MACHINES_MAX`] machines or [`PINS_MAX`] pins already.
    Full,
}

/// A linearizable query. Lists are sorted by name, and begin after `after`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum PinQuery {
    /// Asks for the state machine with this name.
    Machine(String),
    /// Asks for a page of state machines.
    Machines { after: String },
    /// Asks for a page of pins.
    Pins { after: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum PinResponse {
    Machine(Option<Box<MachineInfo>>),
    Machines { machines: Vec<MachineInfo>, more: bool },
    Pins { pins: Vec<PinInfo>, more: bool },
}

/// Validates a machine's name. It is the start of three stream names.
pub fn check_machine_name(name: &str) -> Result<(), Illegal> {
    const BYTES_MAX: usize = STREAM_BYTES_MAX - SNAPSHOTS.len();
    let illegal = |why: String| Err(Illegal { what: "machine name", shown: shown(name), why });
    if name.len() > BYTES_MAX || check_stream(name).is_err() {
        return illegal(format!("use 1 to {BYTES_MAX} of the characters A-Z a-z 0-9 . _ : / -"));
    }
    if name == "quorate" {
        return illegal("the agents write to the stream quorate/events; choose another name".into());
    }
    Ok(())
}

/// Validates a pin's name.
pub fn check_pin_name(name: &str) -> Result<(), Illegal> {
    let why = format!("use 1 to {STREAM_BYTES_MAX} of the characters A-Z a-z 0-9 . _ : / -");
    check_stream(name).map_err(|_| Illegal { what: "pin name", shown: shown(name), why })
}
