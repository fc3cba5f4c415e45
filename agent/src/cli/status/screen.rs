//! The text output of `quorate status`: one screen with a row per subject.
//!
//! All text from the agent is escaped before it is printed.

use crate::cli::output::{self, thousands};
use quorate_client::client::Status;
use quorate_gateway::json::shard_health::ShardCounts;
use quorate_gateway::json::status::{ClusterState, codes, unconfirmed};
use quorate_protocol::api::{AppendStages, DiskHealth, DiskSpace, QueueLoad};
use quorate_protocol::kv::Usage;
use quorate_protocol::limits::printable;

/// What a status describes.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    /// The main log, and the shards if there are any.
    Cluster(Option<ShardCounts>),
    /// The shard with this number.
    Shard(u32),
}

/// Formats the append latency and its stages as one line. Returns `None` if the agent handled no recent appends as
/// leader.
fn appends(stages: &AppendStages) -> Option<String> {
    let ms = |us: u64| us as f64 / 1e3;
    let total = Some(&stages.total).filter(|total| total.count > 0)?;
    let (queue, fsync, replicate) = (&stages.queue, &stages.fsync, &stages.replicate);
    Some(format!(
        "p50 {:.1} ms, p99 {:.1} ms  (queue {:.1}, own fsync {:.1}, replicate {:.1} ms at p50)",
        ms(total.p50_us),
        ms(total.p99_us),
        ms(queue.p50_us),
        ms(fsync.p50_us),
        ms(replicate.p50_us),
    ))
}

/// Formats corruption, scrub and repair statistics as one line. Returns `None` if there is nothing to report yet.
fn disk(disk: &DiskHealth) -> Option<String> {
    let scrub = &disk.scrub;
    if scrub.bytes_total == 0 && disk.damaged_ranges == 0 && disk.repaired_entries == 0 {
        return None;
    }
    let damage = match disk.damaged_ranges {
        0 => "no damage".to_owned(),
        1 => "1 damaged range".to_owned(),
        n => format!("{} damaged ranges", thousands(n)),
    };
    let mut line = format!("{damage}, {} scrubbed ({} cycles)", output::bytes(scrub.bytes_total), scrub.cycles);
    if disk.repaired_entries > 0 {
        let (entries, bytes) = (thousands(disk.repaired_entries), output::bytes(disk.repaired_bytes));
        line += &format!(", {entries} entries ({bytes}) repaired");
    }
    Some(line)
}

/// Formats the agent's free disk space as one line. Returns `None` if the operating system does not report it.
fn space(space: &DiskSpace) -> Option<String> {
    let (free, total) = (output::bytes(space.free?), output::bytes(space.total?));
    let full = if space.full { ", NEARLY FULL: the agent accepts no entries" } else { "" };
    Some(format!("{free} of {total} free{full}"))
}

/// Formats the number and size of the keys as one line.
fn keys(usage: Usage) -> String {
    let (bytes, bytes_max) = (output::bytes(usage.bytes), output::bytes(usage.bytes_max));
    let warning = if usage.is_near_limit() { ", NEARLY FULL: writes beyond the limit are refused" } else { "" };
    format!("{}, {bytes} of {bytes_max}{warning}", thousands(usage.keys))
}

/// Formats the holders and waiters of locks as one line. Returns `None` if no lock is held.
fn locks(usage: Usage) -> Option<String> {
    (usage.locks > 0).then(|| format!("{} held, {} waiting", thousands(usage.locks), thousands(usage.waiters)))
}

/// Formats a queue's backlog. Returns `None` unless the queue is more than half full.
fn backlog(queue: &QueueLoad) -> Option<String> {
    if !queue.is_backlog() {
        return None;
    }
    let depth = match queue.depth_max {
        Some(max) => format!("{} of {} waiting", thousands(queue.depth), thousands(max)),
        None => format!("{} waiting", thousands(queue.depth)),
    };
    let bytes = queue
        .bytes
        .map_or_else(String::new, |b| format!(", {} of {}", output::bytes(b), output::bytes(queue.bytes_max)));
    let dropped = if queue.dropped > 0 { format!(", {} dropped", thousands(queue.dropped)) } else { String::new() };
    Some(format!("{}: {depth}{bytes}{dropped}", printable(&queue.name)))
}

