//! Client operations: the request, its target agent, its deadline and its outcome.
//!
//! A client knows only the responses that it receives. If its agent dies, it never learns the request's outcome.

use super::logs::LogName;
use super::plan::{MS, letter};
use super::program::Step;
use super::script::Call;
use crate::node::{Reply, RequestBody};
use quorate_protocol::access::{AccessCall, AccessRequest, RevokeTarget};
use quorate_protocol::api::{
    Append, AppendOptions, AutopilotRequest, Effect, Expect, Failure, Idempotency, RequestKind, ResponseKind, Verb,
};
use quorate_protocol::limits::STREAM_DEFAULT;
use quorate_protocol::record::{Record, encode_batch};
use quorate_protocol::retention::{Policy, RetentionRequest};
use quorate_protocol::topics::{TopicFilter, TopicOptions, TopicRequest};
use quorate_raft::Mono;
#[cfg(test)]
use {crate::machine::example::TallyProtocol, quorate_protocol::api::MachineRequest};

/// The maximum time by which a response may arrive after the request's deadline. This is one tick of the agent's event
/// loop.
pub(super) const TICK_US: u64 = 5 * MS;

/// A request and its outcome.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) client: Option<usize>,
    pub(super) machine: usize,
    pub(super) log: LogName,
    pub(super) kind: OperationKind,
    /// The client's deadline, on the agent's clock.
    pub(super) deadline: Mono,
    /// The offset after the last record that was acknowledged before this request was sent.
    pub(super) acked_before: u64,
    /// The call to retry at another agent if this request fails.
    pub(super) retry: Option<Call>,
    /// Whether this is a retry of a request that may already have been committed.
    pub(super) may_be_committed: bool,
    pub(super) outcome: Option<OperationOutcome>,
}

/// The type and arguments of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OperationKind {
    /// Appends `count` consecutive values, starting at `first`.
    Append { first: u64, count: u64 },
    /// Appends values with an idempotency key, so that the request can be retried.
    IdempotentAppend { first: u64, count: u64 },
    /// Appends the value `first` only if it gets offset `next`.
    ConditionalAppend { first: u64, next: u64 },
    /// A request from a simulated application that uses a producer or a consumer.
    Program(Step),
    /// A request about keys or locks. `World::store_requests` has its arguments.
    Store,
    /// A request about a user's state machine or a pin.
    Pins,
    /// A request about a producer epoch, a conditional commit or deleted records.
    Fences,
    /// A request about access. `World::access_clients` has its arguments.
    Access,
    /// Revokes the keys of `agent`, which also removes it.
    RevokeAgent { agent: usize },
    /// A linearizable read.
    Read,
    /// Waits until the log is readable up to offset `next`.
    Await { next: u64 },
    /// Leaves the cluster permanently.
    Leave,
    /// Transfers leadership to agent `to`, or to any agent.
    Transfer { to: Option<usize> },
    /// Makes the cluster forget `agent` permanently.
    Forget { agent: usize },
    /// Drains `agent`, or undoes the drain.
    Drain { agent: usize, undo: bool },
    /// Removes `agent` from the cluster. If `successor` is set, that agent replaces it as a voter.
    Remove { agent: usize, successor: Option<usize> },
    /// Promotes `agent` to voter. `even` allows an even number of voters.
    Promote { agent: usize, even: bool },
    /// Demotes `agent` to learner. `even` allows an even number of voters.
    Demote { agent: usize, even: bool },
    /// Undoes a promotion or demotion, so that the autopilot decides again whether the agent votes.
    Unpin { agent: usize },
    /// Sets the retention policy.
    SetRetention { policy: Policy },
    /// Trims the records before offset `before`.
    Trim { before: u64 },
    /// Creates a topic. All attempts have the same `nonce`.
    CreateTopic { topic: u8, shards: u32, replicas: u32, nonce: u64 },
    /// Deletes a topic, unless it is a newer one than the one with this first shard.
    DeleteTopic { topic: u8, first_shard: u32 },
    /// Rebuilds the replicas of shards that `agent` has lost.
    Rebuild { agent: usize },
    /// Lists the topics that the agent knows.
    ListTopics,
    /// Protects all records against retention for an hour, as a backup does.
    #[cfg(test)]
    Hold,
    /// Requests the retention status. The status lists everything that delays the deletion of records, such as a
    /// backup.
    #[cfg(test)]
    RetentionStatus,
    /// Adds `amount` to the counter of the example state machine.
    #[cfg(test)]
    Add { amount: u64 },
    /// Reads the counter of the example state machine.
    #[cfg(test)]
    Count,
    /// Broadcasts a user event to all members.
    Event { number: u64 },
    /// Sends a query to all members.
    Query,
    /// Writes one of a few facts (gossiped key-value pairs).
    Fact { number: u64 },
    /// Requests the agent's status.
    Status,
    /// Requests the autopilot's assessment of the members, and its decisions.
    Autopilot,
}

