//! Validates the commands of consumers: opening, committing, seeking and dropping.

use super::batch::{Object, Write};
use super::shares::DROP_CONSUMERS;
use super::validator::Validator;
use crate::machine::commit_fences::{Admission, Fence};
use crate::machine::consumers::{CONSUMERS_MAX, Consumer, id_of};
use crate::machine::internal_command::{Committed, InternalCommand};
use crate::node::context::Context;
use crate::node::failures::not_applied;
use crate::node::replica::verdict::Verdict;
use quorate_protocol::access::team_of;
use quorate_protocol::api::{CONSUMERS_PAGE_MAX, Code, Commit, ConsumerInfo, ConsumerRequest, Effect, Failure};
use quorate_protocol::consumers::{CommitNote, FencedCommit, RaisedFence, SHORT_RENEWAL_TIMEOUT, check_lease};
use quorate_protocol::limits::{check_id, check_readable_stream, printable};
use quorate_protocol::record::dedup_header::ConsumerCommit;
use quorate_raft::mutant;
use std::time::Duration;

/// Checks that the consumer and stream names in `request` are valid. For a `List` request, which needs no log entry,
/// returns the response instead.
pub(super) fn precheck(
    validator: &Validator<'_>,
    request: &ConsumerRequest,
) -> Result<Option<Vec<ConsumerInfo>>, Failure> {
    let stream = match request {
        ConsumerRequest::List { from } => return Ok(Some(page(validator, from, CONSUMERS_PAGE_MAX))),
        ConsumerRequest::ListUpTo { from, limit } => return Ok(Some(page(validator, from, *limit))),
        ConsumerRequest::FencedCommit(FencedCommit { note: Some(note), .. })
            if note.metadata.len() > CommitNote::METADATA_BYTES_MAX =>
        {
            let hint = format!("send at most {} bytes", CommitNote::METADATA_BYTES_MAX);
            return Err(not_applied(Code::Invalid, "the metadata of the commit is too large", hint));
        }
        ConsumerRequest::Open { stream, .. }
        | ConsumerRequest::OpenWithLease { stream, .. }
        | ConsumerRequest::Fence { stream, .. }
        | ConsumerRequest::FencedCommit(FencedCommit { stream, .. }) => stream.as_deref(),
        _ => None,
    };
    check_id("consumer name", request.name().unwrap_or_default())
        .and_then(|()| stream.map_or(Ok(()), check_readable_stream))
        .and_then(|()| request.lease().map_or(Ok(()), check_lease))
        .map_err(|error| not_applied(Code::Invalid, error.to_string(), "correct it"))?;
    Ok(None)
}

/// Returns whether `request` commits a position that the consumer has not reached, or is part of a fenced commit.
pub(super) fn advances(cx: &Context, request: &ConsumerRequest) -> bool {
    let ConsumerRequest::Commit { commit, .. } = request else {
        return matches!(request, ConsumerRequest::Fence { .. } | ConsumerRequest::FencedCommit(_));
    };
    cx.state.consumers.named(&commit.consumer).is_some_and(|consumer| consumer.position < commit.position)
}

/// Returns how old a written renewal may be to confirm `request` too. That is zero, unless the request has a
/// [short timeout](SHORT_RENEWAL_TIMEOUT) in which no new one can be committed.
pub(super) fn renewal_slack_us(
    cx: &Context,
    request: &ConsumerRequest,
    timeout: Duration,
    commit_time: Duration,
) -> u64 {
    match request {
        ConsumerRequest::Commit { commit, .. } if timeout < SHORT_RENEWAL_TIMEOUT.min(2 * commit_time) => {
            cx.state.consumers.named(&commit.consumer).map_or(0, |consumer| consumer.lease_us() / 5)
        }
        _ => 0,
    }
}

