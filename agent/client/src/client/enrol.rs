//! Requests a certificate from the cluster's own authority, and stores it. Agents and clients join and renew this way.
//!
//! The new key is on disk before it is sent, and a repeated request uses it again. The cluster renews a key only once,
//! so a lost response would otherwise be final.

use super::backoff;
use crate::resolver;
use bytes::Bytes;
use quorate_certs::{CertsError, Date, Identity, IdentityDir, Issued, Joiner, Refusal};
use quorate_protocol::api::WriteEffect;
use quorate_protocol::api::{Code, Effect, Failure};
use quorate_protocol::limits::{printable, shown};
use quorate_protocol::log;
use quorate_protocol::wire::enrol::{self, Applicant, EnrolRequest, Enrolled};
use quorate_transport::{DialError, join};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// The timeout for one attempt to renew a client's certificate.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest delay after which the next agent is asked while earlier requests are still pending.
const STAGGER: Duration = Duration::from_millis(500);
/// The maximum number of addresses that are tried in one pass.
const ADDRESSES_MAX: usize = 64;
/// How long agents must reject a handshake before that is final. A new token, or the renewal that follows a rotation, may
/// take a moment to reach an agent.
const REJECTION_GRACE: Duration = Duration::from_secs(3);

/// The reason why no certificate was obtained.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.what_and_next().join("; "))]
#[doc(hidden)]
pub enum EnrolError {
    /// The name of an agent did not resolve.
    Unresolved(String),
    /// No agent responded.
    Unreachable(String),
    /// The connection failed after the request may have been sent.
    Unanswered(String),
    /// The handshake failed. `is_ours` is whether this side rejected the agent's certificate.
    Handshake { agent: String, why: Refusal, is_ours: bool },
    /// The cluster did not grant the request.
    Failed(Failure),
    /// The certificate in the response is invalid on this machine.
    Unusable(CertsError),
    /// The directory cannot be read or written.
    Files(CertsError),
}

impl EnrolError {
    /// Returns what went wrong, and the next step.
    pub fn what_and_next(&self) -> [String; 2] {
        let new_token = "create a new token with `quorate token create`";
        let (what, next) = match self {
            Self::Unresolved(why) => (why.clone(), "check the name, and the name servers of this machine"),
            Self::Unreachable(why) | Self::Unanswered(why) => (
                format!("no agent answers ({why})"),
                "check the address, that the agent runs, and that firewalls allow UDP",
            ),
            Self::Handshake { agent, why: Refusal::OtherAuthority | Refusal::OtherCluster { .. }, is_ours: true } => (
                format!("the agent at {agent} belongs to another cluster, or its authority was replaced"),
                "check the address, and create a new token in that cluster",
            ),
            Self::Handshake { agent, why, is_ours: true } => (
                format!("the agent at {agent} is not trusted ({why})"),
                "check the address, and the clocks of both machines",
            ),
            Self::Handshake { agent, why: Refusal::UnknownKey, .. } => (
                format!(
                    "the agent at {agent} does not know the token or key (it has expired, or a rotation has voided it)"
                ),
                new_token,
            ),
            Self::Handshake { agent, why: Refusal::Revoked, .. } => {
                (format!("the agent at {agent} refuses the token or key (it was revoked)"), new_token)
            }
            Self::Handshake { agent, why: Refusal::NoJoining, .. } => (
                format!(
                    "the agent at {agent} issues no certificates (its cluster has an outside authority, or it has no access table yet)"
                ),
                "check the address, and that the cluster has a leader",
            ),
            Self::Handshake { agent, why, .. } => {
                (format!("the agent at {agent} refuses the request ({why})"), "check the address")
            }
            Self::Failed(failure) => return [printable(&failure.what), printable(&failure.hint)],
            Self::Unusable(error) => (
                format!("the new certificate cannot be used ({})", error.what_and_next()[0]),
                "check the clocks of this machine and of the leader",
            ),
            Self::Files(error) => return error.what_and_next(),
        };
        [what, next.to_owned()]
    }