/// The outcome of a request, as the client sees it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum OperationOutcome {
    /// The agent responded.
    Answered(Result<Reply, Failure>),
    /// The agent died before it responded.
    Died,
}

impl OperationKind {
    /// Whether this is an operator command that targets one agent.
    pub(super) fn is_operator_command(self) -> bool {
        match self {
            Self::Drain { .. }
            | Self::Remove { .. }
            | Self::RevokeAgent { .. }
            | Self::Promote { .. }
            | Self::Demote { .. }
            | Self::Unpin { .. } => true,
            Self::Append { .. }
            | Self::IdempotentAppend { .. }
            | Self::ConditionalAppend { .. }
            | Self::Program(_)
            | Self::Store
            | Self::Pins
            | Self::Fences
            | Self::Access
            | Self::Read
            | Self::Await { .. }
            | Self::SetRetention { .. }
            | Self::Trim { .. }
            | Self::CreateTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::Rebuild { .. }
            | Self::ListTopics
            | Self::Leave
            | Self::Transfer { .. }
            | Self::Forget { .. }
            | Self::Event { .. }
            | Self::Query
            | Self::Fact { .. }
            | Self::Status
            | Self::Autopilot => false,
            #[cfg(test)]
            Self::Hold | Self::RetentionStatus | Self::Add { .. } | Self::Count => false,
        }
    }

    /// Whether this request can make a voter unavailable for the quorum.
    pub(super) fn removes_voter(self) -> bool {
        matches!(
            self,
            Self::Leave
                | Self::Remove { .. }
                | Self::RevokeAgent { .. }
                | Self::Demote { .. }
                | Self::Drain { undo: false, .. }
        )
    }

    /// Builds the request that the node receives.
    pub(super) fn to_request(self, timeout_us: u64, bytes: usize) -> RequestBody {
        self.to_keyed_request(timeout_us, bytes, "")
    }

