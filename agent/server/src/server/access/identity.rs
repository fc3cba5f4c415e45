//! Provides an agent's certificate before it starts, in a cluster with its own authority: creates that authority,
//! exchanges a token, or replaces a certificate that is not valid at this time.
//!
//! `cert.pem` is written last. A start that was interrupted before it begins again, and one after it ignores `init` and
//! the token.

use super::existing_cluster;
use super::identity_renewal::{ClockWait, known_addrs, renewal_request, sign_own_certificate};
use super::signing_key;
use crate::config::issued::dir_to_enrol;
use crate::config::token::TokenSource;
use crate::config::{CERT_TTL_DEFAULT, Config, ConfigError, host_name};
use crate::server::data_dir::archive::{ACCESS, IDENTITY, INIT, LOG, REJOIN, has_archived_identity};
use crate::server::data_dir::{DataDir, access_file, files, lineage_files};
use crate::server::error::Error;
use crate::server::init_probe::ResponderSlot;
use quorate_certs::{
    AgentName, CertsError, ClusterId, Date, Identity, IdentityDir, Issued, Joiner, OwnAuthority, Subject, Validity,
};
use quorate_client::client::enrol::{self, EnrolError, Enrolment};
use quorate_node::node::AccessFile;
use quorate_protocol::log;
use quorate_protocol::wire::enrol::{Applicant, NAMESAKE_PHRASE};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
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
            replace_if_invalid(&config, &data, certs, &identity)?;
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
    let locked = DataDir::open(&data)?;
    locked.restrict_identity()?;
    if has_certificate() {
        let identity = Identity::load_for_renewal(&certs).map_err(unusable)?;
        match identity.renews_at() {
            Some(_) => {
                replace_if_invalid(&config, &data, &certs, &identity)?;
                Identity::load(&certs).map_err(unusable)?;
                if token.is_given() {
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
        } else {
            join(&config, &data, locked.node()?.get(), &name, token)?;
        }
    } else {
        return unchanged(config);
    }
    let is_new_cluster = data.join(INIT).exists();
    let config = Config { certs: Some(certs), init: false, bootstrap: config.bootstrap || is_new_cluster, ..config };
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
    if config.join.is_empty() {
        let next = "add --join HOST:PORT; the first agent of a cluster needs --init instead of a token";
        return Err(ConfigError::new("--join is missing", "a token is exchanged at a running agent", next).into());
    }
    if config.bootstrap || config.expect > 0 {
        let what = "a token cannot be used together with --bootstrap or --expect";
        return Err(ConfigError::new(what, "it joins an existing cluster", "omit them").into());
    }
    // Find this mistake before a use of the token is spent.
    config.reject_loopback_advertise()?;
    token.read()?;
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

const AUTHORITY_EXPIRED_HINT: &str =
    "check the clock; if it is right, delete ca.key and run `quorate recover`, which creates a new authority";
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

/// Converts an error in `DATA/identity`, with the remedy for the cluster's own authority.
fn unusable(error: CertsError) -> Error {
    let next = match &error {
        CertsError::AuthorityExpired { .. } => AUTHORITY_EXPIRED_HINT,
        _ if dir_to_enrol(&error).is_none() => return error.into(),
        CertsError::Expired { .. } => "start the agent again",
        _ => {
            "if the other voters have a quorum, join again with an empty data directory on this machine and a token; if this is the only voter, delete its directory `identity` and run `quorate recover`"
        }
    };
    let [what, _] = error.what_and_next();
    Error::Enrolment { what, next: next.into(), is_temporary: matches!(error, CertsError::Expired { .. }) }
}

fn agent_name(config: &Config) -> Result<AgentName, Error> {
    let name = config.name.clone().or_else(host_name).ok_or_else(|| {
        ConfigError::new("--name is missing", "the name of this host cannot be that of an agent", "add --name NAME")
    })?;
    Ok(AgentName::new(&name).map_err(CertsError::from)?)
}

fn lock_identity(data: &Path, certs: &Path) -> Result<IdentityDir, Error> {
    IdentityDir::try_lock(certs)?.ok_or_else(|| Error::InUse { path: data.into() })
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

fn join(config: &Config, data: &Path, node: u64, name: &AgentName, token: &TokenSource) -> Result<(), Error> {
    let joiner = Joiner::with_token(token.read()?)?;
    // An interrupted `init` must not make this agent bootstrap.
    signing_key::remove(data)?;
    files::remove(data, INIT)?;
    // The table of a previous authority would refuse the agents of the token's.
    files::remove(data, ACCESS)?;
    let dir = lock_identity(data, &data.join(IDENTITY))?;
    files::sync_dir(data).map_err(files::at("sync", data))?;
    let is_namesake = lineage_files::is_namesake(data, node, name.as_str());
    let applicant = Some(Applicant { node, is_namesake });
    let agent_name = Some(name.to_string());
    let enrolment = Enrolment { dir: dir.into(), joiner, agent_name, applicant, addrs: &config.join };
    let result = block_on(enrolment.join(ATTEMPT_TIMEOUT))?;
    if !is_namesake && matches!(&result, Err(EnrolError::Failed(refusal)) if refusal.what.contains(NAMESAKE_PHRASE)) {
        lineage_files::write_namesake(data, node, name.as_str());
    }
    let identity = result.map_err(|error| failure("cannot join", error))?;
    log::info!("received a certificate of the cluster {}; the token is not needed again", identity.cluster());
    Ok(())
}

/// Replaces an agent's certificate from the own authority if it has expired, or was issued by a clock that was ahead.
fn replace_if_invalid(config: &Config, data: &Path, certs: &Path, identity: &Identity) -> Result<(), Error> {
    /// Shared by the start attempts of this process.
    static WAIT: Mutex<ClockWait> = Mutex::new(ClockWait(None));
    let is_renewable = identity.renews_at().is_some() && identity.principal().is_agent();
    if !is_renewable || !WAIT.lock().unwrap_or_else(PoisonError::into_inner).must_replace(identity) {
        return Ok(());
    }
    match replace(config, data, certs, identity) {
        // The caller goes on waiting for the clock.
        Err(error) if Date::now() < identity.not_before() => {
            log::debug!("the certificate is not valid yet, and was not replaced: {error}");
            Ok(())
        }
        Err(Error::Certs(error)) => Err(unusable(error)),
        result => result,
    }
}

fn replace(config: &Config, data: &Path, certs: &Path, identity: &Identity) -> Result<(), Error> {
    let dir = lock_identity(data, certs)?;
    let table = match access_file::read(data) {
        AccessFile::Valid(copy) => Some(copy.table),
        _ => None,
    };
    if sign_own_certificate(data, (&dir, certs), identity, table.as_ref())?.is_some() {
        return Ok(());
    }
    let addrs = known_addrs(data, config.join.iter().cloned());
    let renewal =
        async { renewal_request(dir.into(), identity, table.as_ref(), &addrs)?.repeat(ATTEMPT_TIMEOUT).await };
    let error = match block_on(renewal)? {
        Ok(renewed) => {
            log::info!("the certificate was not valid, and was renewed until {}", renewed.not_after());
            return Ok(());
        }
        Err(error) => error,
    };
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

fn failure(context: &str, error: EnrolError) -> Error {
    let ([what, next], is_temporary) = (error.what_and_next(), error.is_temporary());
    match error {
        EnrolError::Files(CertsError::Io { path, doing, source }) => Error::Data { action: doing, path, source },
        EnrolError::Files(error) => error.into(),
        _ => Error::Enrolment { what: format!("{context}: {what}"), next, is_temporary },
    }
}

fn block_on<T: Send>(future: impl Future<Output = T> + Send) -> Result<T, Error> {
    enrol::block_on(future).map_err(|source| Error::System { what: "a thread", source })
}
