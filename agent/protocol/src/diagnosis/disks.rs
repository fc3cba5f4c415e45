//! Rules for disks that are full, read-only, slow or corrupt, or that have lost acknowledged entries. They apply to
//! every agent that responded, and to a data directory without a running agent.
//!
//! This module performs no I/O.

use super::case::CaseView;
use super::humanize::{format_duration, path};
use super::{Cause, Finding, Severity};
use crate::api::{DamagedEntries, DiskSpace};
use crate::diagnostics::AgentDiagnostics;
use crate::units::{bytes_up_to_gib, millis};

/// Maximum number of damaged ranges that a finding lists individually.
const RANGES_LISTED_MAX: usize = 4;
/// Minimum number of fsyncs for their latency percentiles to be meaningful.
const SYNCS_MIN: u64 = 20;

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    for diagnostics in view.in_same_log() {
        let subject = view.subject(diagnostics);
        if is_read_only(diagnostics) {
            out.push(read_only(&diagnostics.name, &diagnostics.data));
        } else if diagnostics.is_light {
            out.extend(diagnostics.disk.space.full.then(|| full_light_agent(diagnostics, &subject)));
        } else {
            check_free_space(&diagnostics.name, &subject, &diagnostics.disk.space, &diagnostics.data, out);
        }
        check_latency(diagnostics, &subject, out);
        check_corruption(
            &diagnostics.name,
            (&subject, &diagnostics.data),
            &diagnostics.disk.health.damaged,
            diagnostics.disk.health.damaged_ranges,
            diagnostics.raft.voters.len() + diagnostics.raft.learners.len() == 1,
            out,
        );
        check_lost_entries(diagnostics, &subject, out);
    }
    for leader in view.in_same_log().filter(|diagnostics| diagnostics.raft.leader == Some(diagnostics.node)) {
        let reports_read_only = |node: u64| view.facts_of(node).is_some_and(is_read_only);
        for member in leader.members.iter().filter(|member| member.full && !reports_read_only(member.node)) {
            let finding = Finding::new(
                Cause::DiskFull,
                member.name.clone(),
                format!("the disk of {} is nearly full", member.name),
            );
            out.push(add_free_space_steps(
                finding.evidence(format!(
                    "{} has reported to the leader {} that it accepts no entries",
                    member.name, leader.name
                )),
                "",
            ));
        }
    }
    if let Some(local) = &view.case.local {
        let name = view.name().unwrap_or_else(|| local.data.clone());
        check_free_space(&name, "the directory", &local.space, &local.data, out);
        if local.read_only {
            out.push(read_only(&local.data, &local.data));
        }
        check_corruption(
            &name,
            ("the directory", &local.data),
            &local.damaged,
            local.damaged.len() as u64,
            local.known.is_empty(),
            out,
        );
        check_measured_latency(view, &name, out);
    }
}

/// Returns whether the agent reports that its file system is read-only.
fn is_read_only(diagnostics: &AgentDiagnostics) -> bool {
    let code = Cause::DiskReadOnly.code();
    diagnostics.problems.iter().any(|problem| problem.code.as_ref() == Some(&code))
}

fn read_only(about: &str, data: &str) -> Finding {
    Finding::new(Cause::DiskReadOnly, about, format!("the file system of {about} is read-only"))
        .evidence("the system reports a read-only file system; the kernel often mounts it so after a disk error")
        .next("read the messages of the kernel: `dmesg | tail -50`")
        .next(format!(
            "check the disk, then mount it again: `mount -o remount,rw \"$(findmnt -no TARGET -T {})\"`",
            path(data)
        ))
}

fn check_free_space(name: &str, subject: &str, space: &DiskSpace, data: &str, out: &mut Vec<Finding>) {
    let free_bytes = space.free.unwrap_or(u64::MAX);
    if !(space.full || free_bytes < space.reserve) {
        return;
    }
    let of = space.total.map_or_else(String::new, |total| format!(" of {}", bytes_up_to_gib(total)));
    let finding = Finding::new(Cause::DiskFull, name, format!("the disk of {name} is nearly full")).evidence(format!(
        "{subject} has {}{of} free and a reserve of {}: it accepts no entries, but still votes",
        space.free.map_or_else(|| "an unknown amount".into(), bytes_up_to_gib),
        bytes_up_to_gib(space.reserve)
    ));
    out.push(add_free_space_steps(finding, data));
}

fn full_light_agent(AgentDiagnostics { name, data, .. }: &AgentDiagnostics, subject: &str) -> Finding {
    Finding::new(Cause::DiskFull, name, format!("the disk of {name} is nearly full"))
        .evidence(format!("{subject} is light: it stores no records, but needs space to renew its certificate"))
        .next(format!("on the machine of {name}, see what uses the space, and free some: `df -h {}`", path(data)))
}

fn add_free_space_steps(finding: Finding, data: &str) -> Finding {
    let (name, data) = (finding.about.clone(), path(data));
    finding
        .next(format!("on the machine of {name}, see what uses the space: `df -h {data}; du -xsh {data}`"))
        .next("free some space, or enlarge the file system; the agent then accepts entries again by itself; never delete files in DATA/log")
}

