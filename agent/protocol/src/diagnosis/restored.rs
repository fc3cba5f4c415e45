//! The rule for voters that were restored from backups taken at different times.
//!
//! Each voter remembers the boot number (start count) of its peers. After such a restore, a peer can have a lower boot
//! number than a voter remembers. The voters therefore reject each other, and no quorum forms. `identity.rs` covers a
//! single restored agent.
//!
//! These data directories hold the only remaining copies of the log. The rule therefore never recommends moving one of
//! them away before another has been recovered.

use super::case::CaseView;
use super::humanize::{list, path};
use super::{Cause, Finding};
use crate::diagnostics::MemberDiagnostics;
use std::collections::BTreeSet;

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let Some(own) = view.own.filter(|own| view.is_leaderless() && own.raft.voters.len() > 1) else { return };
    let voters: BTreeSet<u64> = own.raft.voters.iter().copied().collect();
    let refusals = refusals(view, &voters);
    if refusals.is_empty() {
        return;
    }
    // Report nothing if a quorum could still be formed from voters that do not reject each other, counting stopped
    // voters too. In that case the operator should first start the stopped voters.
    let compatible_voters = |one: &u64| voters.iter().filter(|other| !refusals.contains(&pair(*one, **other))).count();
    if voters.iter().map(compatible_voters).max().unwrap_or(0) > voters.len() / 2 {
        return;
    }
    let refused: BTreeSet<u64> = refusals.iter().flat_map(|(one, other)| [*one, *other]).collect();
    let names: Vec<String> = refused.iter().map(|node| view.name_of(*node)).collect();
    let mut finding = Finding::new(
        Cause::BackupsRestored,
        "voters",
        format!("{} were restored from different backups, and refuse each other", list(&names)),
    );
    for (one, other) in &refusals {
        let names = [view.name_of(*one), view.name_of(*other)];
        finding = finding.evidence(format!(
            "{} refuse each other: the data directory of one is older than the other remembers",
            list(&names)
        ));
    }
    // Suggest the voter with the most entries. This is only a hint, because the term of each voter's last entry is
    // unknown here. `quorate recover` prints each voter's exact log position.
    let answered = view.in_same_log().filter(|diagnostics| voters.contains(&diagnostics.node));
    let best = answered.max_by_key(|diagnostics| (diagnostics.raft.last, diagnostics.raft.term, diagnostics.node));
    let best = best.map_or_else(String::new, |diagnostics| {
        format!(
            "; of the agents that answered, {} holds the most entries (up to {})",
            diagnostics.name, diagnostics.raft.last
        )
    });
    let all = list(&voters.iter().map(|node| view.name_of(*node)).collect::<Vec<_>>());
    finding = refused.into_iter().fold(finding, Finding::explains);
    out.push(
        finding
            .next(format!(
                "stop {}, then see what its disk holds: `quorate recover --data {}`; the command changes nothing until you answer",
                own.name,
                path(&own.data)
            ))
            .next(format!(
                "do that on every voter; answer only on the one with the highest position (first the term, then the entry){best}; then start that agent"
            ))
            .discards(&all, format!(
                "only then, on the machines of {all} except the recovered one: `mv DATA DATA.old`, and start the agent with --join: it joins as a new node"
            )),
    );
}

fn pair(one: u64, other: u64) -> (u64, u64) {
    (one.min(other), one.max(other))
}

/// Returns the pairs of voters in which one has rejected the other as a copy or an old backup.
fn refusals(view: &CaseView<'_>, voters: &BTreeSet<u64>) -> BTreeSet<(u64, u64)> {
    let is_old = |detail: &str| matches!(detail, "stale" | "copy");
    let mut pairs = BTreeSet::new();
    for diagnostics in view.in_same_log() {
        let rejected = diagnostics.strangers.iter().filter(|peer| is_old(&peer.detail)).map(|s| s.node);
        let is_refused = |m: &&MemberDiagnostics| !m.connected && m.trouble.as_ref().is_some_and(|t| is_old(&t.detail));
        let members = diagnostics.members.iter().filter(is_refused).map(|member| member.node);
        let dials = diagnostics.dials.iter().filter(|dial| is_old(&dial.trouble.detail));
        // Attribute a join address to the member that is known at that address, if any.
        let at = |seed: &str| diagnostics.members.iter().find(|member| !member.connected && member.addr == seed);
        let dialled = dials.filter_map(|dial| Some(at(&dial.seed)?.node));
        pairs.extend(rejected.chain(members).chain(dialled).map(|other| pair(diagnostics.node, other)));
    }
    pairs.retain(|(one, other)| one != other && voters.contains(one) && voters.contains(other));
    pairs
}
