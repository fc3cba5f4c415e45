//! Retention holders: the members, consumers and backups that still need records which the retention policy would
//! delete. Such records are kept, unless disks are full. This module also defines the order in which holders are
//! ignored when disks are full.
//!
//! Even when a holder is ignored, no more records are deleted than the policy allows.

use crate::node::context::Context;
use crate::node::host::Host;
use quorate_protocol::retention::{Holder, HolderKind, RetentionStatus};
use quorate_raft::{LogIndex, Now};
use std::time::Duration;

/// When disks are full, retention first deletes records that consumers still need. Only after this delay does it delete
/// records that backups need. The delay leaves time for two checkpoints and for deleting files.
const BACKUP_OVERRIDE_DELAY: Duration = Duration::from_secs(15);
/// The maximum number of consumers that are listed as delaying the deletion of records.
const CONSUMERS_NAMED_MAX: usize = 8;

/// Returns whether disk space is so low that the leader deletes expired records even if a member, consumer or backup of
/// this `kind` still needs them.
pub(super) fn is_overridden(cx: &Context, now: Now, kind: HolderKind) -> bool {
    let full_for = cx.leading.no_space_since.map(|since| now.mono.since(since));
    match kind {
        // Only the leader retains entries for a lagging member, so only the leader's disk matters. If those entries are
        // deleted, the member loses nothing: it resets its log and then receives all readable records.
        HolderKind::Member => cx.disk.is_low(),
        HolderKind::Consumer => full_for.is_some(),
        HolderKind::Backup => full_for >= Some(BACKUP_OVERRIDE_DELAY),
    }
}

/// Returns the retention status from this leader's applied state: the policy, the log's first and next offsets, and the
/// consumers, backups and members that delay deletion.
pub(crate) fn retention_status(host: &Host, cx: &Context) -> RetentionStatus {
    let (retention, next) = (&cx.state.keep, cx.state.log.next_offset());
    let (held_by, memory) = (holders(host, cx), cx.state.once.memory);
    RetentionStatus { policy: retention.policy(), first: retention.first(), next, held_by, memory }
}

/// Returns the consumers, backups and lagging members that currently hold back retention.
pub(super) fn holders(host: &Host, cx: &Context) -> Vec<Holder> {
    let (state, retention) = (&cx.state, &cx.state.keep);
    let holder = |kind, name: &str, from| Holder { kind, name: name.into(), from };
    let mut slowest: Vec<_> = state.consumers.blocking_retention(&state.log).collect();
    slowest.sort_unstable_by_key(|consumer| (consumer.position, &consumer.name));
    slowest.truncate(CONSUMERS_NAMED_MAX);
    let consumers = slowest.into_iter().map(|one| holder(HolderKind::Consumer, &one.name, Some(one.position)));
    let backups = retention.holds().filter(|hold| hold.until_us > cx.lease_clock.us());
    let backups = backups.map(|hold| holder(HolderKind::Backup, &hold.name, Some(hold.from)));
    let begin = retention.disk_start().map_or(LogIndex::ZERO, |place| place.before.index);
    let behind =
        cx.raft.status().peers.into_iter().filter(|(node, peer)| peer.matched < begin && host.peers.is_up(*node));
    let members = behind.map(|(node, _)| holder(HolderKind::Member, &cx.name_of(host, node), None));
    consumers.chain(backups).chain(members).collect()
}
