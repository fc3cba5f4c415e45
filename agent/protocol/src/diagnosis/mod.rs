//! Derives causes from diagnostics: why there is no leader, why an agent is not a member, and what is about to fail.
//!
//! This module is pure: it sends no requests, reads no files and has no clock. The same rules therefore apply to a
//! running agent and to an unused data directory, and each rule can be tested with diagnostics alone.
//!
//! Each rule detects one cause and lists the evidence for it. A finding that another finding explains is not reported
//! as a separate cause (see `order.rs`). For example, an expired certificate explains why no peer responds, which in
//! turn explains why there is no quorum.

mod advice;
mod agents;
mod case;
mod cause;
mod cluster_tokens;
mod disks;
mod explain;
mod finding;
mod foreign;
mod formation;
mod humanize;
mod identity;
mod levels;
mod links;
mod local;
mod order;
mod pages;
mod quorum;
#[doc(hidden)]
pub mod reported;
mod restored;
pub mod shards;
mod tables;
#[cfg(test)]
mod tests;
mod trust;
mod unfinished;

pub use case::AuthorityKind;
pub use case::{Case, LocalFacts, LocalTrouble};
pub use cause::{Cause, Severity};
pub use explain::{nearest, page};
pub use finding::without_wipe_advice;
pub use finding::{Diagnosis, Finding};
#[doc(hidden)]
pub use formation::cause_of_answered_join;
pub use humanize::{format_duration, list};

use case::CaseView;

/// Runs all rules on the collected diagnostics and returns the findings, root causes first.
#[must_use]
pub fn diagnose(case: &Case) -> Diagnosis {
    diagnose_under(case, AuthorityKind::Outside)
}

/// Like [`diagnose`], with the rules and remedies for certificates that apply under `authority`.
pub fn diagnose_under(case: &Case, authority: AuthorityKind) -> Diagnosis {
    let view = CaseView::of(case, authority);
    let mut found = Vec::new();
    local::check(&view, &mut found);
    trust::check(&view, &mut found);
    identity::check(&view, &mut found);
    agents::check(&view, &mut found);
    disks::check(&view, &mut found);
    links::check(&view, &mut found);
    levels::check(&view, &mut found);
    cluster_tokens::check(&view, &mut found);
    unfinished::check(&view, &mut found);
    formation::check(&view, &mut found);
    restored::check(&view, &mut found);
    quorum::check(&view, &mut found);
    agents::add_reported_problems(&view, &mut found);
    let (no_leader, headline) = quorum::headline(&view);
    let findings = order::roots_first(found);
    Diagnosis { agent: view.name(), leader: view.leader(), no_leader, headline, findings }
}
