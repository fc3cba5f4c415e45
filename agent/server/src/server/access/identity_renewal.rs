//! Renews the certificate of a running agent: after about half of its lifetime, and after a rotation.
//!
//! A renewal needs a leader, and an election needs valid certificates. So a holder of the signing key whose certificate
//! expires, or is not valid yet, signs another one for its present key, and renews that as soon as there is a leader.

use super::cluster_token;
use super::rotation_schedule::RotationSchedule;
use super::signing_key;
use super::situation::main_log_id;
use crate::config::token::TokenSource;
use crate::server::data_dir::archive::INIT;
use crate::server::data_dir::{files, gossip_state};
use crate::server::error::Error;
use quorate_certs::{CertsError, Date, Identity, IdentityDir, Issued, Joiner, Refusal, Validity};
use quorate_client::client::enrol::{EnrolError, Enrolment, retry_pause, time_until};
use quorate_node::machine::access::AccessTable;
use quorate_protocol::access::CredentialId;
use quorate_protocol::log;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The timeout for one attempt to renew.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of attempts in which an agent asks only itself for a certificate that only a rotation has made due.
const LOCAL_ATTEMPTS_MAX: u32 = 4;
/// The longest interval between two checks. Polling is needed because the clock may be changed or the machine may sleep.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a certificate must be not valid yet before it is replaced. Until then, NTP may still set the clock.
const CLOCK_WAIT: Duration = Duration::from_mins(1);
/// A failure is logged as a warning at most this often.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);
/// A holder signs its own certificate when at most this much of the present one is left, or a fifth of its lifetime.
const SIGNING_MARGIN_MAX: Duration = Duration::from_mins(2);

/// The time since which a certificate has been not valid yet.
pub(super) struct ClockWait(pub(super) Option<std::time::Instant>);

impl ClockWait {
    /// Returns whether `identity` has expired, or has been not valid yet for [`CLOCK_WAIT`].
    pub(super) fn must_replace(&mut self, identity: &Identity) -> bool {
        let now = Date::now();
        self.0 = (now < identity.not_before()).then(|| self.0.unwrap_or_else(std::time::Instant::now));
        // A certificate in its last second would expire before it is loaded.
        now >= identity.not_after() || self.0.is_some_and(|since| since.elapsed() >= CLOCK_WAIT)
    }
}

/// The task that renews an agent's certificate.
pub(in crate::server) struct Renewal {
    pub(in crate::server) data: PathBuf,
    pub(in crate::server) certs: PathBuf,
    /// The agent's own address. Like any agent, it forwards the request to the leader.
    pub(in crate::server) addr: SocketAddr,
    pub(in crate::server) seeds: Vec<String>,
    pub(in crate::server) tokens: Option<Arc<TokenSource>>,
    pub(in crate::server) table: watch::Receiver<Option<AccessTable>>,
    /// Notified whenever a caller does not trust the authority of the agent's certificate.
    pub(in crate::server) authority_rejections: watch::Receiver<()>,
    pub(in crate::server) identity: Arc<Identity>,
    /// Returns whether a peer refuses this agent's data directory as a copy.
    pub(in crate::server) is_refused_as_copy: Box<dyn Fn() -> bool + Send + Sync>,
    /// Whether this task has signed the certificate of `identity`.
    pub(in crate::server) is_self_signed: bool,
    /// Receives each new identity.
    pub(in crate::server) renewed: watch::Sender<Option<Arc<Identity>>>,
}

