//! Provides an agent's certificate before it starts: lets the agent enter a cluster, or replaces a certificate that is not
//! valid at this time.

use super::cluster_token;
use super::entry::{Entry, with_founding};
use super::identity_files::{ATTEMPT_TIMEOUT, block_on, failure, lock_identity, unusable};
use super::identity_renewal::{ClockWait, enrol_again, known_addrs, renewal_request, sign_own_certificate};
use super::situation::{observe, observe_with_certs};
use crate::config::token::TokenSource;
use crate::config::{Config, ConfigError};
use crate::server::data_dir::access_file;
use crate::server::data_dir::archive::IDENTITY;
use crate::server::error::Error;
use crate::server::init_probe::ResponderSlot;
use quorate_certs::{Date, Identity};
use quorate_client::client::enrol::EnrolError;
use quorate_node::entry::{Founding, Step};
use quorate_node::node::AccessFile;
use quorate_protocol::log;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// A configuration whose certificate is on disk.
pub struct Prepared {
    pub config: Config,
    /// Whether this start creates the cluster.
    pub is_new_cluster: bool,
}

/// Obtains a valid certificate if `config` calls for the cluster's own authority. Blocks for about ten seconds at most.
pub(in crate::server) fn prepare(
    config: Config,
    token: &TokenSource,
    responder: &ResponderSlot,
) -> Result<Prepared, Error> {
    config.check()?;
    let unchanged = |config| Ok(Prepared { config, is_new_cluster: false });
    let Some(data) = config.data.clone().filter(|_| !config.dev) else { return unchanged(config) };
    let entry = Entry { config: &config, data: &data, tokens: token, responder };
    if let Some(certs) = &config.certs {
        refuse_token(certs, token)?;
        if let Ok(identity) = Identity::load_for_renewal(certs) {
            replace_if_invalid(&config, &data, certs, &identity, token)?;
        }
        return match observe_with_certs(&config, &data).next_step() {
            Step::Run(_) => unchanged(config),
            step => Err(entry.explain(step)),
        };
    }
    let certs = data.join(IDENTITY);
    let stored = || certs.join("cert.pem").exists().then(|| Identity::load_for_renewal(&certs).map_err(unusable));
    let before = stored();
    if !config.init && !token.is_given() && before.is_none() {
        return unchanged(config);
    }
    let (_locked, founding) = entry.attempt(None)?;
    let Some(identity) = stored().transpose()? else { return unchanged(config) };
    if identity.renews_at().is_none() {
        return if config.init { Err(outside_authority(certs)) } else { unchanged(config) };
    }
    if before.is_some_and(|before| before.is_ok_and(|it| it.fingerprint() == identity.fingerprint())) {
        token.read_without_blocking();
        cluster_token::distrust_provisional(&data, &identity)?;
        replace_if_invalid(&config, &data, &certs, &identity, token)?;
        Identity::load(&certs).map_err(unusable)?;
        if token.is_given() && token.cluster_tokens().is_empty() {
            log::info!(
                "the token is ignored, because this agent has a certificate; to join again, use an empty --data"
            );
        }
    }
    let config = with_founding(Config { certs: Some(certs), ..config }, founding);
    Ok(Prepared { config, is_new_cluster: founding == Founding::AtOnce })
}

/// Validates what [`prepare`] would, without a write or a request. Returns the configuration with its certificate, or `None`
/// if a start would first obtain or renew that.
pub(crate) fn preview(config: Config, token: &TokenSource) -> Result<Option<Config>, Error> {
    let Some(data) = config.data.clone() else { return Ok(Some(config)) };
    let needs_renewal =
        |it: &Identity| it.renews_at().is_some() && it.principal().is_agent() && Date::now() > it.not_after();
    if let Some(certs) = &config.certs {
        refuse_token(certs, token)?;
        let is_renewed = Identity::load_for_renewal(certs).is_ok_and(|it| needs_renewal(&it));
        return Ok((!is_renewed).then_some(config));
    }
    let certs = data.join(IDENTITY);
    if !certs.join("cert.pem").exists() {
        if !config.init && !token.is_given() {
            return Ok(Some(config));
        }
        let entry = Entry { config: &config, data: &data, tokens: token, responder: &ResponderSlot::default() };
        let situation = observe(&config, &data, token, None);
        return entry.validate(&situation, situation.next_step()).map(|()| None);
    }
    let identity = Identity::load_for_renewal(&certs).map_err(unusable)?;
    match identity.renews_at() {
        Some(_) if needs_renewal(&identity) => Ok(None),
        Some(_) => {
            Identity::load(&certs).map_err(unusable)?;
            Ok(Some(Config { certs: Some(certs), init: false, ..config }))
        }
        None if config.init => Err(outside_authority(certs)),
        None => Ok(Some(config)),
    }
}

