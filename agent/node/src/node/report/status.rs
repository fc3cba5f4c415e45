//! Builds this agent's status report for operators.

use super::members::role_of;
use super::parts::ReportSources;
use super::problems::{is_permanently_removed, problems};
use crate::node::context::Context;
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::replica::log::Log;
use crate::node::replica::tolerance::Tolerance;
use quorate_protocol::api::{DiskHealth, QueueLoad, ScrubState, Status};
use quorate_protocol::diagnosis::Cause;
use quorate_raft::NodeId;
use std::collections::BTreeSet;

pub(crate) fn status(parts: ReportSources<'_>, tolerance: &Tolerance) -> Status {
    let ReportSources { host, now, cx, log, appends, .. } = parts;
    let (voters, learners) = cx.settled_group(host);
    let (codes, problems): (Vec<_>, Vec<_>) = problems(parts, tolerance).into_iter().unzip();
    let outside = cx.outside_view(host);
    Status {
        cluster: String::new(),
        log_id: cx.log_id.or(outside.map(|v| v.log_id)).map(hex::encode),
        name: host.options.name.clone(),
        node: host.me.get(),
        version: host.options.version.clone(),
        leader: cx.leader(host).map(|l| cx.name_of(host, l)),
        term: outside.map_or(cx.raft.term().0, |v| v.term),
        raft: role_of(host, cx, is_permanently_removed(parts), host.me).into(),
        healthy: problems.is_empty(),
        voters: names(host, cx, &voters),
        learners: names(host, cx, &learners),
        tolerates: tolerance.tolerates(&Group::new(host, cx, now)),
        first: parts.log.first_offset(cx),
        next: outside.map_or(cx.state.log.next_offset(), |v| v.next),
        committed_index: outside.map_or(cx.raft.committed().0, |v| v.committed),
        applied_index: cx.applied.index.0,
        bytes: 0,
        problems,
        record_bytes_max: cx.record_bytes_max as u64,
        append: appends.stages(&log.replication.writes.latency),
        disk: disk_health(cx, log),
        space: cx.disk.status(host.options.disk_reserve_bytes),
        draining: names(host, cx, &cx.all_draining(host)),
        codes: codes.into_iter().map(|cause: Option<Cause>| cause.map(Cause::code)).collect(),
        queues: queue_loads(host, cx, log),
    }
}

fn names(host: &Host, cx: &Context, nodes: &BTreeSet<NodeId>) -> Vec<String> {
    let mut names: Vec<String> = nodes.iter().map(|node| cx.name_of(host, *node)).collect();
    names.sort();
    names
}

/// Returns the disk health as known to the node. The server adds what only the I/O layer knows.
pub(super) fn disk_health(cx: &Context, log: &Log) -> DiskHealth {
    let (damaged, ranges) = log.repair.status();
    let (repaired_entries, repaired_bytes) = log.repair.repaired();
    DiskHealth {
        damaged,
        damaged_ranges: ranges as u64,
        suspect: cx.raft.status().missing.map(|index| index.0),
        repaired_entries,
        repaired_bytes,
        scrub: ScrubState::default(),
    }
}

fn queue_loads(host: &Host, cx: &Context, log: &Log) -> Vec<QueueLoad> {
    let loads = host.members.loads();
    let named = [
        ("gossip_updates", loads.updates),
        ("gossip_records", loads.records),
        ("tags", loads.tags),
        ("tags_unproven", loads.tags_unproven),
    ];
    let load = |(name, load): (&str, quorate_membership::Load)| QueueLoad {
        name: name.to_owned(),
        depth: load.depth as u64,
        depth_max: load.depth_max.map(|max| max as u64),
        bytes: load.bytes.map(|bytes| bytes as u64),
        bytes_max: load.bytes_max as u64,
        dropped: load.dropped,
    };
    named.into_iter().map(load).chain(unconfirmed(host, cx, log)).collect()
}

/// While there is no leader, returns the number of records on this disk that are not known to be committed.
fn unconfirmed(host: &Host, cx: &Context, log: &Log) -> Option<QueueLoad> {
    let last = log.replication.tail.last().filter(|_| cx.leader(host).is_none())?;
    let depth = last.next_offset().checked_sub(cx.state.log.next_offset()).filter(|depth| *depth > 0)?;
    Some(QueueLoad { name: QueueLoad::UNCONFIRMED.into(), depth, ..QueueLoad::default() })
}