impl Renewal {
    /// Runs until it is aborted. Returns at once if an outside authority has issued the certificate.
    pub(in crate::server) async fn run(mut self) {
        let (mut attempts, mut warned_at, mut retry_at) = (0, None::<Instant>, Instant::now());
        let (mut has_init_marker, mut clock_wait) = (true, ClockWait(None));
        let mut schedule = RotationSchedule::default();
        loop {
            let table = self.table.borrow_and_update().clone();
            let Some(due) = due_at(&self.identity, table.as_ref()) else { return };
            if has_init_marker && table.as_ref().is_some_and(|table| table.authority().is_some()) {
                let data = self.data.clone();
                let removed = tokio::task::spawn_blocking(move || files::remove(&data, INIT)).await;
                has_init_marker = !matches!(removed, Ok(Ok(())));
            }
            // If the agent has dated the certificate itself, the clock has been set since.
            let is_invalid = clock_wait.must_replace(&self.identity) || self.is_self_signed && clock_wait.0.is_some();
            let key = CredentialId(self.identity.key_hash().to_bytes());
            let until_due = match schedule.due(table.as_ref(), &key, Instant::now()) {
                Some(scheduled) => time_until(due).min(scheduled.saturating_duration_since(Instant::now())),
                None => time_until(due),
            };
            if !is_invalid && !until_due.is_zero() {
                (attempts, warned_at, retry_at) = (0, None, Instant::now());
            }
            let pause = match is_invalid {
                true => Duration::ZERO,
                false => until_due.max(retry_at.saturating_duration_since(Instant::now())),
            };
            if !pause.is_zero() {
                tokio::select! {
                    changed = self.table.changed() => if changed.is_err() { return },
                    // A token or a certificate from after the rotation trusts only the new authority.
                    Ok(()) = self.authority_rejections.changed() => schedule.expedite(Instant::now()),
                    () = sleep(pause.min(CHECK_INTERVAL)) => {}
                }
                continue;
            }
            attempts += 1;
            // Asking other agents helps only if this one is cut off, and a rotation leaves time to find that out. If the
            // leader is merely slow, the handshakes of all renewing agents would slow it down further.
            let is_urgent = is_invalid || time_until(due).is_zero();
            let asks_others = is_urgent || attempts > LOCAL_ATTEMPTS_MAX;
            let result = self.attempt(table.as_ref(), is_invalid, asks_others).await;
            if let Err(why) = &result {
                let text =
                    format!("the certificate expires at {}, and was not renewed: {why}", self.identity.not_after());
                // The first attempts fail during any election.
                if attempts > 3 && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                    log::warn!("{text}");
                    warned_at = Some(Instant::now());
                } else {
                    log::debug!("{text}");
                }
            }
            // By a clock that is far ahead, a new certificate is due at once.
            if result.is_err() || self.identity.renews_at() <= Some(Date::now()) {
                retry_at = Instant::now() + retry_pause(&self.identity, attempts);
                // An invalid certificate does not wait for `retry_at`.
                sleep(retry_pause(&self.identity, attempts).min(CHECK_INTERVAL)).await;
            }
        }
    }

    async fn attempt(
        &mut self,
        table: Option<&AccessTable>,
        is_invalid: bool,
        asks_others: bool,
    ) -> Result<(), String> {
        let dir = IdentityDir::try_lock(&self.certs).map_err(|error| error.to_string())?;
        let dir = Arc::new(dir.ok_or("another process has locked its directory")?);
        // An earlier attempt may have failed after it had replaced `cert.pem`.
        if let Some(stored) = Identity::load(&self.certs).ok().filter(|it| it.key_hash() != self.identity.key_hash()) {
            self.adopt(stored, false);
            return Ok(());
        }
        let margin = (lifetime(&self.identity) / 5).min(SIGNING_MARGIN_MAX);
        let is_ending = is_invalid || time_until(self.identity.not_after()) <= margin;
        if is_ending || table.is_some_and(|table| self.must_sign_again(table)) {
            let (data, certs, dir) = (self.data.clone(), self.certs.clone(), Arc::clone(&dir));
            let (identity, table) = (Arc::clone(&self.identity), table.cloned());
            let sign = move || sign_own_certificate(&data, (&dir, &certs), &identity, table.as_ref());
            match tokio::task::spawn_blocking(sign).await.map_err(|error| error.to_string())? {
                Ok(signed) => signed.into_iter().for_each(|signed| self.adopt(signed, true)),
                Err(Error::Certs(error @ (CertsError::NotYetValid { .. } | CertsError::ClockNotSet { .. }))) => {
                    return Err(error.to_string());
                }
                Err(error) => log::warn!("the agent cannot sign its own certificate: {error}"),
            }
        }
        // Return in time to sign the next certificate.
        let until_margin = time_until(self.identity.not_after()).checked_sub(margin);
        let timeout = until_margin.map_or(ATTEMPT_TIMEOUT, |left| (left + margin / 4).min(ATTEMPT_TIMEOUT));
        let mut addrs = vec![self.addr.to_string()];
        // A key is renewed only once. If a clone did that, its original would be left without a valid key.
        if asks_others && !(self.is_refused_as_copy)() {
            addrs = known_addrs(&self.data, addrs.into_iter().chain(self.seeds.iter().cloned()));
        }
        let request =
            renewal_request(Arc::clone(&dir), &self.identity, table, &addrs).map_err(|error| error.to_string())?;
        let renewed = match request.attempt(Instant::now() + timeout).await {
            Ok(renewed) => renewed,
            Err(error) => enrol_again(&error, (&self.data, dir), &self.identity, &self.seeds, self.tokens.as_deref())
                .await
                .ok_or_else(|| error.to_string())?
                .map_err(|error| error.to_string())?,
        };
        log::info!("the certificate was renewed until {}", renewed.not_after());
        self.adopt(renewed, false);
        Ok(())
    }

    /// Returns whether a rotation has invalidated a certificate that this agent signed itself, and it has the new key.
    /// That happens if the cluster has listed a successor of its key, whose certificate never arrived.
    fn must_sign_again(&self, table: &AccessTable) -> bool {
        let id = CredentialId(self.identity.key_hash().to_bytes());
        let (Some(open), Some(row)) = (table.authority(), table.credential(&id)) else { return false };
        let is_closed = !open.link.is_empty() && !self.identity.chain().iter().any(|link| **link == open.link[..]);
        is_closed
            && !table.is_listed(&id, &row.owner, Date::now().unix())
            && signing_key::load(&self.data, &open.certificate).is_ok_and(|key| key.is_some())
    }

    fn adopt(&mut self, identity: Identity, is_self_signed: bool) {
        (self.identity, self.is_self_signed) = (Arc::new(identity), is_self_signed);
        self.renewed.send_replace(Some(Arc::clone(&self.identity)));
    }
}

