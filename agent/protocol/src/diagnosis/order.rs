//! Ordering of findings: root causes come first, and findings that are only consequences of a root cause are dropped.
//! A finding that no other finding explains is never dropped.

use super::{Cause, Finding};
use std::collections::BTreeSet;

/// Returns whether `cause` can be a consequence of another finding about the same nodes.
fn is_consequence(cause: Cause) -> bool {
    matches!(
        cause,
        Cause::NoJoinAddress
            | Cause::NobodyFounded
            | Cause::WaitingForExpected
            | Cause::NotAdmitted
            | Cause::LinkBroken
            | Cause::QuorumDown
            | Cause::VoterDown
            | Cause::NoLeader
    )
}

/// Merges findings that have the same cause and subject, and keeps all their evidence. Then drops each finding that
/// another finding explains, and sorts root causes first.
pub(super) fn roots_first(findings: Vec<Finding>) -> Vec<Finding> {
    let mut findings = findings;
    // If all voters were restored from backups, do not also report each data directory as a copy. The advice for a copy
    // is to discard the directory, and following it on every voter would destroy the remaining data.
    if findings.iter().any(|finding| finding.cause == Cause::BackupsRestored) {
        findings.retain(|finding| finding.cause != Cause::DirectoryCopied);
    }
    // The cluster refuses a node that has left, and revokes its certificate.
    if let Some(left) = findings.iter().find(|finding| finding.cause == Cause::NodeLeft).map(|it| it.about.clone()) {
        findings.retain(|it| it.about != left || !matches!(it.cause, Cause::NodeRemoved | Cause::CertificateRevoked));
    }
    let isolated = findings.iter().any(|finding| finding.isolates);
    let mut merged: Vec<Finding> = Vec::new();
    for finding in findings {
        if isolated && is_consequence(finding.cause) && !finding.isolates {
            continue;
        }
        match merged.iter_mut().find(|other| other.cause == finding.cause && other.about == finding.about) {
            None => merged.push(finding),
            Some(other) => {
                other.severity = other.severity.max(finding.severity);
                other.explains.extend(finding.explains);
                let new_evidence = finding.evidence.into_iter().filter(|what| !other.evidence.contains(what));
                let new_evidence: Vec<String> = new_evidence.collect();
                other.evidence.extend(new_evidence);
            }
        }
    }
    let explained: BTreeSet<u64> = merged
        .iter()
        .filter(|finding| !is_consequence(finding.cause))
        .flat_map(|finding| finding.explains.iter().copied())
        .collect();
    // Drop a finding about a broken link or a failed voter if another finding explains why the affected node is
    // unreachable.
    merged.retain(|finding| {
        let about_links = matches!(finding.cause, Cause::LinkBroken | Cause::VoterDown);
        !(about_links && !finding.explains.is_empty() && finding.explains.is_subset(&explained))
    });
    merged.sort_by_key(|finding| (std::cmp::Reverse(finding.severity), finding.cause));
    merged
}
