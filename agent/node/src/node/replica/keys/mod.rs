//! Serves the requests for the key-value store. Locks take the command path instead.
//!
//! | file | job |
//! |---|---|
//! | `reads` | answers reads on any agent that has the state |
//! | `writes` | the leader's queue, its entries in flight, and the expiry of keys |
//! | `validate` | turns one write into records and an outcome |
//! | `shares` | limits what one team can write |
//! | `draft` | builds an entry, and shows later writes its effects |

mod draft;
mod reads;
mod responses;
mod shares;
mod validate;
mod writes;

pub(crate) use reads::usage;
pub(super) use writes::Proposal;

use crate::node::context::{Context, Requester};
use crate::node::failures::{not_applied, not_leading};
use crate::node::host::Host;
use crate::node::message::LeaderResponse;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::compaction;
use quorate_protocol::kv::request::{Action, KeysRequest};
use quorate_raft::{Mono, Now};
use reads::{Read, Reads};
use responses::Caller;
use writes::{Queued, Writes};

/// The number of deleted keys that one tick frees, which takes about two milliseconds.
const FREED_PER_TICK: usize = 32_768;

#[derive(Debug, Default)]
pub(crate) struct KeyRequests {
    reads: Reads,
    pub(super) writes: Writes,
}

impl KeyRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.writes.is_empty()
    }

    /// Accepts a request from a client or from another agent. Returns it if it must be forwarded to the leader.
    /// `has_state` means that this agent's copy of the keys is correct and follows the log.
    pub(super) fn accept(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (requester, deadline): (Requester, Mono),
        request: Box<KeysRequest>,
        has_state: bool,
    ) -> Option<Box<KeysRequest>> {
        let caller = Caller {
            requester,
            deadline,
            response_bytes_max: request.response_bytes_max,
            is_write: !request.is_read(),
        };
        match admit(host, cx, requester, &request, has_state) {
            Ok(Server::Here) => {}
            Ok(Server::Leader) => return Some(request),
            Err(failure) => {
                caller.fail(cx, failure);
                return None;
            }
        }
        let KeysRequest { store, action, .. } = *request;
        match action {
            Action::Read(level, query) => self.reads.accept(cx, now, Read { caller, store, level, query }),
            Action::Write(write) => self.writes.accept(cx, Queued { caller, store, write }),
        }
        None
    }

    /// Returns the requester and deadline of a read barrier to start, if any read needs one.
    #[inline]
    pub(super) fn next_barrier(&mut self, cx: &mut Context) -> Option<(Requester, Mono)> {
        self.reads.next_barrier(cx)
    }

    /// Answers the reads that waited for the barrier `id`.
    pub(super) fn barrier_ended(&mut self, cx: &mut Context, now: Now, id: u64, end: Result<LeaderResponse, Failure>) {
        self.reads.barrier_ended(cx, now, id, end);
    }

    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        cx.state.keys.free_deleted(FREED_PER_TICK);
        self.writes.tick(host, cx, now);
    }
}

/// The agent that serves a request.
enum Server {
    Here,
    Leader,
}

/// Validates a request, and decides which agent serves it.
fn admit(
    host: &Host,
    cx: &Context,
    requester: Requester,
    request: &KeysRequest,
    has_state: bool,
) -> Result<Server, Failure> {
    if cx.is_compacted() && !request.is_read() {
        return Err(compaction::unsupported("key-value stores"));
    }
    let is_forwarded = matches!(requester, Requester::Agent { .. });
    if !is_forwarded {
        if host.lifecycle.is_leaving || host.lifecycle.is_stopping {
            return Err(not_applied(Code::Unavailable, "this agent is leaving or stopping", "ask another agent"));
        }
        cx.refusal_for_clients(host).map_or(Ok(()), Err)?;
    }
    if !(has_state && request.is_read()) {
        if !cx.raft.is_leader() {
            return if is_forwarded { Err(not_leading()) } else { Ok(Server::Leader) };
        }
        if !has_state || !cx.is_ready_leader() {
            return Err(not_leading());
        }
    }
    request.check(cx.record_bytes_max).map_err(|illegal| not_applied(Code::Invalid, illegal.to_string(), ""))?;
    Ok(Server::Here)
}
