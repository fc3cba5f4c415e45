//! State shared by all torture clients: the agent addresses and the recorded history.

use super::fleet::AgentDirectory;
use super::keys::KeyRecording;
use super::payload::{RECORDS, number};
use crate::cli::tools::recorder::{Recorder, outcome};
use quorate_client::client::{Appended, ClientError, Item};
use quorate_client::mutex::lock;
use quorate_protocol::api::Code;
use quorate_protocol::history::{ObservedRead, Outcome};
use quorate_protocol::topics::shard_index;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Maximum number of unexpected responses that are recorded.
const UNEXPECTED_MAX: usize = 20;

/// The values that one writer submitted to one shard, in order.
pub(super) type Burst = Vec<u64>;

/// State shared by all torture clients of one log.
pub(super) struct Shared {
    /// For a shard, its index in the topic and the topic's number of shards.
    pub(super) shard: Option<(u32, u32)>,
    pub(super) bursts: Mutex<Vec<Burst>>,
    pub(super) directory: Arc<AgentDirectory>,
    pub(super) recorder: Recorder,
    pub(super) keys: Mutex<KeyRecording>,
    /// Number of acknowledged producer appends.
    pub(super) produced: AtomicU64,
    pub(super) operations: AtomicU64,
    /// The highest end offset of the log that any client has seen.
    pub(super) end: AtomicU64,
    /// The offset of the oldest untrimmed record, as far as the clients know: the highest such offset that any client
    /// has seen.
    pub(super) first: AtomicU64,
    /// One past the highest offset that is known to be trimmed. An offset is known to be trimmed if an agent could not
    /// find it, although the tail request required the agent's log to be up to date.
    pub(super) trimmed_before: AtomicU64,
    pub(super) reads_failed: AtomicU64,
    /// Responses that a correct agent never gives, such as corrupt data or a protocol violation.
    pub(super) unexpected: Mutex<Vec<String>>,
}

impl Shared {
    /// Creates the shared state. Times in the history are relative to `began`.
    pub(super) fn new(directory: Arc<AgentDirectory>, began: Instant, shard: Option<(u32, u32)>) -> Self {
        Self {
            shard,
            bursts: Mutex::default(),
            directory,
            recorder: Recorder::new(began),
            keys: Mutex::default(),
            produced: AtomicU64::new(0),
            operations: AtomicU64::new(0),
            end: AtomicU64::new(0),
            first: AtomicU64::new(0),
            trimmed_before: AtomicU64::new(0),
            reads_failed: AtomicU64::new(0),
            unexpected: Mutex::default(),
        }
    }

    /// Returns an unused number whose record belongs in this log.
    pub(super) fn next_value(&self) -> u64 {
        loop {
            let value = self.recorder.next_number();
            if self.shard.is_none_or(|(index, shards)| shard_index(RECORDS.key(value).as_bytes(), shards) == index) {
                return value;
            }
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.recorder.is_running()
    }

    pub(super) fn now(&self) -> Duration {
        self.recorder.now()
    }

    pub(super) fn count_operation(&self) {
        self.operations.fetch_add(1, Ordering::Relaxed);
    }

    /// Records an append of the records numbered `values`, which was sent at `asked` and has just ended.
    pub(super) fn record_append(&self, values: Vec<u64>, asked: Duration, outcome: Outcome) {
        self.recorder.append(values, asked, outcome);
        self.count_operation();
    }

    /// Returns the outcome of an append, and records its error if that is unexpected.
    pub(super) fn outcome(&self, result: &Result<Appended, ClientError>, operation: &str) -> Outcome {
        if let Err(error) = result {
            self.check_error(error, operation);
        }
        outcome(result)
    }

    /// Records `error` if it is unexpected. An agent may report that its disk is corrupt, but corrupt data must never
    /// reach a client.
    pub(super) fn check_error(&self, error: &ClientError, operation: &str) {
        let is_unexpected = match error {
            ClientError::Corrupt { .. } | ClientError::Protocol { .. } | ClientError::NotAuthorised { .. } => true,
            ClientError::Failed(failure) => matches!(failure.code, Code::Invalid | Code::NotAuthorised),
            _ => false,
        };
        let mut unexpected = lock(&self.unexpected);
        if is_unexpected && unexpected.len() < UNEXPECTED_MAX {
            unexpected.push(format!("{operation} at {:.2} s: {error}", self.now().as_secs_f64()));
        }
    }

    pub(super) fn read_failed(&self, error: &ClientError, operation: &str) {
        self.check_error(error, operation);
        self.reads_failed.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn observe_end(&self, end: u64) {
        self.end.fetch_max(end, Ordering::Relaxed);
    }

    /// Returns the history entry for a record that was just delivered, and notes it if it changes a key.
    pub(super) fn seen(&self, item: &Item) -> ObservedRead<u64> {
        lock(&self.keys).observe(item.offset, &item.stored.record);
        ObservedRead { offset: item.offset, value: number(&item.stored.record, item.offset), at: self.now() }
    }
}
