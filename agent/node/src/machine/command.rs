//! State machines that clients change through commands.
//!
//! `example.rs` is a complete example, and `docs/internals/agent.md` has the steps for adding one.

use super::log::LogMachine;
use super::retention::RetentionState;
use super::traits::Machine;
use quorate_protocol::api::{CommandProtocol, Protocol};
use quorate_protocol::codec::{self, Malformed};
use quorate_raft::{Term, Wall};

type Command<M> = <<M as CommandMachine>::Protocol as CommandProtocol>::Command;
type Output<M> = <<M as CommandMachine>::Protocol as CommandProtocol>::Output;
type Error<M> = <<M as CommandMachine>::Protocol as CommandProtocol>::Error;

/// The sender of a command, and the entry that contains it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandContext<'a> {
    /// The name in the client's certificate. Empty for a command of the leader.
    pub(crate) client: &'a str,
    pub(crate) term: Term,
    pub(crate) time: Wall,
    pub(crate) lease_clock_us: u64,
}

/// Read-only access to the log's offsets and its retention state, at one moment.
#[derive(Clone, Copy, Debug)]
pub struct StateView<'a> {
    pub(crate) log: &'a LogMachine,
    pub(crate) retention: &'a RetentionState,
    /// The time at which the age of records is measured.
    pub(crate) now: Wall,
    pub(crate) lease_clock_us: u64,
    /// The offset before which the leader has found all records to exceed the retention policy. It is more precise than
    /// the replicated state. Zero while a command is executed, because members must agree.
    pub(crate) expired_before: u64,
}

impl<'a> StateView<'a> {
    pub(crate) fn new(log: &'a LogMachine, retention: &'a RetentionState, now: Wall, lease_clock_us: u64) -> Self {
        Self { log, retention, now, lease_clock_us, expired_before: 0 }
    }

    /// Returns the view of an empty log.
    #[cfg(test)]
    pub(crate) fn empty() -> Self {
        static EMPTY: std::sync::LazyLock<(LogMachine, RetentionState)> = std::sync::LazyLock::new(Default::default);
        Self::new(&EMPTY.0, &EMPTY.1, Wall(0), 0)
    }

    /// Returns whether the retention policy would delete the record at `offset`, if nothing protected it.
    pub(crate) fn is_expired(&self, offset: u64) -> bool {
        offset < self.expired_before || self.retention.is_expired(offset, self.now, self.lease_clock_us)
    }
}

/// A state machine with typed commands. All methods must be deterministic.
pub(crate) trait CommandMachine: Machine {
    /// The types that clients use.
    type Protocol: CommandProtocol;

    /// Checks a command on the leader, so that no log entry is written for a command that cannot succeed.
    ///
    /// Other commands may be applied between this call and [`execute`](Self::execute). `execute` must therefore check
    /// the command again.
    fn validate(&self, state: &StateView<'_>, command: &Command<Self>) -> Result<(), Error<Self>>;

    /// Applies a committed command on every member. The leader sends the result to the client.
    fn execute(
        &mut self,
        state: &StateView<'_>,
        at: &CommandContext<'_>,
        command: Command<Self>,
    ) -> Result<Output<Self>, Error<Self>>;

    /// Returns whether the leader may write `command` into the reserved space of full disks.
    fn is_allowed_on_full_disks(&self, _command: &Command<Self>) -> bool {
        false
    }

    /// Returns the output of `command` if the state already has its effect. The leader then writes no entry.
    fn output_if_done(&self, _command: &Command<Self>) -> Option<Output<Self>> {
        None
    }
}

/// The leader's decision about an encoded command.
pub(crate) enum Validation {
    /// The command must be written to the log.
    Write { is_allowed_on_full_disks: bool },
    /// The command is rejected or has nothing to change. This is its encoded result.
    Respond(Vec<u8>),
}

/// The encoded result of a command.
type Encoded = Result<Vec<u8>, Malformed>;

/// Passes encoded commands to one [`CommandMachine`] within a state of type `T`.
pub(crate) struct CommandHandler<T> {
    pub(super) id: u16,
    pub(crate) validate: fn(&T, &StateView<'_>, &[u8]) -> Result<Validation, Malformed>,
    pub(super) execute: fn(&mut T, &CommandContext<'_>, &[u8]) -> Encoded,
}

impl<T> CommandHandler<T> {
    pub(super) const fn of<M: CommandMachine>(
        validate: fn(&T, &StateView<'_>, &[u8]) -> Result<Validation, Malformed>,
        execute: fn(&mut T, &CommandContext<'_>, &[u8]) -> Encoded,
    ) -> Self {
        Self { id: <M::Protocol as Protocol>::ID, validate, execute }
    }
}

/// Returns the [`CommandHandler`] for a field of the state.
macro_rules! handler {
    ($field:ident: $machine:ty) => {
        CommandHandler::<State>::of::<$machine>(
            |state, view, body| command::validate::<$machine>(&state.$field, view, body),
            |state, at, body| {
                let view = StateView::new(&state.log, &state.keep, at.time, at.lease_clock_us);
                command::execute::<$machine>(&mut state.$field, &view, at, body)
            },
        )
    };
}
pub(super) use handler;

pub(super) fn validate<M: CommandMachine>(
    machine: &M,
    state: &StateView<'_>,
    body: &[u8],
) -> Result<Validation, Malformed> {
    let command = codec::decode(body, "command")?;
    if let Some(output) = machine.output_if_done(&command) {
        return Ok(Validation::Respond(M::Protocol::encode_unwritten(output)));
    }
    Ok(match machine.validate(state, &command) {
        Ok(()) => Validation::Write { is_allowed_on_full_disks: machine.is_allowed_on_full_disks(&command) },
        Err(error) => Validation::Respond(codec::encode_named(&Err::<Output<M>, _>(error))),
    })
}

pub(super) fn execute<M: CommandMachine>(
    machine: &mut M,
    state: &StateView<'_>,
    at: &CommandContext<'_>,
    body: &[u8],
) -> Encoded {
    Ok(codec::encode_named(&machine.execute(state, at, codec::decode(body, "command")?)))
}
