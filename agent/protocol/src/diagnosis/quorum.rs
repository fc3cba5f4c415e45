//! Rules for the quorum: which voters are unreachable, for how long, and with what consequences.
//! The findings recommend `quorate recover` only as a last resort, and state which data that command may lose.

use super::advice::{CHECK_LOAD, start_command};
use super::case::CaseView;
use super::humanize::{format_duration, list, path};
use super::links::{is_undialled, liveness_evidence};
use super::{Cause, Finding, Severity};
use crate::cluster_size::MESH_MAX;
use crate::diagnostics::{AgentDiagnostics, ConnectFailure, MemberDiagnostics};
use std::collections::BTreeSet;

/// Upper bound for the duration of a normal election, in milliseconds. A longer time without a leader indicates a
/// problem.
const ELECTION_MS: u64 = 3_000;
/// Number of election timeouts within which a healthy leader commits the first entry of its term.
const FIRST_ENTRY_TIMEOUTS: u64 = 4;

/// A voter, as seen by the queried agent.
struct VoterStatus<'a> {
    node: u64,
    name: String,
    /// Whether the voter is the queried agent itself, or is responsive, not marked as failed, and connected if it
    /// should be.
    reached: bool,
    /// Whether the voter is known to run, because it has answered this command or refused a connection as overloaded.
    runs: bool,
    /// The reason why the voter did not respond to the diagnostics request. A missing response is the earliest sign of
    /// a failure, because a connection stays open for seconds after the peer's process is killed.
    unanswered: Option<&'a ConnectFailure>,
    member: Option<&'a MemberDiagnostics>,
}

fn is_reached(member: &MemberDiagnostics) -> bool {
    member.connected && member.state != "failed"
}

fn is_overloaded(trouble: &ConnectFailure) -> bool {
    trouble.word == "closed" && matches!(trouble.detail.as_str(), "busy" | "deadline")
}

/// Returns why `member` did not respond to the diagnostics request. The request counts only if it was sent to the
/// member's address as known to the agent `own`.
fn unanswered<'a>(
    view: &CaseView<'a>,
    own: &AgentDiagnostics,
    member: &MemberDiagnostics,
) -> Option<&'a ConnectFailure> {
    // The queried agent sent the failed requests, so they say nothing about which peers a different agent can reach.
    // Also, a member counts as having responded if its diagnostics arrived.
    if view.own.is_some_and(|queried| !std::ptr::eq(queried, own)) || view.facts_of(member.node).is_some() {
        return None;
    }
    view.silent
        .iter()
        .find(|response| response.node == Some(member.node) && response.addr == member.addr)?
        .trouble
        .as_ref()
}

fn voters<'a>(view: &CaseView<'a>, own: &'a AgentDiagnostics, nodes: &[u64]) -> Vec<VoterStatus<'a>> {
    let voter = |node: &u64| {
        let member = own.members.iter().find(|m| m.node == *node);
        let unanswered = member.and_then(|member| unanswered(view, own, member));
        let is_up = member.is_some_and(|member| is_reached(member) || is_undialled(own, member));
        let reached = *node == own.node || (is_up && unanswered.is_none_or(is_overloaded));
        let mut troubles = unanswered.into_iter().chain(member.and_then(|member| member.trouble.as_ref()));
        let runs = view.facts_of(*node).is_some() || troubles.any(is_overloaded);
        VoterStatus { node: *node, name: view.name_of(*node), reached, runs, unanswered, member }
    };
    nodes.iter().map(voter).collect()
}

/// Returns the agent from whose point of view the Raft group is evaluated. This is the queried agent or, if that agent
/// did not respond, any member of the Raft group that did.
fn observer<'a>(view: &CaseView<'a>) -> Option<&'a AgentDiagnostics> {
    view.own.or_else(|| view.in_same_log().find(|diagnostics| diagnostics.raft.member))
}

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let Some(own) = observer(view).filter(|own| !own.raft.voters.is_empty()) else { return };
    check_first_entry(view, out);
    let all = voters(view, own, &own.raft.voters);
    let explained: BTreeSet<u64> = out.iter().flat_map(|finding| finding.explains.iter().copied()).collect();
    let missing: Vec<&VoterStatus<'_>> = all.iter().filter(|voter| !voter.reached).collect();
    let mut dead: Vec<&VoterStatus<'_>> =
        missing.iter().copied().filter(|voter| !explained.contains(&voter.node)).collect();
    dead.sort_by(|a, b| a.name.cmp(&b.name));
    if !view.is_leaderless() {
        out.extend(missing_voters(view, own, &dead));
        let running = all.iter().filter(|voter| voter.reached && !explained.contains(&voter.node));
        return out.extend(running.filter_map(|voter| suspected(own, voter)));
    }
    let needed = needed(view, own);
    if !has_quorum(&needed) {
        dead.retain(|voter| needed.iter().any(|other| other.node == voter.node));
        if !dead.is_empty() {
            out.push(quorum_down(view, own, &needed, &dead));
        }
        return;
    }
    if own.raft.leaderless_ms.unwrap_or(u64::MAX) > ELECTION_MS && !is_explained(out) {
        out.push(no_leader(view, own, &all));
    }
    // A quorum is reachable, so the missing leader may only mean that an election is in progress. Still report the
    // voters that did not respond to the diagnostics request.
    dead.retain(|voter| voter.unanswered.is_some());
    out.extend(missing_voters(view, own, &dead));
}

