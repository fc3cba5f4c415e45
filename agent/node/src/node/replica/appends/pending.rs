//! A pending append and its requester.

use crate::machine::consumers::id_of;
use crate::machine::dedup::{Epoch, hash_of};
use crate::machine::kafka_names::KafkaNames;
use crate::machine::pins::reserved_for;
use crate::node::context::Context;
use crate::node::failures::not_applied;
use crate::node::replica::id_scope::IdScope;
use quorate_protocol::api::{Append, AppendOptions, Code, Commit, Expect, Failure, Idempotency};
use quorate_protocol::limits;
use quorate_protocol::record;
use quorate_protocol::record::dedup_header::{ConsumerCommit, DedupHeader, DedupSource, can_add_header};
use quorate_protocol::record::fingerprint::Fingerprint;
use quorate_raft::{Mono, NodeId};

/// The maximum number of preconditions per append.
const EXPECT_MAX: usize = 64;

/// The requester that waits for the result of an append, and the number of `appends` that a client has merged into it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A client of this agent, with its request id.
    Client { request: u64, appends: u32 },
    /// An agent that forwarded the append for its client. That agent handles retries itself.
    Agent { node: NodeId, id: u64, appends: u32 },
}

impl Origin {
    pub(super) fn appends(self) -> u32 {
        let (Self::Client { appends, .. } | Self::Agent { appends, .. }) = self;
        appends
    }
}

/// An append that has not been answered yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) origin: Origin,
    pub(super) append: Append,
    /// The idempotency key and preconditions, if any.
    pub(super) options: Option<Box<PendingOptions>>,
    /// Whether an earlier attempt by this agent may be in the log.
    pub(super) may_be_committed: bool,
    /// The arrival time.
    pub(super) since: Mono,
    pub(super) deadline: Mono,
}

/// The options of a [`Pending`] append, with the dedup header derived from them.
#[derive(Debug)]
pub(super) struct PendingOptions {
    pub(super) options: AppendOptions,
    /// The dedup header to write into the log. Set once the append reaches the leader.
    pub(super) dedup_header: Option<DedupHeader>,
    /// The hash of the idempotency key in the [other scope](IdScope::other). Set with the header.
    pub(super) other_id: Option<u128>,
    /// Set with the header if the caller has chosen the idempotency key, even if the log cannot store it yet.
    pub(super) fingerprint: Option<Fingerprint>,
}

impl PendingOptions {
    /// Returns the options that a request for `batch` must meet, and the number of appends that it counts as. Merged
    /// appends are plain appends.
    pub(super) fn of(options: Option<Box<AppendOptions>>, batch: &[u8]) -> (Option<Box<Self>>, u32) {
        let Some(options) = options else { return (None, 1) };
        match options.merged {
            Some(appends) if *options == AppendOptions::merging(appends) => {
                (None, appends.clamp(1, record::count(batch).unwrap_or(1)))
            }
            _ => (Some(Box::new(Self { options: *options, dedup_header: None, other_id: None, fingerprint: None })), 1),
        }
    }
}

impl Pending {
    /// Returns whether the append is idempotent, so that a retry is deduplicated.
    pub(super) fn is_idempotent(&self) -> bool {
        self.options.as_ref().is_some_and(|on| on.options.once.is_some())
    }

    pub(super) fn has_producer(&self) -> bool {
        self.options.as_ref().is_some_and(|on| matches!(on.options.once, Some(Idempotency::Producer { .. })))
    }

    fn producer_name(&self) -> Option<&str> {
        let Some(Idempotency::Producer { name, .. }) = &self.options.as_ref()?.options.once else { return None };
        Some(name)
    }

    /// Returns whether the append's producer, which was opened with `claim`, writes to a deleted Kafka topic.
    pub(super) fn is_for_deleted_topic(&self, names: &KafkaNames, claim: u64) -> bool {
        self.producer_name().is_some_and(|name| names.has_ended(&self.append.on_behalf_of, name, claim))
    }

