//! The rule for a cluster token with which no machine can join, because no agent has it.
//!
//! Each agent with the log reports the valid tokens that it lacks, as problems whose text is the token's id.

use super::case::CaseView;
use super::{Cause, Finding};

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let members = Vec::from_iter(view.in_same_log().filter(|diagnostics| diagnostics.raft.member));
    // An agent that has not answered may have the token.
    let Some(first) = members.first().filter(|_| view.silent.is_empty()) else { return };
    let lacking = first.problems.iter().filter(|problem| problem.code == Some(Cause::TokenNotHeld.code()));
    for problem in lacking.filter(|problem| members.iter().all(|it| it.problems.contains(problem))) {
        // The text goes into a command, and another agent has sent it.
        let Ok(id) = hex::decode(&problem.text).map(hex::encode) else { continue };
        let finding = Finding::new(Cause::TokenNotHeld, id.clone(), format!("no agent has the cluster token {id}"))
            .evidence("a machine can join with a token only through an agent that has it too".to_owned())
            .next("add it to the --token-file of the agents at the join addresses")
            .next(format!("if it is no longer in use: `quorate revoke --id {id}`"));
        out.push(finding);
    }
}
