//! Decides whether a caller may make a request. Roles are checked nowhere else.

use super::caller::Caller;
use super::source::malformed;
use crate::access::AccessRequest;
use crate::api::{Code, ConsumerRequest, Effect, Failure, RequestKind, RetentionRequest, WorkerRequest};
use crate::codec::Malformed;
use crate::events::EVENTS_STREAM;
use crate::kv::request::{Action, Mutation, Write};
use crate::record::{Outline, outlines};
use crate::services::ServiceRequest;
use crate::topics::{Bind, TopicRequest};
use crate::wire::rpc::Request;
use quorate_certs::{Role, Subject};

/// Checks that `caller` has the role that `request` requires.
///
/// The match has no wildcard, so a new kind of request does not compile until it is given a role.
pub(super) fn authorize(caller: &Caller, request: &Request) -> Result<(), Failure> {
    let needs = match request {
        // An admin may append anything, so an admin's batches are not scanned for user events.
        Request::Append(append) | Request::OnTerms(append, _) => {
            if caller.role() < Role::Admin && has_events(&append.batch) { Role::Admin } else { Role::Append }
        }
        Request::Tail(_) | Request::TailWithProgress(_) | Request::Records(..) | Request::Bind(_) => Role::Read,
        Request::Ask(ask) => match ask {
            RequestKind::Members
            | RequestKind::Status
            | RequestKind::Barrier
            | RequestKind::Await { .. }
            | RequestKind::Facts { .. }
            | RequestKind::Services { .. }
            | RequestKind::Overview
            | RequestKind::Streams(_)
            | RequestKind::Watch { .. }
            | RequestKind::SharedFacts { change: None }
            | RequestKind::Keep { ask: RetentionRequest::Show, .. }
            | RequestKind::Consume { ask: ConsumerRequest::List { .. }, .. } => Role::Read,
            RequestKind::Autopilot { ask, .. } if !ask.changes() => Role::Read,
            RequestKind::Tags { change, .. } if change.is_empty() => Role::Read,
            RequestKind::SharedFacts { change: Some(_) }
            | RequestKind::Consume { .. }
            | RequestKind::Open { .. }
            | RequestKind::Producers { .. } => Role::Append,
            RequestKind::Machine { request, .. } if request.is_query => Role::Read,
            RequestKind::Machine { .. } => Role::Append,
            RequestKind::Keys { request, .. } => match &request.action {
                Action::Read(..) => Role::Read,
                // Only the outcome of a retry would be written to the log.
                Action::Write(Write { mutation: Mutation::Txn(txn), is_retry: false, .. }) if txn.is_read_only() => {
                    Role::Read
                }
                Action::Write(Write { mutation: Mutation::Txn(_) | Mutation::DeletePrefix(_), .. }) => Role::Append,
                Action::Write(Write { mutation: Mutation::SetLimit { .. }, .. }) => Role::Admin,
            },
            RequestKind::Workers { request: WorkerRequest::Owners, .. } => Role::Read,
            RequestKind::Workers { .. } => Role::Append,
            RequestKind::Access { call, .. } => match call.request().map_err(malformed)? {
                AccessRequest::Authority => Role::Read,
                AccessRequest::List { .. }
                | AccessRequest::CreateToken(_)
                | AccessRequest::Revoke(_)
                | AccessRequest::Rotate { .. }
                | AccessRequest::Grant(_)
                | AccessRequest::RemoveGrant(_)
                | AccessRequest::Share
                | AccessRequest::SetShare(_) => Role::Admin,
            },
            RequestKind::Topics { request, .. } => match request {
                TopicRequest::List { .. } => Role::Read,
                TopicRequest::Create { .. } | TopicRequest::Delete { .. } => Role::Admin,
            },
            RequestKind::ChangeServices { request } => match decode_service_request(request)? {
                ServiceRequest::Renew { .. } => Role::Append,
                ServiceRequest::Add(_) | ServiceRequest::Remove(_) | ServiceRequest::Maintenance { .. } => Role::Admin,
            },
            RequestKind::Event { .. }
            | RequestKind::Monitor { .. }
            | RequestKind::SavedState
            | RequestKind::Autopilot { .. }
            | RequestKind::Keep { .. }
            | RequestKind::Query { .. }
            | RequestKind::QueryWithFailures { .. }
            | RequestKind::Leave { .. }
            | RequestKind::Transfer { .. }
            | RequestKind::Forget { .. }
            | RequestKind::Operate { .. }
            | RequestKind::Tags { .. } => Role::Admin,
        },
    };
    if caller.role() < needs { Err(forbidden(&caller.subject, needs)) } else { Ok(()) }
}

/// Returns the caller on whose behalf the requests after `bind` are served. Only an agent may name another caller.
pub(super) fn bound_caller(caller: Caller, bind: &Bind) -> Result<Caller, Failure> {
    let Some(client) = &bind.relayed_for else { return Ok(caller) };
    if !caller.subject.is_agent() {
        return Err(Failure {
            code: Code::NotAuthorised,
            effect: Effect::NotApplied,
            what: format!("{} may not relay the stream of another client: only an agent may", caller.subject),
            hint: "bind the stream without naming a client".into(),
        });
    }
    caller.relaying_for(client).ok_or_else(|| malformed(Malformed("name or role of a relayed client")))
}

/// Decodes the body of [`RequestKind::ChangeServices`].
pub(super) fn decode_service_request(bytes: &[u8]) -> Result<ServiceRequest, Failure> {
    crate::codec::decode(bytes, "request about services").map_err(malformed)
}

/// Returns whether the batch contains durable user events. Like all events, they run handlers on every member, so they
/// need the admin role.
fn has_events(batch: &[u8]) -> bool {
    let is_event = |item: Result<Outline<'_>, _>| item.is_ok_and(|item| item.stream == EVENTS_STREAM);
    outlines(batch).is_ok_and(|mut all| all.any(is_event))
}

fn forbidden(client: &Subject, required_role: Role) -> Failure {
    Failure {
        code: Code::NotAuthorised,
        effect: Effect::NotApplied,
        what: format!("{client} may not do this: the role {required_role} is needed"),
        hint: format!("issue a certificate with `quorate certs issue client NAME --role {required_role}`"),
    }
}