/// Validates a consumer request against the applied state. `is_proposed` means that the request has already been
/// written to the log once. `arrived_us` is the lease clock at its arrival.
pub(super) fn validate(
    validator: &Validator<'_>,
    request: &ConsumerRequest,
    (is_proposed, arrived_us): (bool, u64),
) -> Verdict<Vec<ConsumerInfo>, Write> {
    match check(validator, request, arrived_us) {
        // Reject new consumer updates while disks are nearly full. Lease renewals would otherwise use up the reserved
        // space that a trim needs.
        Verdict::Write(()) if validator.cx.leading.no_space.is_some() && !is_proposed => {
            let what = "the cluster rejects consumer updates while its disks are nearly full";
            Verdict::Refused(not_applied(Code::NoSpace, what, "free space, or see `quorate log trim`"))
        }
        Verdict::Write(()) => Verdict::Write(to_write(validator.cx, request)),
        Verdict::Done(consumers) => Verdict::Done(consumers),
        Verdict::Wait => Verdict::Wait,
        Verdict::Refused(failure) => Verdict::Refused(failure),
        Verdict::IfLeading(result) => Verdict::IfLeading(result),
    }
}

fn to_write(cx: &Context, request: &ConsumerRequest) -> Write {
    let id = id_of(request.name().unwrap_or_default());
    let object = match *request {
        ConsumerRequest::Commit { commit: Commit { token, position, number, .. }, releases } => {
            let consumer_commit = ConsumerCommit { id, token, position, number };
            return Write::Commit(Committed { consumer_commit, releases });
        }
        ConsumerRequest::Fence { .. } => Object::Offset(id),
        // Without a claim, no former owner has the token that this commit replaces.
        ConsumerRequest::FencedCommit(_) if cx.state.consumers.get(id).is_none_or(|it| it.claim == 0) => {
            Object::Offset(id)
        }
        _ => Object::Consumer(id),
    };
    Write::Command(object, InternalCommand::Consume(with_stream_number(cx, id, request.clone())))
}

/// If `request` positions a consumer past the last record of the consumer's stream, fills in the stream's next sequence
/// number. The client cannot supply that number, because no record carries it yet.
fn with_stream_number(cx: &Context, id: u128, mut request: ConsumerRequest) -> ConsumerRequest {
    let (stream, position, number) = match &mut request {
        ConsumerRequest::Open { stream, begin: Some(position), number, .. }
        | ConsumerRequest::OpenWithLease { stream, begin: Some(position), number, .. }
        | ConsumerRequest::FencedCommit(FencedCommit { stream, position, number, .. }) => {
            (stream.as_deref(), *position, number)
        }
        ConsumerRequest::Seek { position, number, .. } | ConsumerRequest::Move { position, number, .. } => {
            (cx.state.consumers.get(id).and_then(|consumer| consumer.stream.as_deref()), *position, number)
        }
        _ => return request,
    };
    if let Some(stream) = stream.filter(|stream| cx.state.log.ends_before(stream, position)) {
        *number = cx.state.log.next_in(stream);
    }
    request
}

/// Returns one page of consumers, sorted by name and starting at `from`.
fn page(validator: &Validator<'_>, from: &str, limit: usize) -> Vec<ConsumerInfo> {
    let cx = validator.cx;
    let retention = &cx.state.keep;
    let by_policy = retention.passed(validator.state_view().now, cx.lease_clock.us(), 10).unwrap_or(0);
    let describe = |consumer: &Consumer| {
        let holds = consumer.holds_back && !consumer.is_idle(&cx.state.log);
        let holds_bytes = if holds { retention.bytes_between(consumer.position, by_policy) } else { 0 };
        ConsumerInfo { holds_bytes, ..info(validator, consumer) }
    };
    cx.state.consumers.starting_at(from).take(limit.min(CONSUMERS_PAGE_MAX)).map(describe).collect()
}

fn info(validator: &Validator<'_>, consumer: &Consumer) -> ConsumerInfo {
    let (log, is_owned) = (&validator.cx.state.log, validator.is_owned(consumer));
    let number = Some(consumer.number).filter(|number| *number > 0 && consumer.stream.is_some());
    ConsumerInfo {
        name: consumer.name.to_string(),
        stream: consumer.stream.as_deref().map(str::to_owned),
        position: consumer.position,
        lag: consumer.lag(log),
        token: consumer.token,
        is_owned,
        holds_back: consumer.holds_back,
        holds_bytes: 0,
        owner: is_owned.then(|| consumer.owner.to_string()),
        number,
        boundary: Some(consumer.boundary).filter(|boundary| *boundary > 0),
    }
}

