//! Finds the problems that the access table shows, for `status` and `doctor`.

use crate::server::access::signing_key;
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

/// Returns the problem of a leader whose directory `data` lacks the key of the cluster's own authority.
pub(super) fn signing_key_missing(data: &Path, table: &AccessTable) -> Option<Problem> {
    let is_stored = signing_key::load(data, &table.authority()?.certificate).is_ok_and(|key| key.is_some());
    let text = "this agent leads without the signing key, so no certificate can be issued or renewed";
    (!is_stored).then(|| Problem { code: Some(Cause::SigningKeyMissing.code()), text: text.into() })
}

/// Returns the signs that a key may be in the wrong hands. They do not affect the health of the cluster.
pub(super) fn exposed_keys(table: &AccessTable) -> impl Iterator<Item = Problem> {
    let head = table.head();
    let nodes: BTreeSet<u64> = table.credentials().filter_map(|it| it.key()?.node).collect();
    let departed = head.holders.iter().filter(|(node, _)| !nodes.contains(*node) || head.departed.contains(*node));
    let departed = listed(departed.map(|(_, name)| name.as_str()))
        .map(|names| (Cause::HolderDeparted, format!("the signing key may still be on the former disk of {names}")));
    let is_reused =
        |it: &&Credential| it.key().is_some_and(|key| key.is_reused) && !table.has_expired(it, Date::now().unix());
    let reused = listed(table.credentials().filter(is_reused).map(|it| it.owner.name.as_str()))
        .map(|names| (Cause::KeyReused, format!("a second renewal was attempted with a key of {names}")));
    departed.into_iter().chain(reused).map(|(cause, text)| Problem { code: Some(cause.code()), text })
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
