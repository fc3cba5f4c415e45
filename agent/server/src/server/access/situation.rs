//! Describes an agent's settings, tokens and data directory to the core that decides how it enters a cluster.

use crate::config::Config;
use crate::config::token::TokenSource;
use crate::server::data_dir::archive::{FORMATION, IDENTITY, INIT, JOINING, LOG, REJOIN, has_archived_identity};
use crate::server::data_dir::files;
use crate::server::data_dir::keys::HeldNodeKey;
use quorate_certs::{Date, Identity, KeyHash};
use quorate_node::bootstrap::Record;
use quorate_node::entry::{Certificate, Directory, Flags, Situation, Survey, Token};
use quorate_raft::wal::{self, OsDisk};
use quorate_transport::NodeKey;
use std::path::Path;

/// Returns the situation of an agent whose certificate, if any, is in its data directory `data`.
pub(super) fn observe(config: &Config, data: &Path, tokens: &TokenSource, survey: Option<Survey>) -> Situation {
    let has_log = main_log_id(data).is_some();
    let identity =
        data.join(IDENTITY).join("cert.pem").exists().then(|| Identity::load_for_renewal(&data.join(IDENTITY)));
    let has_met_cluster = data.join(JOINING).exists();
    let is_provisional = match &identity {
        Some(Ok(identity)) => identity.is_provisional(),
        // An interrupted discard may have left `cert.pem` without its key.
        Some(Err(_)) => has_met_cluster && !data.join(LOG).exists(),
        None => false,
    };
    // Reading a pipe may block, so only an agent that needs its token does that.
    let needs_token = !config.init && identity.is_none() || is_provisional && !has_log;
    let token = tokens.is_given().then(|| if needs_token { kind_of(tokens) } else { Token::Unknown });
    let certificate = match identity {
        None => Certificate::Missing,
        Some(identity) if is_provisional => {
            Certificate::Provisional(identity.ok().and_then(|identity| token_position(&identity, config, data, tokens)))
        }
        Some(Ok(identity)) if identity.renews_at().is_none() => Certificate::Outside,
        Some(_) => Certificate::Issued,
    };
    let directory = Directory {
        certificate,
        has_log,
        // A holder of shards needs a token to rejoin a log whose restore has replaced the authority.
        has_foreign_log: data.join(LOG).exists() && (config.init || !data.join(REJOIN).exists()),
        vote: voted_log(data),
        has_met_cluster,
        has_left: has_archived_identity(data),
        has_new_authority: data.join(INIT).exists(),
    };
    Situation { flags: flags(config, token), directory, survey, now_secs: Date::now().unix() }
}

/// Returns the situation of an agent with `--certs`.
pub(super) fn observe_with_certs(config: &Config, data: &Path) -> Situation {
    let has_log = main_log_id(data).is_some();
    let directory = Directory { certificate: Certificate::Outside, has_log, ..Directory::default() };
    Situation { flags: flags(config, None), directory, survey: None, now_secs: Date::now().unix() }
}

/// Returns whether the agent of the data directory `data` has never met a cluster.
pub(super) fn is_newcomer(data: &Path) -> bool {
    let traces = [data.join(IDENTITY).join("cert.pem"), data.join(LOG), data.join(JOINING), data.join(REJOIN)];
    traces.iter().all(|path| matches!(path.try_exists(), Ok(false))) && !has_archived_identity(data)
}

fn flags(config: &Config, token: Option<Token>) -> Flags {
    let Config { init, bootstrap, expect, .. } = *config;
    Flags { init, bootstrap, expect: expect as usize, has_join_addresses: !config.join.is_empty(), token }
}

fn kind_of(tokens: &TokenSource) -> Token {
    if tokens.read_cluster_tokens().is_err() {
        return Token::Unknown;
    }
    match tokens.own_cluster_tokens().first() {
        None => Token::Join,
        Some(token) if token.is_light() => Token::Light,
        Some(_) => Token::Server,
    }
}

/// Returns the position of the token that has signed the provisional `identity`, if that still fits the agent.
fn token_position(identity: &Identity, config: &Config, data: &Path, tokens: &TokenSource) -> Option<usize> {
    let node_key = NodeKey::load(HeldNodeKey::read(data)?.pkcs8()).ok()?;
    let is_renamed = config.name.as_ref().is_some_and(|name| name != identity.subject().name().as_str());
    let fits = identity.key_hash() == KeyHash::of_ed25519(&node_key.public()) && !is_renamed;
    tokens.own_cluster_tokens().iter().position(|token| fits && token.cluster() == identity.cluster())
}

/// Returns the id of the log that the agent in `data` has voted to create.
fn voted_log(data: &Path) -> Option<[u8; 16]> {
    let stored = files::read(&data.join(FORMATION)).ok()??;
    Some(Record::decode(&stored).ok()?.1.bootstrap_vote?.proposal.id())
}

/// Returns the id of the main log in `data`. A log that cannot be read counts as one with an unknown id.
pub(super) fn main_log_id(data: &Path) -> Option<[u8; 16]> {
    let disk = OsDisk::open_to_look(data.join(LOG)).ok()?;
    match wal::peek(&disk) {
        Ok(meta) => meta.log_id,
        Err(_) => {
            wal::Disk::list(&disk).is_ok_and(|names| names.iter().any(|it| it.ends_with(".wal"))).then_some([0; 16])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_with_a_trace_of_a_cluster_is_no_newcomer() {
        for trace in ["identity/cert.pem", LOG, JOINING, REJOIN] {
            let data = tempfile::tempdir().unwrap();
            std::fs::create_dir(data.path().join(IDENTITY)).unwrap();
            assert!(is_newcomer(data.path()));
            std::fs::write(data.path().join(trace), "").unwrap();
            assert!(!is_newcomer(data.path()), "{trace}");
        }
    }
}
