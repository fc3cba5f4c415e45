//! Answers the linearizable queries of the replicated state. They write nothing.

use super::batch::Write;
use super::machines::{check_size, respond, undecodable, unknown_machine};
use super::validator::Validator;
use crate::machine::command::StateView;
use crate::machine::consumers::id_of;
use crate::machine::{State, idle};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::replica::shares::{Share, kafka_groups};
use crate::node::replica::verdict::Verdict;
use quorate_protocol::api::ages::AgeProtocol;
use quorate_protocol::api::allowances::AllowanceProtocol;
use quorate_protocol::api::deletions::DeletionProtocol;
use quorate_protocol::api::group_admission::GroupAdmissionProtocol;
use quorate_protocol::api::group_offsets::{CommitNoteProtocol, GroupOffsetProtocol};
use quorate_protocol::api::idle::{IdleProtocol, StoredGroupProtocol};
use quorate_protocol::api::kafka_lookup::{CreatedStreamProtocol, Lookup, LookupProtocol, StreamConfigProtocol};
use quorate_protocol::api::pins::PinProtocol;
use quorate_protocol::api::stream_policy::StreamPolicyProtocol;
use quorate_protocol::api::{Failure, LevelProtocol, MachineRequest, QueryProtocol};
use quorate_protocol::codec::{self, Malformed};
use quorate_protocol::compaction::RoundProtocol;
use quorate_protocol::kv::locks::LockProtocol;
use quorate_protocol::levels::{LEVEL_BASE, LEVEL_KEYS};
use quorate_raft::{LogIndex, Wall};

/// All queries. A function returns `None` to make its query wait: it is evaluated again later, until its timeout.
const QUERIES: &[&dyn EncodedQuery] = &[
    &Query::<LockProtocol>::new(|at, query| at.state.locks.query(query)).woken_by(|cx| cx.state.locks.generation()),
    &Query::<PinProtocol>::new(|at, query| Some(at.state.pins.query(at.view, query))),
    // The rate limit on age does not apply, because the client's clock confirms the time.
    &Query::<AgeProtocol>::new(|at, query| {
        let now = at.view.now.min(Wall(query.now_us));
        Some(at.state.keep.old_until(query.age_us, now, at.view.lease_clock_us, i64::MAX))
    })
    // It needs only the frames that came with locks.
    .needing(Levels { leader: LEVEL_KEYS, log: LEVEL_KEYS }),
    &Query::<LevelProtocol>::new(|at, ()| Some(at.state.registry.level())).at_any_level(),
    &Query::<GroupAdmissionProtocol>::new(|at, group| Some(kafka_groups::refusal(at.host, at.state, &group)))
        .at_any_level(),
    &Query::<DeletionProtocol>::new(|at, stream| Some(at.state.keep.deletions.deleted_end(at.view, &stream))),
    &Query::<RoundProtocol>::new(|at, request| {
        let compaction = &at.state.keep.compaction;
        Some(compaction.has_covered(LogIndex(request)).then(|| compaction.status()))
    }),
    &Query::<StreamPolicyProtocol>::new(|at, stream| {
        Some(at.state.keep.streams().get(&stream).copied().unwrap_or_default())
    }),
    &Query::<GroupOffsetProtocol>::new(|at, (prefix, after)| {
        Some(at.state.consumers.group_offsets(&prefix, &after, at.request.stated_response_bytes()))
    }),
    &Query::<StoredGroupProtocol>::new(|at, (prefix, after)| {
        Some(idle::stored_groups(at.state.uses(), &at.state.keys, at.view.lease_clock_us, &prefix, &after))
    }),
    &Query::<IdleProtocol>::new(|at, query| Some(idle::query(at.state.uses(), at.view.lease_clock_us, &query))),
    &Query::<CommitNoteProtocol>::new(|at, name| {
        let consumers = &at.state.consumers;
        Some(consumers.named(&name).map(|consumer| (consumer.position, consumers.fences.note(id_of(&name)))))
    }),
    &Query::<LookupProtocol>::new(look_up_names).woken_by(|cx| cx.applied.index.0.into()).at_any_level(),
    &Query::<CreatedStreamProtocol>::new(|at, after| Some(at.state.kafka.created_after(after))),
    &Query::<StreamConfigProtocol>::new(|at, name| Some(at.state.kafka.config(&name).cloned().unwrap_or_default())),
    &Query::<AllowanceProtocol>::new(|at, (kind, store)| {
        let share = Share::of_member(at.host, &at.request.client);
        Some(share.map(|share| share.allowances(at.state, kind, &store)))
    })
    .at_any_level(),
    #[cfg(test)]
    &Query::<crate::machine::example::TallyProtocol>::new(|at, ()| Some(at.state.example.value())),
];

