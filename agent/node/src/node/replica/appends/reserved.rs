//! Protects the events and snapshots streams of users' state machines: only their replicas may append to them.

use super::pending::Pending;
use crate::machine::pins::{Pins, reserved_for};
use crate::node::failures::not_applied;
use crate::node::replica::verdict::Verdict;
use quorate_protocol::api::pins::SNAPSHOTS;
use quorate_protocol::api::{Appended, Code, Expect};
use quorate_protocol::limits::shown;
use quorate_protocol::record;
use quorate_raft::{LogIndex, mutant};

/// The leader's state for validating appends to reserved streams.
#[derive(Debug, Default)]
pub(super) struct ReservedStreams {
    /// The machines that an unapplied entry may create or drop, each with the index of that entry.
    changing: Vec<(LogIndex, String)>,
}

impl ReservedStreams {
    /// Records that the entry at `index` may create or drop the machines `names`.
    pub(super) fn proposed(&mut self, index: LogIndex, names: Vec<String>) {
        self.changing.extend(names.into_iter().map(|name| (index, name)));
    }

    pub(super) fn applied(&mut self, up_to: LogIndex) {
        self.changing.retain(|(index, _)| *index > up_to);
    }

    /// Returns whether any stream is reserved, or may be by the time that a new entry is applied.
    #[inline]
    pub(super) fn exist(&self, pins: &Pins) -> bool {
        pins.has_machines() || !self.changing.is_empty()
    }

    fn is_changing(&self, name: &str) -> bool {
        self.changing.iter().any(|(_, changing)| changing == name) && !mutant!(ReservationIgnoresFlight)
    }

    /// Evaluates the append's [`Expect::Machine`] preconditions, and checks that it has one for each reserved stream
    /// that it writes to.
    pub(super) fn validate(&self, pins: &Pins, pending: &Pending) -> Verdict<Appended> {
        let expected = || {
            pending.options.iter().flat_map(|on| &on.options.expect).filter_map(|expect| match expect {
                Expect::Machine { name, id } => Some((name.as_str(), *id)),
                _ => None,
            })
        };
        for (name, id) in expected() {
            let what = match pins.machine_id(name) {
                _ if self.is_changing(name) => return Verdict::Wait,
                Some(current) if current == id || mutant!(MachineIdIgnored) => continue,
                Some(_) => format!("the machine {} was dropped and created again", shown(name)),
                None => format!("there is no machine {}", shown(name)),
            };
            return Verdict::IfLeading(Err(not_applied(Code::Refused, what, "open the machine again")));
        }
        if !self.exist(pins) {
            return Verdict::Write(());
        }
        let batch = &pending.append.batch;
        for stream in record::outlines(batch).into_iter().flatten().flatten().map(|record| record.stream) {
            let Some(name) = reserved_for(stream) else { continue };
            if self.is_changing(name) {
                return Verdict::Wait;
            }
            if pins.machine_id(name).is_none() {
                continue;
            }
            if !expected().any(|(expected, _)| expected == name) {
                return foreign(pending, stream, name);
            }
            if stream.ends_with(SNAPSHOTS) && record::count(batch) != Ok(1) {
                let what = format!("an append to {stream} has more than one record");
                return Verdict::Refused(not_applied(Code::Invalid, what, "append each part of a snapshot alone"));
            }
        }
        Verdict::Write(())
    }
}

/// Rejects an append to `stream` that does not come from a replica of the machine `name`.
fn foreign(pending: &Pending, stream: &str, name: &str) -> Verdict<Appended> {
    // If an append commits a consumer's offset, clients read `Refused` as the loss of that consumer.
    let has_commit = pending.options.as_ref().is_some_and(|on| on.options.commit.is_some());
    let what = format!("the stream {stream} is reserved for the replicas of the state machine {name}");
    let hint = format!("append commands to {name}/commands, or use another stream");
    Verdict::IfLeading(Err(not_applied(if has_commit { Code::Invalid } else { Code::Refused }, what, hint)))
}
