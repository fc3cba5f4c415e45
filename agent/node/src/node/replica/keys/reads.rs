//! Serves reads of keys from this agent's own state. Linearizable reads that arrive together share one read barrier.

use super::responses::{Caller, VALUE_OVERHEAD_BYTES, key_value, too_large};
use crate::machine::keys::{Version, qualified};
use crate::node::context::{Context, Requester};
use crate::node::failures::not_applied;
use crate::node::message::LeaderResponse;
use quorate_protocol::api::{Code, Effect, Failure, ReadLevel};
use quorate_protocol::kv::request::{Body, Query};
use quorate_protocol::kv::{PAGE_KEYS_MAX, Page, Usage};
use quorate_raft::{Mono, Now, mutant};
use std::collections::BTreeMap;

/// The maximum number of reads that wait for a barrier.
const WAITING_MAX: usize = 65_536;
/// A page ends at this size, so that copying it does not delay heartbeats.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A read that has not been answered yet.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) caller: Caller,
    pub(super) store: String,
    pub(super) level: ReadLevel,
    pub(super) query: Query,
}

/// The reads that wait for a read barrier.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The reads for which no barrier has been started. They cannot use one that started before they arrived.
    arrived: Vec<Read>,
    /// The reads that wait for each barrier, by its id.
    waiting: BTreeMap<u64, Vec<Read>>,
    count: usize,
}

impl Reads {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn accept(&mut self, cx: &mut Context, now: Now, read: Read) {
        let is_current = match read.level {
            ReadLevel::Committed => true,
            ReadLevel::After(offset) => offset < cx.state.log.next_offset(),
            ReadLevel::Linear | ReadLevel::Auto => mutant!(KeyReadWithoutBarrier),
        };
        if is_current {
            read.answer(cx, now);
        } else if self.count >= WAITING_MAX {
            read.caller.fail(cx, not_applied(Code::Busy, "too many reads of keys are pending", "retry later"));
        } else {
            self.count += 1;
            self.arrived.push(read);
        }
    }

    /// Returns the requester and deadline of a barrier to start, if any read needs one.
    pub(super) fn next_barrier(&mut self, cx: &mut Context) -> Option<(Requester, Mono)> {
        // A client retries a read that fails before its own deadline.
        let deadline = self.arrived.iter().map(|read| read.caller.deadline).min()?;
        let id = cx.token();
        self.waiting.insert(id, std::mem::take(&mut self.arrived));
        Some((Requester::KeyReads(id), deadline))
    }

    /// Answers the reads that waited for the barrier `id`.
    pub(super) fn barrier_ended(&mut self, cx: &mut Context, now: Now, id: u64, end: Result<LeaderResponse, Failure>) {
        let reads = self.waiting.remove(&id).unwrap_or_default();
        self.count -= reads.len();
        let next = cx.state.log.next_offset();
        let failure =
            |code, what: String, hint: &str| Failure { effect: Effect::None, ..not_applied(code, what, hint) };
        let end = match end {
            Ok(LeaderResponse::Readable { next: needed }) if needed <= next => Ok(()),
            // The leader has answered, because this agent has left the Raft group meanwhile.
            Ok(_) => Err(failure(Code::Unavailable, "this agent has no current keys".into(), "ask another agent")),
            Err(failure) => Err(failure),
        };
        for read in reads {
            match (&end, read.level) {
                (Err(failure), _) => read.caller.fail(cx, failure.clone()),
                (Ok(()), ReadLevel::After(offset)) if offset >= next => {
                    let what = format!("revision {offset} does not exist yet; the next record gets {next}");
                    read.caller.fail(cx, failure(Code::NotFound, what, "give a revision that a write has returned"));
                }
                (Ok(()), _) => read.answer(cx, now),
            }
        }
    }
}

impl Read {
    fn answer(self, cx: &mut Context, now: Now) {
        let body = self.evaluate(cx, cx.lease_clock.at(now.mono, cx.is_ready_leader()));
        self.caller.respond(cx, body, false);
    }

    fn evaluate(&self, cx: &Context, clock_us: u64) -> Body {
        let (keys, reserved) = (&cx.state.keys, self.caller.response_bytes_max);
        let size = |version: &Version<'_>| VALUE_OVERHEAD_BYTES + version.key.len() + version.value.len();
        let refusal = |first: Option<&Version<'_>>| too_large(size(first?), reserved, false);
        match &self.query {
            Query::Get(key) => {
                let version = keys.get(&qualified(&self.store, key));
                refusal(version.as_ref()).unwrap_or_else(|| Body::Value(version.map(|v| key_value(v, clock_us))))
            }
            Query::List { prefix, after, limit, keys_only } => {
                let shown = |version| if *keys_only { Version { value: &[], ..version } } else { version };
                let mut matching = keys.list(&self.store, prefix, after.as_deref()).map(shown).peekable();
                if let Some(refusal) = refusal(matching.peek()) {
                    return refusal;
                }
                let (mut keys, mut bytes) = (Vec::new(), VALUE_OVERHEAD_BYTES);
                while keys.len() < (*limit).min(PAGE_KEYS_MAX) as usize
                    && let Some(version) = matching.next_if(|version| {
                        bytes += size(version);
                        keys.is_empty() || bytes <= PAGE_BYTES_MAX.min(reserved as usize)
                    })
                {
                    keys.push(key_value(version, clock_us));
                }
                Body::Page(Page { keys, next_revision: cx.state.log.next_offset(), more: matching.peek().is_some() })
            }
            Query::Usage => Body::Usage(usage(cx)),
        }
    }
}

/// Returns the size of all stores in this agent's applied state.
pub(crate) fn usage(cx: &Context) -> Usage {
    let state = &cx.state;
    Usage {
        keys: state.keys.len() as u64,
        bytes: state.keys.bytes(),
        bytes_max: state.keys.bytes_max(),
        locks: state.locks.held(),
        waiters: state.locks.waiters(),
        next_revision: state.log.next_offset(),
    }
}