/// Checks `request` against the consumer's current owner and position.
fn check(validator: &Validator<'_>, request: &ConsumerRequest, arrived_us: u64) -> Verdict<Vec<ConsumerInfo>> {
    let cx = validator.cx;
    let all = &cx.state.consumers;
    let unknown = |name: &str| {
        let what = format!("there is no consumer {}", printable(name));
        Verdict::Refused(not_applied(Code::NotFound, what, "open it with a start position"))
    };
    let owned = |name: &str| {
        let what = format!("another client owns the consumer {}", printable(name));
        Verdict::Refused(not_applied(Code::Conflict, what, "stop that program, and wait until its lease has ended"))
    };
    let taken = |name: &str| {
        let what = format!("another client has taken over the consumer {}", printable(name));
        Verdict::Refused(not_applied(Code::Conflict, what, "only one program at a time may own it"))
    };
    let restored = |name: &str| {
        let what = format!("the log was restored from a backup after the consumer {} was opened", printable(name));
        Verdict::Refused(not_applied(Code::NotFound, what, "open it again"))
    };
    let full = || {
        let what = format!("the log already has the maximum of {CONSUMERS_MAX} consumers");
        Verdict::Refused(not_applied(Code::Refused, what, DROP_CONSUMERS))
    };
    let deposed = |name: &str| {
        let what = format!("a later coordinator has fenced the consumer {}", printable(name));
        Verdict::Refused(not_applied(Code::Conflict, what, "if the group has no other coordinator, drop the consumer"))
    };
    let fence = |name: &str| all.fences.get(id_of(name));
    let admits_commits = |name: &str| fence(name).epoch.is_some() && !mutant!(SeekKeepsCommitFence);
    match request {
        // Not reached: a `List` request is answered before it is queued.
        ConsumerRequest::List { .. } | ConsumerRequest::ListUpTo { .. } => Verdict::Done(Vec::new()),
        ConsumerRequest::Open { name, stream, begin, claim, takes_over, .. }
        | ConsumerRequest::OpenWithLease { name, stream, begin, claim, takes_over, .. } => match all.named(name) {
            Some(consumer) if stream.is_some() && stream.as_deref() != consumer.stream.as_deref() => {
                let reads = consumer.stream.as_deref().map_or("all records".into(), |s| format!("the stream {s}"));
                let what = format!("the consumer {} reads {reads}", printable(name));
                Verdict::Refused(not_applied(Code::Conflict, what, "use another name for another stream"))
            }
            Some(consumer) if consumer.claim == *claim => Verdict::Done(vec![info(validator, consumer)]),
            Some(consumer) if validator.is_owned(consumer) && !takes_over => Verdict::Wait,
            None if all.has_offset(name) => Verdict::Write(()),
            None if begin.is_none() => unknown(name),
            None if all.len() >= CONSUMERS_MAX => full(),
            _ => Verdict::Write(()),
        },
        ConsumerRequest::Commit { commit: Commit { consumer: name, token, position, .. }, releases } => {
            match all.named(name) {
                None => unknown(name),
                Some(consumer) if consumer.token == 0 => restored(name),
                Some(consumer) if consumer.token > *token => taken(name),
                // The client's fencing token is newer than any that this node has applied. So a newer leader exists,
                // and this node does not know yet that it was deposed.
                Some(consumer) if consumer.token < *token => Verdict::Wait,
                Some(consumer) => {
                    // The owner counts the whole lease from the moment at which it sent the request.
                    let is_renewed = consumer.until_us >= arrived_us + consumer.lease_us();
                    let is_done = consumer.position >= *position
                        && if *releases { !validator.is_owned(consumer) } else { is_renewed };
                    if is_done { Verdict::Done(Vec::new()) } else { Verdict::Write(()) }
                }
            }
        }
        ConsumerRequest::Seek { name, position, number } => match all.named(name) {
            None => unknown(name),
            // Even a seek to the current position must refuse the fenced commits in flight.
            Some(consumer) if admits_commits(name) && !validator.is_owned(consumer) => Verdict::Write(()),
            Some(consumer)
                if consumer.position == *position
                    && (*number == 0 || consumer.number == *number)
                    && all
                        .new_boundary(request, &cx.state.keep, cx.state.registry.level())
                        .is_none_or(|(_, new)| new == consumer.boundary) =>
            {
                Verdict::Done(vec![info(validator, consumer)])
            }
            Some(consumer) if validator.is_owned(consumer) => owned(name),
            Some(_) => Verdict::Write(()),
        },
        ConsumerRequest::Move { name, token, claim, .. } => match all.named(name) {
            None => unknown(name),
            Some(consumer) if consumer.claim == *claim => Verdict::Done(vec![info(validator, consumer)]),
            Some(consumer) if consumer.token > *token => taken(name),
            Some(consumer) if consumer.token == 0 => restored(name),
            Some(consumer) if consumer.token < *token => Verdict::Wait,
            Some(_) => Verdict::Write(()),
        },
        ConsumerRequest::Drop { name } => match all.named(name) {
            None if admits_commits(name) => Verdict::Write(()),
            None => Verdict::Done(Vec::new()),
            Some(consumer) if validator.is_owned(consumer) => owned(name),
            Some(_) => Verdict::Write(()),
        },
        // The agent has checked the team's right only to the stream that the request names.
        ConsumerRequest::Fence { name, stream, who, .. }
        | ConsumerRequest::FencedCommit(FencedCommit { name, stream, who, .. })
            if team_of(who).is_some()
                && all.named(name).is_some_and(|it| it.stream.as_deref() != stream.as_deref()) =>
        {
            let what = format!("the consumer {} reads other records", printable(name));
            Verdict::Refused(not_applied(Code::NotAuthorised, what, "use another name, or drop that consumer"))
        }
        ConsumerRequest::Fence { name, token, .. } => match fence(name) {
            stored if stored.token > *token => deposed(name),
            // A group raises its fence before it reads, so it learns in time that its commits would be refused.
            _ if !all.has_offset(name) && all.len() >= CONSUMERS_MAX => full(),
            Fence { token: stored, epoch: Some(epoch), .. } if stored == *token => {
                let consumer = all.named(name).map(|consumer| info(validator, consumer));
                Verdict::IfLeading(Ok(RaisedFence { epoch, consumer }.into_wire()))
            }
            _ => Verdict::Write(()),
        },
        ConsumerRequest::FencedCommit(commit @ FencedCommit { name, .. }) => match fence(name).admission(commit) {
            Admission::Superseded => Verdict::Done(Vec::new()),
            Admission::Deposed => deposed(name),
            Admission::Revoked => {
                let what = format!("the consumer {} was moved, opened or dropped during the commit", printable(name));
                Verdict::IfLeading(Err(not_applied(Code::NotFound, what, "read its position again")))
            }
            Admission::Admitted if all.named(name).is_some_and(|it| validator.is_owned(it)) => owned(name),
            Admission::Admitted if !all.has_offset(name) && all.len() >= CONSUMERS_MAX => full(),
            Admission::Admitted => Verdict::Write(()),
        },
    }
}

pub(super) fn timed_out(cx: &Context, request: &ConsumerRequest) -> Failure {
    let hint = "retry: the request is idempotent";
    if let ConsumerRequest::Open { name, takes_over, .. } | ConsumerRequest::OpenWithLease { name, takes_over, .. } =
        request
    {
        if *takes_over || cx.state.consumers.named(name).is_none_or(|consumer| consumer.until_us <= cx.overdue_us()) {
            return not_applied(Code::Busy, "the leader is still committing earlier requests", hint);
        }
        return not_applied(Code::Late, format!("another client owns the consumer {}", printable(name)), hint);
    }
    let what = "a majority of voters did not write the request in time";
    Failure { effect: Effect::Unknown, ..not_applied(Code::Late, what, hint) }
}
