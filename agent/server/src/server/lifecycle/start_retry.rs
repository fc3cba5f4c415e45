//! Retries agent startup on transient errors: a missing address, an unresolved name, an unset clock, a full disk, a
//! tool that is reading the data directory, or a cluster that cannot issue a certificate yet.
//!
//! Errors that an operator must fix end the startup immediately.

use super::signals::{ReloadHook, SignalAction, Signals, reload_configuration};
use super::wait_log::WaitLog;
use crate::config::AgentOptions;
use crate::server::reload_refusals::ReloadRefusals;
use crate::server::{Agent, Error, ProcessState};
use quorate_certs::CertsError;
use quorate_primitives::Backoff;
use quorate_protocol::log;
use quorate_transport::BindError;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A function that resolves the agent's options for each start attempt.
pub(crate) type OptionsResolver = Arc<dyn Fn() -> Result<AgentOptions, Error> + Send + Sync>;

/// The backoff between start attempts: quick at first, but never frequent enough to load the
/// machine.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(3));
/// How long to wait for a port that is in use. A stopping agent holds its port only briefly. Any other process is
/// assumed to keep the port.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a cancelled start may take to end. Its threads may be writing already, so the caller must not delete a
/// temporary data directory before. An attempt that is blocked, for example on DNS, is abandoned after this time.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts an agent, retrying transient errors. Returns the agent and its certificate directory, or `None` if a stop
/// signal arrived first.
pub(super) async fn start(
    signals: &mut Signals,
    options: OptionsResolver,
    hook: ReloadHook<'_>,
    process: &ProcessState,
    waiting: impl Fn(&str),
) -> Result<Option<(Agent, PathBuf)>, Error> {
    let refusals = &process.reload_refusals;
    let started_at = Instant::now();
    let (mut backoff, mut log) = (RETRY, WaitLog::default());
    loop {
        let (options, process) = (Arc::clone(&options), process.clone());
        let attempt = move || {
            let options = options()?;
            let certs = options.certs.clone();
            Agent::start(options, process).map(|agent| (agent, certs))
        };
        let mut attempt = tokio::task::spawn_blocking(attempt);
        let outcome = loop {
            tokio::select! {
                biased;
                outcome = &mut attempt => break outcome,
                action = signals.next() => if cancels_start(&action, hook, refusals) {
                    // Dropping a started agent stops it.
                    drop(tokio::time::timeout(CANCEL_TIMEOUT, attempt).await);
                    return Ok(None);
                },
            }
        };
        let error = match outcome.unwrap_or_else(|_| Err(Error::Stopped("its start was interrupted".into()))) {
            Ok(started) => return Ok(Some(started)),
            Err(error) => error,
        };
        let Some(what) = wait_reason(&error, started_at.elapsed()) else { return Err(error) };
        if log.report(&what) {
            waiting(&what);
        }
        tokio::select! {
            () = tokio::time::sleep(backoff.advance()) => {}
            action = signals.next() => if cancels_start(&action, hook, refusals) { return Ok(None) },
        }
    }
}

/// Handles a signal during startup, and returns whether it cancels the start. A reload signal does not: it reloads the
/// configuration and ends the wait before the next start attempt.
fn cancels_start(action: &SignalAction, hook: ReloadHook<'_>, refusals: &ReloadRefusals) -> bool {
    match action {
        SignalAction::Stop(signal) => {
            log::info!(signal, "{signal}: stopping; the agent had not started yet");
            true
        }
        SignalAction::Reload => {
            reload_configuration(hook, refusals, "SIGHUP");
            false
        }
    }
}

/// Describes a transient error and how the operator can resolve it. Returns `None` if the error should not be retried.
fn wait_reason(error: &Error, waited: Duration) -> Option<String> {
    let clock = |error: &CertsError| match error {
        CertsError::NotYetValid { path, not_before, now } => Some(format!(
            "the clock of this machine is not set yet (it shows {now}, but {} is valid from {not_before} on); set the clock if no program does that",
            path.display()
        )),
        CertsError::ClockNotSet { .. } => Some(error.to_string()),
        _ => None,
    };
    match error {
        Error::Bind(BindError::InUse { addr }) if waited < PORT_RELEASE_TIMEOUT => Some(format!(
            "UDP port {} is still in use ({addr}); stop the other process, or choose another --bind",
            addr.port()
        )),
        Error::Bind(BindError::NotOurs { addr }) => Some(format!(
            "no interface has the address {} yet (--bind {addr}); correct --bind if the address is wrong",
            addr.ip()
        )),
        Error::Certs(error) | Error::Bind(BindError::Identity(error)) => clock(error),
        Error::Unresolved { name, why } => Some(format!(
            "--advertise {name} does not resolve yet ({why}); correct it if the name is wrong, and omit the port if it is an interface"
        )),
        Error::Listen { source, .. }
            if source.kind() == std::io::ErrorKind::AddrInUse && waited < PORT_RELEASE_TIMEOUT =>
        {
            Some(error.to_string())
        }
        // The error's own message is sufficient.
        error if error.is_passing() => Some(error.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::network::check_bindable;
    use std::net::UdpSocket;

    #[test]
    fn startup_retries_port_in_use_only_until_timeout() {
        let holder = UdpSocket::bind("127.0.0.1:0").unwrap();
        let error = check_bindable(holder.local_addr().unwrap()).unwrap_err();
        assert!(wait_reason(&error, Duration::ZERO).is_some_and(|what| what.contains("in use")));
        assert_eq!(wait_reason(&error, PORT_RELEASE_TIMEOUT), None);
        assert!(check_bindable("127.0.0.1:0".parse().unwrap()).is_ok());
    }

    /// 192.0.2.0/24 is reserved for documentation (RFC 5737), so no machine has such an address.
    #[test]
    fn startup_retries_unassigned_bind_address_indefinitely() {
        let error = check_bindable("192.0.2.1:7373".parse().unwrap()).unwrap_err();
        assert!(wait_reason(&error, Duration::MAX).is_some_and(|what| what.contains("192.0.2.1")));
        assert_eq!(wait_reason(&Error::Options("x".into()), Duration::ZERO), None);
    }
}
