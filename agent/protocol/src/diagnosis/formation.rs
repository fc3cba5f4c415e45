//! Rules that explain why an agent has no log: no agent has bootstrapped the cluster, no seed (`--join` address)
//! responds, some agents required by `--expect` are missing, or the leader has not added the agent yet.
//! Agents that already belong to a log are not checked.

use super::case::CaseView;
use super::humanize::{count, format_duration, list};
use super::{Cause, Finding};
use crate::diagnostics::{AgentDiagnostics, ConnectFailure};

/// How long a newly started agent may be without a log before the diagnosis reports it, in milliseconds. This applies
/// to a bootstrapping agent that is still looking for members, and to a new agent that is waiting to be added.
const GRACE_PERIOD_MS: u64 = 8_000;

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let Some(own) = view.own.filter(|own| !own.raft.member && own.raft.leader.is_none()) else {
        return check_pending_admissions(view, out);
    };
    // An agent that knows voters has met its cluster, even if it stores no log.
    if !own.raft.voters.is_empty() {
        return;
    }
    let connected: Vec<String> = own.members.iter().filter(|m| m.connected).map(|m| m.name.clone()).collect();
    if let Some(expect) = own.formation.expect {
        out.push(waiting_for_expected(own, expect));
    } else if own.formation.founding || (own.formation.bootstrap && own.up_ms < GRACE_PERIOD_MS) {
        // The agent is about to bootstrap the log, so there is nothing to report.
    } else if connected.is_empty() && !own.formation.seeds.is_empty() {
        out.push(seed_responds(view, own).unwrap_or_else(|| no_seed_responds(view, own)));
    } else if own.members.iter().any(|m| m.connected && m.log_id.is_some()) {
        let why = own.formation.waiting.clone().unwrap_or_else(|| "it has not heard from a leader yet".into());
        let finding = Finding::new(
            Cause::NotAdmitted,
            own.name.clone(),
            format!("{} is connected but not yet a member", own.name),
        );
        let finding = finding.evidence(why).evidence(format!("it is connected with {}", list(&connected)));
        out.push(finding.next("wait for the leader to add it; if there is none, ask a member why: `quorate doctor --addr HOST:PORT --certs DIR`"));
    } else if !connected.is_empty() && (view.has_own_authority || reports(own, Cause::NoJoinAddress)) {
        out.push(no_server_responds(own, &connected));
    } else {
        out.push(not_bootstrapped(own, &connected));
    }
}

fn waiting_for_expected(own: &AgentDiagnostics, expect: u32) -> Finding {
    let (seen, missing) = (&own.formation.seen, u64::from(expect).saturating_sub(own.formation.seen.len() as u64));
    let (title, step) = if missing == 0 {
        let title =
            format!("{} are connected, but have not bootstrapped the cluster", count(seen.len() as u64, "agent"));
        (title, "wait some seconds, or remove the reason that the evidence names".to_owned())
    } else {
        let more = count(missing, "more agent");
        (
            format!("{} missing: the cluster is bootstrapped when {expect} are connected", count(missing, "agent")),
            format!("start {more} with the same --expect {expect}, and with --join to one that runs"),
        )
    };
    let finding = Finding::new(Cause::WaitingForExpected, own.name.clone(), title);
    let finding = finding.evidence(format!("seen: {}", list(seen)));
    // The `waiting` text already names the addresses that do not respond.
    let finding = match &own.formation.waiting {
        Some(waiting) => finding.evidence(waiting.clone()),
        None => own.dials.iter().fold(finding, |f, dial| f.evidence(format!("{}: {}", dial.seed, dial.trouble.text))),
    };
    finding.next(step).next("do not start one of them with --bootstrap: that would create a second cluster")
}

/// Returns why an attempt to join has failed, if the failure shows that an agent runs at the join address.
#[must_use]
pub fn cause_of_answered_join(trouble: &ConnectFailure) -> Option<Cause> {
    match trouble.word.as_str() {
        "version" => Some(Cause::VersionGate),
        "not_trusted" | "they_refused" => Some(super::trust::cause_of(&trouble.detail).unwrap_or(Cause::NotAdmitted)),
        "closed" | "we_refused" => Some(Cause::NotAdmitted),
        _ => None,
    }
}

