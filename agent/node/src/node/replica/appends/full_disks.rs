//! Decides whether a replica of a user's state machine may append while disks are full.
//!
//! Retention frees nothing until the machine's pin moves, and that takes a new snapshot. The reserve of each disk
//! includes space for it.

use super::pending::Pending;
use super::validate::Verdict;
use crate::node::context::Context;
use crate::node::group::Group;
use crate::node::host::Host;
use quorate_raft::wal::ENTRY_HEADER_BYTES;
use quorate_raft::{NodeId, Now};
use std::collections::BTreeSet;

/// Whether an entry fits on a disk, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    No,
    /// The disk's next report may show that it fits.
    Maybe,
    Yes,
}

/// Accepts a valid append unless disks are full and it does not fit on the leader's disk and on those of a quorum.
#[inline]
pub(super) fn check_space(host: &Host, cx: &Context, now: Now, pending: &Pending) -> Verdict {
    let Some(failure) = &cx.leading.no_space else { return Verdict::Write(()) };
    let (group, bytes) = (Group::new(host, cx, now), (ENTRY_HEADER_BYTES + pending.append.batch.len()) as u64);
    let fit = |node: NodeId| match cx.leading.snapshot_space.get(&node.get()) {
        _ if !group.is_healthy(node) => Fit::No,
        _ if !group.is_full(node) => Fit::Yes,
        Some(space) if space.bytes < bytes => Fit::No,
        Some(space) if space.bytes - bytes >= cx.raft.bytes_after(space.after) => Fit::Yes,
        Some(_) | None => Fit::Maybe,
    };
    let fit_of_majority = |voters: &BTreeSet<NodeId>| {
        let mut fits: Vec<Fit> = voters.iter().copied().map(fit).collect();
        fits.sort_unstable_by(|a, b| b.cmp(a));
        fits.get(voters.len() / 2).copied().unwrap_or(Fit::Yes)
    };
    let configuration = cx.raft.configuration();
    match fit(host.me).min(fit_of_majority(&configuration.voters)).min(fit_of_majority(&configuration.outgoing)) {
        Fit::Yes => Verdict::Write(()),
        Fit::Maybe => Verdict::Wait,
        Fit::No => Verdict::Refused(failure.clone()),
    }
}
