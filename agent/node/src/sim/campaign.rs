//! Runs many simulations on several threads and aggregates their results.
//!
//! This module reads the real clock. The simulations never do.

use super::{Counters, Faults, Invariant, Plan, Report, Violation, run};
use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::time::{Duration, Instant};

/// The maximum number of failures recorded in detail. Further ones are only counted.
const FAILURES_MAX: usize = 100;

/// The configuration of a batch of simulation runs.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The seeds to run. Seeds that have not started when the time limit is reached are skipped.
    pub seeds: Range<u64>,
    /// The kinds of faults to inject.
    pub faults: Faults,
    /// The number of threads.
    pub jobs: usize,
    /// The time limit after which no new run starts.
    pub within: Option<Duration>,
    /// Every n-th seed is run twice, and both runs must give identical results. A value of 0 disables this determinism
    /// check.
    pub check_determinism_every: u64,
}

/// The aggregated results of a campaign (a batch of simulation runs).
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// The number of finished runs.
    pub worlds: u64,
    /// The number of seeds that were run twice to check determinism.
    pub run_twice: u64,
    /// Simulated time, in microseconds.
    pub simulated_us: u64,
    /// The number of simulation events processed.
    pub events: u64,
    /// The summed counters of all runs.
    pub counters: Counters,
    /// The number of runs that violated an invariant.
    pub failed: u64,
    /// The seeds and violations of the first failed runs.
    pub failures: VecDeque<(u64, Violation)>,
    /// The elapsed real time.
    pub took: Duration,
}

impl Totals {
    /// Adds the results of a later campaign.
    pub fn merge(&mut self, later: Self) {
        self.worlds += later.worlds;
        self.run_twice += later.run_twice;
        self.simulated_us += later.simulated_us;
        self.events += later.events;
        self.counters.merge(&later.counters);
        self.failed += later.failed;
        self.failures.extend(later.failures);
        self.failures.truncate(FAILURES_MAX);
        self.took += later.took;
    }

    fn add(&mut self, report: &Report) {
        self.worlds += 1;
        self.simulated_us += report.lasted_us;
        self.events += report.events;
        self.counters.merge(&report.counters);
    }

    fn fail(&mut self, seed: u64, violation: Violation) {
        self.failed += 1;
        if self.failures.len() < FAILURES_MAX {
            self.failures.push_back((seed, violation));
        }
    }
}

enum WorkerMessage {
    Finished(u64, Box<Report>, Option<Violation>),
    /// An assertion failed in an agent, which ended the worker thread.
    Panicked(u64, String),
    /// The worker thread has no more seeds to run.
    Idle,
}

/// Runs a campaign (a batch of simulations, one per seed). Calls `on_failure` for each failure as soon as it is known.
pub fn campaign(campaign: &Campaign, mut on_failure: impl FnMut(u64, &Violation)) -> Totals {
    let started = Instant::now();
    let (sender, news) = mpsc::channel();
    let shared = Arc::new(Shared { next: AtomicU64::new(campaign.seeds.start), campaign: campaign.clone(), started });
    let spawn = || {
        let (shared, sender) = (Arc::clone(&shared), sender.clone());
        std::thread::spawn(move || work(&shared, &sender));
    };
    let mut working = campaign.jobs.max(1);
    (0..working).for_each(|_| spawn());
    let mut totals = Totals::default();
    while working > 0
        && let Ok(news) = news.recv()
    {
        match news {
            WorkerMessage::Finished(seed, report, violation) => {
                totals.add(&report);
                totals.run_twice += u64::from(shared.is_run_twice(seed));
                if let Some(violation) = violation {
                    on_failure(seed, &violation);
                    totals.fail(seed, violation);
                }
            }
            WorkerMessage::Panicked(seed, what) => {
                let violation = Violation { invariant: Invariant::OwnAssertion, what };
                on_failure(seed, &violation);
                totals.worlds += 1;
                totals.fail(seed, violation);
                spawn();
            }
            WorkerMessage::Idle => working -= 1,
        }
    }
    totals.took = started.elapsed();
    totals
}

struct Shared {
    next: AtomicU64,
    campaign: Campaign,
    started: Instant,
}

impl Shared {
    fn is_run_twice(&self, seed: u64) -> bool {
        self.campaign.check_determinism_every > 0 && seed.is_multiple_of(self.campaign.check_determinism_every)
    }

    fn next(&self) -> Option<u64> {
        let late = self.campaign.within.is_some_and(|within| self.started.elapsed() >= within);
        let seed = self.next.fetch_add(1, Ordering::Relaxed);
        (!late && self.campaign.seeds.contains(&seed)).then_some(seed)
    }
}

fn work(shared: &Shared, sender: &mpsc::Sender<WorkerMessage>) {
    while let Some(seed) = shared.next() {
        let message = match catch_panic(seed, sender, || {
            run_and_check(Plan::draw_with(seed, shared.campaign.faults), shared.is_run_twice(seed))
        }) {
            Ok((report, violation)) => WorkerMessage::Finished(seed, Box::new(report), violation),
            Err(what) => {
                let _ = sender.send(WorkerMessage::Panicked(seed, what));
                return;
            }
        };
        if sender.send(message).is_err() {
            return;
        }
    }
    let _ = sender.send(WorkerMessage::Idle);
}

fn run_and_check(plan: Plan, twice: bool) -> (Report, Option<Violation>) {
    let report = run(plan, false);
    let mut violation = report.violation.clone();
    if twice && violation.is_none() {
        let again = run(report.plan.clone(), false);
        if again.trace_hash != report.trace_hash || again.counters != report.counters {
            let what = format!("trace {:016x} the first time, {:016x} the second", report.trace_hash, again.trace_hash);
            violation = Some(Violation { invariant: Invariant::Deterministic, what });
        }
    }
    (report, violation)
}

thread_local! {
    static RUNNING: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The channel on which the panic hook reports panics that cannot be caught.
static PANIC_SENDER: OnceLock<Mutex<mpsc::Sender<WorkerMessage>>> = OnceLock::new();

/// Runs one simulation and catches its panic.
///
/// If panics abort, as in the release profile, the panic hook reports the panic and parks the thread forever, so that
/// one failed run does not end all others.
fn catch_panic<T>(seed: u64, sender: &mpsc::Sender<WorkerMessage>, run: impl FnOnce() -> T) -> Result<T, String> {
    if cfg!(panic = "abort") {
        PANIC_SENDER.get_or_init(|| {
            std::panic::set_hook(Box::new(|info| {
                if let (Some(seed), Some(panic_sender)) = (RUNNING.get(), PANIC_SENDER.get()) {
                    let sender = panic_sender.lock().unwrap_or_else(PoisonError::into_inner).clone();
                    let _ = sender.send(WorkerMessage::Panicked(seed, info.to_string()));
                    loop {
                        std::thread::park();
                    }
                }
                eprintln!("{info}");
            }));
            Mutex::new(sender.clone())
        });
        if let Some(panic_sender) = PANIC_SENDER.get() {
            *panic_sender.lock().unwrap_or_else(PoisonError::into_inner) = sender.clone();
        }
    }
    RUNNING.set(Some(seed));
    let result = catch_unwind(AssertUnwindSafe(run));
    RUNNING.set(None);
    result.map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        text.unwrap_or("a panic without words").to_owned()
    })
}
