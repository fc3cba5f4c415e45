//! The state of the simulated clients of topics.

use super::client::OperationKind;
use super::logs::LogName;
use super::plan::Plan;
use super::random::Random;
use quorate_protocol::topics::TopicInfo;

/// The number of clients in a run with topics.
const CLIENTS: usize = 4;

/// A client that appends to topics by key, one request at a time.
#[derive(Debug)]
pub(super) struct TopicClient {
    pub(super) random: Random,
    /// The topics that an agent last listed. They may have been deleted since.
    pub(super) topics: Vec<TopicInfo>,
    /// The index of the pending operation.
    pub(super) pending: Option<usize>,
    /// The append that the pending operation attempts.
    pub(super) append: Option<KeyedAppend>,
}

/// An append of records with one key.
#[derive(Clone, Debug)]
pub(super) struct KeyedAppend {
    pub(super) log: LogName,
    pub(super) kind: OperationKind,
    pub(super) key: String,
    pub(super) bytes: usize,
    /// The machines that the client knows as the shard's holders.
    pub(super) holders: Vec<usize>,
    pub(super) retries_left: u8,
    /// Whether a deletion of the topic had succeeded before the first attempt.
    pub(super) is_after_delete: bool,
}

impl TopicClient {
    /// Returns the clients of `plan`.
    pub(super) fn all_of(plan: &Plan) -> Vec<Self> {
        let count = if plan.knobs.topics_us > 0 { CLIENTS } else { 0 };
        let random = |client| Random::of(plan.seed, "topic client", client);
        (0..count)
            .map(|client| Self { random: random(client), topics: Vec::new(), pending: None, append: None })
            .collect()
    }
}
