//! The rule for a cluster token with which no machine can join, because no agent has it.

use super::case::CaseView;
use super::{Cause, Finding};
use crate::limits::printable;

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let members = Vec::from_iter(view.in_same_log().filter(|diagnostics| diagnostics.raft.member));
    // An agent that has not answered may have the token.
    let Some(first) = members.first().filter(|_| view.silent.is_empty()) else { return };
    for id in first.lacking_tokens.iter().filter(|id| members.iter().all(|it| it.lacking_tokens.contains(id))) {
        let id = printable(id);
        let finding = Finding::new(Cause::TokenNotHeld, id.clone(), format!("no agent has the cluster token {id}"))
            .evidence("a machine can join with a token only through an agent that has it too".to_owned())
            .next("add it to the --token-file of the agents at the join addresses")
            .next(format!("if it is no longer in use: `quorate revoke --id {id}`"));
        out.push(finding);
    }
}