    /// Builds the request that the node receives. The records of a plain or idempotent append get `key`.
    pub(super) fn to_keyed_request(self, timeout_us: u64, bytes: usize, key: &str) -> RequestBody {
        match self {
            Self::Append { first, count } => RequestBody::Append(keyed_append(first, count, timeout_us, bytes, key)),
            Self::IdempotentAppend { first, count } => {
                let idempotency = Idempotency::Id { id: first.to_string(), is_brief: first.is_multiple_of(2) };
                let options = AppendOptions::new(Some(idempotency), Vec::new());
                RequestBody::AppendOnTerms(keyed_append(first, count, timeout_us, bytes, key), Box::new(options))
            }
            Self::ConditionalAppend { first, next } => {
                let options = AppendOptions::new(None, vec![Expect::Next(next)]);
                RequestBody::AppendOnTerms(append(first, 1, timeout_us, bytes), Box::new(options))
            }
            Self::Program(step) => step.to_request(u32::try_from(timeout_us / MS).unwrap_or(u32::MAX), |value| {
                append(value, 1, timeout_us, bytes)
            }),
            Self::Store => unreachable!("`StoreRequest` builds these requests"),
            Self::Pins => unreachable!("`World::send_pin_request` builds these requests"),
            Self::Fences => unreachable!("`FenceRequest` builds these requests"),
            Self::Access => unreachable!("`World::send_access_request` builds these requests"),
            Self::RevokeAgent { agent } => {
                access_request(&AccessRequest::Revoke(RevokeTarget::Name(letter(agent).into())), timeout_us)
            }
            Self::Read => RequestBody::Ask(RequestKind::Barrier),
            Self::Await { next } => RequestBody::Ask(RequestKind::Await { next }),
            Self::Leave => {
                RequestBody::Ask(RequestKind::Leave { timeout_ms: u32::try_from(timeout_us / MS).unwrap_or(u32::MAX) })
            }
            Self::Transfer { to } => RequestBody::Ask(RequestKind::Transfer {
                to: to.map(|agent| letter(agent).to_string()),
                timeout_ms: u32::try_from(timeout_us / MS).unwrap_or(u32::MAX),
            }),
            Self::Forget { agent } => RequestBody::Ask(RequestKind::Forget {
                name: letter(agent).to_string(),
                timeout_ms: u32::try_from(timeout_us / MS).unwrap_or(u32::MAX),
            }),
            Self::Drain { agent, undo } => {
                operator_request(agent, if undo { Verb::Undrain } else { Verb::Drain }, timeout_us)
            }
            Self::Remove { agent, successor } => {
                let replace_with = successor.map(|successor| letter(successor).to_string());
                operator_request(agent, Verb::Remove { replace_with }, timeout_us)
            }
            Self::Promote { agent, even } => operator_request(agent, Verb::Promote { allow_even: even }, timeout_us),
            Self::Demote { agent, even } => operator_request(agent, Verb::Demote { allow_even: even }, timeout_us),
            Self::Unpin { agent } => operator_request(agent, Verb::Unpin, timeout_us),
            Self::SetRetention { policy } => retention_request(RetentionRequest::Keep(policy), timeout_us),
            Self::Trim { before } => retention_request(RetentionRequest::Trim { before }, timeout_us),
            Self::CreateTopic { topic, shards, replicas, nonce } => {
                let (options, nonce) = (TopicOptions::new(shards).replicas(replicas), u128::from(nonce).to_le_bytes());
                topic_request(TopicRequest::Create { name: topic_name(topic), options, nonce }, timeout_us)
            }
            Self::DeleteTopic { topic, first_shard } => {
                topic_request(TopicRequest::Delete { name: topic_name(topic), first_shard }, timeout_us)
            }
            Self::Rebuild { agent } => {
                topic_request(TopicRequest::Rebuild { agent: letter(agent).into(), shard: None }, timeout_us)
            }
            Self::ListTopics => {
                topic_request(TopicRequest::List { filter: TopicFilter::All, from_leader: false }, timeout_us)
            }
            #[cfg(test)]
            Self::Hold => retention_request(
                RetentionRequest::Hold { name: "monday".into(), from: 0, lasts_us: 3_600_000 * MS },
                timeout_us,
            ),
            #[cfg(test)]
            Self::RetentionStatus => retention_request(RetentionRequest::Show, timeout_us),
            #[cfg(test)]
            Self::Add { amount } => machine(MachineRequest::command::<TallyProtocol>(&amount), timeout_us),
            #[cfg(test)]
            Self::Count => machine(MachineRequest::query::<TallyProtocol>(&()), timeout_us),
            Self::Event { number } => {
                RequestBody::Ask(RequestKind::Event { name: number.to_string(), payload: Vec::new(), coalesce: false })
            }
            Self::Query => RequestBody::Ask(RequestKind::Query {
                name: "who".into(),
                payload: b"?".to_vec(),
                members: Vec::new(),
                timeout_ms: u32::try_from(timeout_us / MS).unwrap_or(u32::MAX),
            }),
            Self::Fact { number } => {
                let change = Some((format!("fact/{}", number % 3), Some(number.to_string())));
                RequestBody::Ask(RequestKind::SharedFacts { change })
            }
            Self::Status => RequestBody::Ask(RequestKind::Status),
            Self::Autopilot => RequestBody::Ask(RequestKind::Autopilot {
                ask: AutopilotRequest::State,
                timeout_ms: u32::try_from(timeout_us / MS).unwrap_or(u32::MAX),
            }),
        }
    }
}