    /// Returns whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Unresolved(_) | Self::Unreachable(_) | Self::Unanswered(_) | Self::Unusable(_) => true,
            Self::Handshake { why, .. } => !matches!(
                why,
                Refusal::OtherAuthority | Refusal::OtherCluster { .. } | Refusal::UnknownKey | Refusal::Revoked
            ),
            Self::Failed(Failure { code, .. }) => {
                code.is_temporary() || matches!(code, Code::Unknown | Code::NoSpace | Code::Conflict)
            }
            Self::Files(_) => false,
        }
    }

    /// Returns whether asking other agents is useless for now.
    fn is_decisive(&self) -> bool {
        match self {
            Self::Failed(failure) => failure.code == Code::Conflict || !self.is_temporary(),
            Self::Handshake { why, is_ours, .. } => !is_ours && *why == Refusal::Revoked,
            Self::Unusable(_) | Self::Files(_) => true,
            Self::Unresolved(_) | Self::Unreachable(_) | Self::Unanswered(_) => false,
        }
    }

    /// Returns whether the cluster may have listed the key, and so used up the token.
    fn effect(&self) -> WriteEffect {
        match self {
            Self::Unanswered(_) => WriteEffect::Unknown,
            Self::Failed(failure) => failure.effect.into(),
            Self::Unusable(_) => WriteEffect::Applied,
            Self::Unresolved(_) | Self::Unreachable(_) | Self::Handshake { .. } | Self::Files(_) => {
                WriteEffect::NotApplied
            }
        }
    }

    /// Orders the errors of several agents. An unknown outcome matters most, and then the reason of an agent that has
    /// accepted the handshake.
    fn rank(&self) -> u8 {
        match self {
            Self::Unanswered(_) | Self::Failed(Failure { effect: Effect::Unknown, .. }) => 4,
            Self::Unresolved(_) | Self::Unreachable(_) => 0,
            Self::Handshake { is_ours: true, .. } => 1,
            Self::Handshake { .. } => 2,
            Self::Failed(_) | Self::Unusable(_) | Self::Files(_) => 3,
        }
    }

    fn of_dial(agent: &str, error: DialError) -> Self {
        match error {
            DialError::NotTrusted { why, .. } => Self::Handshake { agent: agent.into(), why, is_ours: true },
            DialError::TheyRefused { why, .. } => Self::Handshake { agent: agent.into(), why, is_ours: false },
            other => {
                let [why, _] = other.what_and_next();
                if matches!(other, DialError::Failed { .. }) { Self::Unanswered(why) } else { Self::Unreachable(why) }
            }
        }
    }
}

/// A request for the next certificate of a directory.
pub struct Enrolment<'a> {
    /// The directory that receives the key and the certificate.
    pub dir: Arc<IdentityDir>,
    /// The token or the present key.
    pub joiner: Joiner,
    /// `None` for a client.
    pub agent_name: Option<String>,
    /// `None` unless an agent joins.
    pub applicant: Option<Applicant>,
    /// The agents to ask, as `HOST:PORT` or `srv:NAME`, in order of preference.
    pub addrs: &'a [String],
}

