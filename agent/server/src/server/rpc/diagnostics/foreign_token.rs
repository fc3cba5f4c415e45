//! Detects that an agent has a join token of another cluster than its data directory.

use quorate_certs::{Identity, JoinToken};
use quorate_node::machine::access::AccessTable;
use quorate_protocol::access::CredentialId;
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnostics::Problem;

/// Returns the problem of an agent with this `identity`, if `token` is certainly not of its cluster.
pub(super) fn problem(token: &JoinToken, identity: &Identity, table: Option<&AccessTable>) -> Option<Problem> {
    let (name, cluster) = (identity.subject().name(), identity.cluster());
    let is_own = token.is_of_cluster(cluster).or_else(|| has_had_authority(table?, token))?;
    (!is_own).then(|| Problem {
        code: Some(Cause::ForeignToken.code()),
        text: format!(
            "the join token of {name} is of another cluster than its data directory (cluster {cluster}), so the token's cluster does not see what is written here; remove the token, or join with an empty data directory"
        ),
    })
}

/// Returns whether the token's authority is one of the cluster's, or `None` if the table no longer lists all of them.
fn has_had_authority(table: &AccessTable, token: &JoinToken) -> Option<bool> {
    let (listed, key) = (&table.head().authorities, CredentialId(token.authority().to_bytes()));
    (listed.first()?.generation <= 1).then(|| listed.iter().any(|authority| authority.key == key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_certs::KeyHash;
    use quorate_node::machine::access_command::Authority;

    #[test]
    fn token_without_a_cluster_is_judged_only_while_all_authorities_are_listed() {
        let token = JoinToken::generate(KeyHash::from_bytes([1; 32])).unwrap();
        let verdict = |generation, key| {
            let (mut table, key) = (AccessTable::default(), CredentialId([key; 32]));
            table.replace_authority(Authority {
                generation,
                key,
                certificate: Vec::new(),
                link: Vec::new(),
                expires: 0,
            });
            has_had_authority(&table, &token)
        };
        assert_eq!([verdict(1, 1), verdict(1, 2), verdict(2, 2)], [Some(true), Some(false), None]);
        assert_eq!(has_had_authority(&AccessTable::default(), &token), None);
    }
}
