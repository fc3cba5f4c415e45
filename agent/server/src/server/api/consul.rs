//! Connects the Consul port to the agent.

use super::backend::{AgentBackend, DEV_NAME};
use crate::config::{ConfigError, token};
use quorate_certs::{Identity, Principal, Role};
use quorate_gateway::gateway::caller::Caller;
use quorate_gateway::gateway::consul::{Anonymous, Settings, UnreadableToken};
use quorate_protocol::log;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name under which probes without a token share a quota. No credential can have it.
const PROBER_NAME: &str = "(no token)";

/// The agent's settings for the port.
#[derive(Debug)]
pub(super) struct Options {
    pub(super) token_file: Option<PathBuf>,
    pub(super) datacenter: String,
}

fn read_default_token(file: &Path) -> Result<String, ConfigError> {
    token::read_file(file, "--consul-token-file")
}

/// Warns if the file is unusable. That does not stop the agent, because a new cluster has no token yet.
pub(super) fn check_token_file(file: &Path) {
    if let Err(error) = read_default_token(file) {
        log::warn!("the Consul port refuses requests without a token: {error}");
    }
}

pub(super) fn settings(
    backend: Arc<AgentBackend>,
    identity: &Identity,
    origins: &[String],
    options: &Options,
    is_loopback: bool,
) -> io::Result<Settings> {
    let anonymous = match options.token_file.clone().filter(|_| is_loopback) {
        Some(file) => Anonymous::DefaultToken(Box::new(move || {
            read_default_token(&file).map_err(|error| UnreadableToken { what: error.message, hint: error.next })
        })),
        None if backend.is_dev => {
            let admin = Principal::client(backend.cluster, Role::Admin, DEV_NAME).map_err(io::Error::other)?;
            let client = backend.client(admin, None).map_err(io::Error::other)?;
            Anonymous::Caller(Arc::new(Caller::new(DEV_NAME.into(), Role::Admin, client, backend.quotas.of(DEV_NAME))))
        }
        None => Anonymous::Refused,
    };
    let own_client = backend.client(identity.principal().clone(), None).map_err(io::Error::other)?;
    let prober = || Caller::new(PROBER_NAME.into(), Role::Read, own_client.clone(), backend.quotas.of(PROBER_NAME));
    Ok(Settings {
        prober: is_loopback.then(|| Arc::new(prober())),
        own_client,
        anonymous,
        datacenter: options.datacenter.clone(),
        origins: origins.to_vec(),
        metrics: Arc::clone(backend.context.consul.get_or_init(Arc::default)),
        stop: backend.context.stop.clone(),
        backend,
    })
}
