//! Closed-loop and constant-rate load, and the outcome of each append.
//!
//! Appends are never retried or abandoned: a load ends only when every append has completed.

use super::latency::Latencies;
use super::pacer::Pacer;
use super::payload::Payload;
use quorate_client::client::{Class, Client, ClientError, Producer};
use quorate_client::mutex::lock;
use quorate_protocol::api::{Code, Effect};
use quorate_protocol::record::Record;
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// Delay after a failed append, to avoid hammering a struggling cluster.
const FAILURE_BACKOFF: Duration = Duration::from_millis(10);
/// Maximum number of scheduled send times taken from the pacer at once. One append is issued for each of them.
const DUE_BATCH_MAX: usize = 256;

/// A destination for requests. The load treats a put or a get like an append of one record.
pub(crate) trait Sink: Clone + Send + 'static {
    /// Sends request `number`. Returns the offset of its first record, or the revision of its key.
    fn send(&mut self, number: u64) -> impl Future<Output = Result<u64, ClientError>> + Send;
}

/// A [`Sink`] that generates records and appends them through a client.
#[derive(Clone)]
pub(crate) struct Appender {
    pub(crate) client: Client,
    pub(crate) payload: Arc<Payload>,
    /// Records per append.
    pub(crate) batch: u64,
    /// If set, appends are sent through this producer, in order.
    pub(crate) producer: Option<Arc<tokio::sync::Mutex<Producer>>>,
    /// The records of the previous append. The next one reuses their memory, so that the load generator needs less CPU.
    pub(crate) records: Vec<Record>,
}

impl Sink for Appender {
    async fn send(&mut self, number: u64) -> Result<u64, ClientError> {
        let first = number * self.batch;
        self.payload.overwrite(&mut self.records, first..first + self.batch);
        let Some(producer) = &self.producer else { return Ok(self.client.append(&self.records).await?.first) };
        let pending = producer.lock().await.send(&self.records).await?;
        Ok(pending.await.map_err(|stopped| stopped.cause)?.first)
    }
}

/// The outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The append was acknowledged. The value is the offset of its first record.
    Acked(u64),
    /// The append is definitely not in the log.
    NotApplied,
    /// The append may or may not be in the log.
    Unknown,
}

/// The time window in which appends are measured.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    pub from: Instant,
    pub to: Instant,
}

impl Window {
    /// Returns a window that starts `warm_up` from now and lasts for `duration`.
    pub fn after(warm_up: Duration, duration: Duration) -> Self {
        let from = Instant::now() + warm_up;
        Self { from, to: from + duration }
    }

    fn contains(&self, instant: Instant) -> bool {
        self.from <= instant && instant < self.to
    }
}

/// Measurements of one process, or of several merged.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Measurements {
    /// The latency of each append in the measurement window. An append belongs to the window if it was issued in it
    /// (closed loop) or was due in it (constant rate). Its latency ends when it is acknowledged or fails with an
    /// unknown outcome.
    pub latency: Latencies,
    /// At a constant rate, the delay from an append's due time until it was issued. This part of the latency is caused
    /// by the load generator.
    pub lateness: Latencies,
    /// Appends acknowledged in the window.
    pub acked: u64,
    /// Number of appends that were due in the measurement window but never issued because of the in-flight limit. The
    /// time they waited is recorded as their latency.
    pub unissued: u64,
    /// Appends that definitely failed, over the whole run.
    pub not_applied: u64,
    /// Appends with an unknown outcome, over the whole run.
    pub unknown: u64,
    /// Error message of the first failed append.
    pub failure: Option<String>,
    /// The outcome of each append, indexed by append number. Empty unless outcomes are recorded.
    pub outcomes: Vec<Outcome>,
    /// Number of connections to an agent that was not the leader and so had to forward appends. Leadership is checked
    /// before and after the run.
    pub forwarded: u32,
    /// Whether the load ended early because the limit on recorded outcomes was reached.
    pub(crate) is_cut: bool,
    /// Number of appends that were issued, over the whole run.
    pub issued: u64,
    /// Number of gets that returned a wrong value or none, over the whole run.
    pub wrong_values: u64,
}