/// Returns the lifetime of a certificate, without the time by which it is backdated.
fn lifetime(identity: &Identity) -> Duration {
    let (begin, end) = (identity.not_before(), identity.not_after());
    let backdated_end = Validity::starting(end, Duration::ZERO).not_before;
    Duration::from_secs(backdated_end.unix().saturating_sub(begin.unix()).try_into().unwrap_or(0))
}

/// Returns when to renew `identity` because of its age, or `None` if an outside authority has issued it.
fn due_at(identity: &Identity, table: Option<&AccessTable>) -> Option<Date> {
    let by_certificate = identity.renews_at()?;
    let by_table = table.and_then(|table| {
        let row = table.credential(&CredentialId(identity.key_hash().to_bytes()))?;
        // The row shows the age of the key, which a certificate that the agent has signed itself does not.
        Some(Date::from_unix(row.expires.saturating_sub_unsigned(row.key()?.cert_ttl_secs * 45 / 100)))
    });
    Some(by_table.map_or(by_certificate, |due| due.min(by_certificate)))
}

/// Returns the addresses `first`, followed by those of the members that the agent has last known.
pub(super) fn known_addrs(data: &Path, first: impl Iterator<Item = String>) -> Vec<String> {
    let mut addrs: Vec<String> = Vec::new();
    for addr in first.chain(gossip_state::read_peers(data).iter().map(|peer| peer.addr.to_string())) {
        if !addrs.contains(&addr) {
            addrs.push(addr);
        }
    }
    addrs
}

/// Prepares the request that renews an agent's `identity`.
pub(super) fn renewal_request<'a>(
    dir: Arc<IdentityDir>,
    identity: &Identity,
    table: Option<&AccessTable>,
    addrs: &'a [String],
) -> Result<Enrolment<'a>, EnrolError> {
    let policy = table.map(|table| super::policy::of(table, None));
    let joiner = Joiner::for_renewal(identity, policy).map_err(EnrolError::Files)?;
    Ok(Enrolment { dir, joiner, agent_name: Some(identity.subject().name().to_string()), applicant: None, addrs })
}

/// Replaces an expired `identity` by means of a cluster token, if its renewal has failed with `error` because the cluster
/// has forgotten its key. That happens to a light agent that stays away. Returns `None` in any other case.
pub(super) async fn enrol_again(
    error: &EnrolError,
    (data, dir): (&Path, Arc<IdentityDir>),
    identity: &Identity,
    hosts: &[String],
    tokens: Option<&TokenSource>,
) -> Option<Result<Identity, Error>> {
    let is_forgotten = matches!(error, EnrolError::Handshake { why: Refusal::UnknownKey, is_ours: false, .. });
    let tokens = tokens?.own_cluster_tokens();
    if !is_forgotten || tokens.is_empty() || Date::now() < identity.not_after() || main_log_id(data).is_some() {
        return None;
    }
    Some(cluster_token::enrol(dir, hosts, identity.subject().name(), None, &tokens).await)
}

/// Signs and stores a certificate for the present key of `identity`. Returns `None` if the agent has no signing key, or
/// knows that it is revoked.
pub(super) fn sign_own_certificate(
    data: &Path,
    (dir, certs): (&IdentityDir, &Path),
    identity: &Identity,
    table: Option<&AccessTable>,
) -> Result<Option<Identity>, Error> {
    let id = CredentialId(identity.key_hash().to_bytes());
    if table.is_some_and(|table| table.revocation(&id).is_some()) {
        return Ok(None);
    }
    // Each candidate is an authority's certificate with the links that lead to it, newest first. The last one serves an
    // agent whose table is lost or older than its certificate.
    let listed = table.map_or(&[][..], |table| &table.head().authorities);
    let mut candidates: Vec<(Vec<u8>, Vec<Vec<u8>>)> = Vec::new();
    for (at, authority) in listed.iter().enumerate().rev() {
        let links = listed[..=at].iter().skip(1).rev().map(|it| it.link.clone()).filter(|link| !link.is_empty());
        candidates.push((authority.certificate.clone(), links.collect()));
    }
    let own_links = identity.chain()[1..].iter().map(|link| link.to_vec()).collect();
    candidates.push((quorate_certs::read_certificate(&certs.join("ca.pem"))?, own_links));
    for (certificate, mut chain) in candidates {
        let Some(authority) = signing_key::load(data, &certificate)? else { continue };
        let (key, validity) = (dir.current_key()?, Validity::starting(Date::now(), lifetime(identity)));
        chain.insert(0, authority.sign(key.public(), identity.principal(), validity)?);
        let signed = dir.install(&Issued::from_parts(&key, &chain, &certificate))?;
        log::info!(
            "the certificate was not valid or not renewed in time, so this agent has signed one until {}; it is renewed once there is a leader",
            signed.not_after()
        );
        return Ok(Some(signed));
    }
    Ok(None)
}
