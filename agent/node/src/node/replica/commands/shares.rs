//! Refuses the commands that exceed their team's share of consumers, producers, locks, machines or pins.

use crate::machine::State;
use crate::machine::consumers::CONSUMERS_MAX;
use crate::machine::dedup::hash_of;
use crate::machine::pins::PinOwner;
use crate::node::replica::shares::{Scope, Share};
use crate::node::replica::verdict::Obstacle;
use quorate_protocol::access::Resource;
use quorate_protocol::access::team_of;
use quorate_protocol::api::pins::{MACHINES_MAX, PINS_MAX, PinCommand, PinProtocol};
use quorate_protocol::api::{Code, MachineRequest, OpenProducerRequest, Protocol};
use quorate_protocol::codec;
use quorate_protocol::kv::LOCK_LEASES_MAX;
use quorate_protocol::kv::locks::{LockAction, LockCommand, LockProtocol};
use std::collections::BTreeMap;

/// The remedy for a full table of consumers, and for a full share of it.
pub(super) const DROP_CONSUMERS: &str =
    "drop consumers that are no longer needed with `quorate consumer drop --idle DURATION`";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Table {
    Consumers,
    Producers,
    Leases,
    Machines,
    Pins,
}

#[derive(Debug, Default)]
struct Usage {
    /// The team's rows in the applied state, once they have been counted.
    applied: Option<u64>,
    /// The rows that earlier commands of this pass would add.
    admitted: u64,
}

/// The rows of each team during one pass over the queue. All commands of a pass are validated against the same state.
#[derive(Debug, Default)]
pub(super) struct CommandShares(BTreeMap<(Table, Box<str>, Scope), Usage>);

impl CommandShares {
    /// Admits the opening of a consumer, which counts for the team that opened it last.
    pub(super) fn open_consumer(&mut self, state: &State, share: &Share<'_>, name: &str) -> Result<(), Obstacle> {
        let all = &state.consumers;
        if all.named(name).is_some_and(|consumer| team_of(&consumer.owner) == Some(share.team)) {
            return Ok(());
        }
        let sizes = (all.len() as u64, CONSUMERS_MAX as u64);
        self.admit((share, Table::Consumers, Scope::Own), sizes, || all.teams().get(share.team))
    }

    /// Admits a fence if the commit that follows it would be admitted. The fence itself adds no consumer.
    pub(super) fn fence(state: &State, share: &Share<'_>, name: &str) -> Result<(), Obstacle> {
        if state.consumers.named(name).is_some() { Ok(()) } else { Self::default().open_consumer(state, share, name) }
    }

    /// Admits the opening of a producer. One that may be evicted does not count, so opening it again adds a row.
    pub(super) fn open_producer(
        &mut self,
        state: &State,
        share: &Share<'_>,
        opening: &OpenProducerRequest,
        now_s: u32,
    ) -> Result<(), Obstacle> {
        let (all, memory, id) = (&state.once.producers, state.once.memory, hash_of(&opening.who, &opening.name));
        if all.get(id).is_some_and(|producer| !producer.is_expired(memory, now_s)) {
            return Ok(());
        }
        let count = || all.unexpired_for(id, memory, now_s) as u64;
        self.admit((share, Table::Producers, Scope::Own), (all.len() as u64, memory.producers.into()), count)
    }

    /// Admits a command that its state machine has found valid.
    pub(super) fn execute(
        &mut self,
        state: &State,
        share: &Share<'_>,
        request: &MachineRequest,
    ) -> Result<(), Obstacle> {
        match request.machine {
            LockProtocol::ID => match codec::decode(&request.body, "command") {
                Ok(LockCommand { lock, lease, action: LockAction::Acquire { .. } })
                    if !state.locks.has(&lock, lease) =>
                {
                    let (locks, key) = (&state.locks, (share, Table::Leases, Scope::Own));
                    self.admit(key, (locks.held() + locks.waiters(), LOCK_LEASES_MAX), || locks.teams().get(share.team))
                }
                _ => Ok(()),
            },
            PinProtocol::ID => match codec::decode(&request.body, "command") {
                Ok(PinCommand::Create { name, .. }) => self.add_pin(state, share, PinOwner::Machine(&name)),
                Ok(PinCommand::Pin { name, .. }) => self.add_pin(state, share, PinOwner::Named(&name)),
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn add_pin(&mut self, state: &State, share: &Share<'_>, owner: PinOwner<'_>) -> Result<(), Obstacle> {
        if state.pins.has(owner) {
            return Ok(());
        }
        let (table, name, capacity) = match owner {
            PinOwner::Machine(name) => (Table::Machines, name, MACHINES_MAX as u64),
            PinOwner::Named(name) => (Table::Pins, name, PINS_MAX as u64),
        };
        let scope = share.scope_of(name);
        // The table is small, so it is always counted.
        self.admit((share, table, scope), (capacity, capacity), || {
            let prefixes = share.prefixes(scope, Resource::Stream, "");
            let counts = |other: &PinOwner<'_>| match (other, table) {
                (PinOwner::Machine(name), Table::Machines) | (PinOwner::Named(name), Table::Pins) => {
                    prefixes.matches(name)
                }
                _ => false,
            };
            state.pins.owners().filter(counts).count() as u64
        })
    }

    /// Admits one more row to a table that has at most `len` of `capacity` rows. `count` returns the team's.
    fn admit(
        &mut self,
        (share, table, scope): (&Share<'_>, Table, Scope),
        (len, capacity): (u64, u64),
        count: impl FnOnce() -> u64,
    ) -> Result<(), Obstacle> {
        let (usage, limit) = (self.0.entry((table, share.team.into(), scope)).or_default(), share.limit(capacity));
        let applied = if len + usage.admitted < limit { len } else { *usage.applied.get_or_insert_with(count) };
        if applied + usage.admitted < limit {
            usage.admitted += 1;
            return Ok(());
        }
        if applied < limit {
            return Err(Obstacle::Wait);
        }
        let (code, rows, remedy) = match table {
            Table::Consumers => (Code::Refused, "consumers", DROP_CONSUMERS),
            Table::Producers => (Code::Busy, "producers", "use one name for each program, not one for each run"),
            Table::Leases => (Code::Refused, "holders and waiters of locks", "release locks"),
            Table::Machines => (Code::Refused, "machines", "drop machines that are no longer needed"),
            Table::Pins => (Code::Refused, "pins", "remove pins that are no longer needed"),
        };
        Err(Obstacle::Refused(share.used_up(code, scope, (capacity, rows), remedy)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn one_batch_cannot_exceed_a_share() {
        let [a, b] = ["a", "b"].map(|team| Share::without_grants(team, 25));
        let mut shares = CommandShares::default();
        let mut admit = |share, applied| shares.admit((share, Table::Pins, Scope::Own), (12, 40), || applied);
        assert!(admit(&a, 8).is_ok() && admit(&a, 8).is_ok());
        assert_matches!(admit(&a, 8), Err(Obstacle::Wait));
        assert_matches!(admit(&b, 10), Err(Obstacle::Refused(failure)) if failure.what.contains("10 pins"));
    }
}
