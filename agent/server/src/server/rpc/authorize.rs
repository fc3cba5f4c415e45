//! Decides whether a caller may make a request. Roles and grants are checked nowhere else.
//!
//! An identity without a team needs only a role. A team's member also needs its team's right to every name in the request.

use super::caller::Caller;
use super::consumer_streams::ConsumerSource;
use super::lists::{KeyList, List};
use super::permissions::{Permissions, Team};
use super::source::malformed;
use super::tail::team::Selection;
use crate::server::access::rights::{Namespace, Rights};
use crate::server::checks::request::NameGuard;
use quorate_certs::Role;
#[cfg(feature = "kafka")]
use quorate_gateway::gateway::kafka::Privilege;
use quorate_protocol::access::{AccessRequest, Right};
use quorate_protocol::api::allowances::AllowanceProtocol;
use quorate_protocol::api::brokers::BrokerIdProtocol;
use quorate_protocol::api::deletions::DeletionProtocol;
use quorate_protocol::api::group_offsets::{CommitNoteProtocol, GroupOffsetProtocol};
use quorate_protocol::api::idle::{
    Candidate, DropIdle, GroupUseProtocol, IdleProtocol, IdleQuery, StoredGroupProtocol,
};
use quorate_protocol::api::kafka_keys::KafkaKeyProtocol;
use quorate_protocol::api::kafka_lookup::LookupProtocol;
use quorate_protocol::api::pins::{PinCommand, PinProtocol, PinQuery};
use quorate_protocol::api::stream_policy::StreamPolicyProtocol;
use quorate_protocol::api::{
    AppendOptions, Code, ConsumerRequest, Effect, Expect, Failure, LevelProtocol, MachineRequest, Protocol, Reason,
    RequestKind, RetentionRequest, StreamsRequest, WorkerRequest,
};
use quorate_protocol::codec::{self, Malformed};
use quorate_protocol::compaction::RoundProtocol;
use quorate_protocol::consumers::{CONSUMERS_PAGE_MAX, FencedCommit};
use quorate_protocol::events::EVENTS_STREAM;
use quorate_protocol::kv::locks::{LockCommand, LockProtocol, LockQuery};
use quorate_protocol::kv::request::{Action, KeysRequest, Mutation, Operation, Query, Txn, Write};
use quorate_protocol::kv::{Compare, STORE_DEFAULT, VALUE_BYTES_MAX};
use quorate_protocol::limits::{printable, shown};
use quorate_protocol::record::{self, Outline, outlines};
use quorate_protocol::services::ServiceRequest;
use quorate_protocol::services::registration::WHOLE_AGENT;
use quorate_protocol::topics::{Bind, TopicRequest};
use quorate_protocol::wire::rpc::Request;
use serde::de::DeserializeOwned;

/// How a request that is not refused must be served.
#[derive(Debug)]
pub(super) enum Verdict {
    /// The request neither reads nor changes stored data.
    Report,
    /// The request may be passed on unchanged.
    Allowed,
    /// The caller's permissions are [pending](Permissions::is_pending). The request must be authorized again later.
    Wait,
    /// The tail must leave out the records that these rights do not cover.
    FilterTail(Rights),
    /// The list must leave out the names that these rights do not cover.
    FilterList(Rights, Box<List>),
    /// The request must also pass [`authorize_consumer`], with what this consumer reads.
    CheckConsumer { rights: Rights, name: String, token: Option<u64> },
    /// The name of each affected service must pass [`service_guard`].
    CheckServices(Rights),
}