fn check_latency(diagnostics: &AgentDiagnostics, subject: &str, out: &mut Vec<Finding>) {
    let election_us = diagnostics.raft.election_timeout_min_ms.saturating_mul(1_000);
    let (hangs, fsync) = (diagnostics.disk.hangs_ms, &diagnostics.disk.fsync);
    let is_slow = fsync.count >= SYNCS_MIN && election_us > 0 && fsync.p90_us > election_us;
    let mut finding = Finding::new(
        Cause::DiskSlow,
        diagnostics.name.clone(),
        format!("the disk of {} is too slow", diagnostics.name),
    );
    if let Some(ms) = hangs {
        finding.title = format!("the disk of {} does not respond", diagnostics.name);
        finding = finding.evidence(format!("a write of {subject} has not been confirmed for {}", format_duration(ms)));
    }
    if is_slow {
        let (p50, p90, max) = (millis(fsync.p50_us), millis(fsync.p90_us), millis(fsync.max_us));
        finding = finding.evidence(format!("fsync of {subject}: p50 {p50}, p90 {p90}, max {max}"));
    }
    if hangs.is_none() && !is_slow {
        return;
    }
    // Less severe if the cluster has a leader despite the slow disk.
    let severity = if diagnostics.raft.leader.is_some() { Severity::Error } else { Severity::Critical };
    out.push(
        finding
            .severity(severity)
            .next("see which programs use the disk, and read the messages of the kernel: `iostat -x 1`, `dmesg | tail`")
            .next(format!("if the other voters have a quorum, stop {}, and measure the disk on its machine: `quorate doctor --data {} --measure`", diagnostics.name, path(&diagnostics.data)))
            .next("move the data directory to a faster disk"),
    );
}

fn check_measured_latency(view: &CaseView<'_>, name: &str, out: &mut Vec<Finding>) {
    /// The default minimum election timeout, in microseconds.
    const ELECTION_US: u64 = 250_000;
    let Some((p50, max)) = view.case.local.as_ref().and_then(|local| local.fsync_us) else { return };
    if p50 > ELECTION_US {
        let finding = Finding::new(Cause::DiskSlow, name, format!("the disk of {name} is too slow"));
        let evidence = format!("time for a synced write of 4 KiB: median {}, longest {}", millis(p50), millis(max));
        out.push(finding.evidence(evidence).next("move the data directory to a faster disk"));
    }
}

fn check_corruption(
    name: &str,
    (subject, data): (&str, &str),
    ranges: &[DamagedEntries],
    total_ranges: u64,
    is_alone: bool,
    out: &mut Vec<Finding>,
) {
    let data = path(data);
    for lost in [true, false] {
        let mut matching = ranges.iter().filter(|range| (range.lost || is_alone) == lost).peekable();
        if matching.peek().is_none() {
            continue;
        }
        let cause = if lost { Cause::DamageLost } else { Cause::DamageRepairing };
        let mut finding = Finding::new(cause, name, format!("the log of {name} is damaged"));
        for range in matching.take(RANGES_LISTED_MAX) {
            let DamagedEntries { file, at, what, first, last, .. } = range;
            finding = finding.evidence(format!("{subject}: {file} at byte {at}: {what} (entries {first} to {last})"));
        }
        if total_ranges > ranges.len() as u64 {
            finding = finding.evidence(format!("{total_ranges} damaged ranges in all"));
        }
        let verify_hint =
            format!("to list all damage, stop {name} and run `quorate verify --data {data}` on its machine");
        out.push(if lost {
            let others = (!is_alone).then_some("start the members that are down, if any: one of them may have the entries");
            others
                .into_iter()
                .fold(finding.evidence("no connected member has an intact copy of these entries"), Finding::next)
                .next("if a backup has these records, read them there: `quorate restore FILE --data NEW-DIR` makes a separate cluster")
                .discards("any other agent", format!(
                    "to discard the entries, on the machine of {name}: stop the agent and run `quorate recover --data {data}`, which shows what would be lost, and asks first"
                ))
        } else {
            finding
                .evidence("other members have these entries; the agent repairs its log from them by itself")
                .next("wait; `quorate status` shows what has been repaired")
                .next(verify_hint)
        });
    }
}

fn check_lost_entries(diagnostics: &AgentDiagnostics, subject: &str, out: &mut Vec<Finding>) {
    let Some(until) = diagnostics.raft.missing else { return };
    out.push(
        Finding::new(
            Cause::DiskForgot,
            diagnostics.name.clone(),
            format!("the disk of {} has lost acknowledged entries", diagnostics.name),
        )
        .evidence(format!(
            "{subject} had acknowledged entries up to {until}, but its disk ends at entry {}",
            diagnostics.raft.last
        ))
        .evidence("until it has them again it does not lead, and votes only for candidates that have them")
        .next("start the other members: the agent gets the entries from them by itself")
        .next("check the disk: its controller may have lost its cache, or a backup may have been restored"),
    );
}