/// Fails if a token is expected to fill the directory of `--certs`.
fn refuse_token(certs: &Path, token: &TokenSource) -> Result<(), ConfigError> {
    if !token.is_given() || certs.join("cert.pem").exists() {
        return Ok(());
    }
    let what = "a token cannot be used together with --certs";
    Err(ConfigError::new(what, "its certificate is stored in --data", "omit --certs"))
}

fn outside_authority(path: PathBuf) -> Error {
    let what = "contains a certificate of an outside authority, so --init cannot be used".into();
    Error::Foreign { path, what, next: OUTSIDE_HINT }
}

const OUTSIDE_HINT: &str = "start this agent as before, with --certs or --dev; for a new cluster, use an empty --data";

/// Replaces an agent's certificate from the own authority if it has expired, or was issued by a clock that was ahead.
fn replace_if_invalid(
    config: &Config,
    data: &Path,
    certs: &Path,
    identity: &Identity,
    token: &TokenSource,
) -> Result<(), Error> {
    /// Shared by the start attempts of this process.
    static WAIT: Mutex<ClockWait> = Mutex::new(ClockWait(None));
    let is_renewable = identity.renews_at().is_some() && identity.principal().is_agent();
    if !is_renewable || !WAIT.lock().unwrap_or_else(PoisonError::into_inner).must_replace(identity) {
        return Ok(());
    }
    match replace(config, data, certs, identity, token) {
        // The caller goes on waiting for the clock.
        Err(error) if Date::now() < identity.not_before() => {
            log::debug!("the certificate is not valid yet, and was not replaced: {error}");
            Ok(())
        }
        Err(Error::Certs(error)) => Err(unusable(error)),
        result => result,
    }
}

fn replace(config: &Config, data: &Path, certs: &Path, identity: &Identity, token: &TokenSource) -> Result<(), Error> {
    let dir = Arc::new(lock_identity(data, certs)?);
    let table = match access_file::read(data) {
        AccessFile::Valid(copy) => Some(copy.table),
        _ => None,
    };
    if sign_own_certificate(data, (&dir, certs), identity, table.as_ref())?.is_some() {
        return Ok(());
    }
    let addrs = known_addrs(data, config.join.iter().cloned());
    let renewal =
        async { renewal_request(Arc::clone(&dir), identity, table.as_ref(), &addrs)?.repeat(ATTEMPT_TIMEOUT).await };
    let error = match block_on(renewal)? {
        Ok(renewed) => {
            log::info!("the certificate was not valid, and was renewed until {}", renewed.not_after());
            return Ok(());
        }
        Err(error) => error,
    };
    if let Some(result) = block_on(enrol_again(&error, (data, dir), identity, &config.join, Some(token)))? {
        return result.map(drop);
    }
    let what = format!("the certificate expired at {}, and cannot be renewed", identity.not_after());
    // A former member's address may have passed to another cluster.
    let is_temporary = error.is_temporary() || matches!(error, EnrolError::Handshake { is_ours: true, .. });
    let next = match is_temporary {
        true => "start the voters, or name a running agent with --join",
        false => {
            "if the other voters have a quorum, move the data directory away on this machine, and join with a new token"
        }
    };
    Err(match failure(&what, error) {
        Error::Enrolment { what, .. } => Error::Enrolment { what, next: next.into(), is_temporary },
        other => other,
    })
}
