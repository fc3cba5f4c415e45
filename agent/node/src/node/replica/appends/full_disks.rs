//! Decides whether a replica of a user's state machine may append while disks are full.
//!
//! Retention frees nothing until the machine's pin moves, and that takes a new snapshot. The reserve of each disk
//! includes space for it.

use super::pending::Pending;
use super::validate::Verdict;
use crate::node::context::Context;
use crate::node::group::{Fit, Group};
use crate::node::host::Host;
use quorate_raft::Now;
use quorate_raft::wal::ENTRY_HEADER_BYTES;

/// Accepts a valid append unless disks are full and it does not fit on the leader's disk and on those of a quorum.
#[inline]
pub(super) fn check_space(host: &Host, cx: &Context, now: Now, pending: &Pending) -> Verdict {
    let Some(failure) = &cx.leading.no_space else { return Verdict::Write(()) };
    let (group, bytes) = (Group::new(host, cx, now), (ENTRY_HEADER_BYTES + pending.append.batch.len()) as u64);
    match group.fit(bytes) {
        Fit::Yes => Verdict::Write(()),
        Fit::Maybe => Verdict::Wait,
        Fit::No => Verdict::Refused(failure.clone()),
    }
}