fn has_quorum(voters: &[VoterStatus<'_>]) -> bool {
    voters.is_empty() || voters.iter().filter(|voter| voter.reached).count() > voters.len() / 2
}

/// Returns the set of voters that must have a majority. Normally these are the current voters. During a membership
/// change (a joint configuration), the outgoing voters need a majority too. If the outgoing voters lack a majority,
/// this function returns them instead.
fn needed<'a>(view: &CaseView<'a>, own: &'a AgentDiagnostics) -> Vec<VoterStatus<'a>> {
    let outgoing = voters(view, own, &own.raft.outgoing);
    if has_quorum(&outgoing) { voters(view, own, &own.raft.voters) } else { outgoing }
}

/// Returns whether an existing finding explains why a connected quorum cannot elect a leader.
fn is_explained(out: &[Finding]) -> bool {
    let prevents_election = |finding: &Finding| {
        matches!(
            finding.cause,
            Cause::RaftHalted
                | Cause::DamageLost
                | Cause::DamageRepairing
                | Cause::DiskForgot
                | Cause::DiskSlow
                | Cause::ProcessStalled
                | Cause::DiskFull
                | Cause::HistoriesDiffer
                | Cause::TermChurn
                | Cause::NodeRemoved
                | Cause::FirstEntryUncommitted
        ) || finding.isolates
    };
    out.iter().any(prevents_election)
}

/// Describes an unreachable voter in one line.
fn describe_voter(view: &CaseView<'_>, own: &AgentDiagnostics, voter: &VoterStatus<'_>) -> String {
    let Some(member) = voter.member else { return format!("{}: never seen", voter.name) };
    let last = match member.last_up_ms {
        _ if member.connected => "it is connected but does not answer".to_owned(),
        Some(ms) => format!("its connection ended {} ago", format_duration(ms)),
        None => format!("not connected since {} started", own.name),
    };
    let state = match member.state.as_str() {
        "unseen" => String::new(),
        state => format!("gossip says {state} for {}, ", format_duration(member.since_ms)),
    };
    let at = if member.addr.is_empty() { String::new() } else { format!(" at {}", member.addr) };
    let why = member.trouble.as_ref().or(voter.unanswered);
    let why = why.map_or_else(String::new, |trouble| format!("; {}", trouble.text));
    // Look for evidence that the voter is alive only if this agent has already noticed the voter's failure. Before
    // that, other agents may also still have open connections to a dead voter, so their connections prove nothing.
    let alive = liveness_evidence(view, own, member).filter(|_| !is_reached(member));
    let alive = alive.map_or_else(String::new, |proof| format!("; {proof}"));
    format!("{}{at}: {state}{last}{why}{alive}", voter.name)
}

fn quorum_down(
    view: &CaseView<'_>,
    own: &AgentDiagnostics,
    all: &[VoterStatus<'_>],
    dead: &[&VoterStatus<'_>],
) -> Finding {
    let (needed, reached) = (all.len() / 2 + 1, all.iter().filter(|voter| voter.reached).count());
    let mut finding = Finding::new(
        Cause::QuorumDown,
        "voters",
        format!("{needed} of {} voters are needed, but {} reaches only {reached}", all.len(), own.name),
    );
    for voter in dead {
        finding = finding.evidence(describe_voter(view, own, voter));
    }
    let names_of = |runs: bool| -> Vec<String> {
        dead.iter().filter(|voter| voter.runs == runs).map(|voter| voter.name.clone()).collect()
    };
    let (running, names) = (names_of(true), names_of(false));
    let lacking = needed.saturating_sub(reached).max(1).saturating_sub(running.len());
    if lacking == 0 || names.is_empty() {
        let step = format!("ask again in some seconds: {} still ran during this command", list(&running));
        return finding.next(step).next(CHECK_LOAD);
    }
    let which = if lacking >= names.len() { list(&names) } else { format!("any {lacking} of {}", list(&names)) };
    let outcome = if lacking > names.len() {
        "a quorum also needs voters that the other findings name"
    } else {
        "the cluster then works again by itself"
    };
    let directories = if lacking.min(names.len()) == 1 { "its data directory" } else { "their data directories" };
    let finding = finding.next(format!(
        "start {which} with {directories}: `{}`; {outcome}. An agent that runs already is paused, overloaded or cut off: run `quorate doctor` on its machine",
        start_command(view)
    ));
    // Voters that run but are cut off still have their disks. If they complete a quorum, a recovery only loses records.
    let is_cut_off = |voter: &&VoterStatus<'_>| {
        let is_dead = dead.iter().any(|other| other.node == voter.node);
        !voter.reached && !is_dead && voter.member.is_some_and(|m| liveness_evidence(view, own, m).is_some())
    };
    if all.iter().filter(is_cut_off).count() >= lacking {
        return finding;
    }
    let best = view.in_same_log().max_by_key(|it| (it.raft.last, std::ptr::eq(*it, own))).unwrap_or(own);
    // Only agents without a log have responded, and a recovery cannot start from those.
    if !best.raft.member && best.raft.last == 0 {
        return finding;
    }
    finding.discards(
        "any other agent",
        format!(
            "only if their disks are lost for good: on the machine of {}, stop the agent and run `quorate recover --data {}`; of the agents that answered, it has the most entries (up to {}, known to be committed up to {}); records that only the lost disks held are gone",
            best.name,
            path(&best.data),
            best.raft.last,
            best.raft.committed,
        ),
    )
}

/// Builds the finding for a connected quorum that has had no leader for too long, for no known reason.
fn no_leader(view: &CaseView<'_>, own: &AgentDiagnostics, all: &[VoterStatus<'_>]) -> Finding {
    let mut finding = Finding::new(Cause::NoLeader, "voters", "there is no leader, although a quorum is connected");
    for voter in all {
        let state = view.facts_of(voter.node).map_or_else(
            || "it did not answer this command".into(),
            |diagnostics| {
                format!(
                    "{} in term {}, log up to entry {}, start number {}",
                    diagnostics.raft.role, diagnostics.raft.term, diagnostics.raft.last, diagnostics.boot
                )
            },
        );
        finding = finding.evidence(format!("{}: {state}", voter.name));
    }
    if let Some(ms) = own.raft.leaderless_ms {
        finding = finding.evidence(format!("no leader for {}", format_duration(ms)));
    }
    finding
        .next("ask again in some seconds: an election may be in progress")
        .next(CHECK_LOAD)
        .next("if neither explains it, keep the log output of each voter, and report this as a bug")
}

/// Reports voters that are down while a quorum remains. Each one reduces the fault tolerance.
fn missing_voters(view: &CaseView<'_>, own: &AgentDiagnostics, dead: &[&VoterStatus<'_>]) -> Vec<Finding> {
    let leader = view.known_leader().map(|(_, leader)| leader);
    let reached_by_leader = |node: u64| {
        let of_leader = view.reports_about(node).find(|(diagnostics, _)| Some(diagnostics.node) == leader);
        of_leader.is_some_and(|(_, member)| is_reached(member))
    };
    let down = dead.iter().filter(|voter| voter.unanswered.is_some() || !reached_by_leader(voter.node));
    let finding = |voter: &&VoterStatus<'_>| {
        let is_confirmed = !voter.member.is_some_and(is_reached) && !reached_by_leader(voter.node);
        let title = format!("voter {} {}", voter.name, if is_confirmed { "is down" } else { "does not answer" });
        let check =
            (!is_confirmed).then(|| format!("check whether {} runs: `quorate doctor` on its machine", voter.name));
        let finding = Finding::new(Cause::VoterDown, voter.name.clone(), title)
            .severity(Severity::Warning)
            .evidence(describe_voter(view, own, voter))
            .explains(voter.node);
        let name = &voter.name;
        if voter.runs {
            let finding = Finding { title: format!("voter {name} runs, but is not connected"), ..finding };
            return finding.next(format!("ask again in some seconds; {CHECK_LOAD}"));
        }
        check
            .into_iter()
            .fold(finding, Finding::next)
            .next(format!("start {name} again with its data directory: `{}`", start_command(view)))
            .discards(name, format!("if the disk of {name} is lost for good: `quorate forget {name}`"))
    };
    down.map(finding).collect()
}

