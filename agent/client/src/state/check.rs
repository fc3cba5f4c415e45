//! Tests a state machine for determinism and complete snapshots, without a cluster.

use super::encoding::{activation_record, command_record};
use super::error::StopReason;
use super::interpreter::{Constants, Interpreter};
use super::machine::StateMachine;
use super::outbox::Event;
use crate::client::Item;
use quorate_protocol::limits::RECORD_BYTES_MAX_DEFAULT;
use quorate_protocol::record::{Record, Stored};
use std::collections::VecDeque;
use std::time::{Duration, SystemTime};
use xxhash_rust::xxh3::xxh3_64;

/// The number of replicas that are compared with the first one, without restarts and with them.
const REPLICAS: u64 = 4;
/// The approximate number of restarts of each replica. With fewer commands, it restarts after each of them.
const RESTARTS: u64 = 32;
const CONSTANTS: Constants = Constants { id: 0x5eed, event_bytes_max: RECORD_BYTES_MAX_DEFAULT };
/// The log time of the first command (2030-01-01), and the time between two commands, in microseconds.
const START_US: i64 = 1_893_456_000_000_000;
const STEP_US: i64 = 1_000_000;

/// A fault that [`check`] has found.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} after {commands} commands in version {version}: {detail}; {}", kind.hint())]
#[non_exhaustive]
pub struct Fault {
    /// The kind of fault.
    pub kind: FaultKind,
    /// The version that was active.
    pub version: u32,
    /// The number of commands that had been applied, including the one that showed the fault.
    pub commands: usize,
    /// What went wrong.
    pub detail: String,
}

/// Prints the message, because tests show a failed `unwrap` through `Debug`.
impl std::fmt::Debug for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

/// The kind of a [`Fault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FaultKind {
    /// Two replicas that applied the same commands differ.
    #[error("the machine is not deterministic")]
    Nondeterministic,
    /// A replica that has loaded a snapshot differs from the replica that saved it.
    #[error("a snapshot loses state")]
    LossySnapshot,
    /// A command or an event cannot be stored in the log.
    #[error("a command or an event is lost")]
    Unencodable,
    /// The machine panicked.
    #[error("the machine panicked")]
    Panicked,
}

impl FaultKind {
    fn hint(self) -> &'static str {
        match self {
            Self::Nondeterministic => {
                "use `cx.time()` and `cx.seed()` instead of clocks and random numbers, and `BTreeMap` instead of `HashMap`"
            }
            Self::LossySnapshot => "check `save`, `load`, and fields with `#[serde(skip)]`",
            Self::Unencodable => {
                "commands and events must be JSON of at most 1 MiB, with strings or numbers as map keys"
            }
            Self::Panicked => "return an error in the output instead",
        }
    }
}

/// Applies `commands` on several replicas, and returns the final state if all of them agree.
///
/// The replicas run on different threads and at different times, which takes up to a second longer. Some of them restart
/// from a snapshot at pseudorandom points. Their outputs, events and states must be equal. This is repeated for each
/// version up to [`StateMachine::VERSION`].
///
/// The commands get the offsets 1, 2, 3 and so on, and their log times are one second apart.
///
/// ```
/// # mod quorate { pub use quorate_client::state; }
/// # use quorate::state::{Context, StateMachine, check};
/// #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Counter(i64);
/// # impl StateMachine for Counter {
/// #     type Command = i64;
/// #     type Output = ();
/// #     type Event = ();
/// #     fn apply(&mut self, _: &mut Context<()>, add: i64) { self.0 += add }
/// # }
///
/// assert_eq!(check::<Counter>(1..=100).unwrap().0, 5050);
/// ```
///
/// # Errors
/// Returns the first fault. It can find only what these commands exercise, and misses a clock that is read in units of
/// more than a second.
pub fn check<M: StateMachine + PartialEq>(commands: impl IntoIterator<Item = M::Command>) -> Result<M, Fault> {
    let mut records = Vec::new();
    for command in commands {
        let record = command_record(&command, M::command_version(&command), None).map_err(|detail| Fault {
            kind: FaultKind::Unencodable,
            version: 1,
            commands: records.len() + 1,
            detail,
        })?;
        records.push(record);
    }
    let mut state = M::default();
    for version in 1..=M::VERSION.max(1) {
        state = Trial::new(version, &records).run()?;
    }
    Ok(state)
}

/// What a replica shows after one record.
#[derive(PartialEq)]
struct Step {
    output_hash: u64,
    events: VecDeque<Event>,
}

