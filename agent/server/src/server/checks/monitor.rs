//! Repeats one check, and reports when its state changes.

use super::budget::Share;
use super::probe::{self, AgentAddresses, ProbeError, Reached};
use super::tls::TrustCache;
use crate::config::checks::{Check, HealthCheck};
use crate::server::lifecycle::shutdown::stopped;
use quorate_protocol::duration::{DURATION_MAX, written};
use quorate_protocol::log;
use quorate_protocol::services::{CheckState, ServiceState, own_port};
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until, timeout};

/// Check interval after a failure, until the threshold of consecutive failures is reached.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between updates of the failure reason of a service that keeps failing, because every update is
/// broadcast to all members.
const REASON_INTERVAL: Duration = Duration::from_secs(10);
/// A check that waits for file descriptors for this long, and for its interval, is reported.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// File descriptors used by a command check: two pipes, its pidfd, and one more while it starts.
const COMMAND_DESCRIPTORS: u32 = 4;

/// Resources shared by the checks of all services.
#[derive(Debug)]
pub(super) struct Shared {
    /// When a check that waits too long was last logged.
    pub(super) delay_logged_at: std::sync::Mutex<Option<Instant>>,
    pub(super) trust: TrustCache,
    /// Checks wait until this is known.
    pub(super) address: watch::Sender<Option<AgentAddresses>>,
}

impl Shared {
    /// Returns the output of a check that has waited for `delay`, and logs it unless another was logged just before.
    fn describe_delay(&self, subject: &str, delay: Duration) -> String {
        let what = format!("the check has waited {} to run, because too many others are in progress", written(delay));
        let mut logged_at = self.delay_logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_none_or(|at| at.elapsed() >= DELAY_MAX) {
            *logged_at = Some(Instant::now());
            log::warn!("{subject}: {what}; shorten the timeouts of those that hang, or raise the limit on open files");
        }
        what
    }
}

/// The task that periodically checks one service.
pub(super) struct Monitor {
    pub(super) check: HealthCheck,
    /// What is checked, for the log.
    pub(super) subject: String,
    pub(super) state: CheckState,
    /// Delay between the first two checks. It varies by service, to spread checks over their interval.
    pub(super) first_interval: Duration,
    pub(super) shared: Arc<Shared>,
    pub(super) share: Share,
    /// A lock that is held while the monitor runs. A new monitor for the same service therefore starts only after the
    /// old one has exited.
    pub(super) run_lock: Arc<Mutex<()>>,
}

impl Monitor {
    /// Runs until the sender of `cancel` is dropped. `report` is called with each new state and its reason.
    pub(super) async fn run(self, mut cancel: watch::Receiver<bool>, report: impl Fn(CheckState, String) + Sync) {
        let Self { check, subject, mut state, first_interval, shared, share, run_lock } = self;

        let _running = run_lock.lock().await;
        let descriptors = |ip: IpAddr| match check.check {
            Check::Command(_) => COMMAND_DESCRIPTORS,
            // The check needs two sockets, because it may try the service's published address and loopback at the same
            // time.
            _ if own_port(&check.address).is_some() && !ip.is_loopback() => 2,
            _ => 1,
        };
        let (mut was_slow, mut was_skipped, mut reached) = (false, false, Reached::Published);
        let (mut next, mut interval) = (Instant::now(), first_interval);
        // In Consul, the thresholds apply only after the first result.
        let (mut failures, mut successes) =
            if check.definition.consul_rules { (check.failures, u32::MAX) } else { (0, 0) };
        let mut reported_at: Option<Instant> = None;
        let mut published = shared.address.subscribe();
        loop {
            let ready = async {
                sleep_until(next).await;
                let agent = published.wait_for(Option::is_some).await.ok().and_then(|agent| agent.clone())?;
                let mut permits = pin!(share.acquire(descriptors(agent.ip), was_slow));
                let delay_max = check.every.clamp(DELAY_MAX, DURATION_MAX);
                if let Ok(permits) = timeout(delay_max, &mut permits).await {
                    return Some((permits, agent));
                }
                // The last success no longer shows that the service works.
                state = state.max(CheckState::Warning);
                report(state, shared.describe_delay(&subject, delay_max));
                reported_at = None;
                Some((permits.await, agent))
            };
            let ready = tokio::select! {
                biased;
                () = stopped(&mut cancel) => None,
                ready = ready => ready,
            };
            let Some((_permits, agent)) = ready else { return };
            let started_at = Instant::now();
            // Box the future to keep the task small while it is idle.
            let result = Box::pin(probe::probe(&check, &agent, &shared.trust, stopped(&mut cancel))).await;
            was_slow = started_at.elapsed() >= check.timeout / 2;
            let was_skipped = std::mem::replace(&mut was_skipped, matches!(result, Err(ProbeError::Skipped(_))));
            let (observed, reason) = match result {
                Ok(now) => {
                    if std::mem::replace(&mut reached, now) != now && now == Reached::OnlyLoopback {
                        let what = format!("passes its check only at loopback, but is published at {}", agent.ip);
                        log::warn!("{subject} {what}; make it listen there");
                    }
                    (Some(CheckState::Passing), String::new())
                }
                Err(ProbeError::Warning(reason)) => (Some(CheckState::Warning), reason),
                Err(ProbeError::Failed(reason)) => (Some(CheckState::Failing), reason),
                Err(ProbeError::Skipped(error)) => {
                    if !was_skipped {
                        log::warn!("cannot check {subject} ({error}); it stays {}", health_of(state).word());
                    }
                    (None, String::new())
                }
                Err(ProbeError::Cancelled) => return,
            };
            (failures, successes) = match observed {
                Some(CheckState::Failing) => (check.failures.min(failures.saturating_add(1)), 0),
                Some(_) => (0, successes.saturating_add(1)),
                None => (failures, successes),
            };
            let is_confirmed =
                failures == check.failures || successes >= check.definition.successes.unwrap_or(1).max(1);
            let new_state = observed.filter(|_| is_confirmed).unwrap_or(state);
            let has_new_reason = observed == Some(state) && !reason.is_empty();
            let is_due = has_new_reason && reported_at.is_none_or(|at| at.elapsed() >= REASON_INTERVAL);
            if std::mem::replace(&mut state, new_state) != new_state || is_due {
                reported_at = Some(Instant::now());
                report(state, reason);
            }
            let is_retrying = failures > 0 && state != CheckState::Failing && !check.definition.consul_rules;
            next = started_at + if is_retrying { RETRY_INTERVAL.min(check.every) } else { interval };
            interval = check.every.min(DURATION_MAX);
        }
    }
}

/// Returns the health of an instance whose worst check has `state`.
pub(super) fn health_of(state: CheckState) -> ServiceState {
    match state {
        CheckState::Passing | CheckState::Warning => ServiceState::Healthy,
        CheckState::Starting => ServiceState::Starting,
        _ => ServiceState::Failing,
    }
}