/// Reports a voter that is reachable, but that gossip suspects of having failed. `quorate status` lists such a voter as
/// a problem, so the diagnosis does too.
fn suspected(own: &AgentDiagnostics, voter: &VoterStatus<'_>) -> Option<Finding> {
    let (name, member) = (&voter.name, voter.member.filter(|member| member.state == "suspect")?);
    let evidence = format!(
        "{name} at {} is connected, but {} has suspected it for {}",
        member.addr,
        own.name,
        format_duration(member.since_ms)
    );
    let finding = Finding::new(Cause::VoterDown, name.clone(), format!("voter {name} is suspect"))
        .severity(Severity::Warning)
        .evidence(evidence)
        .explains(voter.node)
        .next("ask again in some seconds: an agent that runs refutes the suspicion")
        .next(format!("if it recurs: check the load of {name}, and the network with `quorate reachability`"));
    Some(finding)
}

/// Reports a leader if a quorum has not acknowledged the first entry of the leader's term in time.
fn check_first_entry(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    for diagnostics in view
        .in_same_log()
        .filter(|diagnostics| diagnostics.raft.leader == Some(diagnostics.node) && !diagnostics.raft.own_term_committed)
    {
        let timeout_ms = diagnostics.raft.election_timeout_max_ms.saturating_mul(FIRST_ENTRY_TIMEOUTS);
        let Some(since) = diagnostics.raft.leads_ms.filter(|ms| *ms > timeout_ms) else { continue };
        let slow = diagnostics
            .disk
            .hangs_ms
            .map(|ms| format!("its own disk has not confirmed a write for {}", format_duration(ms)));
        let full: Vec<String> = diagnostics.members.iter().filter(|m| m.full).map(|m| m.name.clone()).collect();
        let finding = Finding::new(
            Cause::FirstEntryUncommitted,
            diagnostics.name.clone(),
            format!("{} leads but cannot commit its first entry", diagnostics.name),
        )
        .evidence(format!(
            "it has led term {} for {}; committed up to entry {} of {}; its own disk holds entries up to {}",
            diagnostics.raft.term,
            format_duration(since),
            diagnostics.raft.committed,
            diagnostics.raft.last,
            diagnostics.raft.durable
        ));
        let finding = slow.into_iter().fold(finding, Finding::evidence);
        let finding = if full.is_empty() {
            finding
        } else {
            finding.evidence(format!("disks that are nearly full: {}", list(&full)))
        };
        let finding = finding.next(
            "check the disks of the voters: `quorate status --agent NAME` on each machine shows fsync times and free space",
        );
        // Fewer than three voters have no quorum without their leader.
        let transfer = (diagnostics.raft.voters.len() > 2).then(|| {
            format!("move leadership to another voter: `quorate transfer`; if that fails, restart {}", diagnostics.name)
        });
        out.push(transfer.into_iter().fold(finding, Finding::next));
    }
}

