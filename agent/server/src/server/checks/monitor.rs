//! Repeats the check of one service, and reports when its health changes.

use super::budget::Budget;
use super::probe::{self, ProbeError, Reached};
use super::tls::TrustCache;
use crate::config::{Check, CheckedService};
use crate::server::lifecycle::shutdown::stopped;
use quorate_protocol::duration::DURATION_MAX;
use quorate_protocol::log;
use quorate_protocol::services::{ServiceState, own_port};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until};

/// Check interval after a failure, until the threshold of consecutive failures is reached.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between updates of the failure reason of a service that keeps failing, because every update is
/// broadcast to all members.
const REASON_INTERVAL: Duration = Duration::from_secs(10);
/// File descriptors used by a command check: two pipes, its pidfd, and one more while it starts.
const COMMAND_DESCRIPTORS: u32 = 4;

/// Resources shared by the checks of all services.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) budget: Budget,
    pub(super) trust: TrustCache,
    /// The IP address at which services configured as `:PORT` are published.
    pub(super) address: watch::Sender<Option<IpAddr>>,
}

/// The task that periodically checks one service.
pub(super) struct Monitor {
    pub(super) service: CheckedService,
    pub(super) state: ServiceState,
    /// Delay between the first two checks. It varies by service, to spread checks over their interval.
    pub(super) first_interval: Duration,
    pub(super) shared: Arc<Shared>,
    /// A lock that is held while the monitor runs. A new monitor for the same service therefore starts only after the
    /// old one has exited.
    pub(super) run_lock: Arc<Mutex<()>>,
}

impl Monitor {
    /// Runs until the sender of `cancel` is dropped. `report` is called with each new state and its reason.
    pub(super) async fn run(self, mut cancel: watch::Receiver<bool>, report: impl Fn(ServiceState, String)) {
        let Self { service, mut state, first_interval, shared, run_lock } = self;
        let CheckedService { name, address, .. } = &service;
        let _running = run_lock.lock().await;
        let descriptors = |ip: IpAddr| match service.check {
            Check::Command(_) => COMMAND_DESCRIPTORS,
            // The check needs two sockets, because it may try the service's published address and loopback at the same
            // time.
            _ if own_port(address).is_some() && !ip.is_loopback() => 2,
            _ => 1,
        };
        let (mut failures, mut was_slow, mut was_skipped, mut reached) = (0, false, false, Reached::Published);
        let (mut next, mut interval) = (Instant::now(), first_interval);
        let mut reported_at: Option<Instant> = None;
        let mut published = shared.address.subscribe();
        loop {
            let ready = async {
                sleep_until(next).await;
                let ip = published.wait_for(Option::is_some).await.ok().and_then(|ip| *ip)?;
                Some((ip, shared.budget.acquire(descriptors(ip), was_slow).await))
            };
            let ready = tokio::select! {
                biased;
                () = stopped(&mut cancel) => None,
                ready = ready => ready,
            };
            let Some((ip, _permits)) = ready else { return };
            let started_at = Instant::now();
            // Box the future to keep the task small while it is idle.
            let result = Box::pin(probe::probe(&service, ip, &shared.trust, stopped(&mut cancel))).await;
            was_slow = started_at.elapsed() >= service.timeout / 2;
            let was_skipped = std::mem::replace(&mut was_skipped, matches!(result, Err(ProbeError::Skipped(_))));
            let (new_state, reason) = match result {
                Ok(now) => {
                    if std::mem::replace(&mut reached, now) != now && now == Reached::OnlyLoopback {
                        log::warn!(
                            "service {name} at {address} passes its check only at loopback, but is published at {ip}; make it listen there"
                        );
                    }
                    failures = 0;
                    (ServiceState::Healthy, String::new())
                }
                Err(ProbeError::Failed(reason)) => {
                    failures = service.failures.min(failures + 1);
                    (if failures == service.failures { ServiceState::Failing } else { state }, reason)
                }
                Err(ProbeError::Skipped(error)) => {
                    if !was_skipped {
                        log::warn!("cannot check service {name} at {address} ({error}); it stays {}", state.word());
                    }
                    (state, String::new())
                }
                Err(ProbeError::Cancelled) => return,
            };
            let is_still_failing = state == ServiceState::Failing && !reason.is_empty();
            let is_due = is_still_failing && reported_at.is_none_or(|at| at.elapsed() >= REASON_INTERVAL);
            if std::mem::replace(&mut state, new_state) != new_state || is_due {
                reported_at = Some(Instant::now());
                report(state, reason);
            }
            let is_retrying = failures > 0 && state != ServiceState::Failing;
            next = started_at + if is_retrying { RETRY_INTERVAL.min(service.every) } else { interval };
            interval = service.every.min(DURATION_MAX);
        }
    }
}
