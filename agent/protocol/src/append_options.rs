//! Append options: an idempotency key and preconditions.

use crate::api::progress::Progress;
use crate::api::{Code, Effect, Failure};
use crate::consumers::Commit;
use serde::{Deserialize, Serialize};

/// Takes the place of the caller's name in the idempotency keys and inputs that all callers with an agent's certificate
/// share. It is no valid name.
pub const SHARED_SCOPE: &str = "*";

/// Returns whether a request of this many `appends` was refused for a reason that may concern only some of them. The client
/// then resends each alone, and the agent counts only those requests.
pub fn is_resent_singly(failure: &Failure, appends: u32) -> bool {
    let concerns_all = failure.code.is_temporary() || failure.code == Code::Unknown;
    appends > 1 && failure.effect != Effect::Unknown && !concerns_all
}

/// The options of an idempotent or conditional append.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendOptions {
    /// Identifies the append, so that the log can deduplicate retries: either an idempotency key, or a named
    /// producer and its record count.
    #[serde(default)]
    pub once: Option<Idempotency>,
    /// The preconditions that must hold when the append is assigned its offsets.
    #[serde(default)]
    pub expect: Vec<Expect>,
    /// The consumer position to commit atomically with this append. Requires a producer.
    #[serde(default)]
    pub commit: Option<Commit>,
    /// The position that the producer will have reached in its input (such as an imported file) after this append.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub progress: Option<Progress>,
    /// The number of plain appends that a client has merged into this request. Only the agent's statistics use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub merged: Option<u32>,
    /// Whether the idempotency key belongs to the [`SHARED_SCOPE`]. The agent sets it from the certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[doc(hidden)]
    pub is_shared: bool,
}

impl AppendOptions {
    /// Creates options with the given idempotency setting and preconditions.
    #[must_use]
    pub fn new(once: Option<Idempotency>, expect: Vec<Expect>) -> Self {
        Self { once, expect, ..Self::default() }
    }

    /// Creates the options of a request that consists of several plain `appends`.
    #[doc(hidden)]
    #[must_use]
    pub fn merging(appends: u32) -> Self {
        Self { merged: Some(appends), ..Self::default() }
    }

    /// Adds a consumer position to commit atomically with the append.
    #[must_use]
    pub fn with_commit(self, commit: Commit) -> Self {
        Self { commit: Some(commit), ..self }
    }
}

/// The method by which the log recognises and deduplicates a retried append.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Idempotency {
    /// Deduplicates by an idempotency key: only the first append with this key is written. Keys are scoped to the
    /// client's name, and all clients with an agent's certificate share one scope.
    Id {
        /// The idempotency key.
        id: String,
        /// If set, the idempotency key is remembered for only ten minutes, instead of the usual period (a day by
        /// default).
        is_brief: bool,
    },
    /// Deduplicates by a producer's name and record count.
    Producer {
        /// The producer's name.
        name: String,
        /// The fencing token that was issued when the producer was opened.
        token: u64,
        /// The number of records that the producer had appended before this append.
        at: u64,
    },
}

/// A precondition of an append. The leader evaluates it at the moment at which it assigns the append's offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// Requires that the append's first record gets this offset.
    Next(u64),
    /// Requires that the next record of a stream gets this sequence number. The first record of each stream has the
    /// number 1.
    NextIn {
        /// The stream's name.
        stream: String,
        /// The expected sequence number.
        number: u64,
    },
    /// Requires that the stream has no record with this key at or after the offset `since`. The check is conservative:
    /// it may fail although the condition holds, but never passes if it does not.
    Untouched {
        /// The stream's name.
        stream: String,
        /// The record key.
        key: String,
        /// The first offset that the caller has not read yet.
        since: u64,
    },
    /// Requires that a lock is held with this fencing token, so that the log refuses a holder that has lost its lock.
    Held {
        /// The name of the lock's store.
        store: String,
        /// The lock's name.
        lock: String,
        /// The holder's fencing token.
        token: u64,
    },
    /// Requires that the state machine `name` has this id. Only such an append may write to the machine's events and
    /// snapshots. Replicas set it.
    #[doc(hidden)]
    Machine { name: String, id: u64 },
}

/// A request to open a named producer. Opening it fences off the previous owner, whose appends are then rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenProducerRequest {
    /// The client's name. The agent fills it in from the certificate.
    pub who: String,
    /// The producer's name.
    pub name: String,
    /// A random nonce that stays the same across retries of this request.
    pub claim: u64,
}

/// The state of a producer that was just opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenProducerResponse {
    /// The fencing token, which is larger than those of all previous owners.
    pub token: u64,
    /// The number of records appended under the producer's name so far.
    pub appended: u64,
}

impl OpenProducerResponse {
    /// Creates a response from a fencing token and a record count.
    #[must_use]
    pub fn new(token: u64, appended: u64) -> Self {
        Self { token, appended }
    }
}
