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
use quorate_protocol::api::kafka_keys::KafkaKeyProtocol;
use quorate_protocol::api::kafka_lookup::{CreatedStreamProtocol, Lookup, LookupProtocol, StreamConfigProtocol};
use quorate_protocol::api::pins::PinProtocol;
use quorate_protocol::api::stream_policy::StreamPolicyProtocol;
use quorate_protocol::api::{Failure, LevelProtocol, MachineRequest, QueryProtocol};
use quorate_protocol::codec::{self, Malformed};
use quorate_protocol::compaction::RoundProtocol;
use quorate_protocol::kv::locks::LockProtocol;
use quorate_raft::{LogIndex, Wall};

/// All queries. A function returns `None` to make its query wait: it is evaluated again later, until its timeout.
const QUERIES: &[&dyn EncodedQuery] = &[
    &Query::<LockProtocol>::new(|at, query| at.state.locks.query(query)).woken_by(|cx| cx.state.locks.generation()),
    &Query::<PinProtocol>::new(|at, query| Some(at.state.pins.query(at.view, query))),
    // The rate limit on age does not apply, because the client's clock confirms the time.
    &Query::<AgeProtocol>::new(|at, query| {
        let now = at.view.now.min(Wall(query.now_us));
        Some(at.state.keep.old_until(query.age_us, now, at.view.lease_clock_us, i64::MAX))
    }),
    &Query::<LevelProtocol>::new(|at, ()| Some(at.state.registry.level())),
    &Query::<KafkaKeyProtocol>::new(|at, ()| {
        Some(at.state.log.contents.has_kafka_keys(at.state.keep.first()..at.state.log.next_offset()))
    }),
    &Query::<GroupAdmissionProtocol>::new(|at, group| Some(kafka_groups::refusal(at.host, at.state, &group))),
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
    &Query::<LookupProtocol>::new(look_up_names).woken_by(|cx| cx.applied.index.0.into()),
    &Query::<CreatedStreamProtocol>::new(|at, after| Some(at.state.kafka.created_after(after))),
    &Query::<StreamConfigProtocol>::new(|at, name| Some(at.state.kafka.config(&name).cloned().unwrap_or_default())),
    &Query::<AllowanceProtocol>::new(|at, (kind, store)| {
        let share = Share::of_member(at.host, &at.request.client);
        Some(share.map(|share| share.allowances(at.state, kind, &store)))
    }),
    #[cfg(test)]
    &Query::<crate::machine::example::TallyProtocol>::new(|at, ()| Some(at.state.example.value())),
];

fn look_up_names(at: &QueryContext<'_>, names: Vec<String>) -> Option<Lookup> {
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

struct Query<P: QueryProtocol> {
    answer: fn(&QueryContext<'_>, P::Query) -> Option<P::Response>,
    /// Returns a value that changes whenever a waiting query may have an answer, so that it is not evaluated in vain.
    generation: fn(&Context) -> u128,
}

impl<P: QueryProtocol> Query<P> {
    const fn new(answer: fn(&QueryContext<'_>, P::Query) -> Option<P::Response>) -> Self {
        Self { answer, generation: |_| 0 }
    }

    const fn woken_by(self, generation: fn(&Context) -> u128) -> Self {
        Self { generation, ..self }
    }
}

/// A [`Query`] with an encoded argument and response.
trait EncodedQuery {
    fn id(&self) -> u16;
    fn generation(&self, cx: &Context) -> u128;
    fn answer(&self, at: &QueryContext<'_>, body: &[u8]) -> Result<Option<Vec<u8>>, Malformed>;
}

impl<P: QueryProtocol> EncodedQuery for Query<P> {
    fn id(&self) -> u16 {
        P::ID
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

/// Checks the query's size, and that this agent knows the query.
pub(super) fn precheck(request: &MachineRequest) -> Result<(), Failure> {
    check_size(request)?;
    find(request).map(drop).ok_or_else(|| unknown_machine(request))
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
    use std::collections::BTreeSet;

    #[test]
    fn queries_have_distinct_ids() {
        let ids: BTreeSet<u16> = QUERIES.iter().map(|query| query.id()).collect();
        assert_eq!(ids.len(), QUERIES.len());
    }
}