impl Enrolment<'_> {
    /// Exchanges a token for a certificate.
    ///
    /// # Cancel safety
    /// If the future is dropped, the cluster may have issued a certificate that was not stored.
    pub async fn join(&self, timeout: Duration) -> Result<Identity, EnrolError> {
        let is_refused = |result: &Result<Identity, EnrolError>| matches!(result, Err(error @ EnrolError::Failed(_)) if !error.is_temporary());
        let has_earlier_key = self.dir.has_pending_key();
        let mut result = self.repeat(timeout).await;
        // The cluster may have listed the saved key for another token, or revoked it since.
        if has_earlier_key && is_refused(&result) {
            self.dir.discard_pending_key().map_err(EnrolError::Files)?;
            result = self.repeat(timeout).await;
        }
        result
    }

    /// Repeats the request for up to `timeout`, while it may still succeed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the cluster may have issued a certificate that was not stored.
    pub async fn repeat(&self, timeout: Duration) -> Result<Identity, EnrolError> {
        let (started, timeout) = (Instant::now(), super::attempts::bounded(timeout));
        let (mut earlier, mut failures, pause) = (None, 0, backoff::ENROLMENT.pause());
        loop {
            let error = match self.attempt(started + timeout).await {
                Ok(identity) => return Ok(identity),
                // The deadline may have cut this pass short.
                Err(error @ (EnrolError::Unresolved(_) | EnrolError::Unreachable(_))) => {
                    earlier.take().unwrap_or(error)
                }
                Err(error) if error.is_temporary() => {
                    earlier.take().filter(|earlier: &EnrolError| earlier.effect() > error.effect()).unwrap_or(error)
                }
                Err(error) => error,
            };
            let limit = if error.is_temporary() { timeout } else { timeout.min(REJECTION_GRACE) };
            if error.is_decisive() || started.elapsed() + pause >= limit {
                return Err(error);
            }
            // An agent serves only a few requests of one token at once, and each refusal costs it a handshake.
            let may_be_busy = matches!(
                error,
                EnrolError::Unresolved(_)
                    | EnrolError::Unreachable(_)
                    | EnrolError::Unanswered(_)
                    | EnrolError::Failed(Failure { code: Code::Busy, .. })
            );
            failures = if may_be_busy { failures + 1 } else { 0 };
            earlier = Some(error);
            let spare = limit.saturating_sub(started.elapsed() + 2 * pause);
            let jittered = backoff(failures, getrandom::u32().unwrap_or(u32::MAX)).min(pause + spare);
            sleep(if may_be_busy { jittered } else { pause }).await;
        }
    }

    /// Asks each agent at most once. The directory's identity changes only if a valid certificate arrives.
    ///
    /// # Cancel safety
    /// If the future is dropped, the cluster may have issued a certificate that was not stored.
    pub async fn attempt(&self, deadline: Instant) -> Result<Identity, EnrolError> {
        let key = self.with_dir(|dir| match dir.pending_key() {
            Err(CertsError::Malformed { .. }) => dir.discard_pending_key().and_then(|()| dir.pending_key()),
            key => key,
        });
        let key = key.await?;
        let request = EnrolRequest { csr: key.csr().map_err(EnrolError::Files)?, agent_name: self.agent_name.clone() };
        let request = enrol::encode_application(request, self.applicant);
        let Enrolled { cert_pem, ca_pem } = self.first_response(request, deadline).await?;
        let issued = Issued { cert_pem, key_pem: key.pem().to_owned(), ca_pem };
        Identity::from_issued(&issued).map_err(EnrolError::Unusable)?;
        self.with_dir(move |dir| dir.install(&issued)).await
    }

    /// Runs `write` on the blocking pool. Its syncs would otherwise delay an agent's heartbeats.
    async fn with_dir<T: Send + 'static>(
        &self,
        write: impl FnOnce(&IdentityDir) -> Result<T, CertsError> + Send + 'static,
    ) -> Result<T, EnrolError> {
        let dir = Arc::clone(&self.dir);
        let written = tokio::task::spawn_blocking(move || write(&dir)).await;
        written.map_err(|error| EnrolError::Unreachable(error.to_string()))?.map_err(EnrolError::Files)
    }

    async fn first_response(&self, request: Bytes, deadline: Instant) -> Result<Enrolled, EnrolError> {
        let (mut addrs, mut requests) = (self.addrs.iter().take(ADDRESSES_MAX), JoinSet::new());
        let (mut best, stagger) = (None::<EnrolError>, stagger(addrs.len(), deadline));
        loop {
            if let Some(addr) = addrs.next().filter(|_| Instant::now() < deadline) {
                requests.spawn(ask_host(addr.clone(), self.joiner.clone(), request.clone(), deadline));
            }
            let error = tokio::select! {
                result = requests.join_next() => match result {
                    Some(Ok(Ok(enrolled))) => return Ok(enrolled),
                    Some(Ok(Err(error))) => error,
                    Some(Err(error)) => EnrolError::Unreachable(error.to_string()),
                    None => return Err(best.unwrap_or_else(|| EnrolError::Unreachable("none is known".into()))),
                },
                () = sleep(stagger) => continue,
            };
            if error.is_decisive() {
                return Err(error);
            }
            best = Some(more_informative(best, error));
        }
    }
}

/// Renews a client's `identity` in `dir`, unless another process is doing so or has done so.
///
/// # Cancel safety
/// If the future is dropped, the cluster may have issued a certificate that was not stored.
pub async fn renew(dir: &Path, identity: &Identity, addrs: &[String]) -> Result<(), EnrolError> {
    let is_unchanged = || Identity::load_for_renewal(dir).map(|stored| stored.fingerprint() == identity.fingerprint());
    // Check before locking too, which would create a directory that was removed.
    if !is_unchanged().map_err(EnrolError::Files)? {
        return Ok(());
    }
    let Some(locked) = IdentityDir::try_lock(dir).map_err(EnrolError::Files)? else { return Ok(()) };
    if is_unchanged().map_err(EnrolError::Files)? {
        let joiner = Joiner::for_renewal(identity, None).map_err(EnrolError::Files)?;
        let enrolment = Enrolment { dir: Arc::new(locked), joiner, agent_name: None, applicant: None, addrs };
        let renewed = enrolment.attempt(Instant::now() + ATTEMPT_TIMEOUT).await?;
        log::info!("the certificate of {} was renewed until {}", renewed.principal(), renewed.not_after());
    }
    Ok(())
}

