//! Rules for problems of a single agent: a halted Raft core or state machine, clock errors, process pauses, election
//! churn and diverged logs. Also reports the problems in an agent's status that no rule explains.
//!
//! Connections are not checked here.

use super::advice::{Directory, replace_if_safe};
use super::case::CaseView;
use super::humanize::{count, date, format_duration, format_offset, list, path};
use super::reported::{cause_of, with_steps};
use super::{Cause, Finding, Severity};
use crate::api::log_id;
use crate::diagnostics::AgentDiagnostics;
use std::collections::{BTreeMap, BTreeSet};

/// Minimum number of Raft term changes per minute that is reported as too many elections. An election that has to be
/// repeated twice stays below this threshold.
const CHURN_MIN: u64 = 6;
/// How long a clock jump is reported after it happened, in milliseconds.
const CLOCK_JUMP_REPORT_MS: u64 = 600_000;
/// Minimum process pause to report, in milliseconds. Shorter pauses only indicate a busy machine.
const STALL_MIN_MS: u64 = 5_000;
/// How long a process pause is still reported after it ended, in milliseconds. The effects of a pause may last this
/// long.
const STALL_REPORT_MS: u64 = 30_000;

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    for diagnostics in view.in_same_log() {
        let subject = view.subject(diagnostics);
        check_halted(view, diagnostics, &subject, out);
        check_clock(diagnostics, &subject, out);
        check_term_churn(diagnostics, &subject, out);
    }
    check_multiple_logs(view, out);
    check_advertised_address(view, out);
    check_versions(view, out);
}

fn check_halted(view: &CaseView<'_>, diagnostics: &AgentDiagnostics, subject: &str, out: &mut Vec<Finding>) {
    let name = &diagnostics.name;
    let restart = || {
        format!(
            "on the machine of {name}: read the log output, copy {}, then restart the agent",
            path(&diagnostics.data)
        )
    };
    if let Some(why) = &diagnostics.raft.halted {
        let finding = Finding::new(Cause::RaftHalted, name.clone(), format!("{name} has stopped taking part in Raft"));
        let finding = finding
            .evidence(format!("{subject}: {why}; it neither votes nor acknowledges entries"))
            .explains(diagnostics.node);
        let directory = Directory { agent: name, data: &diagnostics.data, node: Some(diagnostics.node) };
        out.push(replace_if_safe(view, finding.next(restart()), "if it stops again, ", &directory));
    }
    // An agent also stops applying entries if its binary is too old for the log. That case is skipped here, because it
    // is reported as `ProgramTooOld`.
    if let Some(why) = diagnostics.raft.machine.as_ref().filter(|_| !super::levels::is_too_old(diagnostics)) {
        let finding = Finding::new(Cause::MachineStopped, name.clone(), format!("{name} no longer applies the log"));
        let (applied, committed) = (diagnostics.raft.applied, diagnostics.raft.committed);
        out.push(
            finding
                .evidence(format!("{subject}: {why} (applied up to entry {applied} of {committed})"))
                .next(restart()),
        );
    }
    if let Some(member) = &diagnostics.raft.contradicted_by {
        let finding = Finding::new(
            Cause::HistoriesDiffer,
            name.clone(),
            format!("{name} and {member} hold different entries in one log"),
        );
        let evidence = format!(
            "{member} as leader sent entries that contradict committed ones of {subject} (committed up to entry {})",
            diagnostics.raft.committed
        );
        out.push(finding.evidence(evidence).next(format!(
            "copy the data directories of {name} and {member}, stopping one agent at a time, and compare the copies: `quorate log dump --data DIR --entries`"
        )));
    }
}

