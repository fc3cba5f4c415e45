//! Replays the log from the start, to compute the state that checkpoints are expected to contain.
//! The replay uses the same state machines as the agent, but none of the agent's code for applying, saving or
//! restoring.

use crate::checkpoint::Checkpoint;
use crate::machine::checkpoint_marker::CheckpointMarker;
use crate::machine::command::{CommandContext, CommandMachine, StateView};
use crate::machine::internal_command::{self, InternalCommand};
use crate::machine::kafka_names::Sources;
use crate::machine::old_levels;
use crate::machine::registry::{Command, Registration};
use crate::machine::{ApplyContext, Machine, State};
use crate::node::Bootstrap;
use quorate_protocol::api::idle::{GroupUseProtocol, IdleProtocol};
use quorate_protocol::api::pins::{PinCommand, PinProtocol};
use quorate_protocol::api::{CommandProtocol, Protocol};
use quorate_protocol::codec;
use quorate_protocol::compaction::RoundProtocol;
use quorate_protocol::kv::locks::{LockCommand, LockProtocol};
use quorate_protocol::levels::LEVEL_LOG_CONTENTS;
use quorate_raft::wal::{Entry, EntryKind};
use quorate_raft::{Configuration, LogIndex, NodeId, Run, Wall};
use std::collections::BTreeMap;

/// The state machines after the entries replayed so far.
#[derive(Debug, Default)]
pub(super) struct ReplayState {
    entries: usize,
    /// Only its fields are used, and none of its methods.
    state: State,
    lamport: u64,
    record_bytes_max: u64,
    configuration: Option<(LogIndex, Configuration)>,
    runs: Vec<Run>,
    epochs: BTreeMap<NodeId, u64>,
    error: Option<String>,
}

impl ReplayState {
    /// Applies the remaining entries of `log` up to index `to`.
    pub(super) fn advance(&mut self, log: &[Entry], to: u64) {
        for entry in log.iter().take(to as usize).skip(self.entries) {
            self.apply(entry);
        }
        self.entries = self.entries.max(to as usize);
    }

    fn apply(&mut self, entry: &Entry) {
        let header = entry.header();
        if self.runs.last().is_none_or(|run| run.term != header.term) {
            self.runs.push(Run { first: header.index, term: header.term });
        }
        if let Some(next) = configuration(entry) {
            self.configuration = Some((header.index, next));
            // A restored log has no bootstrap entry.
            if let (0, Ok(Some(marker))) = (self.record_bytes_max, CheckpointMarker::of(&entry.payload())) {
                self.record_bytes_max = marker.record_bytes_max;
            }
        }
        let at = ApplyContext { level: self.state.registry.level() };
        let time = old_levels::has_stream_statistics(at.level).then_some(header.time);
        let first = self.state.keep.first();
        let applied = self
            .state
            .keep
            .apply_with(entry, self.state.pins.clamp(u64::MAX))
            .and_then(|()| self.state.once.apply(&at, entry));
        let applied = applied
            .and_then(|()| self.state.consumers.apply(&at, entry))
            .and_then(|()| self.state.keys.apply(&at, entry));
        if let Err(why) = applied.and_then(|()| self.apply_to_command_machines(&at, entry)) {
            self.error.get_or_insert(format!("entry {}: {why}", header.index));
        }
        if self.state.keep.first() > first && old_levels::tracks_deletions(at.level) {
            self.state.keep.deletions.unreported.get_or_insert(first);
        }
        if header.kind == EntryKind::Normal {
            self.lamport = self.lamport.max(header.lamport);
        }
        match header.kind {
            EntryKind::Normal if header.count > 0 => {
                if let Err(why) = self.state.log.append(header.base_offset, header.count, &entry.payload(), time) {
                    self.error.get_or_insert(format!("entry {}: {why}", header.index));
                }
                if at.level >= LEVEL_LOG_CONTENTS {
                    self.state.log.contents.add(header, &entry.payload());
                }
            }
            EntryKind::Founding => {
                if let Ok(bootstrap_entry) = codec::decode::<Bootstrap>(&entry.payload(), "bootstrap entry") {
                    self.record_bytes_max = bootstrap_entry.record_bytes_max;
                    bootstrap_entry.founders().cloned().for_each(|member| self.register(member));
                }
            }
            EntryKind::Registry => match codec::decode(&entry.payload(), "registry") {
                Ok(command) => self.apply_registry_command(command, header.time),
                Err(why) => drop(self.error.get_or_insert(format!("entry {}: {why}", header.index))),
            },
            EntryKind::Normal | EntryKind::Noop | EntryKind::Configuration => {}
        }
    }

