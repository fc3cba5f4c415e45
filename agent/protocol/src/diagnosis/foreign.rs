//! Rules for contact with agents that have certificates of another authority or cluster.
//!
//! The usual cause is a machine that lost its disk, and created a new cluster at its old address. The two sides cannot
//! see each other's records. The rules therefore advise discarding a data directory only on an agent that has no log, or
//! on one that has taken the address of a member of a working cluster.

use super::advice::join_as_new_node;
use super::case::CaseView;
use super::humanize::{count, format_duration, path};
use super::{Cause, Finding, Severity};
use crate::diagnostics::{AgentDiagnostics, FailedInbound};

/// A failed connection from an agent of the diagnosed cluster to a foreign one.
pub(super) struct Contact<'a> {
    /// The name of the agent that connected.
    pub(super) me: &'a str,
    /// Its certificate directory.
    pub(super) certs: &'a str,
    /// Its data directory.
    pub(super) data: &'a str,
    pub(super) has_log: bool,
    /// The name of the member that should be at `addr`, if there is one.
    pub(super) member: Option<&'a str>,
    pub(super) addr: &'a str,
}

pub(super) fn is_foreign(cause: Cause) -> bool {
    matches!(cause, Cause::OtherAuthority | Cause::OtherCluster)
}

/// Reports calls from another cluster. They do not affect this one, and anyone can cause them, so they are only a
/// warning. Agents report a call for 30 s.
pub(super) fn calls(view: &CaseView<'_>, callee: &AgentDiagnostics, cause: Cause, call: &FailedInbound) -> Finding {
    let (name, from) = (&callee.name, &call.from);
    let finding = Finding::new(cause, from, format!("an agent or client of another cluster calls from {from}"))
        .severity(Severity::Warning)
        .evidence(format!(
            "{} refused connections from {from}: {}, last {} ago: {}",
            view.subject(callee),
            count(call.count, "time"),
            format_duration(call.ago_ms),
            call.trouble.text
        ));
    let is_alone = callee.raft.voters == [callee.node];
    let second_cluster = is_alone.then(|| {
        format!("if {name} was started with --init or --bootstrap after it lost its disk, it has created a second cluster, and the callers have the records: stop using {name}")
    });
    second_cluster
        .into_iter()
        .fold(finding, Finding::next)
        .next(format!("run `quorate doctor` on the machine at {from}: it says why that side calls, and what to do"))
        .next("no data directory needs to change because of this warning, which ends 30 s after the last call")
}

/// Adds the steps for a foreign agent at the address of a member or at a join address.
pub(super) fn add_steps(view: &CaseView<'_>, finding: Finding, contact: &Contact<'_>) -> Finding {
    let Contact { me, certs, data, has_log, member, addr } = *contact;
    let finding = finding.next(format!(
        "compare the two clusters and their records: `quorate status` on the machine of {me}, and on the one at {addr}"
    ));
    let finding = match member {
        Some(_) => finding,
        None => finding.next(format!("if {addr} is the wrong address, remove it from --join of {me}")),
    };
    if !view.has_own_authority {
        // An agent that has lost all its connections has probably received the wrong certificate itself.
        let (name, dir) = member.filter(|_| view.leader().is_some()).map_or((me, path(certs)), |name| (name, path("")));
        return finding
            .next(format!("compare the certificates: `quorate certs inspect {}` on both machines", path(certs)))
            .next(format!("if {name} has the wrong one: `quorate certs issue agent {name} --out OUT` on the machine that keeps the right authority, then copy OUT/{name} to {dir} on the machine of {name}, and restart the agent"));
    }
    if !has_log {
        let step = format!("if {me}, which has no log, should belong to that cluster, then ");
        return finding.discards(me, step + &join_as_new_node(view, me, data));
    }
    match member.filter(|_| view.leader().is_some()) {
        Some(name) => {
            let step = format!(
                "if {name} lost its disk and was started with --init, it has created a second cluster: save any records that you need from it, and remove --init; then "
            );
            let agent = format!("{name} ({addr})");
            finding.discards(name, step + &join_as_new_node(view, &agent, ""))
        }
        None if member.is_some() => finding.next(format!(
            "keep the data directory of {me}, which may have the only copy of the records, and restore the quorum first: `quorate explain {}`",
            Cause::QuorumDown.code()
        )),
        None => finding.next(format!("if one of the two clusters was created by mistake: `quorate explain {}`", Cause::OtherAuthority.code())),
    }
}