/// Returns whether the cluster is known to have no leader, and the summary lines that precede the findings.
pub(super) fn headline(view: &CaseView<'_>) -> (bool, Vec<String>) {
    let Some(own) = observer(view) else { return (false, Vec::new()) };
    let mut lines = Vec::new();
    match view.known_leader() {
        Some((diagnostics, leader)) => {
            let own_leader = own.raft.leader.is_some() || std::ptr::eq(diagnostics, own);
            let itself = format!(", says {}; {} itself has no leader", diagnostics.name, own.name);
            let itself = if own_leader { String::new() } else { itself };
            lines.push(format!("leader {} (term {}){itself}", view.name_of(leader), diagnostics.raft.term));
        }
        None => {
            let since = own.raft.leaderless_ms.map_or_else(String::new, |ms| format!(" for {}", format_duration(ms)));
            let last = own.raft.last_leader.as_ref().map_or_else(String::new, |name| format!("last: {name}, "));
            lines.push(format!("NO LEADER{since} ({last}term {})", own.raft.term));
        }
    }
    // An agent without a leader may have an outdated list of voters.
    let with_leader =
        view.known_leader().map(|(diagnostics, _)| diagnostics).filter(|diagnostics| diagnostics.raft.member);
    let source = with_leader.filter(|_| own.raft.leader.is_none()).unwrap_or(own);
    let voters = needed(view, source);
    if voters.is_empty() {
        lines.push(format!("quorum    {} knows of no voters", own.name));
    } else {
        let (total, reached) = (voters.len(), voters.iter().filter(|voter| voter.reached).count());
        lines.push(format!("quorum    needs {} of {total} voters, {} reaches {reached}", total / 2 + 1, source.name));
    }
    if own.members.len() >= MESH_MAX {
        let count = view.all().count();
        lines.push(format!("checked   {count} of the agents; to check another, run `quorate doctor` on its machine"));
    }
    (view.is_leaderless(), lines)
}
