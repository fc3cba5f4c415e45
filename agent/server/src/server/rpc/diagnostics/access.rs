//! Finds the problems that the access table shows, for `status` and `doctor`.

use crate::server::data_dir::archive::ACCESS;
use quorate_certs::Date;
use quorate_node::machine::access::{AccessTable, Credential};
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnostics::Problem;
use std::collections::BTreeSet;
use std::path::Path;

/// The maximum number of names in one problem.
const NAMED_MAX: usize = 8;

/// Returns the problem of an agent that has no valid table in its directory `data`. Returns `None` for a new agent, which
/// gets its first table as soon as it has a leader.
pub(super) fn table_missing(data: &Path, is_leaderless: bool) -> Option<Problem> {
    let text = "this agent has no valid access table, and serves no records or keys until the leader has sent it";
    let problem = Problem { code: Some(Cause::AccessTableMissing.code()), text: text.into() };
    (is_leaderless || data.join(ACCESS).exists()).then_some(problem)
}

/// Returns the problem of keys that may have been copied. It does not affect the health of the cluster.
pub(super) fn reused_keys(table: &AccessTable) -> Option<Problem> {
    let is_reused =
        |it: &&Credential| it.key().is_some_and(|key| key.is_reused) && !table.has_expired(it, Date::now().unix());
    let names = listed(table.credentials().filter(is_reused).map(|it| it.owner.name.as_str()))?;
    let text = format!("a second renewal was attempted with a key of {names}");
    Some(Problem { code: Some(Cause::KeyReused.code()), text })
}

/// Joins the distinct `names`. Returns `None` if there are none.
fn listed<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let names: BTreeSet<&str> = names.collect();
    let list = names.iter().copied().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        1..=NAMED_MAX => Some(list),
        count => Some(format!("{list} and {} more", count - NAMED_MAX)),
    }
}
