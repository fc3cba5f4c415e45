//! Numbers the appends of concurrent clients and records their outcomes, for the checkers of `history`.

use quorate_client::client::{Appended, ClientError};
use quorate_client::mutex::lock;
use quorate_protocol::api::Effect;
use quorate_protocol::history::{Append, History, Outcome, Span};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The state that all clients of one log share.
pub(crate) struct Recorder {
    /// The origin of the times in the history.
    pub(crate) began: Instant,
    pub(crate) history: Mutex<History<u64>>,
    last_number: AtomicU64,
    acked: AtomicU64,
    is_stopped: AtomicBool,
}

impl Recorder {
    pub(crate) fn new(began: Instant) -> Self {
        Self { began, history: Mutex::default(), last_number: 0.into(), acked: 0.into(), is_stopped: false.into() }
    }

    pub(crate) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns an unused number. The first is 1.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Records an append of the records numbered `values`, which was sent at `asked` and has just ended.
    pub(crate) fn append(&self, values: Vec<u64>, asked: Duration, outcome: Outcome) {
        let append = Append { values, span: Span { asked, ended: self.now() }, outcome };
        assert!(asked <= append.span.ended, "all times come from one clock");
        self.acked.fetch_add(append.is_acked().into(), Ordering::Relaxed);
        lock(&self.history).appends.push(append);
    }

    /// Returns the number of appends acknowledged so far.
    pub(crate) fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// Signals the clients to send no further requests.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.is_stopped.load(Ordering::Relaxed)
    }
}

/// Returns what the result of an append implies about the log.
pub(crate) fn outcome(result: &Result<Appended, ClientError>) -> Outcome {
    match result {
        Ok(acked) => Outcome::Acked(acked.first),
        Err(error) if error.effect() == Effect::Unknown => Outcome::Unknown,
        Err(_) => Outcome::NotApplied,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_outcome_is_recorded_and_only_acknowledgements_are_counted() {
        let recorder = Recorder::new(Instant::now());
        let errors = [ClientError::Unknown { why: "gone".into() }, ClientError::NotAuthorised { why: "role".into() }];
        for outcome in errors.map(|error| outcome(&Err(error))).into_iter().chain([Outcome::Acked(7)]) {
            recorder.append(vec![recorder.next_number()], recorder.now(), outcome);
        }
        let recorded: Vec<_> = lock(&recorder.history).appends.iter().map(|a| (a.values[0], a.outcome)).collect();
        assert_eq!(recorded, [(1, Outcome::Unknown), (2, Outcome::NotApplied), (3, Outcome::Acked(7))]);
        assert_eq!(recorder.acked(), 1);
    }
}