    fn apply_registry_command(&mut self, command: Command, time: Wall) {
        self.state.access.apply_registry_command(time, self.state.registry.level(), &command);
        let State { registry, log, keys, catalog, consumers, kafka, .. } = &mut self.state;
        let from = Sources { level: registry.level(), log, keys, catalog: catalog.content() };
        kafka.apply_registry_command(from, consumers, &command);
        let change = command.clone().into_catalog_change();
        match command {
            Command::Register(registration) => self.register(registration),
            command => self.state.registry.command(command),
        }
        self.state.catalog.apply_registry_entry(&self.state.registry, time, change);
    }

    fn apply_to_command_machines(&mut self, at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        let state = &mut self.state;
        let view = StateView::new(&state.log, &state.keep, entry.header().time, 0);
        replay_commands(&mut state.locks, view, at, entry)?;
        replay_commands(&mut state.pins, view, at, entry)?;
        replay_commands(&mut state.brokers, view, at, entry)?;
        #[cfg(test)]
        replay_commands(&mut state.example, view, at, entry)?;
        state.group_use.apply(at, entry)?;
        replay_uses_and_drops(state, entry)?;
        if commands_of::<RoundProtocol>(entry)?.is_some_and(|(_, requests)| !requests.is_empty()) {
            state.keep.request_round();
        }
        Ok(())
    }

    fn register(&mut self, registration: Registration) {
        let epoch = self.epochs.entry(registration.node).or_default();
        *epoch = registration.epoch.max(*epoch);
        self.state.registry.command(Command::Register(registration));
    }

    /// Names the first part of the state in which the checkpoint `from` differs from the replay, if any. The replay
    /// must have been advanced exactly to the checkpoint's index.
    pub(super) fn differs(&self, from: &Checkpoint) -> Option<String> {
        let boots: BTreeMap<NodeId, u64> = from.boots.iter().map(|(node, epoch, _)| (*node, *epoch)).collect();
        let knows_boots = self.epochs.iter().all(|(node, epoch)| boots.get(node).unwrap_or(&0) >= epoch);
        let parts = [
            (self.entries as u64 == from.index().0, "the index"),
            (self.lamport == from.lamport, "the Lamport time"),
            (self.record_bytes_max == from.record_bytes_max as u64, "the maximum record size"),
            (self.configuration.as_ref() == Some(&from.configuration), "the active configuration"),
            (self.runs == from.runs, "the term boundaries"),
            (knows_boots, "the boots recorded in the log"),
        ];
        let part = parts.into_iter().find(|(same, _)| !same).map(|(_, part)| part.to_owned());
        self.error.clone().or_else(|| self.differing_machine(&from.state)).or(part)
    }

    fn differing_machine(&self, saved: &State) -> Option<String> {
        let own = &self.state;
        let machines = [
            (own.log == saved.log, "offsets or stream numbers"),
            (own.registry == saved.registry, "the registry"),
            (own.catalog == saved.catalog, "the catalog"),
            (own.access == saved.access, "the access table"),
            (own.keep == saved.keep, "what is kept"),
            (own.once == saved.once, "the deduplication state"),
            (own.consumers == saved.consumers, "the consumers"),
            (own.keys == saved.keys, "the keys or their sessions"),
            (own.locks == saved.locks, "the locks"),
            (own.pins == saved.pins, "the machines or pins"),
            (own == saved, "another state machine"),
        ];
        machines.into_iter().find(|(same, _)| !same).map(|(_, machine)| machine.to_owned())
    }
}

