//! Converts a pipelined request to the node's form, in which the caller is named as the transport has authenticated it.

use super::caller::Caller;
use quorate_node::machine::dedup::hash_of;
use quorate_node::node::RequestBody;
use quorate_protocol::api::progress::ProducerLookup;
use quorate_protocol::api::{
    Append, Code, ConsumerRequest, Failure, Idempotency, MachineRequest, OpenProducerRequest, Protocol, RequestKind,
    WorkerRequest, not_applied, read_failed,
};
use quorate_protocol::append_options::SHARED_SCOPE;
use quorate_protocol::consumers::FencedCommit;
use quorate_protocol::kv::locks::{LockAction, LockCommand, LockProtocol};
use quorate_protocol::kv::request::Action;
use quorate_protocol::limits::shown;
use quorate_protocol::wire::rpc::Request;
use quorate_protocol::{codec, log};
use std::time::Duration;

/// Timeout for requests that do not specify their own.
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// Refuses a request that cannot share its stream with others.
pub(super) fn check_pipelined(request: &Request) -> Result<(), Failure> {
    match request {
        Request::Ask(RequestKind::SavedState) => Err(needs_own_stream("a state")),
        Request::Ask(RequestKind::ChangeInstances { .. }) => Err(needs_own_stream("a change of services")),
        Request::Tail(_) | Request::TailWithProgress(_) | Request::Records(..) => Err(needs_own_stream("a tail")),
        Request::Ask(RequestKind::Control { .. }) => Err(needs_own_stream("a join or a reload")),
        Request::Bind(_) => Err(needs_own_stream("a binding to a shard")),
        Request::Append(_) | Request::OnTerms(..) | Request::Ask(_) => Ok(()),
    }
}

/// Converts a request that has passed [`check_pipelined`], and replaces any origin that it claims with `caller`. Only
/// a caller with an agent's certificate may claim the [`SHARED_SCOPE`], and only for producers.
pub(super) fn to_node_request(caller: &Caller, request: Request) -> Result<RequestBody, Failure> {
    let attribute = |append, on_behalf_of| Append { hops: 0, on_behalf_of, ..append };
    let may_share = |claimed: &str| claimed == SHARED_SCOPE && caller.is_agent();
    match request {
        Request::Append(append) => Ok(RequestBody::Append(attribute(append, caller.name.clone()))),
        Request::OnTerms(append, mut options) => {
            options.is_shared =
                caller.is_agent() && matches!(options.once, Some(Idempotency::Id { is_brief: false, .. }));
            let is_input =
                matches!(options.once, Some(Idempotency::Producer { .. })) && may_share(&append.on_behalf_of);
            let name = if is_input { &append.on_behalf_of } else { &caller.name }.clone();
            Ok(RequestBody::AppendOnTerms(attribute(append, name), options))
        }
        Request::Ask(mut ask) => {
            let concerns_producers = matches!(ask, RequestKind::Open { .. } | RequestKind::Producers { .. });
            if let Some(name) = client_name(&mut ask).filter(|name| !(concerns_producers && may_share(name))) {
                *name = caller.name.to_string();
            }
            if let Some(name) = member_name(&mut ask) {
                *name = caller.team().map_or_else(String::new, |_| caller.name.to_string());
            }
            if caller.is_agent() {
                share_id(&mut ask);
            }
            if caller.team().is_some() {
                scope_session(&caller.name, &mut ask);
            }
            if let RequestKind::Machine { request, .. } = &mut ask
                && request.overrides_owner
            {
                override_owner(caller, request)?;
            }
            Ok(RequestBody::Ask(ask))
        }
        Request::Tail(_) | Request::TailWithProgress(_) | Request::Records(..) | Request::Bind(_) => {
            Err(needs_own_stream("this request"))
        }
    }
}

/// Logs an admin's request to end the lock of another client, and gives it the form of an expiry, which names no client.
fn override_owner(admin: &Caller, request: &mut MachineRequest) -> Result<(), Failure> {
    let is_lock_command = request.machine == LockProtocol::ID && !request.is_query;
    let command = codec::decode(&request.body, "command").ok().filter(|_| is_lock_command);
    let Some(LockCommand { lock, action: LockAction::ReleaseHeld { token }, .. }) = command else {
        return Err(not_applied(Code::Invalid, "only the release of a lock can override its owner", ""));
    };
    let (name, store) = (shown(&lock.name), shown(&lock.store));
    log::info!("{} asks to end the lock {name} with the token {token} in the store {store}", admin.description);
    (request.client, request.overrides_owner) = (String::new(), false);
    Ok(())
}

