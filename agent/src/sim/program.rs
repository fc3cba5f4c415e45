//! A program that appends through a producer and owns a consumer: what it holds, and what it asks next.
//!
//! All programs of a world share a few names, so they fence each other all the time. The log has room for fewer producers than there
//! are names, so some are forgotten.

use super::plan::Plan;
use super::random::Random;
use crate::api::{Append, Ask, Commit, ConsumeAsk, KeepAsk, Memory, Once, Opening, Terms};
use crate::machine::once::hash_of;
use crate::node::What;
use crate::record::mark::{By, Mark, join_marked};
use bytes::BytesMut;

const PROGRAMS: usize = 3;
const PRODUCER_NAMES: u64 = 4;
/// This consumer moves only together with a result for each position. Others move by plain commits.
pub(super) const PIPELINE: u64 = 0;

/// What can be owned.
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

/// A name with its token, and the records under it or its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owned {
    pub(super) name: Name,
    pub(super) token: u64,
    pub(super) at: u64,
}

impl Owned {
    /// One further.
    pub(super) fn next(self) -> Self {
        Self { at: self.at + 1, ..self }
    }

    fn commit(self) -> Commit {
        Commit { consumer: self.name.text(), token: self.token, position: self.at + 1, number: 0 }
    }

    fn terms(self) -> Terms {
        Terms::new(Some(Once::Producer { name: self.name.text(), token: self.token, at: self.at }), Vec::new())
    }
}

/// An append that must never stand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lie {
    /// Another client shows the name and the token of this producer.
    OtherClient,
    /// A token that nobody was given.
    Token,
    /// It leaves out records before it.
    Gap,
    /// The client writes the mark itself.
    Mark,
}

/// One request. To repeat it is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The log has room for two producers, and forgets one after a second.
    Shrink,
    /// Take a name. A producer is always taken from its owner.
    Open {
        name: Name,
        claim: u64,
        takes_over: bool,
    },
    /// Append this value, perhaps as the result for the position of a consumer.
    Produce {
        value: u64,
        producer: Owned,
        consumer: Option<Owned>,
    },
    /// The record at the position of this consumer is done.
    Commit {
        consumer: Owned,
    },
    Forge {
        value: u64,
        producer: Owned,
        lie: Lie,
    },
}

impl Step {
    /// As the agent sees it. `append` makes the append of a value.
    pub(super) fn what(self, timeout_ms: u32, append: impl Fn(u64) -> Append) -> What {
        let consume = |ask| What::Ask(Ask::Consume { ask, timeout_ms });
        let on = |append, terms| What::AppendOnTerms(append, Box::new(terms));
        let who = String::new();
        match self {
            Self::Shrink => {
                let memory = Memory { producers: 2, producer_s: 1, ..Memory::default() };
                What::Ask(Ask::Keep { ask: KeepAsk::Remember(memory), timeout_ms })
            }
            Self::Open { name: name @ Name::Producer(_), claim, .. } => {
                What::Ask(Ask::Open { opening: Opening { who, name: name.text(), claim }, timeout_ms })
            }
            Self::Open { name, claim, takes_over } => {
                let (name, stream, begin) = (name.text(), None, Some(0));
                consume(ConsumeAsk::Open { name, stream, begin, claim, takes_over, holds_back: true, number: 0, who })
            }
            Self::Produce { value, producer, consumer } => {
                on(append(value), Terms { commit: consumer.map(Owned::commit), ..producer.terms() })
            }
            Self::Commit { consumer } => consume(ConsumeAsk::Commit { commit: consumer.commit(), releases: false }),
            Self::Forge { value, producer, lie } => match lie {
                Lie::OtherClient => on(Append { on_behalf_of: "other".into(), ..append(value) }, producer.terms()),
                Lie::Token => on(append(value), Owned { token: u64::MAX, ..producer }.terms()),
                // So far ahead that it does not become true while it is on its way.
                Lie::Gap => on(append(value), Owned { at: producer.at + 1_000_000, ..producer }.terms()),
                Lie::Mark => {
                    let by =
                        By::Producer { id: hash_of("", &producer.name.text()), token: producer.token, at: producer.at };
                    let (append, mut batch) = (append(value), BytesMut::new());
                    join_marked(
                        &mut batch,
                        &append.batch,
                        &Mark { by, place: None, progress: None, count: 1, since_s: 0 },
                    )
                    .expect("its own batch");
                    What::Append(Append { batch: batch.freeze(), ..append })
                }
            },
        }
    }
}

/// What programs had been told of a name at some moment: its largest token and position.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Told {
    pub(super) token: u64,
    pub(super) at: u64,
}

/// A step that is repeated until its outcome is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) step: Step,
    /// What was known before it was first asked: of its name, and the acknowledged end of the log.
    pub(super) before: Told,
    pub(super) floor: u64,
    /// An earlier request for it may have been carried out.
    pub(super) may_stand: bool,
    /// The request under way.
    pub(super) operation: Option<usize>,
}

/// See the module.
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

    /// What it asks next. `value`: a number that nobody has used.
    pub(super) fn choose(&mut self, value: u64) -> Step {
        let random = &mut self.random;
        let open = |name, takes_over| Step::Open { name, claim: value + 1, takes_over };
        match (random.below(20), self.producer, self.consumer) {
            (0 | 1, None, _) => Step::Shrink,
            (2..=9, _, None) => open(Name::Consumer(random.below(2)), random.chance(900)),
            (2..=9, _, Some(consumer)) if consumer.name != Name::Consumer(PIPELINE) => Step::Commit { consumer },
            (0, ..) | (_, None, _) => open(Name::Producer(random.below(PRODUCER_NAMES)), true),
            (1 | 10, Some(producer), _) => {
                let lie = random.pick(&[Lie::OtherClient, Lie::Token, Lie::Gap, Lie::Mark]).unwrap_or(Lie::Gap);
                Step::Forge { value, producer, lie }
            }
            (2..=9, Some(producer), consumer) => Step::Produce { value, producer, consumer },
            (_, Some(producer), _) => Step::Produce { value, producer, consumer: None },
        }
    }
}
