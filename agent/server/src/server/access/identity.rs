//! Provides an agent's certificate before it starts, in a cluster with its own authority: creates that authority,
//! exchanges a token, or replaces a certificate that is not valid at this time.
//!
//! `cert.pem` is written last. A start that was interrupted before it begins again, and one after it ignores `init` and
//! the token.

use super::identity_files::{block_on, enrol_agent, failure, lock_identity, unusable};
use super::identity_renewal::{ClockWait, enrol_again, known_addrs, renewal_request, sign_own_certificate};
use super::signing_key;
use super::{cluster_token, existing_cluster};
use crate::config::token::TokenSource;
use crate::config::{CERT_TTL_DEFAULT, Config, ConfigError, host_name};
use crate::server::data_dir::archive::{IDENTITY, INIT, LOG, REJOIN, has_archived_identity};
use crate::server::data_dir::{DataDir, access_file, files};
use crate::server::error::Error;
use crate::server::init_probe::ResponderSlot;
use quorate_certs::{
    AgentName, CertsError, ClusterId, Date, Identity, Issued, Joiner, OwnAuthority, Subject, Validity,
};
use quorate_client::client::enrol::{EnrolError, Enrolment};
use quorate_node::node::AccessFile;
use quorate_protocol::log;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long one start attempt asks the cluster. The caller logs the reason, and tries again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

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
    if let Some(certs) = &config.certs {
        refuse_token(certs, token)?;
        if let Ok(identity) = Identity::load_for_renewal(certs) {
            replace_if_invalid(&config, &data, certs, &identity, token)?;
        }
        return unchanged(config);
    }
    let certs = data.join(IDENTITY);
    let has_certificate = || certs.join("cert.pem").exists();
    if !config.init && !token.is_given() && !has_certificate() {
        return unchanged(config);
    }
    // Search before anything is written, so that a refused or interrupted start leaves the directory empty.
    if config.init && !config.join.is_empty() && !has_certificate() && !data.join(LOG).exists() {
        refuse_departed(&data)?;
        block_on(existing_cluster::refuse(&config, responder))??;
    }
    // Opening completes an interrupted `leave`, which archives the certificate.
    let mut locked = DataDir::open(&data)?;
    locked.restrict_identity()?;
    if has_certificate() && cluster_token::discard_if_useless(&config, &locked, token)? {
        drop(locked);
        locked = DataDir::open(&data)?;
    }
    if has_certificate() {
        let identity = Identity::load_for_renewal(&certs).map_err(unusable)?;
        match identity.renews_at() {
            Some(_) => {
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
            None if config.init => return Err(outside_authority(certs)),
            None => return unchanged(config),
        }
    } else if config.init || token.is_given() {
        let name = check_first_start(&config, &data, token)?;
        if config.init {
            create_cluster(&data, name, config.cert_ttl.unwrap_or(CERT_TTL_DEFAULT))?;
        } else if token.cluster_tokens().is_empty() {
            join(&config, &locked, &name, token)?;
        } else {
            cluster_token::start(&config, &locked, &name, token)?;
        }
    } else {
        return unchanged(config);
    }
    let is_new_cluster = data.join(INIT).exists();
    // The same command starts the founders and the agents that join later. Only the former may create a log.
    let is_provisional = Identity::load_for_renewal(&certs).is_ok_and(|identity| identity.is_provisional());
    let expect = if token.is_given() && !is_provisional { 0 } else { config.expect };
    let bootstrap = config.bootstrap || is_new_cluster;
    let config = Config { certs: Some(certs), init: false, bootstrap, expect, ..config };
    Ok(Prepared { config, is_new_cluster })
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
        let is_issued = config.init || token.is_given();
        return if is_issued { check_first_start(&config, &data, token).map(|_| None) } else { Ok(Some(config)) };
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

/// Validates a start with `init` or a token that has no certificate yet, and returns the agent's name.
fn check_first_start(config: &Config, data: &Path, token: &TokenSource) -> Result<AgentName, Error> {
    // A holder of shards needs a token to rejoin a log whose restore has replaced the authority.
    if config.init || !data.join(REJOIN).exists() {
        refuse_log(data)?;
    }
    let name = agent_name(config)?;
    if config.init {
        return refuse_departed(data).map(|()| name);
    }
    let is_cluster_token = token.read_cluster_tokens().map(|tokens| !tokens.is_empty());
    if config.join.is_empty() && !(matches!(is_cluster_token, Ok(true) | Err(_)) && config.expect > 0) {
        let next =
            "add --join HOST:PORT; a new cluster needs a cluster token and --expect, or --init instead of a token";
        return Err(ConfigError::new("--join is missing", "a token is exchanged at a running agent", next).into());
    }
    if let Some(token) = token.own_cluster_tokens().first() {
        cluster_token::check(config, token)?;
    } else if is_cluster_token.is_ok() && (config.bootstrap || config.expect > 0) {
        let what = "a token cannot be used together with --bootstrap or --expect";
        let next = "omit them, or found a cluster with a token from `quorate token generate`";
        return Err(ConfigError::new(what, "it joins an existing cluster", next).into());
    }
    // Find this mistake before a use of the token is spent.
    config.reject_loopback_advertise()?;
    is_cluster_token?;
    Ok(name)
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

/// Fails if the directory has a log. Its cluster would not know a new authority, or a new key for the same node.
fn refuse_log(data: &Path) -> Result<(), Error> {
    if !data.join(LOG).exists() {
        return Ok(());
    }
    Err(Error::Foreign {
        path: data.into(),
        what: "contains a log, but no certificate of a cluster's own authority".into(),
        next: "start this agent with its --certs, or use an empty --data with --init or a token",
    })
}

/// Fails if the agent has left its cluster. `--init` may still be in its unit file, and would create a second cluster at an
/// address that clients know.
fn refuse_departed(data: &Path) -> Result<(), Error> {
    if !has_archived_identity(data) {
        return Ok(());
    }
    Err(Error::Foreign {
        path: data.into(),
        what: "belongs to an agent that has left its cluster, so --init is refused".into(),
        next: "to join again, use a token and --join instead; for a new cluster, use an empty --data",
    })
}

fn agent_name(config: &Config) -> Result<AgentName, Error> {
    let name = config.name.clone().or_else(host_name).ok_or_else(|| {
        ConfigError::new("--name is missing", "the name of this host cannot be that of an agent", "add --name NAME")
    })?;
    Ok(AgentName::new(&name).map_err(CertsError::from)?)
}

fn create_cluster(data: &Path, name: AgentName, cert_ttl: Duration) -> Result<(), Error> {
    let authority = OwnAuthority::create(ClusterId::random()?)?;
    signing_key::create(data, &authority)?;
    files::write(data, INIT, b"")?;
    let dir = lock_identity(data, &data.join(IDENTITY))?;
    files::sync_dir(data).map_err(files::at("sync", data))?;
    // `install` would briefly keep the authority of an interrupted attempt, and a crash could make that permanent.
    files::remove(&data.join(IDENTITY), "ca.pem")?;
    let (key, principal) = (dir.pending_key()?, Subject::agent(authority.cluster(), name).into());
    let certificate = authority.sign(key.public(), &principal, Validity::starting(Date::now(), cert_ttl))?;
    dir.install(&Issued::from_parts(&key, &[certificate], authority.certificate()))?;
    log::info!("created the cluster {} and its certificate authority", authority.cluster());
    Ok(())
}

fn join(config: &Config, data: &DataDir, name: &AgentName, token: &TokenSource) -> Result<(), Error> {
    let joiner = Joiner::with_token(token.read()?)?;
    enrol_agent(data, name, |dir, applicant| {
        let (agent_name, applicant) = (Some(name.to_string()), Some(applicant));
        let enrolment = Enrolment { dir, joiner, agent_name, applicant, addrs: &config.join };
        block_on(enrolment.join(ATTEMPT_TIMEOUT))?.map_err(|error| failure("cannot join", error))
    })?;
    log::info!("the token is not needed again");
    Ok(())
}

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
