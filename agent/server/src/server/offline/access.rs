//! Carries the access table and the cluster's own authority into a restored or recovered log.
//!
//! The agent of the new log is its only voter, so it needs the signing key and a listed certificate before it starts. If
//! the signing key is lost, a new authority replaces the old one.

use crate::server::access::signer;
use crate::server::access::signing_key::{self, StoredKey};
use crate::server::data_dir::access_file;
use crate::server::data_dir::archive::IDENTITY;
use crate::server::error::Error;
use crate::server::wall_clock::now_us;
use quorate_certs::{
    AgentName, ClusterId, Date, Identity, IdentityDir, Issued, OwnAuthority, PrivateKey, Subject, Validity,
};
use quorate_node::machine::access::AccessTable;
use quorate_node::node::{AccessCopy, AccessFile};
use quorate_protocol::access::CredentialId;
use quorate_raft::{NodeId, Wall};
use std::path::Path;
use std::time::Duration;

/// What becomes of the certificate authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthorityOutcome {
    /// The cluster has an outside authority.
    Outside,
    /// The cluster keeps its own authority.
    Kept,
    /// The cluster gets a new authority, so all agents and clients must join again.
    New,
}

/// The agent that leads the new log.
#[derive(Clone, Copy, Debug)]
pub(super) struct SoleVoter<'a> {
    pub(super) data: &'a Path,
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) name: &'a str,
}

/// Returns the table in the data directory `data`, if it has a valid copy.
pub fn stored_table(data: &Path) -> Option<AccessTable> {
    if let AccessFile::Valid(copy) = access_file::read(data) { Some(copy.table) } else { None }
}

/// Returns the open authority of `table`, if it has not expired and the data directory `data` has its key.
pub(super) fn stored_authority(data: &Path, table: &AccessTable) -> Result<Option<OwnAuthority>, Error> {
    let valid = table.authority().filter(|open| open.expires > Date::now().unix());
    valid.map_or(Ok(None), |open| signing_key::load(data, &open.certificate))
}

/// Makes `table` that of a new log, and stores the signing key and the certificate of `voter` in its data directory.
///
/// `authority` is the table's open authority, if its key has survived. The keys of the other agents stay valid only if
/// they `may_rejoin` with their shards.
pub(super) fn hand_over(
    table: &mut AccessTable,
    authority: Option<OwnAuthority>,
    voter: SoleVoter<'_>,
    may_rejoin: bool,
) -> Result<AuthorityOutcome, Error> {
    table.raise_version(Wall(now_us()));
    let Some(generation) = table.authority().map(|open| open.generation) else { return Ok(AuthorityOutcome::Outside) };
    let (authority, generation, outcome) = match authority {
        Some(authority) => (authority, generation, AuthorityOutcome::Kept),
        None => {
            let (authority, generation) = (OwnAuthority::create(voter.cluster)?, generation.saturating_add(1));
            table.replace_authority(signer::row(&authority, generation, Vec::new()).map_err(Error::Options)?);
            (authority, generation, AuthorityOutcome::New)
        }
    };
    // This drops the key of an unfinished rotation, which may be on disks that the table does not list.
    signing_key::write(voter.data, &[StoredKey { generation, key: authority.key().clone() }])?;
    table.head_mut().holders.insert(voter.node, voter.name.into());
    if !has_listed_identity(table, voter) {
        issue_identity(table, &authority, voter)?;
    }
    if !may_rejoin {
        table.depart_all_except(voter.node);
    }
    Ok(outcome)
}

fn has_listed_identity(table: &AccessTable, voter: SoleVoter<'_>) -> bool {
    let Ok(identity) = Identity::load_for_renewal(&voter.data.join(IDENTITY)) else { return false };
    let listed = table.credential(&CredentialId(identity.key_hash().to_bytes()));
    listed.is_some_and(|it| it.is_agent_key() && it.owner.name == voter.name)
        && !table.head().departed.contains(&voter.node)
        && !identity.is_provisional()
}

fn issue_identity(table: &mut AccessTable, authority: &OwnAuthority, voter: SoleVoter<'_>) -> Result<(), Error> {
    let name = AgentName::new(voter.name).map_err(|error| Error::Options(error.to_string()))?;
    let (key, now) = (PrivateKey::generate()?, Date::now());
    let validity = Validity::starting(now, Duration::from_secs(table.head().cert_ttl_secs));
    let certificate = authority.sign(key.public(), &Subject::agent(voter.cluster, name).into(), validity)?;
    let chain: Vec<&[u8]> = std::iter::once(certificate.as_slice()).chain(table.links()).collect();
    let dir = voter.data.join(IDENTITY);
    let dir = IdentityDir::try_lock(&dir)?.ok_or(Error::InUse { path: dir })?;
    dir.install(&Issued::from_parts(&key, &chain, authority.certificate()))?;
    let id = CredentialId(key.hash().to_bytes());
    table.add_agent_key((voter.node, voter.name), id, now.unix(), validity.not_after.unix());
    Ok(())
}

/// Stores `table` as that of the log `log_id`, so that the agent enforces it from its start.
pub(super) fn store_table(data: &Path, log_id: [u8; 16], table: &AccessTable) -> Result<(), Error> {
    access_file::write(data, &AccessCopy { log_id, table: table.clone() })
}
