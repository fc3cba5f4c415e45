//! State machines that clients reach through commands and queries.
//!
//! To add one:
//!
//! 1. Implement [`Protocol`] for a marker type in `api`, with the types that clients and agents exchange.
//! 2. Implement [`Machine`] (the checkpoint section) and [`CommandMachine`] in a file of this folder.
//! 3. List the machine under `@commands` in the table of [`State`](super::State).
//!
//! Clients then call `Client::submit` and `Client::query_machine`. Authorization, forwarding, batching and the wire formats need
//! no change. `counter.rs` is a complete example.

use super::log::LogMachine;
use super::retention::RetentionState;
use super::traits::Machine;
use quorate_protocol::api::Protocol;
use quorate_protocol::codec::{self, Malformed};
use quorate_raft::{Term, Wall};

type Command<M> = <<M as CommandMachine>::Protocol as Protocol>::Command;
type Output<M> = <<M as CommandMachine>::Protocol as Protocol>::Output;
type Error<M> = <<M as CommandMachine>::Protocol as Protocol>::Error;
type Query<M> = <<M as CommandMachine>::Protocol as Protocol>::Query;
type Response<M> = <<M as CommandMachine>::Protocol as Protocol>::Response;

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

/// A state machine with typed commands and queries. All methods must be deterministic.
pub(crate) trait CommandMachine: Machine {
    /// The types that clients use.
    type Protocol: Protocol;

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

    /// Answers a linearizable query. `None` makes the query wait: it is evaluated again after later commands, until
    /// its timeout.
    fn query(&self, state: &StateView<'_>, query: Query<Self>) -> Option<Response<Self>>;

    /// Returns a value that changes whenever a waiting query may have an answer, so that the others are not evaluated
    /// in vain. Only a machine whose queries wait needs to implement it.
    fn generation(&self) -> u128 {
        0
    }
}

/// Exposes two constants of a [`CommandMachine`] to the `machines!` macro: its id, and the feature level (cluster-wide
/// format version) that it requires.
pub(super) trait Registered: CommandMachine {
    const ID: u16 = <Self::Protocol as Protocol>::ID;
    const LEVEL: u32 = <Self::Protocol as Protocol>::LEVEL;
}

impl<M: CommandMachine> Registered for M {}

/// A [`CommandMachine`] with encoded arguments and results.
pub(crate) trait EncodedMachine {
    /// Returns the encoded result if the command is rejected, and `None` if it is valid.
    fn validate(&self, state: &StateView<'_>, command: &[u8]) -> Result<Option<Vec<u8>>, Malformed>;

    fn execute(&mut self, state: &StateView<'_>, at: &CommandContext<'_>, command: &[u8])
    -> Result<Vec<u8>, Malformed>;

    fn query(&self, state: &StateView<'_>, query: &[u8]) -> Result<Option<Vec<u8>>, Malformed>;

    fn is_allowed_on_full_disks(&self, command: &[u8]) -> bool;

    fn generation(&self) -> u128;
}

impl<M: CommandMachine> EncodedMachine for M {
    fn validate(&self, state: &StateView<'_>, command: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
        let error = CommandMachine::validate(self, state, &codec::decode(command, "command")?).err();
        Ok(error.map(|error| codec::encode_named(&Err::<Output<M>, _>(error))))
    }

    fn execute(
        &mut self,
        state: &StateView<'_>,
        at: &CommandContext<'_>,
        command: &[u8],
    ) -> Result<Vec<u8>, Malformed> {
        Ok(codec::encode_named(&CommandMachine::execute(self, state, at, codec::decode(command, "command")?)))
    }

    fn query(&self, state: &StateView<'_>, query: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
        Ok(CommandMachine::query(self, state, codec::decode(query, "query")?)
            .map(|response| codec::encode_named(&response)))
    }

    fn is_allowed_on_full_disks(&self, command: &[u8]) -> bool {
        codec::decode(command, "command").is_ok_and(|command| CommandMachine::is_allowed_on_full_disks(self, &command))
    }

    fn generation(&self) -> u128 {
        CommandMachine::generation(self)
    }
}
