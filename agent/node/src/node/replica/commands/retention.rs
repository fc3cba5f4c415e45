//! Validates retention requests: policies, trims, and the holds that protect records during a backup.

use super::batch::{Object, Write};
use super::validator::Validator;
use crate::machine::internal_command::{Hold, InternalCommand, StreamRetention};
use crate::machine::pins::PinOwner;
use crate::machine::retention::{HOLDS_MAX, STREAM_POLICIES_MAX};
use crate::node::failures::not_applied;
use crate::node::replica::log::oldest_record::is_deleted_by;
use crate::node::replica::log::{RetentionChange, retention_status};
use crate::node::replica::verdict::Verdict;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::compaction;
use quorate_protocol::limits::{check_stream, printable};
use quorate_protocol::retention::{DedupRetention, RetentionRequest, RetentionStatus};

pub(super) fn validate(validator: &Validator<'_>, request: &RetentionRequest) -> Verdict<RetentionStatus, Write> {
    let Validator { host, cx, .. } = *validator;
    let (retention, clock_us) = (&cx.state.keep, cx.lease_clock.us());
    let done = || Verdict::Done(retention_status(host, cx));
    let refused = |code, what: String, hint: &str| Verdict::Refused(not_applied(code, what, hint));
    let write = |object, command| Verdict::Write(Write::Command(object, command));
    match request {
        // Clients choose trim offsets based on the retention status, so the status must not come from a deposed leader.
        RetentionRequest::Show => Verdict::IfLeading(Ok(retention_status(host, cx))),
        // Wait until all committed entries are applied, because one of them may trim records or protect them from
        // deletion.
        _ if !cx.is_applied() => Verdict::Wait,
        RetentionRequest::Keep(policy) if cx.is_compacted() && policy.bytes.or(policy.records).is_some() => {
            Verdict::Refused(compaction::unsupported("limits on bytes or records"))
        }
        RetentionRequest::Stream { policy, .. } if cx.is_compacted() && !policy.is_off() => {
            Verdict::Refused(compaction::unsupported("stream policies"))
        }
        RetentionRequest::Keep(policy) if retention.policy() == *policy => done(),
        RetentionRequest::Keep(policy) => {
            Verdict::Write(Write::Marker(RetentionChange { policy: Some(*policy), first: None }))
        }
        RetentionRequest::Stream { stream, policy } => {
            let current = retention.streams().get(stream).copied().unwrap_or_default();
            if let Err(error) = check_stream(stream) {
                refused(Code::Invalid, error.to_string(), "correct it")
            } else if policy.bytes.is_some() {
                refused(Code::Invalid, "a stream cannot have a size limit".into(), "limit its records or their age")
            } else if current == *policy {
                done()
            } else if let Some(name) = cx.state.pins.machine_of(stream) {
                let what =
                    format!("the stream {stream} belongs to the state machine {name}, which needs all its records");
                let hint = "set a policy for the whole log with `quorate log keep`; snapshots then replace old records";
                Verdict::IfLeading(Err(not_applied(Code::Refused, what, hint)))
            } else if retention.streams().len() >= STREAM_POLICIES_MAX && !policy.is_off() && current.is_off() {
                let what = format!("{STREAM_POLICIES_MAX} streams have their own policy, which is the limit");
                refused(Code::Refused, what, "remove the policies that are no longer needed")
            } else {
                write(
                    Object::StreamPolicies,
                    InternalCommand::Stream(StreamRetention { stream: stream.clone(), policy: *policy }),
                )
            }
        }
        RetentionRequest::Remember(limits) if cx.state.once.memory == *limits => done(),
        RetentionRequest::Remember(limits) if !(1..=DedupRetention::PRODUCERS_MAX).contains(&limits.producers) => {
            let what =
                format!("a log supports 1 to {} producers, not {}", DedupRetention::PRODUCERS_MAX, limits.producers);
            refused(Code::Invalid, what, "correct it")
        }
        RetentionRequest::Remember(limits) => write(Object::DedupWindow, InternalCommand::Remember(*limits)),
        RetentionRequest::Trim { before } => {
            let next = cx.state.log.next_offset();
            if *before > next {
                let what = format!("offset {before} does not exist yet; the next record gets {next}");
                return refused(Code::NotFound, what, "give an offset up to that");
            }
            let first = cx.state.pins.clamp(*before);
            let (Some(has_records), Some(deletes)) = (is_deleted_by(cx, *before), is_deleted_by(cx, first)) else {
                return Verdict::Wait;
            };
            if !has_records {
                return done();
            }
            if let Some((pin, owner)) = cx.state.pins.lowest().filter(|_| !deletes) {
                return Verdict::IfLeading(Err(stopped_at_pin(*before, pin, owner)));
            }
            let holds = retention.holds().filter(|hold| hold.until_us > clock_us && hold.from < first);
            if let Some(hold) = holds.min_by_key(|hold| hold.from) {
                let what = format!("{} still needs the records from offset {} on", printable(&hold.name), hold.from);
                return refused(Code::Conflict, what, "wait until it has ended");
            }
            Verdict::Write(Write::Marker(RetentionChange { first: Some(first), policy: None }))
        }
        RetentionRequest::Hold { name, from, lasts_us } => {
            // An existing hold (protection from deletion) is renewed only once half of its duration has passed. If
            // records were trimmed while the hold was being committed, the client sees that in the returned status.
            let is_held =
                |hold: &Hold| hold.name == *name && hold.from == *from && hold.until_us >= clock_us + lasts_us / 2;
            if retention.holds().any(is_held) {
                return done();
            }
            if *from < retention.first() {
                let what = format!("offset {from} is trimmed; the first available offset is {}", retention.first());
                return refused(Code::NotFound, what, "begin there");
            }
            let others = retention.holds().filter(|hold| hold.name != *name && hold.until_us > clock_us);
            if others.count() >= HOLDS_MAX {
                let what = format!("{HOLDS_MAX} backups hold records of this log, which is the limit");
                return refused(Code::Refused, what, "wait until one has ended");
            }
            let hold = Hold { name: name.clone(), from: *from, until_us: clock_us.saturating_add(*lasts_us) };
            write(Object::Hold(name.clone()), InternalCommand::Hold(hold))
        }
        RetentionRequest::Release { name } if retention.holds().all(|hold| hold.name != *name) => done(),
        RetentionRequest::Release { name } => write(Object::Hold(name.clone()), InternalCommand::Release(name.clone())),
    }
}

/// Builds the error of a trim up to `before` that has deleted the records up to `pin`.
fn stopped_at_pin(before: u64, pin: u64, owner: PinOwner<'_>) -> Failure {
    let (owner, hint) = match owner {
        PinOwner::Machine(name) => (
            format!("the state machine {name}"),
            format!(
                "move its pin with `quorate machine snapshot {name}` while a replica runs, or discard its state with `quorate machine drop {name}`; then trim again"
            ),
        ),
        PinOwner::Named(name) => (
            format!("the pin {name}"),
            format!("wait until its owner moves it, or remove it with `quorate log unpin {name}`; then trim again"),
        ),
    };
    let what =
        format!("the trim stopped at offset {pin}, not {before}, because {owner} needs the records from there on");
    not_applied(Code::Conflict, what, hint)
}
