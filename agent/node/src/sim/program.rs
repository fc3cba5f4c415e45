//! A simulated application ("program") that appends through a producer and owns a consumer. This module holds the
//! program's state and chooses its next request.
//!
//! All programs in a run share a few producer and consumer names. So they constantly take names over from each other,
//! which fences the previous owner. The log tracks fewer producers than there are producer names, so some producers are
//! evicted.

use super::plan::Plan;
use super::random::Random;
use crate::machine::dedup::hash_of;
use crate::node::RequestBody;
use bytes::BytesMut;
use quorate_protocol::api::{
    Append, AppendOptions, Commit, ConsumerRequest, DedupRetention, Idempotency, OpenProducerRequest, RequestKind,
    RetentionRequest,
};
use quorate_protocol::record::dedup_header::{DedupHeader, DedupSource, join_with_dedup_header};

const PROGRAMS: usize = 3;
const PRODUCER_NAMES: u64 = 4;
/// The number that identifies the pipeline consumer. That consumer appends a result record and commits its position in
/// one atomic request. The other consumers commit their positions without appending.
pub(super) const PIPELINE: u64 = 0;

/// The name of a producer or a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    Producer(u64),
    Consumer(u64),
}

impl Name {
    fn text(self) -> String {
        match self {
            Self::Producer(n) => format!("p{n}"),
            Self::Consumer(n) => format!("c{n}"),
        }
    }
}

/// A program's ownership of a producer or consumer: the name, the fencing token, and the position (the producer's
/// record count or the consumer's offset).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owned {
    pub(super) name: Name,
    pub(super) token: u64,
    pub(super) at: u64,
}

impl Owned {
    /// Returns this ownership with its position advanced by one.
    pub(super) fn next(self) -> Self {
        Self { at: self.at + 1, ..self }
    }

    fn commit(self) -> Commit {
        Commit { consumer: self.name.text(), token: self.token, position: self.at + 1, number: 0 }
    }

    fn append_options(self) -> AppendOptions {
        AppendOptions::new(
            Some(Idempotency::Producer { name: self.name.text(), token: self.token, at: self.at }),
            Vec::new(),
        )
    }
}

/// A kind of forged append, which must never be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Forgery {
    /// Another client presents this producer's name and token.
    OtherClient,
    /// The token was never issued.
    Token,
    /// The producer's sequence number leaves a gap after its previous record.
    Gap,
    /// The client itself writes the deduplication header, which only an agent may add.
    DedupHeader,
}

/// One request of a simulated application. Every such request is safe to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Limits the number of producers that the log tracks to two, and allows a producer to be evicted after one second.
    LimitProducers,
    /// Acquires ownership of a producer or consumer name. Opening a producer always takes it over from its current
    /// owner.
    Open {
        name: Name,
        claim: u64,
        takes_over: bool,
    },
    /// Appends `value` through `producer`. If `consumer` is set, the same request advances that consumer by one record,
    /// and `value` is the result of processing that record.
    Produce {
        value: u64,
        producer: Owned,
        consumer: Option<Owned>,
    },
    /// Marks the record at the consumer's current offset as processed, by committing the next position.
    Commit {
        consumer: Owned,
    },
    Forge {
        value: u64,
        producer: Owned,
        forgery: Forgery,
    },
}

