//! Decides how long consumers have been idle, and drops the idle ones with their fences and their groups' keys.
//!
//! A drop is checked when it is applied, so it sees every use that precedes it in the log.

use super::command::CommandContext;
use super::consumers::{Consumers, id_of};
use super::group_use::GroupUse;
use super::keys::Keys;
use super::traits::Machine;
use quorate_protocol::access::team_of;
use quorate_protocol::api::idle::{Candidate, DropIdle, IdleQuery, Usage};
use quorate_protocol::kafka_names;
use quorate_protocol::limits::STREAM_BYTES_MAX;
use quorate_raft::mutant;

/// The number of groups in a page. With the longest names, it takes 28 KiB.
const PAGE_GROUPS_MAX: usize = 200;

/// The state that records the uses of consumers and Kafka groups.
#[derive(Clone, Copy)]
pub(crate) struct Uses<'a> {
    pub(super) consumers: &'a Consumers,
    pub(super) group_use: &'a GroupUse,
}

/// Returns whether the log has anything whose idle time is measured.
pub(crate) fn is_measured(uses: Uses<'_>) -> bool {
    uses.consumers.len() > 0 || uses.group_use.items() > 0
}

pub(crate) fn query(uses: Uses<'_>, now_us: u64, query: &IdleQuery) -> Vec<Option<Usage>> {
    match query {
        IdleQuery::Consumers(names) => names.iter().map(|name| consumer_usage(uses, now_us, name)).collect(),
        IdleQuery::Groups(names) => names.iter().map(|name| group_usage(uses, now_us, name)).collect(),
    }
}

/// Returns a page of the groups with `prefix` that have a key and follow `after`, each with its idle time.
pub(crate) fn stored_groups(uses: Uses<'_>, keys: &Keys, now_us: u64, prefix: &str, after: &str) -> Vec<(String, u64)> {
    let [all, prefix, after] = ["", prefix, after].map(kafka_names::members_key);
    let keys = keys.list(kafka_names::STORE, &prefix, Some(&after));
    // A coordinator writes neither longer names nor keys without a time to live.
    let groups = keys.filter(|it| it.deadline_us.is_some()).filter_map(|it| it.key.strip_prefix(&all));
    let describe =
        |group: &str| (group.into(), idle_us(uses, now_us, uses.group_use.used_until_us(group).unwrap_or(0)));
    groups.filter(|group| group.len() <= STREAM_BYTES_MAX).take(PAGE_GROUPS_MAX).map(describe).collect()
}

fn idle_us(uses: Uses<'_>, now_us: u64, used_until_us: u64) -> u64 {
    uses.consumers.measured_since_us.map_or(0, |since_us| now_us.saturating_sub(used_until_us.max(since_us)))
}

fn group_usage(uses: Uses<'_>, now_us: u64, group: &str) -> Option<Usage> {
    Some(Usage { idle_us: idle_us(uses, now_us, uses.group_use.used_until_us(group)?), ..Usage::default() })
}

fn consumer_usage(uses: Uses<'_>, now_us: u64, name: &str) -> Option<Usage> {
    let consumer = uses.consumers.named(name)?;
    let by_group_us = group_of(name).and_then(|group| uses.group_use.used_until_us(group)).unwrap_or(0);
    let is_view = name.starts_with("view/") || name.split_once('/').is_some_and(|(_, own)| own.starts_with("view/"));
    Some(Usage {
        idle_us: idle_us(uses, now_us, consumer.used_until_us().max(by_group_us)),
        is_protected: is_view || consumer.holds_back,
        epoch: uses.consumers.fences.get(id_of(name)).epoch,
        is_native: !uses.consumers.is_group_offset(consumer),
    })
}

/// Returns the Kafka group that would store an offset in this consumer of the main log. The mark on the fence does not
/// decide that, because a member that has never committed has not set it.
fn group_of(consumer: &str) -> Option<&str> {
    consumer.rsplit_once(':').map(|(group, _stream)| group)
}

/// Applies `command`, and returns the names that it has kept.
pub(super) fn drop_idle(
    consumers: &mut Consumers,
    keys: &mut Keys,
    group_use: &GroupUse,
    at: &CommandContext<'_>,
    command: DropIdle,
) -> Vec<String> {
    let mut kept = Vec::new();
    for candidate in command.consumers {
        if !may_drop(Uses { consumers, group_use }, at, &candidate, command.idle_us) {
            kept.push(candidate.name);
            continue;
        }
        if let Some(group) = consumers.named(&candidate.name).and(group_of(&candidate.name)) {
            forget_members(keys, group);
        }
        consumers.remove(id_of(&candidate.name));
    }
    for group in command.groups {
        if group_usage(Uses { consumers, group_use }, at.lease_clock_us, &group)
            .is_none_or(|usage| usage.is_droppable(command.idle_us))
        {
            forget_members(keys, &group);
        } else {
            kept.push(group);
        }
    }
    kept
}

fn may_drop(uses: Uses<'_>, at: &CommandContext<'_>, candidate: &Candidate, idle_us: u64) -> bool {
    let Candidate { name, stream, epoch } = candidate;
    let Some((consumer, usage)) = uses.consumers.named(name).zip(consumer_usage(uses, at.lease_clock_us, name)) else {
        // At most a fence remains, unless a restore has left an offset without a name.
        return !uses.consumers.has_offset(name);
    };
    let is_allowed = team_of(at.client).is_none() || consumer.stream.as_deref() == stream.as_deref();
    is_allowed && usage.epoch == *epoch && (usage.is_droppable(idle_us) || mutant!(IdleDropUnchecked))
}

fn forget_members(keys: &mut Keys, group: &str) {
    keys.end_ttl(kafka_names::STORE, &kafka_names::members_key(group));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::State;
    use crate::machine::tests::full_state::FullLog;
    use quorate_raft::{Term, Wall};

    /// Returns whether `client` drops the consumer of the full log, a minute after its last use.
    fn drops(state: &mut State, client: &str, stream: &str) -> bool {
        let at = CommandContext { client, term: Term(1), time: Wall(0), lease_clock_us: 60_000_000 };
        let consumers = vec![Candidate { name: "reader".into(), stream: Some(stream.into()), epoch: None }];
        state.drop_idle(&at, DropIdle { idle_us: 1, consumers, groups: Vec::new() }).is_empty()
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