fn look_up_names(at: &QueryContext<'_>, names: Vec<String>) -> Option<Lookup> {
    // A new cluster gets its settings before its level rises.
    if at.host.shards.wants_own_kafka_topics && at.state.registry.level() == LEVEL_BASE {
        return None;
    }
    // A producer that has just written a stream's first record must learn of a topic that is about to hide it.
    if let Some((name, position)) = &at.cx.leading.proposed_topic
        && position.term == at.cx.raft.term()
        && position.index > at.cx.applied.index
        && names.contains(name)
    {
        return None;
    }
    Some(at.state.kafka.look_up(at.state.name_sources(), &at.request.client, &names))
}

/// What a query may read.
struct QueryContext<'a> {
    host: &'a Host,
    cx: &'a Context,
    state: &'a State,
    view: &'a StateView<'a>,
    request: &'a MachineRequest,
}

/// The feature levels that a query needs.
#[derive(Clone, Copy)]
struct Levels {
    /// The level that the leader's program must support.
    leader: u32,
    /// The level that the log must have reached.
    log: u32,
}

struct Query<P: QueryProtocol> {
    answer: fn(&QueryContext<'_>, P::Query) -> Option<P::Response>,
    levels: Levels,
    /// Returns a value that changes whenever a waiting query may have an answer, so that it is not evaluated in vain.
    generation: fn(&Context) -> u128,
}

impl<P: QueryProtocol> Query<P> {
    const fn new(answer: fn(&QueryContext<'_>, P::Query) -> Option<P::Response>) -> Self {
        Self { answer, levels: Levels { leader: P::LEVEL, log: P::LEVEL }, generation: |_| 0 }
    }

    const fn woken_by(self, generation: fn(&Context) -> u128) -> Self {
        Self { generation, ..self }
    }

    const fn needing(self, levels: Levels) -> Self {
        Self { levels, ..self }
    }

    /// Makes a leader that supports the query answer it, whatever the level of its log.
    const fn at_any_level(self) -> Self {
        self.needing(Levels { leader: P::LEVEL, log: LEVEL_BASE })
    }
}

/// A [`Query`] with an encoded argument and response.
trait EncodedQuery {
    fn id(&self) -> u16;
    fn levels(&self) -> Levels;
    fn generation(&self, cx: &Context) -> u128;
    fn answer(&self, at: &QueryContext<'_>, body: &[u8]) -> Result<Option<Vec<u8>>, Malformed>;
}

impl<P: QueryProtocol> EncodedQuery for Query<P> {
    fn id(&self) -> u16 {
        P::ID
    }

    fn levels(&self) -> Levels {
        self.levels
    }

    fn generation(&self, cx: &Context) -> u128 {
        (self.generation)(cx)
    }

    fn answer(&self, at: &QueryContext<'_>, body: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
        let response = (self.answer)(at, codec::decode(body, "query")?);
        Ok(response.map(|response| codec::encode_named(&response)))
    }
}

fn find(request: &MachineRequest) -> Option<&'static dyn EncodedQuery> {
    QUERIES.iter().copied().find(|query| query.id() == request.machine)
}

/// Returns the feature level that a leader must support for `request`, or `None` if this build lacks the query.
pub(in crate::node::replica) fn leader_level(request: &MachineRequest) -> Option<u32> {
    find(request).map(|query| query.levels().leader)
}

/// Checks the query's size, and returns the feature level that the log must have.
pub(super) fn precheck(request: &MachineRequest) -> Result<u32, Failure> {
    check_size(request)?;
    find(request).map(|query| query.levels().log).ok_or_else(|| unknown_machine(request))
}

/// Returns a value that changes whenever `request` may have an answer.
pub(super) fn generation(cx: &Context, request: &MachineRequest) -> Option<u128> {
    find(request).map(|query| query.generation(cx))
}

pub(super) fn answer(validator: &Validator<'_>, request: &MachineRequest) -> Verdict<Vec<u8>, Write> {
    let Some(query) = find(request) else { return Verdict::Refused(unknown_machine(request)) };
    let (state, view) = (&validator.cx.state, validator.state_view());
    match query.answer(&QueryContext { host: validator.host, cx: validator.cx, state, view, request }, &request.body) {
        Ok(Some(response)) => respond(request, response),
        Ok(None) => Verdict::Wait,
        Err(error) => Verdict::Refused(undecodable(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    /// Agents of different releases forward queries to each other by these levels.
    #[test]
    fn queries_have_distinct_ids_and_their_released_levels() {
        let levels: BTreeMap<_, _> =
            QUERIES.iter().map(|it| (it.id(), (it.levels().leader, it.levels().log))).collect();
        assert_eq!(levels.len(), QUERIES.len());
        let released = [1, 2, 3, 4, 7, 8, 9, 10].map(|id| levels[&id]);
        assert_eq!(released, [(6, 6), (7, 7), (6, 6), (11, 1), (11, 11), (11, 11), (11, 11), (11, 1)]);
    }
}