impl Step {
    /// Builds the request that the node receives. `append` builds the append request for a value.
    pub(super) fn to_request(self, timeout_ms: u32, append: impl Fn(u64) -> Append) -> RequestBody {
        let consume = |request| RequestBody::Ask(RequestKind::Consume { ask: request, timeout_ms });
        let append_with = |append, options| RequestBody::AppendOnTerms(append, Box::new(options));
        let who = String::new();
        match self {
            Self::LimitProducers => {
                let mut memory = DedupRetention::default();
                memory.producers = 2;
                memory.producer_s = 1;
                RequestBody::Ask(RequestKind::Keep { ask: RetentionRequest::Remember(memory), timeout_ms })
            }
            Self::Open { name: name @ Name::Producer(_), claim, .. } => RequestBody::Ask(RequestKind::Open {
                opening: OpenProducerRequest { who, name: name.text(), claim },
                timeout_ms,
            }),
            Self::Open { name, claim, takes_over } => {
                let (name, stream, begin) = (name.text(), None, Some(0));
                consume(ConsumerRequest::Open {
                    name,
                    stream,
                    begin,
                    claim,
                    takes_over,
                    holds_back: true,
                    number: 0,
                    who,
                })
            }
            Self::Produce { value, producer, consumer } => append_with(
                append(value),
                AppendOptions { commit: consumer.map(Owned::commit), ..producer.append_options() },
            ),
            Self::Commit { consumer } => {
                consume(ConsumerRequest::Commit { commit: consumer.commit(), releases: false })
            }
            Self::Forge { value, producer, forgery } => match forgery {
                Forgery::OtherClient => {
                    append_with(Append { on_behalf_of: "other".into(), ..append(value) }, producer.append_options())
                }
                Forgery::Token => append_with(append(value), Owned { token: u64::MAX, ..producer }.append_options()),
                // Skip far enough that the sequence number cannot become valid while the request is in flight.
                Forgery::Gap => {
                    append_with(append(value), Owned { at: producer.at + 1_000_000, ..producer }.append_options())
                }
                Forgery::DedupHeader => {
                    let by = DedupSource::Producer {
                        id: hash_of("", &producer.name.text()),
                        token: producer.token,
                        at: producer.at,
                    };
                    let (append, mut batch) = (append(value), BytesMut::new());
                    join_with_dedup_header(
                        &mut batch,
                        &append.batch,
                        &DedupHeader {
                            key: by,
                            commit: None,
                            progress: None,
                            fingerprint: None,
                            count: 1,
                            lease_clock_s: 0,
                        },
                    )
                    .expect("its own batch");
                    RequestBody::Append(Append { batch: batch.freeze(), ..append })
                }
            },
        }
    }
}

/// A snapshot of what the simulated applications knew about one producer or consumer: the highest fencing token and
/// position that any of them had received in a response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KnownOwnership {
    pub(super) token: u64,
    pub(super) at: u64,
}

/// A step that is retried until its outcome is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) step: Step,
    /// The highest fencing token and position that were known for the step's producer or consumer when the step was
    /// first sent.
    ///
    /// The next field, `acked_before`, is the offset after the last acknowledged record at that same time.
    pub(super) before: KnownOwnership,
    pub(super) acked_before: u64,
    /// Whether an earlier request for this step may have been committed.
    pub(super) may_be_committed: bool,
    /// The index in `World::operations` of the request that is in flight, if any.
    pub(super) operation: Option<usize>,
}

/// A simulated application that owns at most one producer and one consumer.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) random: Random,
    pub(super) producer: Option<Owned>,
    pub(super) consumer: Option<Owned>,
    pub(super) attempt: Option<Attempt>,
}

impl Program {
    pub(super) fn all_of(plan: &Plan) -> Vec<Self> {
        let new =
            |n| Self { random: Random::of(plan.seed, "program", n), producer: None, consumer: None, attempt: None };
        (0..if plan.knobs.programs_us > 0 { PROGRAMS } else { 0 }).map(new).collect()
    }

    /// Chooses the next step. `value` must not have been used before.
    pub(super) fn choose(&mut self, value: u64) -> Step {
        let random = &mut self.random;
        let open = |name, takes_over| Step::Open { name, claim: value + 1, takes_over };
        match (random.below(20), self.producer, self.consumer) {
            (0 | 1, None, _) => Step::LimitProducers,
            (2..=9, _, None) => open(Name::Consumer(random.below(2)), random.chance(900)),
            (2..=9, _, Some(consumer)) if consumer.name != Name::Consumer(PIPELINE) => Step::Commit { consumer },
            (0, ..) | (_, None, _) => open(Name::Producer(random.below(PRODUCER_NAMES)), true),
            (1 | 10, Some(producer), _) => {
                let forgery = random
                    .pick(&[Forgery::OtherClient, Forgery::Token, Forgery::Gap, Forgery::DedupHeader])
                    .unwrap_or(Forgery::Gap);
                Step::Forge { value, producer, forgery }
            }
            (2..=9, Some(producer), consumer) => Step::Produce { value, producer, consumer },
            (_, Some(producer), _) => Step::Produce { value, producer, consumer: None },
        }
    }
}
