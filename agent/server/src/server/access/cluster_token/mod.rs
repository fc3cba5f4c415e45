//! Starts an agent that has a cluster token: it joins the cluster at its join addresses, or helps to found one.
//!
//! | part | job |
//! |---|---|
//! | this file | decides between the two, and makes the provisional certificate |
//! | `inquiry` | asks the join addresses whether they belong to a cluster |
//! | `join` | exchanges the token for a certificate |
//! | `watch` | repeats the inquiry while the agent runs |

mod inquiry;
mod join;
mod watch;

pub(in crate::server) use join::{enrol, join_instead, main_log_id};
pub(in crate::server) use watch::{JoinAs, TokenFindings, Watch};

use super::identity_files::{block_on, lock_identity, unusable};
use crate::config::token::TokenSource;
use crate::config::{Config, ConfigError};
use crate::server::data_dir::archive::{
    IDENTITY, JOINING, LOG, NODE_KEY, discard_provisional_node, has_archived_identity,
};
use crate::server::data_dir::keys::HeldNodeKey;
use crate::server::data_dir::{DataDir, access_file, files};
use crate::server::error::Error;
use inquiry::Answers;
use quorate_certs::{AgentName, ClusterToken, Identity, KeyHash, ProvisionalAuthority};
use quorate_node::node::AccessFile;
use quorate_protocol::log;
use std::path::Path;
use std::time::Duration;

/// How long a new agent listens for an established cluster before it starts as a founder. This only spares it a restart,
/// because a founder goes on asking.
const FIRST_INQUIRY_TIMEOUT: Duration = Duration::from_millis(50);

/// Validates the first start of an agent that joins with `token`.
pub(super) fn check(config: &Config, token: &ClusterToken) -> Result<(), ConfigError> {
    if config.bootstrap {
        let what = "a cluster token cannot be used together with --bootstrap";
        return Err(ConfigError::new(
            what,
            "its agents create their log together",
            "use --expect N on the first N machines",
        ));
    }
    if token.is_light() && config.expect > 0 {
        let what = "a light token cannot be used together with --expect";
        return Err(ConfigError::new(
            what,
            "it founds no cluster",
            "omit --expect, or give this machine the servers' token",
        ));
    }
    Ok(())
}

/// Gives an agent without a certificate either one of the cluster, or a provisional one.
pub(super) fn start(config: &Config, dir: &DataDir, name: &AgentName, tokens: &TokenSource) -> Result<(), Error> {
    let (data, own) = (dir.path(), tokens.own_cluster_tokens());
    let may_found = config.expect > 0 && !data.join(JOINING).exists() && !has_archived_identity(data);
    if let Some(token) = own.first().filter(|_| may_found) {
        if !block_on(Answers::collect(&config.join, &own, FIRST_INQUIRY_TIMEOUT))?.has_member() {
            return sign_provisional(data, name, token);
        }
        files::write(data, JOINING, b"")?;
    }
    join::join(dir, &config.join, name, tokens)
}

fn sign_provisional(data: &Path, name: &AgentName, token: &ClusterToken) -> Result<(), Error> {
    let key = HeldNodeKey::read(data).ok_or_else(|| Error::Options(format!("{NODE_KEY} cannot be read")))?;
    let issued = ProvisionalAuthority::of(token)?.issue(name.clone(), key.pkcs8())?;
    // An interrupted attempt may have left the authority of another token.
    let certs = data.join(IDENTITY);
    let dir = lock_identity(data, &certs)?;
    files::remove(&certs, "ca.pem")?;
    files::sync_dir(data).map_err(files::at("sync", data))?;
    dir.install(&issued)?;
    log::info!(
        "no join address belongs to a cluster yet, so this agent helps to found the cluster {}",
        token.cluster()
    );
    Ok(())
}

/// Discards a provisional identity that cannot found a cluster any more, unless its node has a log. Returns whether it
/// has. The directory must then be opened again.
pub(super) fn discard_if_useless(config: &Config, dir: &DataDir, tokens: &TokenSource) -> Result<bool, Error> {
    let data = dir.path();
    // An interrupted discard may have left `cert.pem` without its key.
    let identity = Identity::load_for_renewal(&data.join(IDENTITY));
    let is_provisional = identity
        .as_ref()
        .map_or_else(|_| data.join(JOINING).exists() && !data.join(LOG).exists(), Identity::is_provisional);
    if !is_provisional || main_log_id(data).is_some() {
        return Ok(false);
    }
    tokens.read_cluster_tokens()?;
    let node_key = KeyHash::of_ed25519(&dir.node_key()?.public());
    let is_current = |identity: Identity| {
        let is_renamed = config.name.as_ref().is_some_and(|name| name != identity.subject().name().as_str());
        identity.key_hash() == node_key && !is_renamed && token_of(&identity, tokens).is_some()
    };
    if config.expect > 0 && !data.join(JOINING).exists() && identity.is_ok_and(is_current) {
        return Ok(false);
    }
    discard_provisional_node(data).map(|()| true)
}

/// Returns the token with which the agent in `data` is founding a cluster, or `None` if its cluster has replaced the
/// provisional authority, or never had one.
pub(in crate::server) fn founding_token(
    data: &Path,
    identity: &Identity,
    tokens: Option<&TokenSource>,
) -> Result<Option<ClusterToken>, Error> {
    if !is_founding(data, identity) {
        return Ok(None);
    }
    tokens.filter(|it| it.is_given()).map(TokenSource::read_cluster_tokens).transpose()?;
    tokens.and_then(|tokens| token_of(identity, tokens)).map(Some).ok_or_else(|| Error::Foreign {
        path: data.into(),
        what: "belongs to an agent that has begun to found a cluster with a token that it does not have now".into(),
        next: "start it with that token; it has no records yet, so you can also use an empty --data",
    })
}

/// Fails for a directory whose cluster was never founded completely, and so has no data.
pub(in crate::server) fn refuse_unfounded(data: &Path) -> Result<(), Error> {
    match Identity::load_for_renewal(&data.join(IDENTITY)) {
        Ok(identity) if is_founding(data, &identity) => Err(Error::Foreign {
            path: data.into(),
            what: "belongs to an agent that has not seen the founding of its cluster complete, so it has no data"
                .into(),
            next: "use another agent's directory; if there is none, start all agents with empty directories",
        }),
        _ => Ok(()),
    }
}

/// Removes the provisional authority from the files of an agent that has renewed its certificate.
pub(super) fn distrust_provisional(data: &Path, identity: &Identity) -> Result<(), Error> {
    // A start normally needs no lock on the directory, which a command may hold.
    if identity.is_provisional() || identity.roots().len() < 2 {
        return Ok(());
    }
    lock_identity(data, &data.join(IDENTITY))?.drop_provisional_authority().map_err(unusable)
}

fn is_founding(data: &Path, identity: &Identity) -> bool {
    identity.is_provisional() && !matches!(access_file::read(data), AccessFile::Valid(copy) if copy.table.is_founded())
}

fn token_of(identity: &Identity, tokens: &TokenSource) -> Option<ClusterToken> {
    tokens.own_cluster_tokens().into_iter().find(|token| token.cluster() == identity.cluster())
}