/// Reports an agent that has no connection, although another agent runs at one of its join addresses.
fn seed_responds(view: &CaseView<'_>, own: &AgentDiagnostics) -> Option<Finding> {
    let refusals = own.dials.iter().filter(|dial| cause_of_answered_join(&dial.trouble).is_some());
    let refusals = refusals.map(|dial| format!("{}: {}", dial.seed, dial.trouble.text));
    let answers = own.formation.seeds.iter().filter_map(|seed| {
        let other = view.facts_at(seed).filter(|other| other.node != own.node)?;
        Some(format!("{} at {seed} answered this command", other.name))
    });
    let mut evidence = refusals.chain(answers).peekable();
    evidence.peek()?;
    let title = format!("{} has not joined, although a join address answers", own.name);
    let finding = evidence.fold(Finding::new(Cause::NotAdmitted, &own.name, title), Finding::evidence);
    Some(
        finding
            .next("ask again in some seconds: the agent retries by itself")
            .next("if it lasts, remove the reason that the evidence names, or check the load of both machines"),
    )
}

fn no_seed_responds(view: &CaseView<'_>, own: &AgentDiagnostics) -> Finding {
    let mut finding =
        Finding::new(Cause::NoJoinAddress, own.name.clone(), format!("no join address of {} answers", own.name));
    for dial in &own.dials {
        finding =
            finding.evidence(format!("{} (tried {}): {}", dial.seed, count(dial.count, "time"), dial.trouble.text));
    }
    if own.dials.is_empty() {
        finding = finding.evidence(format!("it tries {}", list(&own.formation.seeds)));
    }
    let finding = finding
        .next(format!(
            "check that an agent runs and listens at {}: run `quorate members` on that machine",
            list(&own.formation.seeds)
        ))
        .next("allow UDP to these ports in every firewall between the machines")
        .next("check the load of the machines: an overloaded agent may answer too late");
    // A certificate of the cluster's own authority proves that the cluster exists, and so does a list of its voters.
    if view.has_own_authority || !own.raft.voters.is_empty() {
        return finding;
    }
    finding.next("only if this is the first agent of a new cluster, start it with --bootstrap instead of --join")
}

fn reports(own: &AgentDiagnostics, cause: Cause) -> bool {
    own.problems.iter().any(|problem| problem.code == Some(cause.code()))
}

/// Reports an agent whose cluster exists, but which reaches only agents without the log, such as light ones.
fn no_server_responds(own: &AgentDiagnostics, connected: &[String]) -> Finding {
    Finding::new(Cause::NoJoinAddress, &own.name, format!("{} reaches no agent that has the log", own.name))
        .evidence(format!("it is connected with {}, but none of them has a log", list(connected)))
        .next("start the servers, or run `quorate doctor` on one of them")
        .next(format!("if they run, check that --join of {} names one, and that firewalls allow UDP", own.name))
}

fn not_bootstrapped(own: &AgentDiagnostics, connected: &[String]) -> Finding {
    let mut finding = Finding::new(Cause::NobodyFounded, own.name.clone(), "no agent has bootstrapped the log")
        .evidence(format!(
            "{} has no log, and was started without --bootstrap {} ago",
            own.name,
            format_duration(own.up_ms)
        ));
    if connected.is_empty() {
        finding = finding.evidence("it was started without --join");
    } else {
        finding = finding.evidence(format!("it is connected with {}, but none of them has a log", list(connected)));
    }
    finding
        .next(format!("if the cluster exists already, start {} with --join HOST:PORT of one of its members", own.name))
        .next("for a new cluster, start exactly one agent with --bootstrap, and all others with --join")
}

/// Reports new agents that the leader has not yet added to the cluster.
fn check_pending_admissions(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    for diagnostics in view.all().filter(|diagnostics| diagnostics.up_ms >= GRACE_PERIOD_MS && !diagnostics.raft.member)
    {
        let Some(why) = diagnostics.formation.waiting.as_ref().filter(|_| diagnostics.log_id.is_none()) else {
            continue;
        };
        let finding = Finding::new(
            Cause::NotAdmitted,
            diagnostics.name.clone(),
            format!("{} is connected but not yet a member", diagnostics.name),
        );
        out.push(finding.evidence(why.clone()).next("wait, or remove the reason that the evidence names"));
    }
}