/// Applies `entry` to a command machine, and executes the entry's commands for it.
fn replay_commands<M: CommandMachine>(
    machine: &mut M,
    view: StateView<'_>,
    at: &ApplyContext,
    entry: &Entry,
) -> Result<(), String> {
    machine.apply(at, entry)?;
    let Some((lease_clock_us, commands)) = commands_of::<M::Protocol>(entry)? else { return Ok(()) };
    let (term, time) = (entry.header().term, entry.header().time);
    for (client, command) in commands {
        let context = CommandContext { client: &client, term, time, lease_clock_us };
        // A refused command changes nothing.
        let _ = machine.execute(&StateView { lease_clock_us, ..view }, &context, command);
    }
    Ok(())
}

/// Executes the uses of groups and the drops of idle consumers. They depend on each other, so their order matters.
fn replay_uses_and_drops(state: &mut State, entry: &Entry) -> Result<(), String> {
    let header = entry.header();
    if header.kind != EntryKind::Normal || header.count > 0 {
        return Ok(());
    }
    let (lease_clock_us, commands) = internal_command::decode(&entry.payload())?;
    for command in commands {
        let InternalCommand::Machine(command) = command else { continue };
        let at = CommandContext { client: &command.client, term: header.term, time: header.time, lease_clock_us };
        if command.machine == IdleProtocol::ID {
            state.drop_idle(&at, codec::decode(&command.body, "command").map_err(|e| e.to_string())?);
        } else if command.machine == GroupUseProtocol::ID {
            let view = StateView::new(&state.log, &state.keep, header.time, lease_clock_us);
            let report = codec::decode(&command.body, "command").map_err(|e| e.to_string())?;
            let Ok(()) = state.group_use.execute(&view, &at, report);
        }
    }
    Ok(())
}

/// Returns the Raft configuration in `entry`, if it contains one.
pub(super) fn configuration(entry: &Entry) -> Option<Configuration> {
    match entry.header().kind {
        EntryKind::Configuration => codec::decode(&entry.payload(), "configuration").ok(),
        EntryKind::Founding => {
            codec::decode::<Bootstrap>(&entry.payload(), "bootstrap entry").ok().map(|f| f.configuration)
        }
        _ => None,
    }
}

/// The lease clock of an entry, and its commands for one machine, each with the name of its client.
type Commands<C> = (u64, Vec<(String, C)>);

/// Decodes the commands for locks, if `entry` contains internal commands.
pub(super) fn lock_commands(entry: &Entry) -> Result<Option<Commands<LockCommand>>, String> {
    commands_of::<LockProtocol>(entry)
}

/// Decodes the commands for machines and pins in `entry`, each with the name of its client.
pub(super) fn pin_commands(entry: &Entry) -> Result<Vec<(String, PinCommand)>, String> {
    Ok(commands_of::<PinProtocol>(entry)?.map(|(_, commands)| commands).unwrap_or_default())
}

fn commands_of<P: CommandProtocol>(entry: &Entry) -> Result<Option<Commands<P::Command>>, String> {
    if entry.header().kind != EntryKind::Normal || entry.header().count > 0 {
        return Ok(None);
    }
    let ((lease_clock_us, all), mut commands) = (internal_command::decode(&entry.payload())?, Vec::new());
    for command in all {
        if let InternalCommand::Machine(command) = command
            && command.machine == P::ID
        {
            commands.push((command.client, codec::decode(&command.body, "command").map_err(|e| e.to_string())?));
        }
    }
    Ok(Some((lease_clock_us, commands)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::full_state::FullLog;

    /// Without this, the simulator would not check the checkpoints of a machine that the replay lacks.
    #[test]
    fn replay_covers_every_state_machine() {
        let log = FullLog::new();
        let mut replay = ReplayState::default();
        replay.advance(&log.entries, log.entries.len() as u64);
        assert_eq!(replay.error, None);
        assert_eq!(replay.differing_machine(&log.state), None, "add it to `apply_to_command_machines`");
    }
}