/// What a request touches, which determines what a team needs for it.
enum Target<'a> {
    /// Information about the cluster that clients need for routing and consistent reads.
    Public,
    /// The agents, their events or their settings. Refused to teams.
    Cluster,
    /// The data of all teams at once. Refused to teams.
    AllData,
    /// Only what the caller may use anyway, such as its producers or a list that is filtered for it.
    OwnNames,
    Append(&'a [u8], Option<&'a AppendOptions>),
    Records(Selection<'a>),
    Streams(&'a StreamsRequest),
    Consumers(&'a ConsumerRequest),
    /// The position of this consumer.
    #[cfg(feature = "kafka")]
    Consumer(&'a str),
    Workers(&'a WorkerRequest),
    Keys(&'a KeysRequest),
    Machine(&'a MachineRequest),
    /// Instances of this agent, whose names only the registry knows.
    Services,
}

/// Decides whether and how `request` is served for `caller`.
pub(super) fn authorize(caller: &Caller, permissions: &mut Permissions, request: &Request) -> Result<Verdict, Failure> {
    let (role, target) = requirements(caller, request)?;
    decide(caller, permissions, role, target)
}

/// Decides whether `caller` has `privilege`, which the Kafka port needs to know before it has a request to send.
#[cfg(feature = "kafka")]
pub(super) fn authorize_privilege(
    caller: &Caller,
    permissions: &mut Permissions,
    privilege: Privilege<'_>,
) -> Result<Verdict, Failure> {
    let (role, target) = match privilege {
        Privilege::ManageTopics => (Role::Admin, Target::Cluster),
        Privilege::ReviveStreams => (Role::Append, Target::AllData),
        Privilege::ReadStream(stream) => (Role::Read, Target::Records(Selection::Stream(stream))),
        Privilege::ListConsumers => (Role::Read, Target::OwnNames),
        Privilege::MoveConsumer(name) => (Role::Append, Target::Consumer(name)),
    };
    decide(caller, permissions, role, target)
}

fn decide(caller: &Caller, permissions: &mut Permissions, role: Role, target: Target<'_>) -> Result<Verdict, Failure> {
    let is_closed_to_teams = role == Role::Admin || matches!(target, Target::Cluster | Target::AllData);
    if let Some(team) = caller.team().filter(|_| is_closed_to_teams) {
        return Err(closed_to_teams(team, role));
    }
    if caller.role() < role {
        return Err(lacks_role(caller, role, permissions));
    }
    let is_report = matches!(target, Target::Public | Target::Cluster);
    match permissions {
        Permissions::NoTable | Permissions::Role { .. } if is_report => Ok(Verdict::Report),
        Permissions::NoTable => Ok(Verdict::Wait),
        Permissions::Role { .. } => Ok(Verdict::Allowed),
        Permissions::Team(team) => authorize_team(team, target),
        Permissions::ReservedTeam => Err(reserved_team(caller)),
        Permissions::Revoked => Err(revoked(caller)),
    }
}

/// Returns the lowest role that may make `request`, and what the request touches.
///
/// The match has no wildcard, so a new kind of request does not compile until it is given both.
fn requirements<'a>(caller: &Caller, request: &'a Request) -> Result<(Role, Target<'a>), Failure> {
    // An admin may append anything, so an admin's batches are not scanned for user events.
    let append_role = |batch| if caller.role() < Role::Admin && has_events(batch) { Role::Admin } else { Role::Append };
    Ok(match request {
        Request::Append(append) => (append_role(&append.batch), Target::Append(&append.batch, None)),
        Request::OnTerms(append, options) => (append_role(&append.batch), Target::Append(&append.batch, Some(options))),
        Request::Tail(_) | Request::TailWithProgress(_) => (Role::Read, Target::AllData),
        Request::Records(from, filter) => (Role::Read, Target::Records(Selection::of(from, filter))),
        Request::Bind(_) => (Role::Read, Target::Public),
        Request::Ask(ask) => match ask {
            RequestKind::Members
            | RequestKind::MemberListing
            | RequestKind::Status
            | RequestKind::Barrier
            | RequestKind::Await { .. }
            | RequestKind::ServiceListing { .. } => (Role::Read, Target::Public),
            RequestKind::Facts { .. }
            | RequestKind::Overview
            | RequestKind::Watch { .. }
            | RequestKind::SharedFacts { change: None } => (Role::Read, Target::Cluster),
            RequestKind::SharedFacts { change: Some(_) } => (Role::Append, Target::Cluster),
            RequestKind::Autopilot { ask, .. } if !ask.changes() => (Role::Read, Target::Cluster),
            RequestKind::Tags { change, .. } if change.is_empty() => (Role::Read, Target::Cluster),
            RequestKind::Keep { ask: RetentionRequest::Show, .. } => (Role::Read, Target::AllData),
            RequestKind::Keep { .. } | RequestKind::SavedState => (Role::Admin, Target::AllData),
            RequestKind::Access { call, .. } => match call.request().map_err(malformed)? {
                AccessRequest::Authority => (Role::Read, Target::Public),
                AccessRequest::List { .. }
                | AccessRequest::CreateToken(_)
                | AccessRequest::AddClusterToken(_)
                | AccessRequest::Revoke(_)
                | AccessRequest::Rotate { .. }
                | AccessRequest::Grant(_)
                | AccessRequest::RemoveGrant(_)
                | AccessRequest::DnsNames(_)
                | AccessRequest::Share
                | AccessRequest::SetShare(_) => (Role::Admin, Target::AllData),
                // An agent passes its own request to the node directly.
                AccessRequest::ApiCertificate(_) => {
                    let what = "only an agent can request a certificate for its HTTP API".into();
                    let hint = "start the agent with --api".into();
                    return Err(Failure { code: Code::NotAuthorised, effect: Effect::NotApplied, what, hint });
                }
            },
            RequestKind::Streams(request) => (Role::Read, Target::Streams(request)),
            RequestKind::Consume {
                ask: ask @ (ConsumerRequest::List { .. } | ConsumerRequest::ListUpTo { .. }),
                ..
            } => (Role::Read, Target::Consumers(ask)),
            RequestKind::Consume { ask, .. } => (Role::Append, Target::Consumers(ask)),
            RequestKind::Open { .. } | RequestKind::Producers { .. } => (Role::Append, Target::OwnNames),
            RequestKind::Machine { request, .. } if needs_admin(request) => (Role::Admin, Target::AllData),
            RequestKind::Machine { request, .. } if request.is_query => (Role::Read, Target::Machine(request)),
            RequestKind::Machine { request, .. } => (Role::Append, Target::Machine(request)),
            RequestKind::Keys { request, .. } => (role_for_keys(&request.action), Target::Keys(request)),
            RequestKind::Workers { request: request @ WorkerRequest::Owners, .. } => {
                (Role::Read, Target::Workers(request))
            }
            RequestKind::Workers { request, .. } => (Role::Append, Target::Workers(request)),
            RequestKind::Topics { request, .. } => match request {
                TopicRequest::List { .. } => (Role::Read, Target::Public),
                TopicRequest::Create { .. }
                | TopicRequest::Alter { .. }
                | TopicRequest::Delete { .. }
                | TopicRequest::Kafka(_)
                | TopicRequest::Rebuild { .. } => (Role::Admin, Target::Cluster),
            },
            RequestKind::ChangeInstances { request } => match decode_service_request(request)? {
                _ if caller.team().is_some() => (Role::Append, Target::Services),
                ServiceRequest::Renew { .. } | ServiceRequest::ReportCheck { .. } => (Role::Append, Target::Cluster),
                _ => (Role::Admin, Target::Cluster),
            },
            RequestKind::Event { .. }
            | RequestKind::Monitor { .. }
            | RequestKind::Control { .. }
            | RequestKind::Autopilot { .. }
            | RequestKind::Query { .. }
            | RequestKind::Leave { .. }
            | RequestKind::Transfer { .. }
            | RequestKind::Forget { .. }
            | RequestKind::Operate { .. }
            | RequestKind::Tags { .. } => (Role::Admin, Target::Cluster),
        },
    })
}

fn needs_admin(request: &MachineRequest) -> bool {
    // Only agents send these, for their Kafka ports.
    let is_of_broker = matches!(
        (request.machine, request.is_query),
        (BrokerIdProtocol::ID | GroupUseProtocol::ID, false) | (StreamPolicyProtocol::ID, true)
    );
    is_of_broker || request.overrides_owner || request.machine == RoundProtocol::ID && !request.is_query
}

fn role_for_keys(action: &Action) -> Role {
    match action {
        Action::Read(..) => Role::Read,
        // Only the outcome of a retry would be written to the log.
        Action::Write(Write { mutation: Mutation::Txn(txn), is_retry: false, .. }) if txn.is_read_only() => Role::Read,
        Action::Write(Write { mutation: Mutation::Txn(_) | Mutation::DeletePrefix(_), .. }) => Role::Append,
        Action::Write(Write { mutation: Mutation::SetLimit { .. }, .. }) => Role::Admin,
    }
}

fn authorize_team(team: &mut Team, target: Target<'_>) -> Result<Verdict, Failure> {
    let rights = &team.rights;
    match target {
        Target::Public => Ok(Verdict::Report),
        Target::Cluster | Target::AllData => Err(closed_to_teams(rights.team(), Role::Read)),
        Target::OwnNames => Ok(Verdict::Allowed),
        Target::Services if rights.has_service_grant() => Ok(Verdict::CheckServices(rights.clone())),
        Target::Services => Err(lacks_grant(rights, Right::Write, Namespace::Services, "services")),
        Target::Append(batch, options) => {
            check_batch(team, batch)?;
            options.map_or(Ok(Verdict::Allowed), |options| check_options(&team.rights, options))
        }
        Target::Records(selection) => {
            match selection {
                Selection::All => {}
                Selection::Stream(stream) => require(rights, Right::Read, Namespace::Streams, stream)?,
                Selection::Keys { store, prefix } => require_some(rights, Namespace::Keys(store), prefix)?,
            }
            Ok(Verdict::FilterTail(rights.clone()))
        }
        Target::Streams(request) => Ok(filtered(rights, List::Streams(request.clone()))),
        Target::Consumers(request) => check_consumer(rights, request),
        #[cfg(feature = "kafka")]
        Target::Consumer(name) => change_consumer(rights, name, None),
        Target::Workers(WorkerRequest::Owners) => Ok(filtered(rights, List::Workers)),
        Target::Workers(WorkerRequest::Heartbeat { group, .. } | WorkerRequest::Leave { group, .. }) => {
            require(rights, Right::Write, Namespace::Consumers, group).map(|()| Verdict::Allowed)
        }
        Target::Keys(request) => check_keys(rights, request),
        Target::Machine(request) => check_machine(rights, request),
    }
}

fn check_batch(team: &mut Team, batch: &[u8]) -> Result<(), Failure> {
    let invalid = |error: record::Malformed| invalid(format!("the batch was refused: {error}"));
    for record in outlines(batch).map_err(invalid)? {
        let stream = record.map_err(invalid)?.stream;
        if !team.writable.contains(stream) {
            require(&team.rights, Right::Write, Namespace::Streams, stream)?;
            team.writable.insert(stream);
        }
    }
    Ok(())
}

fn check_options(rights: &Rights, options: &AppendOptions) -> Result<Verdict, Failure> {
    // Fails to compile if there is a new option, which may need a right.
    let AppendOptions { once: _, expect, commit, progress: _, merged: _, is_shared: _ } = options;
    for expect in expect {
        match expect {
            Expect::Next(_) => {}
            Expect::NextIn { stream, .. } | Expect::Untouched { stream, .. } => {
                require(rights, Right::Read, Namespace::Streams, stream)?;
            }
            Expect::Held { lock, .. } => require(rights, Right::Read, Namespace::Locks, lock)?,
            // This condition opens the machine's reserved streams, and a snapshot in them moves its pin.
            Expect::Machine { name, .. } => require(rights, Right::Write, Namespace::Streams, name)?,
        }
    }
    commit.as_ref().map_or(Ok(Verdict::Allowed), |commit| change_consumer(rights, &commit.consumer, Some(commit.token)))
}

fn check_consumer(rights: &Rights, request: &ConsumerRequest) -> Result<Verdict, Failure> {
    let list = |from: &str, limit| filtered(rights, List::Consumers { from: from.into(), limit });
    match request {
        ConsumerRequest::List { from } => Ok(list(from, CONSUMERS_PAGE_MAX)),
        ConsumerRequest::ListUpTo { from, limit } => Ok(list(from, CONSUMERS_PAGE_MAX.min(*limit))),
        ConsumerRequest::Open { name, stream, .. } | ConsumerRequest::OpenWithLease { name, stream, .. } => {
            let verdict = change_consumer(rights, name, None)?;
            stream.iter().try_for_each(|stream| require(rights, Right::Read, Namespace::Streams, stream))?;
            Ok(verdict)
        }
        ConsumerRequest::Commit { commit, .. } => change_consumer(rights, &commit.consumer, Some(commit.token)),
        ConsumerRequest::Move { name, token, .. } => change_consumer(rights, name, Some(*token)),
        ConsumerRequest::Seek { name, .. } | ConsumerRequest::Drop { name } => change_consumer(rights, name, None),
        // The leader checks that the consumer reads this stream, which saves a lookup for each commit.
        ConsumerRequest::Fence { name, stream, .. }
        | ConsumerRequest::FencedCommit(FencedCommit { name, stream, .. }) => {
            require_consumer_of(rights, name, stream.as_deref()).map(|()| Verdict::Allowed)
        }
    }
}

fn change_consumer(rights: &Rights, name: &str, token: Option<u64>) -> Result<Verdict, Failure> {
    require(rights, Right::Write, Namespace::Consumers, name)?;
    Ok(Verdict::CheckConsumer { rights: rights.clone(), name: name.into(), token })
}

/// Completes [`Verdict::CheckConsumer`] for the consumer `name`, which reads `source`.
///
/// A request to open the consumer is made to name the stream, so that it fails if the consumer is replaced meanwhile.
pub(super) fn authorize_consumer(
    rights: &Rights,
    (name, source): (&str, ConsumerSource),
    request: &mut Request,
) -> Result<(), Failure> {
    let unnamed = match request {
        Request::Ask(RequestKind::Consume {
            ask:
                ConsumerRequest::Open { stream: stream @ None, begin, .. }
                | ConsumerRequest::OpenWithLease { stream: stream @ None, begin, .. },
            ..
        }) => Some((stream, *begin)),
        _ => None,
    };
    match (source, unnamed) {
        (ConsumerSource::Stream(stream), _) if !rights.can_read(Namespace::Streams, &stream) => {
            let what = format!("the team {} may not read the stream of the consumer {}", rights.team(), shown(name));
            Err(not_authorised(what, "use another consumer, or ask an admin for a grant or to drop it".into()))
        }
        (ConsumerSource::Stream(stream), Some((unnamed, _))) => {
            *unnamed = Some(stream);
            Ok(())
        }
        (ConsumerSource::Stream(_) | ConsumerSource::Absent, None) => Ok(()),
        // The leader would answer the same, unless a restored log has an offset without a name for this consumer.
        (ConsumerSource::Absent, Some((_, None))) => Err(Failure {
            code: Code::NotFound,
            effect: Effect::NotApplied,
            what: format!("there is no consumer {}", printable(name)),
            hint: "open it with a stream and a start position".into(),
        }),
        (ConsumerSource::AllRecords, _) | (ConsumerSource::Absent, Some(_)) => Err(reads_all_records(rights, name)),
    }
}

/// Returns what restricts the caller's changes of services, unless it is an admin. `rights` are those of its team.
pub(super) fn service_guard(caller: &Caller, rights: Option<Rights>) -> Option<NameGuard> {
    if caller.role() >= Role::Admin && caller.team().is_none() {
        return None;
    }
    Some(Box::new(move |name| {
        if name == WHOLE_AGENT {
            let what = "the checks and the maintenance of a whole agent need the role admin";
            return Err(not_authorised(what.into(), "name an instance, or ask an admin".into()));
        }
        rights.iter().try_for_each(|rights| require(rights, Right::Write, Namespace::Services, name))
    }))
}

fn reads_all_records(rights: &Rights, name: &str) -> Failure {
    let what = format!("the team {} may not use {} as a consumer of all records", rights.team(), shown(name));
    not_authorised(what, "create a consumer of one stream, with --stream".into())
}

fn check_keys(rights: &Rights, request: &KeysRequest) -> Result<Verdict, Failure> {
    let KeysRequest { store, response_bytes_max, action } = request;
    let keys = Namespace::Keys(store);
    match action {
        Action::Read(_, Query::Get(key)) => require(rights, Right::Read, keys, key)?,
        Action::Read(_, Query::List { prefix, .. }) if rights.can_read(keys, prefix) => {}
        &Action::Read(level, Query::List { ref prefix, ref after, limit, keys_only }) => {
            // The node never sees this prefix and cursor.
            request.check(VALUE_BYTES_MAX).map_err(|illegal| invalid(illegal.to_string()))?;
            require_some(rights, keys, prefix)?;
            let (store, prefix, after, response_bytes_max) =
                (store.clone(), prefix.clone(), after.clone(), *response_bytes_max);
            let list = KeyList { store, response_bytes_max, level, prefix, after, limit, keys_only };
            return Ok(filtered(rights, List::Keys(list)));
        }
        // The response has only totals, and the log position that a client needs before its first write.
        Action::Read(_, Query::Usage) => {}
        Action::Write(write) => match &write.mutation {
            Mutation::Txn(txn) => check_txn(rights, keys, txn)?,
            Mutation::DeletePrefix(prefix) => require_prefix(rights, Right::Write, keys, prefix)?,
            Mutation::SetLimit { .. } => return Err(closed_to_teams(rights.team(), Role::Admin)),
        },
    }
    Ok(Verdict::Allowed)
}

fn check_txn(rights: &Rights, keys: Namespace<'_>, txn: &Txn) -> Result<(), Failure> {
    txn.compares.iter().try_for_each(|compare| match compare {
        Compare::Revision { key, .. } | Compare::Value { key, .. } | Compare::Absent { key } => {
            require(rights, Right::Read, keys, key)
        }
        Compare::Held { lock, .. } => require(rights, Right::Read, Namespace::Locks, lock),
    })?;
    txn.operations.iter().try_for_each(|operation| match operation {
        Operation::Get(key) => require(rights, Right::Read, keys, key),
        Operation::Put { key, .. } | Operation::Delete(key) => require(rights, Right::Write, keys, key),
    })
}

fn check_machine(rights: &Rights, request: &MachineRequest) -> Result<Verdict, Failure> {
    let body = &request.body;
    let (right, namespace, name) = match (request.machine, request.is_query) {
        (LockProtocol::ID, false) => (Right::Write, Namespace::Locks, decode::<LockCommand>(body)?.lock.name),
        (LockProtocol::ID, true) => match decode::<LockQuery>(body)? {
            LockQuery::List { store, prefix, after } => {
                require_some(rights, Namespace::Locks, &prefix)?;
                return Ok(filtered(rights, List::Locks { store, prefix, after }));
            }
            LockQuery::AwaitGrant { lock, .. } | LockQuery::AwaitChange { lock, .. } | LockQuery::Holder(lock) => {
                (Right::Read, Namespace::Locks, lock.name)
            }
        },
        (LevelProtocol::ID | KafkaKeyProtocol::ID | AllowanceProtocol::ID | LookupProtocol::ID, true) => {
            return Ok(Verdict::Report);
        }
        (DeletionProtocol::ID, true) => (Right::Read, Namespace::Streams, decode(body)?),
        (CommitNoteProtocol::ID, true) => (Right::Read, Namespace::Consumers, decode(body)?),
        (GroupOffsetProtocol::ID | StoredGroupProtocol::ID, true) => {
            (Right::Read, Namespace::Consumers, decode::<(String, String)>(body)?.0)
        }
        (IdleProtocol::ID, true) => {
            let (IdleQuery::Consumers(names) | IdleQuery::Groups(names)) = decode(body)?;
            names.iter().try_for_each(|name| require(rights, Right::Read, Namespace::Consumers, name))?;
            return Ok(Verdict::Allowed);
        }
        (IdleProtocol::ID, false) => return check_drop_idle(rights, &decode(body)?).map(|()| Verdict::Allowed),
        (PinProtocol::ID, false) => match decode::<PinCommand>(body)? {
            PinCommand::Create { name, .. }
            | PinCommand::Report { name, .. }
            | PinCommand::ReportStop { name, .. }
            | PinCommand::ClearStop { name, .. }
            | PinCommand::Accept { name }
            | PinCommand::RequestSnapshot { name }
            | PinCommand::Drop { name, .. }
            | PinCommand::Pin { name, .. }
            | PinCommand::Unpin { name } => (Right::Write, Namespace::Streams, name),
        },
        (PinProtocol::ID, true) => match decode::<PinQuery>(body)? {
            PinQuery::Machine(name) => (Right::Read, Namespace::Streams, name),
            PinQuery::Machines { after } => return Ok(filtered(rights, List::Machines { after })),
            PinQuery::Pins { after } => return Ok(filtered(rights, List::Pins { after })),
        },
        _ => return Err(closed_to_teams(rights.team(), Role::Append)),
    };
    require(rights, right, namespace, &name).map(|()| Verdict::Allowed)
}

fn check_drop_idle(rights: &Rights, command: &DropIdle) -> Result<(), Failure> {
    for Candidate { name, stream, .. } in &command.consumers {
        require_consumer_of(rights, name, stream.as_deref())?;
    }
    command.groups.iter().try_for_each(|group| require(rights, Right::Write, Namespace::Consumers, group))
}

/// Requires the rights to change the consumer `name`, provided that it reads `stream`.
fn require_consumer_of(rights: &Rights, name: &str, stream: Option<&str>) -> Result<(), Failure> {
    require(rights, Right::Write, Namespace::Consumers, name)?;
    require(rights, Right::Read, Namespace::Streams, stream.ok_or_else(|| reads_all_records(rights, name))?)
}

fn filtered(rights: &Rights, list: List) -> Verdict {
    Verdict::FilterList(rights.clone(), Box::new(list))
}

fn require(rights: &Rights, right: Right, namespace: Namespace<'_>, name: &str) -> Result<(), Failure> {
    if rights.allows(right, namespace, name) {
        return Ok(());
    }
    if namespace.is_shared(name) {
        let what = format!("the stream {} has the keys of all teams, so no team may use it this way", shown(name));
        return Err(not_authorised(what, format!("follow your keys with `quorate kv watch {}/`", rights.team())));
    }
    Err(lacks_grant(rights, right, namespace, &format!("the {} {}", namespace.noun(), shown(name))))
}

/// Requires `right` to all names that begin with `prefix`.
fn require_prefix(rights: &Rights, right: Right, namespace: Namespace<'_>, prefix: &str) -> Result<(), Failure> {
    if rights.allows(right, namespace, prefix) {
        Ok(())
    } else {
        Err(lacks_grant(rights, right, namespace, &namespace.describe(prefix)))
    }
}

/// Requires the right to read some names that begin with `prefix`. Otherwise the result would always be empty, and a
/// program could not distinguish a missing grant from the deletion of all those names.
fn require_some(rights: &Rights, namespace: Namespace<'_>, prefix: &str) -> Result<(), Failure> {
    if rights.can_read_some(namespace, prefix) {
        Ok(())
    } else {
        require_prefix(rights, Right::Read, namespace, prefix)
    }
}

/// Returns the caller on whose behalf the requests after `bind` are served. Only an agent may name another caller.
pub(super) fn bound_caller(caller: Caller, bind: &Bind) -> Result<Caller, Failure> {
    let Some(client) = &bind.relayed_for else { return Ok(caller) };
    if !caller.is_agent() {
        let what = format!("{} may not relay the stream of another client: only an agent may", caller.description);
        return Err(not_authorised(what, "bind the stream without naming a client".into()));
    }
    caller.relaying_for(client).ok_or_else(|| malformed(Malformed("name or role of a relayed client")))
}

/// Decides whether the caller's stream may be relayed to a holder of its shard, which authorizes each request.
///
/// The holder cannot know whether the caller's key is revoked, so the relaying agent needs an access table too.
pub(super) fn authorize_relay(caller: &Caller, permissions: &Permissions) -> Result<Verdict, Failure> {
    match permissions {
        Permissions::NoTable => Ok(Verdict::Wait),
        Permissions::Role { .. } | Permissions::Team(_) => Ok(Verdict::Allowed),
        Permissions::ReservedTeam => Err(reserved_team(caller)),
        Permissions::Revoked => Err(revoked(caller)),
    }
}

/// Decodes the body of [`RequestKind::ChangeInstances`].
pub(super) fn decode_service_request(bytes: &[u8]) -> Result<ServiceRequest, Failure> {
    codec::decode(bytes, "request about services").map_err(malformed)
}

/// Decodes a command or query exactly as its state machine will.
fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    codec::decode(body, "command or query").map_err(malformed)
}

/// Returns whether the batch contains durable user events. Like all events, they run handlers on every member, so they
/// need the admin role.
fn has_events(batch: &[u8]) -> bool {
    let is_event = |item: Result<Outline<'_>, _>| item.is_ok_and(|item| item.stream == EVENTS_STREAM);
    outlines(batch).is_ok_and(|mut all| all.any(is_event))
}

fn not_authorised(what: String, hint: String) -> Failure {
    Failure { code: Code::NotAuthorised, effect: Effect::NotApplied, what, hint }
}

fn invalid(what: String) -> Failure {
    Failure { code: Code::Invalid, effect: Effect::NotApplied, what, hint: "correct it".into() }
}

fn lacks_role(caller: &Caller, role: Role, permissions: &Permissions) -> Failure {
    let name = if caller.team().is_some() { "TEAM/NAME" } else { "NAME" };
    let reason = if permissions.has_own_authority() { Reason::NeedsLogin } else { Reason::NeedsCertificate };
    let what = format!("{} may not do this: the role {role} is needed", caller.description);
    reason.refusal(Code::NotAuthorised, what, &format!("client {name} --role {role}`"))
}

/// Returns the error for a request that only a client without a team may make, if it has at least `role`.
fn closed_to_teams(team: &str, role: Role) -> Failure {
    let what = format!("a member of the team {team} may not do this");
    Reason::ClosedToTeams.refusal(Code::NotAuthorised, what, &role.to_string())
}

fn reserved_team(caller: &Caller) -> Failure {
    let what = format!("the team of {} is reserved", caller.description);
    Reason::ReservedTeam.refusal(Code::NotAuthorised, what, "")
}

fn lacks_grant(rights: &Rights, right: Right, namespace: Namespace<'_>, names: &str) -> Failure {
    let (team, flag) = (rights.team(), namespace.noun());
    let verb = if right == Right::Read { "read" } else { "write" };
    let store = match namespace {
        Namespace::Keys(store) if store != STORE_DEFAULT => " --store STORE",
        _ => "",
    };
    let grant = format!("quorate grant {team} {verb} --{flag} PREFIX{store}");
    let hint = match namespace {
        Namespace::Services => format!("ask an admin to run `{grant}`"),
        _ => format!("use a name that begins with {team}/, or ask an admin to run `{grant}`"),
    };
    not_authorised(format!("the team {team} may not {verb} {names}"), hint)
}

fn revoked(caller: &Caller) -> Failure {
    not_authorised(
        format!("the certificate of {} was revoked", caller.description),
        "ask an admin for a new one".into(),
    )
}
