//! Collects validated commands into one log entry.

use crate::machine::internal_command::{self, Committed, InternalCommand, MachineCommand, REQUESTS_MAX};
use crate::node::replica::log::RetentionChange;
use quorate_protocol::api::Protocol;
use quorate_protocol::api::idle::IdleProtocol;
use quorate_protocol::api::pins::{PinCommand, PinProtocol};
use quorate_protocol::codec;
use std::collections::BTreeMap;

/// The maximum size of the commands in a batch, not counting consumers' offset commits. A single larger command gets a
/// batch of its own.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Identifies a queued command. Ids ascend in order of arrival.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CommandId(pub(super) u64);

/// The data that a validated command adds to the log.
#[derive(Debug)]
pub(super) enum Write {
    /// An internal command that changes the given object.
    Command(Object, InternalCommand),
    /// A consumer's offset commit. Commits of the same consumer are merged.
    Commit(Committed),
    /// A command for a state machine. Its response is produced when the command is applied.
    Machine(MachineCommand),
    /// Nothing but the lease clock, which every batch carries.
    Clock,
    /// A trim or retention policy change. It is written in a checkpoint marker, an entry at which all members save a
    /// checkpoint. Even a member with a full disk accepts such an entry.
    Marker(RetentionChange),
}

/// An object in the replicated state. All commands of a batch are validated against the same state, so a batch changes each
/// object at most once.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Object {
    /// The fence and position of a consumer, in a change that affects no owner and so delays no producer. It is applied
    /// before a change of the consumer itself, which overrides it.
    Offset(u128),
    Consumer(u128),
    Producer(u128),
    /// One of the slots that new producers share while their table is nearly full. They are applied after known
    /// producers, so that they evict none that the same batch opens.
    ProducerSlot(u128),
    Hold(String),
    /// The whole table of stream policies, which counts as one object because its size is limited.
    StreamPolicies,
    DedupWindow,
}

/// The validated commands that are proposed together as one log entry.
#[derive(Debug, Default)]
pub(in crate::node::replica) struct Batch {
    commits: BTreeMap<u128, Committed>,
    commands: BTreeMap<Object, InternalCommand>,
    machine_commands: Vec<MachineCommand>,
    /// The encoded size of `commands` and `machine_commands`.
    bytes: usize,
    ids: Vec<CommandId>,
    machine_ids: Vec<CommandId>,
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Adds a write, and returns whether it fits into this batch.
    pub(super) fn add(&mut self, id: CommandId, write: Write) -> bool {
        match write {
            Write::Commit(commit) => {
                let newest = self.commits.entry(commit.consumer_commit.id).or_insert(commit);
                if newest.consumer_commit.position < commit.consumer_commit.position {
                    newest.consumer_commit = commit.consumer_commit;
                }
                newest.releases |= commit.releases;
            }
            Write::Command(object, command) => {
                let bytes = || internal_command::encode(0, std::slice::from_ref(&command)).len();
                if self.commands.contains_key(&object) || !self.reserve(bytes) {
                    return false;
                }
                self.commands.insert(object, command);
            }
            Write::Machine(command) => {
                if !self.reserve(|| command.body.len()) {
                    return false;
                }
                self.machine_commands.push(command);
                self.machine_ids.push(id);
            }
            Write::Clock => {}
            Write::Marker(_) => return false,
        }
        self.ids.push(id);
        true
    }

    /// Reserves space for one more command of `bytes` bytes, and returns whether it fits.
    fn reserve(&mut self, bytes: impl FnOnce() -> usize) -> bool {
        let count = self.commands.len() + self.machine_commands.len();
        // Leave room for two more internal commands, which will carry the consumers' offset commits and renewals.
        if count + 2 >= REQUESTS_MAX {
            return false;
        }
        let total = self.bytes + bytes();
        let fits = count == 0 || total <= BATCH_BYTES_MAX;
        if fits {
            self.bytes = total;
        }
        fits
    }