/// Puts the idempotency key of a write of keys into the [`SHARED_SCOPE`].
fn share_id(request: &mut RequestKind) {
    if let RequestKind::Keys { request, .. } = request
        && let Action::Write(write) = &mut request.action
        && write.id.is_some()
    {
        write.client = SHARED_SCOPE.into();
    }
}

/// Gives the key writes of the client `name` sessions of their own. The records of a store show the sessions of their
/// writers, and a write in another client's session would get that client's stored results, or replace its next write.
fn scope_session(name: &str, request: &mut RequestKind) {
    if let RequestKind::Keys { request, .. } = request
        && let Action::Write(write) = &mut request.action
    {
        write.session = hash_of(name, &write.session.to_string()) as u64;
    }
}

/// Returns the time within which `request` must be answered.
pub(super) fn timeout_of(request: &Request) -> Duration {
    match request {
        Request::Append(append) | Request::OnTerms(append, _) => Duration::from_millis(append.timeout_ms.into()),
        Request::Ask(ask) => requested_timeout(ask).unwrap_or(DEFAULT_REQUEST_TIMEOUT),
        Request::Tail(_) | Request::TailWithProgress(_) | Request::Records(..) | Request::Bind(_) => {
            DEFAULT_REQUEST_TIMEOUT
        }
    }
}

/// Returns the field of a request that names the client, which must be set from the certificate.
fn client_name(request: &mut RequestKind) -> Option<&mut String> {
    match request {
        RequestKind::Open { opening: OpenProducerRequest { who, .. }, .. }
        | RequestKind::Producers { lookup: ProducerLookup { who, .. }, .. }
        | RequestKind::Consume {
            ask:
                ConsumerRequest::Open { who, .. }
                | ConsumerRequest::OpenWithLease { who, .. }
                | ConsumerRequest::Fence { who, .. }
                | ConsumerRequest::FencedCommit(FencedCommit { who, .. }),
            ..
        } => Some(who),
        RequestKind::Access { call, .. } => Some(&mut call.caller),
        RequestKind::Machine { request, .. } => Some(&mut request.client),
        RequestKind::Keys { request, .. } => match &mut request.action {
            Action::Write(write) => write.id.as_mut().map(|id| &mut id.client),
            Action::Read(..) => None,
        },
        _ => None,
    }
}

/// Returns the field of a request that names the client only if it is a team's member.
fn member_name(request: &mut RequestKind) -> Option<&mut String> {
    match request {
        RequestKind::Workers { request: WorkerRequest::Heartbeat { client, .. }, .. } => Some(client),
        RequestKind::Keys { request, .. } => match &mut request.action {
            Action::Write(write) => Some(&mut write.client),
            Action::Read(..) => None,
        },
        _ => None,
    }
}

/// Returns the timeout that the caller has set, if this kind of request has one.
fn requested_timeout(request: &RequestKind) -> Option<Duration> {
    match request {
        RequestKind::Members
        | RequestKind::MemberListing
        | RequestKind::Status
        | RequestKind::Barrier
        | RequestKind::Await { .. }
        | RequestKind::Facts { .. }
        | RequestKind::ServiceListing { .. }
        | RequestKind::Overview
        | RequestKind::Streams(_)
        | RequestKind::Watch { .. }
        | RequestKind::Event { .. }
        | RequestKind::Monitor { .. }
        | RequestKind::SavedState
        | RequestKind::ChangeInstances { .. }
        | RequestKind::SharedFacts { .. } => None,
        RequestKind::Autopilot { timeout_ms, .. }
        | RequestKind::Control { timeout_ms, .. }
        | RequestKind::Keep { timeout_ms, .. }
        | RequestKind::Consume { timeout_ms, .. }
        | RequestKind::Open { timeout_ms, .. }
        | RequestKind::Producers { timeout_ms, .. }
        | RequestKind::Machine { timeout_ms, .. }
        | RequestKind::Keys { timeout_ms, .. }
        | RequestKind::Topics { timeout_ms, .. }
        | RequestKind::Access { timeout_ms, .. }
        | RequestKind::Workers { timeout_ms, .. }
        | RequestKind::Query { timeout_ms, .. }
        | RequestKind::Leave { timeout_ms }
        | RequestKind::Transfer { timeout_ms, .. }
        | RequestKind::Forget { timeout_ms, .. }
        | RequestKind::Operate { timeout_ms, .. }
        | RequestKind::Tags { timeout_ms, .. } => Some(Duration::from_millis((*timeout_ms).into())),
    }
}

pub(super) fn needs_own_stream(what: &str) -> Failure {
    read_failed(Code::Invalid, format!("{what} needs its own stream"), "")
}
