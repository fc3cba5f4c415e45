//! Decides how long consumers have been idle, and drops the idle ones with their fences and their groups' keys.
//!
//! A drop is checked when it is applied, so it sees every use that precedes it in the log.

use super::State;
use super::command::{CommandContext, CommandHandler, Validation};
use super::consumers::id_of;
use super::teams::team_of;
use super::traits::Machine;
use quorate_protocol::api::idle::{Candidate, DropIdle, IdleProtocol, IdleQuery, LEVEL_IDLE, Usage};
use quorate_protocol::api::{NoError, Protocol};
use quorate_protocol::{codec, kafka_names};
use quorate_raft::mutant;

/// Handles [`DropIdle`], which changes several state machines.
pub(super) const HANDLER: CommandHandler<State> = CommandHandler {
    id: IdleProtocol::ID,
    level: IdleProtocol::LEVEL,
    validate: |_, _, body| {
        codec::decode::<DropIdle>(body, "command").map(|_| Validation::Write { is_allowed_on_full_disks: false })
    },
    execute: |state, at, body| {
        let kept = drop_idle(state, at, codec::decode(body, "command")?);
        Ok(codec::encode_named(&Ok::<_, NoError>(kept)))
    },
};

/// Returns whether the log has anything whose idle time is measured.
pub(crate) fn is_measured(state: &State) -> bool {
    state.registry.level() >= LEVEL_IDLE && (state.consumers.len() > 0 || state.group_use.items() > 0)
}

pub(crate) fn query(state: &State, now_us: u64, query: &IdleQuery) -> Vec<Option<Usage>> {
    match query {
        IdleQuery::Consumers(names) => names.iter().map(|name| consumer_usage(state, now_us, name)).collect(),
        IdleQuery::Groups(names) => names.iter().map(|name| group_usage(state, now_us, name)).collect(),
    }
}

fn idle_us(state: &State, now_us: u64, used_until_us: u64) -> u64 {
    state.consumers.measured_since_us.map_or(0, |since_us| now_us.saturating_sub(used_until_us.max(since_us)))
}

fn group_usage(state: &State, now_us: u64, group: &str) -> Option<Usage> {
    Some(Usage { idle_us: idle_us(state, now_us, state.group_use.used_until_us(group)?), ..Usage::default() })
}

fn consumer_usage(state: &State, now_us: u64, name: &str) -> Option<Usage> {
    let consumer = state.consumers.named(name)?;
    let by_group_us = group_of(name).and_then(|group| state.group_use.used_until_us(group)).unwrap_or(0);
    let is_view = name.starts_with("view/") || name.split_once('/').is_some_and(|(_, own)| own.starts_with("view/"));
    Some(Usage {
        idle_us: idle_us(state, now_us, consumer.used_until_us().max(by_group_us)),
        is_protected: is_view || consumer.holds_back,
        epoch: state.consumers.fences.get(id_of(name)).epoch,
    })
}

/// Returns the Kafka group that would store an offset in this consumer of the main log. The mark on the fence does not
/// decide that, because a member that has never committed has not set it.
fn group_of(consumer: &str) -> Option<&str> {
    consumer.rsplit_once(':').map(|(group, _stream)| group)
}

/// Applies `command`, and returns the names that it has kept.
pub(crate) fn drop_idle(state: &mut State, at: &CommandContext<'_>, command: DropIdle) -> Vec<String> {
    let mut kept = Vec::new();
    for candidate in command.consumers {
        if !may_drop(state, at, &candidate, command.idle_us) {
            kept.push(candidate.name);
            continue;
        }
        if let Some(group) = state.consumers.named(&candidate.name).and(group_of(&candidate.name)) {
            forget_members(state, group);
        }
        state.consumers.remove(id_of(&candidate.name));
    }
    for group in command.groups {
        if group_usage(state, at.lease_clock_us, &group).is_none_or(|usage| usage.is_droppable(command.idle_us)) {
            forget_members(state, &group);
        } else {
            kept.push(group);
        }
    }
    kept
}

fn may_drop(state: &State, at: &CommandContext<'_>, candidate: &Candidate, idle_us: u64) -> bool {
    let Candidate { name, stream, epoch } = candidate;
    let Some((consumer, usage)) = state.consumers.named(name).zip(consumer_usage(state, at.lease_clock_us, name))
    else {
        // At most a fence remains, unless a restore has left an offset without a name.
        return !state.consumers.has_offset(name);
    };
    let is_allowed = team_of(at.client).is_none() || consumer.stream.as_deref() == stream.as_deref();
    is_allowed && usage.epoch == *epoch && (usage.is_droppable(idle_us) || mutant!(IdleDropUnchecked))
}

fn forget_members(state: &mut State, group: &str) {
    state.keys.end_ttl(kafka_names::STORE, &kafka_names::members_key(group));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::full_state::FullLog;
    use quorate_raft::{Term, Wall};

    /// Returns whether `client` drops the consumer of the full log, a minute after its last use.
    fn drops(state: &mut State, client: &str, stream: &str) -> bool {
        let at = CommandContext { client, term: Term(1), time: Wall(0), lease_clock_us: 60_000_000 };
        let consumers = vec![Candidate { name: "reader".into(), stream: Some(stream.into()), epoch: None }];
        drop_idle(state, &at, DropIdle { idle_us: 1, consumers, groups: Vec::new() }).is_empty()
    }

    #[test]
    fn team_drops_only_a_consumer_of_the_stream_that_it_has_named() {
        let state = &mut FullLog::new().state;
        assert_eq!(["red/own", "events"].map(|stream| drops(state, "red/app", stream)), [false, true]);
    }

    #[test]
    fn idle_time_from_before_a_restore_does_not_count() {
        let state = &mut FullLog::new().state;
        state.consumers.invalidate_tokens();
        assert!(!drops(state, "admin", "events"));
    }
}