impl Measurements {
    /// Merges the measurements of a concurrent process, except for its `outcomes`.
    pub fn add(&mut self, other: &Self) {
        self.latency.add(&other.latency);
        self.lateness.add(&other.lateness);
        self.acked += other.acked;
        self.unissued += other.unissued;
        self.not_applied += other.not_applied;
        self.unknown += other.unknown;
        self.failure = self.failure.take().or_else(|| other.failure.clone());
        self.forwarded += other.forwarded;
        self.is_cut |= other.is_cut;
        self.issued += other.issued;
        self.wrong_values += other.wrong_values;
    }
}

/// Records measurements. Shared by all append tasks.
struct Recorder {
    window: Window,
    /// Maximum number of append outcomes to keep for `--verify`. If 0, none are kept.
    max_outcomes: usize,
    stop: AtomicBool,
    state: Mutex<RecorderState>,
}

#[derive(Default)]
struct RecorderState {
    measured: Measurements,
    /// A non-retryable error that ended the load.
    fatal: Option<ClientError>,
}

impl Recorder {
    fn new(window: Window, max_outcomes: usize) -> Self {
        Self { window, max_outcomes, stop: AtomicBool::new(false), state: Mutex::default() }
    }

    fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed) || Instant::now() >= self.window.to
    }

    /// Allocates the number of the next append. If outcomes are kept, the append is listed as `Outcome::Unknown` until
    /// it completes.
    fn issue(&self) -> u64 {
        let mut state = lock(&self.state);
        let number = state.measured.issued;
        state.measured.issued += 1;
        if self.max_outcomes > 0 {
            state.measured.outcomes.push(Outcome::Unknown);
            if state.measured.outcomes.len() >= self.max_outcomes {
                state.measured.is_cut = true;
                self.stop.store(true, Ordering::Relaxed);
            }
        }
        number
    }

    /// Allocates the number of an append that was due at `due`, and records how late it is.
    fn issue_late(&self, due: Instant) -> u64 {
        if self.window.contains(due) {
            lock(&self.state).measured.lateness.record(due.elapsed());
        }
        self.issue()
    }

    /// Records an append that was due at `due` but will never be issued. The time since then counts as its latency.
    fn never_issued(&self, due: Instant) {
        if self.window.contains(due) {
            let measured = &mut lock(&self.state).measured;
            measured.unissued += 1;
            measured.latency.record(due.elapsed());
        }
    }

    /// Records the result of an append, with its latency measured from `since`. Returns whether it succeeded.
    fn complete(&self, number: u64, since: Instant, result: Result<u64, ClientError>) -> bool {
        let now = Instant::now();
        let mut state = lock(&self.state);
        let outcome = match result {
            Ok(offset) => {
                state.measured.acked += u64::from(self.window.contains(now));
                Outcome::Acked(offset)
            }
            Err(error) => {
                let outcome = if error.effect() == Effect::Unknown { Outcome::Unknown } else { Outcome::NotApplied };
                state.measured.unknown += u64::from(outcome == Outcome::Unknown);
                state.measured.not_applied += u64::from(outcome == Outcome::NotApplied);
                state.measured.failure.get_or_insert_with(|| error.to_string());
                if is_permanent(&error) {
                    self.stop.store(true, Ordering::Relaxed);
                    state.fatal = Some(error);
                }
                outcome
            }
        };
        // Also record the latency of an append with an unknown outcome. That append took at least this long, and
        // omitting it would make the results look too good. Do not record the latency of a rejected append, because a
        // rejection may be immediate.
        if outcome != Outcome::NotApplied && self.window.contains(since) {
            state.measured.latency.record(now - since);
        }
        if let Some(slot) = usize::try_from(number).ok().and_then(|at| state.measured.outcomes.get_mut(at)) {
            *slot = outcome;
        }
        matches!(outcome, Outcome::Acked(_))
    }

    fn finish(&self) -> Result<Measurements, ClientError> {
        let mut state = lock(&self.state);
        match state.fatal.take() {
            Some(error) => Err(error),
            None => Ok(std::mem::take(&mut state.measured)),
        }
    }
}

/// Returns whether `error` is permanent, so that later appends would fail too.
pub fn is_permanent(error: &ClientError) -> bool {
    matches!(error.class(), Class::Code(Code::NotAuthorised | Code::Invalid))
}

