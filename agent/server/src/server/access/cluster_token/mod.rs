//! The steps by which an agent with a cluster token joins the cluster at its join addresses, or helps to found one.
//!
//! | part | job |
//! |---|---|
//! | this file | makes the provisional certificate, and checks it at later starts |
//! | `inquiry` | asks the join addresses whether they belong to a cluster |
//! | `join` | exchanges the token for a certificate |
//! | `watch` | repeats the inquiry while the agent runs |

mod inquiry;
mod join;
mod watch;

pub(in crate::server) use join::{enrol, join};
pub(in crate::server) use watch::{TokenFindings, Watch};

use super::identity_files::{block_on, lock_identity, unusable};
use crate::config::token::TokenSource;
use crate::server::data_dir::archive::{IDENTITY, NODE_KEY};
use crate::server::data_dir::keys::HeldNodeKey;
use crate::server::data_dir::{access_file, files};
use crate::server::error::Error;
use inquiry::Answers;
use quorate_certs::{AgentName, ClusterToken, Identity, ProvisionalAuthority};
use quorate_node::entry::Survey;
use quorate_node::node::AccessFile;
use quorate_protocol::log;
use std::path::Path;
use std::time::Duration;

/// How long a new agent listens for an established cluster before it starts as a founder. This only spares it a restart,
/// because a founder goes on asking.
const FIRST_INQUIRY_TIMEOUT: Duration = Duration::from_millis(50);

/// Asks the agents at `hosts` briefly whether they belong to a cluster.
pub(super) fn inquire(hosts: &[String], tokens: &TokenSource) -> Result<Survey, Error> {
    Ok(block_on(Answers::collect(hosts, &tokens.own_cluster_tokens(), FIRST_INQUIRY_TIMEOUT))?.survey(None))
}

/// Gives the agent a certificate from the provisional authority of its first token.
pub(super) fn sign_provisional(data: &Path, name: &AgentName, tokens: &TokenSource) -> Result<(), Error> {
    let tokens = tokens.own_cluster_tokens();
    let token = tokens.first().ok_or_else(|| Error::Options("the agent has no cluster token".into()))?;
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