fn check_clock(diagnostics: &AgentDiagnostics, subject: &str, out: &mut Vec<Finding>) {
    let name = &diagnostics.name;
    let hint = "correct the clock, and keep it right with NTP: `timedatectl`, `chronyc tracking`";
    if diagnostics.clock.sick {
        let off = diagnostics.clock.ahead_us.map_or_else(|| "off".to_owned(), format_offset);
        let reference =
            if diagnostics.raft.leader == Some(diagnostics.node) { "the median of the voters" } else { "its leader" };
        let finding = Finding::new(Cause::ClockOff, name.clone(), format!("the clock of {name} is {off}"));
        let shows = date(diagnostics.clock.wall_us / 1_000_000);
        out.push(finding.evidence(format!("{subject} shows {shows}; it is compared with {reference}")).next(hint));
    }
    if let Some((by, ago)) = diagnostics.clock.jumped.filter(|(_, ago)| *ago < CLOCK_JUMP_REPORT_MS) {
        let finding = Finding::new(Cause::ClockJumped, name.clone(), format!("the clock of {name} jumped"));
        let (by, way) = (format_duration(by.unsigned_abs() / 1_000), if by < 0 { "back" } else { "forward" });
        let evidence = format!("{} ago the wall clock of {subject} was set {way} by {by}", format_duration(ago));
        out.push(
            finding.evidence(evidence).next(
                "find out what set it, and configure NTP to change it gradually: `timedatectl`, `chronyc tracking`",
            ),
        );
    }
    let recent = |(pause, ago): &(u64, u64)| *pause >= STALL_MIN_MS && *ago < STALL_REPORT_MS;
    if let Some((pause, ago)) = diagnostics.clock.stalled.filter(recent) {
        let finding = Finding::new(
            Cause::ProcessStalled,
            name.clone(),
            format!("the process of {name} was paused for {}", format_duration(pause)),
        );
        let evidence = format!(
            "it resumed {} ago; other agents mark an agent as failed if it is silent for that long",
            format_duration(ago)
        );
        out.push(
            finding
                .evidence(evidence)
                .next("look for a suspended machine, for SIGSTOP, and for missing memory or CPU: `vmstat 1`"),
        );
    }
}

fn check_term_churn(diagnostics: &AgentDiagnostics, subject: &str, out: &mut Vec<Finding>) {
    if diagnostics.raft.terms_moved < CHURN_MIN {
        return;
    }
    let initiators: Vec<String> =
        diagnostics.raft.movers.iter().map(|(name, times)| format!("{name} ({})", count(*times, "time"))).collect();
    let busiest = diagnostics.raft.movers.first().map_or_else(|| diagnostics.name.clone(), |(name, _)| name.clone());
    let severity = if diagnostics.raft.leader.is_some() { Severity::Error } else { Severity::Critical };
    out.push(
        Finding::new(Cause::TermChurn, "elections", "there are too many elections")
            .severity(severity)
            .evidence(format!(
                "{subject} saw {} new terms in the last minute, the last is {}; begun by {}",
                diagnostics.raft.terms_moved,
                diagnostics.raft.term,
                list(&initiators)
            ))
            .next(format!(
                "check the disk, the network and the CPU of {busiest} first: `quorate doctor --agent {busiest}` on its machine"
            ))
            .next("if all machines are slow, raise `election_timeout_ms_min` and `election_timeout_ms_max` on all agents"),
    );
}