    pub(super) fn machine_commands(&self) -> &[MachineCommand] {
        &self.machine_commands
    }

    /// Whether this batch may give a consumer a new owner, or drop it.
    pub(super) fn changes_consumers(&self) -> bool {
        self.commands.keys().any(|object| matches!(object, Object::Consumer(_)))
            || self.machine_commands.iter().any(|command| command.machine == IdleProtocol::ID)
    }

    /// Whether this batch may give a producer or a consumer a new owner.
    pub(in crate::node::replica) fn changes_owners(&self) -> bool {
        self.changes_consumers()
            || self.commands.keys().any(|object| matches!(object, Object::Producer(_) | Object::ProducerSlot(_)))
    }

    /// Returns the names of the users' state machines that this batch may create or drop.
    pub(in crate::node::replica) fn changed_machines(&self) -> Vec<String> {
        let commands = self.machine_commands.iter().filter(|command| command.machine == PinProtocol::ID);
        let name = |command: &MachineCommand| match codec::decode(&command.body, "command") {
            Ok(PinCommand::Create { name, .. } | PinCommand::Drop { name, .. }) => Some(name),
            _ => None,
        };
        commands.filter_map(name).collect()
    }

    /// Returns the commands of the log entry. Consumers' offset commits come first, so that a consumer's new owner
    /// starts from the committed offset.
    pub(in crate::node::replica) fn to_commands(&self) -> Vec<InternalCommand> {
        let commits: Vec<Committed> = self.commits.values().copied().collect();
        let commits = (!commits.is_empty()).then_some(InternalCommand::Commits(commits));
        let commands = self.commands.values().cloned();
        commits
            .into_iter()
            .chain(commands)
            .chain(self.machine_commands.iter().cloned().map(InternalCommand::Machine))
            .collect()
    }

    /// Returns two lists: the ids of all commands in the batch, and the ids of those that get their result from a state
    /// machine.
    pub(super) fn into_ids(self) -> (Vec<CommandId>, Vec<CommandId>) {
        (self.ids, self.machine_ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::record::dedup_header::ConsumerCommit;

    fn release(name: &str) -> Write {
        Write::Command(Object::Hold(name.into()), InternalCommand::Release(name.into()))
    }

    fn commit(position: u64, releases: bool) -> Committed {
        Committed { consumer_commit: ConsumerCommit { id: 1, token: 1, position, number: 0 }, releases }
    }

    #[test]
    fn batch_changes_each_object_once() {
        let mut batch = Batch::default();
        assert!(batch.add(CommandId(0), release("a")));
        assert!(!batch.add(CommandId(1), release("a")));
        assert!(batch.add(CommandId(2), release("b")));
        assert_eq!(batch.into_ids().0, [CommandId(0), CommandId(2)]);
    }

    #[test]
    fn batch_of_large_commands_is_bounded_in_bytes() {
        let mut batch = Batch::default();
        let name = |n: u64| format!("{n}{}", "x".repeat(140 << 10));
        assert_eq!((0..64).filter(|n| batch.add(CommandId(*n), release(&name(*n)))).count(), 1);
    }

    #[test]
    fn consumer_commits_are_merged_and_accepted_even_by_full_batch() {
        let mut batch = Batch::default();
        let added = (0..2 * REQUESTS_MAX).filter(|n| batch.add(CommandId(0), release(&n.to_string()))).count();
        assert_eq!(added, REQUESTS_MAX - 2);
        assert!(batch.add(CommandId(1), Write::Commit(commit(9, false))));
        assert!(batch.add(CommandId(2), Write::Commit(commit(7, true))));
        let commands = batch.to_commands();
        assert_eq!(
            (commands.len(), &commands[0]),
            (REQUESTS_MAX - 1, &InternalCommand::Commits(vec![commit(9, true)]))
        );
    }
}