/// Runs `future` on a thread of its own. The caller may be inside a runtime, where no other runtime can be started.
pub fn block_on<T: Send>(future: impl Future<Output = T> + Send) -> std::io::Result<T> {
    let run = || {
        let runtime = quorate_transport::runtime()?;
        let output = runtime.block_on(future);
        runtime.shutdown_background();
        Ok(output)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, run)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns a random delay, whose bounds grow with the number of consecutive `failures`.
fn backoff(failures: u32, random: u32) -> Duration {
    let bound = backoff::ENROLMENT.after(failures.saturating_sub(1));
    bound / 4 + (bound - bound / 4) * random / u32::MAX
}

/// Returns the delay between the requests to `count` addresses, with which the last begins halfway to `deadline`.
fn stagger(count: usize, deadline: Instant) -> Duration {
    let share = deadline.saturating_duration_since(Instant::now()).div_f64(2.0 * count.max(1) as f64);
    share.clamp(Duration::from_millis(10), STAGGER)
}

fn more_informative(known: Option<EnrolError>, new: EnrolError) -> EnrolError {
    known.filter(|known| known.rank() >= new.rank()).unwrap_or(new)
}

/// Sends the request to the addresses of `host`. Each starts after a delay, unless an earlier one has succeeded.
async fn ask_host(host: String, joiner: Joiner, request: Bytes, deadline: Instant) -> Result<Enrolled, EnrolError> {
    let unresolved = |why: String| EnrolError::Unresolved(format!("{} does not resolve: {why}", shown(&host)));
    let found = timeout_at(deadline, resolver::resolve(&host)).await;
    let found = found.map_err(|_| unresolved("timed out".into()))?.map_err(|error| unresolved(error.to_string()))?;
    let (mut requests, stagger) = (JoinSet::new(), stagger(found.len().min(ADDRESSES_MAX), deadline));
    for (position, addr) in (0..).zip(found.into_iter().take(ADDRESSES_MAX)) {
        let (joiner, request) = (joiner.clone(), request.clone());
        requests.spawn(async move {
            tokio::time::sleep_until(deadline.min(Instant::now() + stagger * position)).await;
            let timeout = deadline.saturating_duration_since(Instant::now());
            let frame = join::request(addr, &joiner, request, timeout).await;
            let frame = frame.map_err(|error| EnrolError::of_dial(&addr.to_string(), error))?;
            let malformed = |_| EnrolError::Unreachable(format!("{addr} sent a malformed response"));
            enrol::decode_response(&frame).map_err(malformed)?.map_err(EnrolError::Failed)
        });
    }
    let mut best = None;
    while let Some(result) = requests.join_next().await {
        match result.unwrap_or_else(|error| Err(EnrolError::Unreachable(error.to_string()))) {
            Err(error) if !error.is_decisive() => best = Some(more_informative(best, error)),
            result => return result,
        }
    }
    Err(best.unwrap_or_else(|| unresolved("it has no address".into())))
}

/// Returns the pause after the given number of consecutive attempts to renew `identity`. It doubles, up to a tenth of the
/// remaining validity, or a second if that is longer.
pub fn retry_pause(identity: &Identity, attempts: u32) -> Duration {
    let limit = (time_until(identity.not_after()) / 10).max(Duration::from_secs(1));
    backoff::CERTIFICATE.after(attempts.saturating_sub(1)).min(limit)
}

/// Returns the time until `date` by the system clock, or zero if it has passed.
pub fn time_until(date: Date) -> Duration {
    Duration::from_secs(date.unix().saturating_sub(Date::now().unix()).try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_its_bound() {
        assert_eq!([1, 2, 3, 99].map(|failures| backoff(failures, u32::MAX).as_millis()), [200, 400, 800, 2_000]);
        assert_eq!([1, 99].map(|failures| backoff(failures, 0).as_millis()), [50, 500]);
    }
}