/// Detects two logs that were bootstrapped under the same CA. Removed nodes are ignored. The reason is that
/// `quorate recover` gives the log a new id, while the nodes that the command removes keep the old id. Those nodes
/// would appear to have a second log.
fn check_multiple_logs(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let mut logs: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    let is_dropped = |node: u64| view.all().any(|diagnostics| diagnostics.registry.forgotten.contains(&node));
    for diagnostics in view.all() {
        if let Some(log) = diagnostics.log_id.as_deref().filter(|_| !is_dropped(diagnostics.node)) {
            logs.entry(log).or_default().insert(diagnostics.name.clone());
        }
        for member in &diagnostics.members {
            if let Some(log) = member.log_id.as_deref().filter(|_| member.connected && !is_dropped(member.node)) {
                logs.entry(log).or_default().insert(member.name.clone());
            }
        }
    }
    if logs.len() < 2 {
        return;
    }
    let pairs = logs.keys().flat_map(|new| logs.keys().map(move |old| (*new, *old)));
    let restored = pairs.into_iter().find(|(new, old)| is_restored(new, old));
    let what = match restored {
        Some((new, old)) => format!("log {new} was restored from a backup of log {old}, and agents of both run"),
        None => format!("{} logs were bootstrapped with certificates of one authority", logs.len()),
    };
    let mut finding = Finding::new(Cause::TwoHistories, "logs", what);
    let agents_of = |log: &str| list(&logs.get(log).into_iter().flatten().cloned().collect::<Vec<_>>());
    for log in logs.keys() {
        finding = finding.evidence(format!("log {log}: {}", agents_of(log)));
    }
    if let Some((new, old)) = restored {
        let (restored, original) = (agents_of(new), agents_of(old));
        let finding = finding.next(format!(
            "only {original} can have records from after the backup: if log {old} should continue, stop {restored} and change nothing else"
        ));
        return out.push(finding.discards(&original, format!(
            "if the restored log should replace it, on every agent of log {old}: stop it, `mv DATA DATA.old`, and start it with --join and the address of {restored}; that concerns the machines of {original}"
        )));
    }
    // The diagnostics do not count records, so only the agents themselves can advise discarding an empty log.
    let sides: Vec<String> = logs.values().filter_map(|names| names.first().cloned()).collect();
    out.push(
        finding
            .next(format!(
                "run `quorate status` on each of {}: it counts the records, and on a log without any it names the agents to reset",
                list(&sides)
            ))
            .next(format!("if several logs have records, keep all data directories, and read `quorate explain {}`", Cause::TwoHistories.code())),
    );
}

fn is_restored(id: &str, from: &str) -> bool {
    let read = |text: &str| {
        let mut id = [0; 16];
        hex::decode_to_slice(text, &mut id).ok().map(|()| id)
    };
    read(id).zip(read(from)).is_some_and(|(id, from)| log_id::is_restored(&id, &from))
}

/// Detects an agent that advertises a loopback address to agents on other machines. An unspecified address is no fault:
/// the agent learns its address from the first peer that connects.
fn check_advertised_address(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let ip = |addr: &str| addr.parse::<std::net::SocketAddr>().ok().map(|addr| addr.ip().to_canonical());
    for diagnostics in view.all() {
        let Some(own) = ip(&diagnostics.advertise) else { continue };
        let remote = diagnostics.members.iter().filter_map(|m| Some((m.name.clone(), ip(&m.addr)?)));
        let remote: Vec<String> = remote
            .filter(|(_, ip)| !ip.is_loopback() && !ip.is_unspecified())
            .map(|(name, ip)| format!("{name} at {ip}"))
            .collect();
        let seeds = diagnostics.formation.seeds.iter().filter_map(|seed| ip(seed)).filter(|ip| !ip.is_loopback());
        let seeds: Vec<String> = seeds.map(|ip| ip.to_string()).collect();
        if !own.is_loopback() || (remote.is_empty() && seeds.is_empty()) {
            continue;
        }
        let others = if remote.is_empty() { seeds } else { remote };
        out.push(
            Finding::new(Cause::AdvertiseUnreachable, diagnostics.name.clone(), format!("{} advertises {}, which other machines cannot reach", diagnostics.name, diagnostics.advertise))
                .evidence(format!("agents on other machines belong to this cluster: {}", list(&others)))
                .next(format!("start {} with --advertise HOST:PORT, an address that the other machines can reach (and with --bind on that address or on [::])", diagnostics.name)),
        );
    }
}