/// A log that activates one version and continues with the commands.
struct Trial {
    version: u32,
    log: Vec<Item>,
}

impl Trial {
    fn new(version: u32, commands: &[Record]) -> Self {
        let records = std::iter::once(activation_record(version, CONSTANTS.id)).chain(commands.iter().cloned());
        let item = |(offset, record): (u64, Record)| Item {
            offset,
            term: 1,
            time: START_US + STEP_US * offset.cast_signed(),
            lamport: offset,
            shard: 0,
            producer: None,
            stored: Stored { seq: offset + 1, record },
        };
        Self { version, log: (0..).zip(records).map(item).collect() }
    }

    fn run<M: StateMachine + PartialEq>(&self) -> Result<M, Fault> {
        let mut first = Interpreter::<M>::new(CONSTANTS, 1, 1);
        let steps = self.log.iter().map(|item| self.step(&mut first, item)).collect::<Result<Vec<_>, _>>()?;
        // A machine that reads the clock in whole seconds must see it change.
        let subsecond = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().subsec_millis();
        std::thread::sleep(Duration::from_millis((1010 - subsecond).into()));
        // The replicas without restarts come first, so that nondeterminism is not blamed on snapshots.
        for seed in (0..REPLICAS).map(|_| None).chain((0..REPLICAS).map(Some)) {
            let replica = std::thread::scope(|scope| scope.spawn(|| self.compare(&first.state, &steps, seed)).join());
            replica.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        Ok(first.state)
    }

    /// Runs one more replica. With a `seed`, it restarts from snapshots.
    fn compare<M: StateMachine + PartialEq>(&self, last: &M, steps: &[Step], seed: Option<u64>) -> Result<(), Fault> {
        let kind = if seed.is_some() { FaultKind::LossySnapshot } else { FaultKind::Nondeterministic };
        let mut replica = Interpreter::<M>::new(CONSTANTS, 1, 1);
        let interval = (self.log.len() as u64).div_ceil(RESTARTS);
        for (item, expected) in self.log.iter().zip(steps) {
            let actual = self.step(&mut replica, item)?;
            if actual != *expected {
                return Err(self.fault(kind, item, describe_difference(expected, &actual)));
            }
            let is_last = item.stored.seq == self.log.len() as u64;
            let is_chosen =
                |seed: u64| xxh3_64(&(item.offset * REPLICAS + seed).to_le_bytes()).is_multiple_of(interval);
            if seed.is_some_and(|seed| is_last || is_chosen(seed)) {
                let loaded = replica.save().and_then(|bytes| Interpreter::<M>::load(CONSTANTS, &bytes));
                let loaded = loaded.map_err(|why| self.fault(kind, item, why))?;
                if loaded.state != replica.state {
                    return Err(self.fault(kind, item, "the loaded state differs from the saved one".into()));
                }
                replica = loaded;
            }
            if is_last && replica.state != *last {
                return Err(self.fault(kind, item, "the final states differ".into()));
            }
        }
        Ok(())
    }

    fn step<M: StateMachine>(&self, replica: &mut Interpreter<M>, item: &Item) -> Result<Step, Fault> {
        match replica.apply(item, 0) {
            Err(StopReason::Panicked { message, .. }) => return Err(self.fault(FaultKind::Panicked, item, message)),
            Err(reason) => return Err(self.fault(FaultKind::Panicked, item, reason.to_string())),
            Ok(_) => {}
        }
        let events = replica.outbox.take();
        if replica.counters.dropped_events > 0 {
            let dropped = events.iter().find(|event| event.is_dropped()).map(Event::describe).unwrap_or_default();
            return Err(self.fault(FaultKind::Unencodable, item, format!("an event becomes {dropped}")));
        }
        Ok(Step { output_hash: replica.counters.output_hash, events })
    }

    fn fault(&self, kind: FaultKind, item: &Item, detail: String) -> Fault {
        Fault { kind, version: self.version, commands: item.offset as usize, detail }
    }
}

fn describe_difference(first: &Step, second: &Step) -> String {
    let differs = |index: &usize| first.events.get(*index) != second.events.get(*index);
    let Some(index) = (0..first.events.len().max(second.events.len())).find(differs) else {
        return "the outputs of the last command differ".into();
    };
    let show = |step: &Step| step.events.get(index).map_or_else(|| "nothing".into(), Event::describe);
    format!("one replica emits {}, another {}", show(first), show(second))
}