/// Runs a closed loop: keeps `in_flight` appends outstanding, spread over `sinks`, until the window ends.
///
/// If `max_outcomes` is not 0, outcomes are recorded and the load ends when that many have been recorded.
pub(crate) async fn closed_loop<S: Sink>(
    sinks: &[S],
    in_flight: u32,
    window: Window,
    max_outcomes: usize,
) -> Result<Measurements, ClientError> {
    let recorder = Arc::new(Recorder::new(window, max_outcomes));
    let mut slots = JoinSet::new();
    for sink in sinks.iter().cycle().take(in_flight as usize) {
        let (recorder, mut sink) = (recorder.clone(), sink.clone());
        slots.spawn(async move {
            while !recorder.is_over() {
                let number = recorder.issue();
                let since = Instant::now();
                let result = sink.send(number).await;
                if !recorder.complete(number, since, result) {
                    sleep(FAILURE_BACKOFF).await;
                }
            }
        });
    }
    while slots.join_next().await.is_some() {}
    recorder.finish()
}

/// Runs a constant-rate load: issues each append when it is due, until the pacer ends.
///
/// At most `in_flight` appends are outstanding. Latency is measured from the due time, so it includes the wait for a
/// free slot. After the window ends, appends no longer wait for a slot.
pub(crate) async fn constant_rate<S: Sink>(
    sinks: &[S],
    in_flight: u32,
    mut pacer: Pacer,
    window: Window,
    max_outcomes: usize,
) -> Result<Measurements, ClientError> {
    let recorder = Arc::new(Recorder::new(window, max_outcomes));
    let permits = Arc::new(Semaphore::new(in_flight as usize));
    let mut next = sinks.iter().cycle();
    let mut issue = |at: Instant, permit: OwnedSemaphorePermit| {
        let Some(mut sink) = next.next().cloned() else { return };
        let recorder = recorder.clone();
        let number = recorder.issue_late(at);
        tokio::spawn(async move {
            let result = sink.send(number).await;
            recorder.complete(number, at, result);
            drop(permit);
        });
    };
    let mut due = Vec::with_capacity(DUE_BATCH_MAX);
    // The loop ends when the pacer has delivered the last scheduled send time of the measurement window. It ends
    // immediately if the stop flag is set.
    while !recorder.stop.load(Ordering::Relaxed) && pacer.due(&mut due, DUE_BATCH_MAX).await > 0 {
        for at in due.drain(..) {
            let free = match permits.clone().try_acquire_owned() {
                Ok(permit) => Some(permit),
                Err(_) => tokio::select! {
                    permit = permits.clone().acquire_owned() => permit.ok(),
                    () = sleep_until(window.to) => None,
                },
            };
            match free.filter(|_| !recorder.stop.load(Ordering::Relaxed)) {
                Some(permit) => issue(at, permit),
                None => recorder.never_issued(at),
            }
        }
    }
    // Once all permits are back, every append has completed.
    let _ = permits.acquire_many(in_flight).await;
    recorder.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    const MS: Duration = Duration::from_millis(1);

    /// A mock cluster that responds after 0.1 ms, except during a stall from `from` to `to`.
    #[derive(Clone)]
    struct Stalling {
        from: Instant,
        to: Instant,
    }

    impl Sink for Stalling {
        async fn send(&mut self, number: u64) -> Result<u64, ClientError> {
            sleep(MS / 10).await;
            let now = Instant::now();
            if self.from <= now && now < self.to {
                sleep_until(self.to).await;
            }
            Ok(number)
        }
    }

    /// Returns a ten-second window and a mock cluster that stalls during the fourth second.
    fn stalling_cluster() -> (Stalling, Window) {
        let window = Window::after(Duration::ZERO, 10_000 * MS);
        (Stalling { from: window.from + 3_000 * MS, to: window.from + 4_000 * MS }, window)
    }

    /// Returns a pacer for 1,000 appends per second.
    fn schedule(window: Window) -> Pacer {
        let (sender, due) = mpsc::channel(16);
        tokio::spawn(async move {
            for n in 0..10_000 {
                let at = window.from + n * MS;
                sleep_until(at).await;
                let _ = sender.send(at).await;
            }
        });
        Pacer::from_channel(due)
    }

    /// A one-second stall at 1,000 appends per second delays a tenth of all appends, whether they wait for a response
    /// or for a free in-flight slot.
    #[tokio::test(start_paused = true)]
    async fn constant_rate_latency_includes_stall_for_every_due_append() {
        for in_flight in [4_096, 8] {
            let (cluster, window) = stalling_cluster();
            let measured = constant_rate(&[cluster], in_flight, schedule(window), window, usize::MAX).await.unwrap();
            let percentiles = measured.latency.percentiles();
            assert_eq!((percentiles.samples, measured.unissued), (10_000, 0), "{in_flight}");
            assert!(percentiles.p99_us > 850_000.0, "{in_flight} in flight: p99 is {} µs", percentiles.p99_us);
            assert!(percentiles.p50_us < 2_500.0, "{in_flight} in flight: p50 is {} µs", percentiles.p50_us);
            assert_eq!(measured.outcomes.len(), 10_000);
            assert!((0..).zip(&measured.outcomes).all(|(n, outcome)| *outcome == Outcome::Acked(n)));
        }
    }

    /// In a closed loop, a stall delays only the appends that are already in flight, so p99 hides it. That is why the
    /// latency corrected for coordinated omission is reported too.
    #[tokio::test(start_paused = true)]
    async fn closed_loop_shows_stall_only_in_max_and_corrected_latency() {
        let (cluster, window) = stalling_cluster();
        let measured = closed_loop(&[cluster], 1, window, 0).await.unwrap();
        assert!(measured.latency.percentiles().p99_us < 10_000.0);
        assert!(measured.latency.percentiles().max_us > 900_000.0);
        assert!(measured.latency.corrected().percentiles().p99_us > 850_000.0);
        assert!(measured.outcomes.is_empty());
    }

    /// If the cluster stalls permanently, appends that were due but never issued must still raise the latency.
    #[tokio::test(start_paused = true)]
    async fn due_but_unissued_appends_count_toward_latency() {
        let (mut cluster, window) = stalling_cluster();
        cluster.to = window.to + 5_000 * MS;
        let measured = constant_rate(&[cluster], 8, schedule(window), window, 0).await.unwrap();
        let percentiles = measured.latency.percentiles();
        assert_eq!(percentiles.samples, 10_000);
        assert!(measured.unissued > 6_900, "{}", measured.unissued);
        assert!(percentiles.p90_us > 5_900_000.0, "{}", percentiles.p90_us);
        assert!(measured.acked < 3_010, "{}", measured.acked);
    }

    /// Only appends issued after the warm-up are measured.
    #[tokio::test(start_paused = true)]
    async fn warm_up_is_excluded_from_measurements() {
        let (cluster, _) = stalling_cluster();
        let window = Window::after(4_000 * MS, 1_000 * MS);
        let measured = closed_loop(&[cluster], 2, window, 0).await.unwrap();
        assert!(measured.latency.percentiles().max_us < 10_000.0);
        assert!(measured.acked <= 2 * 1_001 && measured.acked > 500, "{}", measured.acked);
    }

    /// The number of recorded outcomes is bounded. The load stops instead of dropping an outcome.
    #[tokio::test(start_paused = true)]
    async fn load_stops_at_recorded_outcome_limit() {
        let (cluster, window) = stalling_cluster();
        let measured = closed_loop(std::slice::from_ref(&cluster), 4, window, 100).await.unwrap();
        assert!(measured.is_cut);
        assert!((100..104).contains(&measured.outcomes.len()), "{}", measured.outcomes.len());
        assert!(measured.outcomes.iter().all(|outcome| matches!(outcome, Outcome::Acked(_))));
        let measured = constant_rate(&[cluster], 4, schedule(window), window, 100).await.unwrap();
        assert!(measured.is_cut);
        assert_eq!(measured.outcomes.len(), 100);
    }

    /// A permanent error ends the run and is returned. Other errors are only counted.
    #[tokio::test(start_paused = true)]
    async fn append_errors_are_counted_and_permanent_errors_end_run() {
        #[derive(Clone)]
        struct Failing(ClientError);
        impl Sink for Failing {
            async fn send(&mut self, _: u64) -> Result<u64, ClientError> {
                sleep(MS).await;
                Err(self.0.clone())
            }
        }
        let window = || Window::after(Duration::ZERO, 1_000 * MS);
        let unknown = Failing(ClientError::Unknown { why: "gone".into() });
        let measured = closed_loop(&[unknown], 2, window(), usize::MAX).await.unwrap();
        assert!(measured.unknown > 10 && measured.not_applied == 0);
        assert_eq!(measured.outcomes.len() as u64, measured.unknown);
        assert_eq!((measured.acked, measured.latency.percentiles().samples), (0, measured.unknown));
        assert!(measured.failure.unwrap().contains("gone"));
        let error = ClientError::NotAuthorised { why: "role".into() };
        assert_eq!(closed_loop(&[Failing(error.clone())], 2, window(), 0).await.unwrap_err(), error);
    }
}