fn check_versions(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    for diagnostics in view.all() {
        let members =
            diagnostics.members.iter().filter_map(|m| Some((m.name.as_str(), Some(m.node), m.trouble.as_ref()?)));
        let dials = diagnostics.dials.iter().map(|dial| (dial.seed.as_str(), None, &dial.trouble));
        for (peer, node, trouble) in members.chain(dials).filter(|(.., trouble)| trouble.word == "version") {
            let mut finding = Finding::new(
                Cause::VersionGate,
                peer,
                format!("the versions of {} and {peer} are too far apart", diagnostics.name),
            )
            .evidence(format!("{} runs version {}: {}", diagnostics.name, diagnostics.version, trouble.text))
            .next("compare the versions: `quorate --version` on both machines")
            .next("upgrade the older program, one version at a time: first the followers, last the leader");
            finding.explains.extend(node);
            out.push(finding);
        }
    }
}

/// Adds a finding for each problem that an agent reports about itself and that no rule has detected. This covers all
/// agents that share the log. The result is therefore the same whichever agent was queried, even if only the leader
/// knows about a problem.
pub(super) fn add_reported_problems(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let detected: BTreeSet<Cause> = out.iter().map(|finding| finding.cause).collect();
    let reporters = view
        .own
        .into_iter()
        .chain(view.in_same_log().filter(|diagnostics| view.own.is_none_or(|own| own.node != diagnostics.node)));
    let mut texts: BTreeSet<&str> = BTreeSet::new();
    for (diagnostics, problem) in
        reporters.flat_map(|diagnostics| diagnostics.problems.iter().map(move |problem| (diagnostics, problem)))
    {
        let cause = cause_of(problem.code.as_deref());
        // Skip the causes listed here. Each has a dedicated rule that evaluates the diagnostics of all agents, rather
        // than the report of a single agent.
        let has_own_rule = matches!(
            cause,
            Cause::NobodyFounded
                | Cause::NoJoinAddress
                | Cause::NotAdmitted
                | Cause::QuorumDown
                | Cause::VoterDown
                | Cause::NoLeader
                | Cause::BackupsRestored
                | Cause::CertificateEndsSoon
                | Cause::TokenNotHeld
        );
        // An agent that is about to bootstrap its log is healthy.
        let is_bootstrapping =
            cause == Cause::Reported && diagnostics.log_id.is_none() && diagnostics.formation.founding;
        let is_own = view.own.is_some_and(|own| std::ptr::eq(own, diagnostics));
        // An agent that has left or was deliberately removed does not make the cluster unhealthy while it still runs.
        let is_gone = matches!(cause, Cause::NodeRemoved | Cause::NodeLeft) && !is_own;
        if has_own_rule
            || is_bootstrapping
            || is_gone
            || detected.contains(&cause) && cause != Cause::Reported
            || !texts.insert(&problem.text) && cause != Cause::AccessTableMissing
        {
            continue;
        }
        let title = match cause {
            Cause::Reported if is_own => "the agent reports a problem".into(),
            Cause::Reported => format!("{} reports a problem", diagnostics.name),
            cause => cause.title().to_owned(),
        };
        // Problems of the log itself are reported identically by every agent.
        let is_common = matches!(
            cause,
            Cause::LogTimeAhead
                | Cause::HandoverChurn
                | Cause::ConsumerBehind
                | Cause::ConsumerLostRecords
                | Cause::RecordsOverdue
                | Cause::KeysNearLimit
                | Cause::KeysFrozen
                | Cause::ReplicaDiverged
                | Cause::ReplicaStopped
                | Cause::PinBlocksRetention
                | Cause::HolderDeparted
                | Cause::KeyReused
                | Cause::ClusterTooLarge
        );
        let about = if is_common { "log" } else { &diagnostics.name };
        // The problem text says "this agent", so prefix it with the reporter's name.
        let evidence =
            if is_own || is_common { problem.text.clone() } else { format!("{}: {}", diagnostics.name, problem.text) };
        out.push(with_steps(Finding::new(cause, about, title).evidence(evidence)));
    }
}
