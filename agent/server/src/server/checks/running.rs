//! The checks that run: their tasks, their states, and the timers of TTLs and of `remove_after`.

use super::budget::{Budget, Owner};
use super::monitor::{Monitor, Shared};
use super::tls::TrustCache;
use crate::config::checks::{Check, HealthCheck};
use quorate_protocol::duration::{DURATION_MAX, written};
use quorate_protocol::services::{CheckDefinition, CheckState, CheckStatus, OUTPUT_BYTES_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Identifies a check. Its id alone could be ambiguous, because the configuration may repeat one that a client has used.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CheckKey {
    pub(super) check: String,
    pub(super) instance: String,
}

/// How a check starts.
#[derive(Clone, Copy)]
pub(super) struct Start {
    /// The check runs at once, and then after this fraction of its interval, which spreads out many checks.
    pub(super) phase: f64,
    /// Whether it was registered before the agent started. Its initial state could then revive a dead service.
    pub(super) is_restored: bool,
}

impl Start {
    pub(super) const NEW: Self = Self { phase: 1.0, is_restored: false };
}

/// What has happened to the instance with this id.
pub(super) enum CheckEvent {
    Changed(String),
    /// A check has failed for its `remove_after`.
    FailedTooLong(String),
}

/// A result from the task of one check.
struct Report {
    key: CheckKey,
    task: u64,
    state: CheckState,
    output: String,
}

struct Running {
    check: HealthCheck,
    state: CheckState,
    output: String,
    /// When a TTL check fails unless it is renewed.
    expires: Option<Instant>,
    /// Since when the check has been starting or failing. It is in the future while a forgotten renewal may be valid.
    unhealthy_since: Option<Instant>,
    /// The id of the check's task, and a sender that cancels the task when dropped.
    task: Option<(u64, watch::Sender<bool>)>,
    run_lock: Arc<Mutex<()>>,
}

impl Running {
    fn deadline(&self) -> Option<Instant> {
        let removal = self.unhealthy_since.zip(self.check.remove_after).map(|(since, after)| since + after);
        removal.into_iter().chain(self.expires).min()
    }

    fn ttl(&self) -> Option<Duration> {
        if let Check::Ttl(ttl) = self.check.check { Some(ttl.min(DURATION_MAX)) } else { None }
    }

    fn set_state(&mut self, state: CheckState, output: &str) {
        self.state = state;
        self.output = truncated(output, OUTPUT_BYTES_MAX).into();
        let is_unhealthy = state > CheckState::Warning;
        let now = Instant::now();
        self.unhealthy_since = is_unhealthy.then(|| self.unhealthy_since.map_or(now, |since| since.min(now)));
    }
}

pub(super) struct RunningChecks {
    checks: BTreeMap<CheckKey, Running>,
    deadlines: BTreeSet<(Instant, CheckKey)>,
    pub(super) shared: Arc<Shared>,
    budget: Budget,
    tasks: JoinSet<()>,
    next_task: u64,
    reporter: mpsc::UnboundedSender<Report>,
    reports: mpsc::UnboundedReceiver<Report>,
}

impl RunningChecks {
    pub(super) fn new() -> Self {
        let (reporter, reports) = mpsc::unbounded_channel();
        let shared = Shared {
            delay_logged_at: Default::default(),
            trust: TrustCache::default(),
            address: watch::Sender::new(None),
        };
        Self {
            checks: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            shared: Arc::new(shared),
            budget: Budget::from_file_limit(),
            tasks: JoinSet::new(),
            next_task: 0,
            reporter,
            reports,
        }
    }

    /// Starts a check of `subject`, which belongs to the service `name`, or updates it while keeping its state.
    pub(super) fn start(&mut self, key: &CheckKey, check: HealthCheck, name: &str, subject: &str, start: Start) {
        if self.checks.get(key).is_some_and(|running| running.check == check) {
            return;
        }
        let mut running = self.take(key).unwrap_or_else(|| {
            let state = check.definition.initial.filter(|_| !start.is_restored).unwrap_or_default();
            // A crash forgets the last renewal, which may be valid for up to a whole TTL.
            let grace = match check.check {
                Check::Ttl(ttl) if start.is_restored => ttl.min(DURATION_MAX),
                _ => Duration::ZERO,
            };
            let unhealthy_since = (state > CheckState::Warning).then(|| Instant::now() + grace);
            Running {
                check: check.clone(),
                state,
                output: String::new(),
                expires: None,
                unhealthy_since,
                task: None,
                run_lock: Arc::default(),
            }
        });
        // The failure of another kind of check would mislead. A healthy service stays healthy until the new check fails.
        if running.state == CheckState::Failing && discriminant(&running.check.check) != discriminant(&check.check) {
            running.set_state(CheckState::Starting, "");
        }
        running.check = check;
        running.expires = running.ttl().map(|ttl| Instant::now() + ttl);
        running.task = running.ttl().is_none().then(|| self.spawn(key.clone(), &running, name, subject, start.phase));
        self.insert(key, running);
    }

    fn spawn(
        &mut self,
        key: CheckKey,
        running: &Running,
        name: &str,
        subject: &str,
        phase: f64,
    ) -> (u64, watch::Sender<bool>) {
        let CheckDefinition { local_only, owner, .. } = &running.check.definition;
        let owner = if *local_only { Owner::Team(owner.clone()) } else { Owner::Service(name.into()) };
        let monitor = Monitor {
            check: running.check.clone(),
            subject: subject.into(),
            state: running.state,
            first_interval: running.check.every.min(DURATION_MAX).mul_f64(phase),
            shared: Arc::clone(&self.shared),
            share: self.budget.share_of(owner),
            run_lock: Arc::clone(&running.run_lock),
        };
        self.next_task += 1;
        let task = self.next_task;
        let reporter = self.reporter.clone();
        let report = move |state, output| drop(reporter.send(Report { key: key.clone(), task, state, output }));
        let (cancel_on_drop, cancel) = watch::channel(false);
        self.tasks.spawn(monitor.run(cancel, report));
        (task, cancel_on_drop)
    }

    pub(super) fn stop(&mut self, key: &CheckKey) {
        self.take(key);
    }

    /// Cancels all checks, and waits until their processes have exited.
    pub(super) async fn shut_down(mut self) {
        self.checks.clear();
        while self.tasks.join_next().await.is_some() {}
    }

    fn take(&mut self, key: &CheckKey) -> Option<Running> {
        let running = self.checks.remove(key)?;
        if let Some(at) = running.deadline() {
            self.deadlines.remove(&(at, key.clone()));
        }
        Some(running)
    }

    fn insert(&mut self, key: &CheckKey, running: Running) {
        self.deadlines.extend(running.deadline().map(|at| (at, key.clone())));
        self.checks.insert(key.clone(), running);
    }

    /// Changes a check, and moves its deadline accordingly.
    fn update<T>(&mut self, key: &CheckKey, change: impl FnOnce(&mut Running) -> T) -> Option<T> {
        let mut running = self.take(key)?;
        let result = change(&mut running);
        self.insert(key, running);
        Some(result)
    }

    pub(super) fn find(&self, id: &str) -> Option<CheckKey> {
        let (key, _) = self.checks.range(CheckKey { check: id.into(), instance: String::new() }..).next()?;
        (key.check == id).then(|| key.clone())
    }

    /// Gives the checks that a client has registered again their full time, because its program may have restarted.
    pub(super) fn restart_timers(&mut self, ids: &BTreeSet<String>) {
        for key in Vec::from_iter(ids.iter().filter_map(|id| self.find(id))) {
            self.update(&key, |running| {
                running.unhealthy_since = running.unhealthy_since.map(|_| Instant::now());
                if running.check.definition.consul_rules {
                    running.expires = running.expires.and(running.ttl()).map(|ttl| Instant::now() + ttl);
                }
            });
        }
    }

    pub(super) fn has_ttl(&self, key: &CheckKey) -> bool {
        self.checks.get(key).and_then(Running::ttl).is_some()
    }

    /// Returns the time until a TTL check expires.
    pub(super) fn time_left(&self, key: &CheckKey) -> Option<Duration> {
        Some(self.checks.get(key)?.expires?.duration_since(Instant::now()))
    }

    pub(super) fn status(&self, key: &CheckKey) -> Option<CheckStatus> {
        let Running { check, state, output, .. } = self.checks.get(key)?;
        let CheckDefinition { id, name, notes, .. } = check.definition.clone();
        let kind = check.check.kind().into();
        Some(CheckStatus { id, name, notes, kind, state: *state, output: output.clone() })
    }

    /// Sets the state of a TTL check for its TTL, or for `limit` if that is shorter. A failure lasts until the next renewal.
    pub(super) fn renew(&mut self, key: &CheckKey, state: CheckState, output: &str, limit: Duration) {
        self.update(key, |running| {
            let Some(ttl) = running.ttl() else { return };
            running.expires = (state != CheckState::Failing).then(|| Instant::now() + ttl.min(limit));
            running.set_state(state, output);
        });
    }

    /// Waits until a check has a new result or reaches a deadline. Cancel safe.
    pub(super) async fn next(&mut self) -> CheckEvent {
        loop {
            let deadline = self.deadlines.first().map(|(at, _)| *at);
            let event = tokio::select! {
                Some(report) = self.reports.recv() => self.handle_report(report),
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => self.handle_deadline(),
                Some(_) = self.tasks.join_next() => None,
            };
            if let Some(event) = event {
                return event;
            }
        }
    }

    fn handle_report(&mut self, Report { key, task, state, output }: Report) -> Option<CheckEvent> {
        self.checks.get(&key)?.task.as_ref().filter(|(current, _)| *current == task)?;
        self.update(&key, |running| running.set_state(state, &output));
        Some(CheckEvent::Changed(key.instance))
    }

    fn handle_deadline(&mut self) -> Option<CheckEvent> {
        let (at, key) = self.deadlines.pop_first()?;
        self.update(&key, |running| match running.expires.take_if(|expires| *expires <= at).and(running.ttl()) {
            Some(ttl) => {
                running.set_state(CheckState::Failing, &format!("not renewed within {}", written(ttl)));
                CheckEvent::Changed(key.instance.clone())
            }
            None => {
                // If the removal cannot be stored, it is tried again after the same time.
                running.unhealthy_since = Some(Instant::now());
                CheckEvent::FailedTooLong(key.instance.clone())
            }
        })
    }
}

pub(super) fn truncated(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}