/// Describes the log's committed offset range and any unconfirmed records.
pub(super) fn describe_records(status: &Status) -> String {
    let describe_range = |first: u64, next: u64| {
        let (count, first, last) = (next.saturating_sub(first), thousands(first), thousands(next.saturating_sub(1)));
        format!("{} records, offsets {first} to {last}", thousands(count))
    };
    let unconfirmed_count = unconfirmed(status);
    let has_committed = status.next > status.first;
    match (has_committed, unconfirmed_count) {
        (false, 0) => format!("no record yet, the next offset is {}", thousands(status.next)),
        (true, 0) => describe_range(status.first, status.next),
        (has_committed, unconfirmed_count) => {
            let more = describe_range(status.next, status.next.saturating_add(unconfirmed_count));
            let before = if has_committed {
                format!("{}, and ", describe_range(status.first, status.next))
            } else {
                String::new()
            };
            format!("{before}{more}, which no leader has confirmed since this agent started")
        }
    }
}

/// Returns the lines of the text output of `quorate status`. `level` is the highest feature level (cluster-wide format
/// version) that the agent supports.
pub(super) fn screen(status: &Status, level: Option<u64>, usage: Option<Usage>, scope: Scope) -> Vec<String> {
    let names = |names: &[String]| match names {
        [] => "none".to_owned(),
        names => printable(&names.join(" ")),
    };
    let row = |name: &str, value: String| format!("{name:<9} {value}");
    let leader = status.leader.as_deref().map_or_else(|| "none".into(), printable);
    let failures = match status.tolerates {
        0 => "no failure".to_owned(),
        1 => "1 failure".to_owned(),
        n => format!("{n} failures"),
    };
    let state = ClusterState::of(status);
    let counts = if let Scope::Cluster(counts) = scope { counts } else { None };
    let subject = if counts.is_some() { "the main log" } else { "it" };
    let availability = match status.tolerates {
        _ if counts.is_some_and(|counts| counts.unavailable > 0) => {
            "the main log works, but not every shard".to_owned()
        }
        0 => format!("{subject} works, but tolerates no failure"),
        1 => format!("{subject} works, and tolerates 1 more failure"),
        n => format!("{subject} works, and tolerates {n} more failures"),
    };
    let health = match state {
        _ if status.healthy => "healthy".to_owned(),
        ClusterState::NoLeader if counts.is_some() => "NOT HEALTHY: the main log has no leader".into(),
        ClusterState::NoLeader => "NOT HEALTHY: no leader, nothing can be appended".into(),
        ClusterState::Forming => "NOT HEALTHY: no log yet".into(),
        ClusterState::Removed => "NOT HEALTHY: this agent was removed".into(),
        ClusterState::Healthy | ClusterState::Alone | ClusterState::Degraded => format!("NOT HEALTHY: {availability}"),
    };
    let tolerance_note = match state {
        ClusterState::Forming => String::new(),
        ClusterState::NoLeader => "  (no leader)".to_owned(),
        _ => format!("  (tolerates {failures})"),
    };
    let level = level.map_or_else(String::new, |level| format!(", supports feature level {level}"));
    let mut lines = vec![
        match scope {
            Scope::Cluster(_) => row("cluster", format!("{}  {health}", printable(&status.cluster))),
            Scope::Shard(number) => row("shard", format!("{number}  {health}")),
        },
        row("log id", status.log_id.as_deref().map_or_else(|| "none yet".into(), printable)),
        row(
            "agent",
            format!(
                "{}  ({}, version {}{level})",
                printable(&status.name),
                printable(&status.raft),
                printable(&status.version)
            ),
        ),
        row("leader", format!("{leader}  (term {})", status.term)),
        row("voters", names(&status.voters) + &tolerance_note),
        row("learners", names(&status.learners)),
    ];
    if !status.draining.is_empty() {
        lines.push(row("draining", names(&status.draining)));
    }
    lines.push(row("log", format!("{}, {} on disk", describe_records(status), output::bytes(status.bytes))));
    lines.extend(counts.map(|counts| row("shards", counts.to_string())));
    lines.extend(usage.map(|usage| row("keys", keys(usage))));
    lines.extend(usage.and_then(locks).map(|line| row("locks", line)));
    lines.extend(disk(&status.disk).map(|line| row("disk", line)));
    let (committed, applied) = (thousands(status.committed_index), thousands(status.applied_index));
    lines.push(row("index", format!("committed {committed}, applied {applied}")));
    lines.extend(appends(&status.append).map(|line| row("appends", line)));
    lines.extend(space(&status.space).map(|line| row("space", line)));
    lines.extend(status.queues.iter().filter_map(backlog).map(|line| row("backlog", line)));
    match status.problems.as_slice() {
        [] => lines.push(row("problems", "none".into())),
        problems => {
            lines.push(row("problems", String::new()).trim_end().to_owned());
            lines.extend(problems.iter().zip(codes(status)).map(|(problem, code)| {
                let code = code.map_or_else(String::new, |code| format!("  [{}]", printable(code)));
                format!("  - {}{code}", printable(problem))
            }));
        }
    }
    lines
}