/// Builds an admin's request about the access table.
pub(super) fn access_request(request: &AccessRequest, timeout_us: u64) -> RequestBody {
    let mut call = AccessCall::new(request);
    call.caller = "admin".into();
    RequestBody::Ask(RequestKind::Access { call, timeout_ms: u32::try_from(timeout_us / MS).unwrap_or(u32::MAX) })
}

pub(super) fn append(first: u64, count: u64, timeout_us: u64, bytes: usize) -> Append {
    keyed_append(first, count, timeout_us, bytes, "")
}

fn keyed_append(first: u64, count: u64, timeout_us: u64, bytes: usize, key: &str) -> Append {
    let records: Vec<Record> = (first..first + count).map(|v| Record { key: key.into(), ..record(v, bytes) }).collect();
    let batch = encode_batch(records.iter()).unwrap_or_default();
    let timeout_ms = u32::try_from(timeout_us / MS).unwrap_or(u32::MAX);
    Append { timeout_ms, hops: 0, on_behalf_of: "".into(), batch }
}

/// Returns the name of the topic with this number in a plan.
pub(super) fn topic_name(topic: u8) -> String {
    format!("topic-{topic}")
}

pub(super) fn topic_request(request: TopicRequest, timeout_us: u64) -> RequestBody {
    RequestBody::Ask(RequestKind::Topics { request, timeout_ms: u32::try_from(timeout_us / MS).unwrap_or(u32::MAX) })
}

pub(super) fn retention_request(request: RetentionRequest, timeout_us: u64) -> RequestBody {
    RequestBody::Ask(RequestKind::Keep { ask: request, timeout_ms: u32::try_from(timeout_us / MS).unwrap_or(u32::MAX) })
}

#[cfg(test)]
fn machine(request: MachineRequest, timeout_us: u64) -> RequestBody {
    RequestBody::Ask(RequestKind::Machine { request, timeout_ms: u32::try_from(timeout_us / MS).unwrap_or(u32::MAX) })
}

fn operator_request(agent: usize, verb: Verb, timeout_us: u64) -> RequestBody {
    let timeout_ms = u32::try_from(timeout_us / MS).unwrap_or(u32::MAX);
    RequestBody::Ask(RequestKind::Operate { name: letter(agent).to_string(), verb, timeout_ms })
}

impl OperationOutcome {
    /// Returns a one-word label for counters and traces.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Died => "died",
            Self::Answered(Ok(_)) => "ok",
            Self::Answered(Err(failure)) => match failure.effect {
                Effect::NotApplied => "not-applied",
                Effect::Unknown => "unknown",
                Effect::None => "no-effect",
            },
        }
    }

    /// Returns the offset up to which the log was readable (exclusive), if this outcome is a successful read.
    pub(super) fn readable(&self) -> Option<u64> {
        match self {
            Self::Answered(Ok(Reply::Answer(ResponseKind::Readable { next }))) => Some(*next),
            _ => None,
        }
    }
}

/// Builds a record whose content is the number `value`, padded to `bytes` bytes.
fn record(value: u64, bytes: usize) -> Record {
    let mut text = format!("{value}.");
    while text.len() < bytes {
        text.push('x');
    }
    let stream = if value.is_multiple_of(3) { "other" } else { STREAM_DEFAULT };
    Record { stream: stream.into(), ..Record::of(text.into_bytes()) }
}