    /// Returns the epoch of the append's producer, which was opened with `claim`.
    pub(super) fn epoch(&self, claim: u64) -> Option<Epoch> {
        Epoch::of(&self.append.on_behalf_of, self.producer_name()?, claim)
    }

    /// Returns the dedup header to write into the log.
    pub(super) fn dedup_header(&self) -> Option<&DedupHeader> {
        self.options.as_ref().and_then(|on| on.dedup_header.as_ref())
    }

    /// Returns whether the append has preconditions.
    pub(super) fn has_preconditions(&self) -> bool {
        self.options.as_ref().is_some_and(|on| !on.options.expect.is_empty())
    }

    /// Returns whether the append has only events or snapshots of the user's state machine that it expects.
    pub(super) fn is_from_replica(&self) -> bool {
        let writes_only_to = |name: &str| {
            let mut records = record::outlines(&self.append.batch).into_iter().flatten().flatten();
            records.all(|record| reserved_for(record.stream) == Some(name))
        };
        let mut expected = self.options.iter().flat_map(|on| &on.options.expect);
        expected.any(|expect| matches!(expect, Expect::Machine { name, .. } if writes_only_to(name)))
    }

    /// On the leader, builds the deduplication header of an append of `count` records.
    pub(super) fn build_dedup_header(&mut self, cx: &Context, count: u32) {
        let Some(on) = &mut self.options else { return };
        let Some(once) = &on.options.once else { return };
        let scope = IdScope::of(cx, &self.append.on_behalf_of, on.options.is_shared);
        let by = match once {
            Idempotency::Id { id, is_brief } => {
                on.other_id = scope.other.map(|other| hash_of(other, id));
                on.fingerprint =
                    (!is_brief).then(|| Fingerprint::of_append(&self.append.on_behalf_of, &self.append.batch));
                DedupSource::Id { id: hash_of(scope.current, id), is_brief: *is_brief }
            }
            Idempotency::Producer { name, token, at } => {
                DedupSource::Producer { id: hash_of(&self.append.on_behalf_of, name), token: *token, at: *at }
            }
        };
        let consumer_commit = on.options.commit.as_ref().map(|Commit { consumer, token, position, number }| {
            ConsumerCommit { id: id_of(consumer), token: *token, position: *position, number: *number }
        });
        on.dedup_header = Some(DedupHeader {
            key: by,
            commit: consumer_commit,
            progress: on.options.progress,
            fingerprint: on.fingerprint.filter(|_| scope.stores_fingerprint),
            count,
            lease_clock_s: (cx.lease_clock.us() / 1_000_000) as u32,
        });
    }
}

/// Validates the append options against their limits and against `batch`.
pub(super) fn check_options(options: &AppendOptions, batch: &[u8]) -> Result<(), Failure> {
    let invalid = |what: String, hint: &str| Err(not_applied(Code::Invalid, what, hint));
    if let Some(once) = &options.once {
        let checked = match once {
            Idempotency::Id { id, .. } => limits::check_id("id", id),
            Idempotency::Producer { name, .. } => limits::check_id("producer name", name),
        };
        if let Err(illegal) = checked {
            return invalid(illegal.to_string(), "");
        }
    }
    if options.expect.len() > EXPECT_MAX {
        return invalid(format!("an append has {} conditions", options.expect.len()), "use at most 64");
    }
    if options.commit.is_some() && !matches!(options.once, Some(Idempotency::Producer { .. })) {
        return invalid(
            "an append commits a consumer offset, but has no producer".into(),
            "append it through a producer",
        );
    }
    if options.once.is_some() && !can_add_header(batch) {
        let what = format!("the first record of this append has {} headers", limits::HEADERS_MAX);
        return invalid(what, "remove one header: with an id or a producer, the log needs one for deduplication");
    }
    Ok(())
}

/// One append within a batched entry.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) pending: Pending,
    /// The number of records in the entry before this append's first record.
    pub(super) first: u32,
    pub(super) count: u32,
}
