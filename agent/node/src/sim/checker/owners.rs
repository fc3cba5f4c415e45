//! Checks the requests and responses of producers and consumers against the committed records.
//! The checks read neither the deduplication headers nor the internal commands in the log, and share no code with the
//! state machines.

use super::InvariantChecker;
use crate::sim::invariant::Invariant;
use crate::sim::program::{KnownOwnership, Name, Owned, Step};

impl InvariantChecker {
    fn known_ownership(&self, name: Name) -> KnownOwnership {
        self.owners.known.get(&name).copied().unwrap_or_default()
    }

    fn is_fenced(&self, owned: Owned) -> bool {
        owned.token < self.known_ownership(owned.name).token
    }

    /// Records a request of a simulated application before the request is first sent. If the request opens a producer
    /// or consumer, or advances a consumer, returns the highest known fencing token and position of that producer or
    /// consumer.
    pub(in crate::sim) fn on_program_step(&mut self, step: Step) -> KnownOwnership {
        let moved = match step {
            Step::LimitProducers => None,
            Step::Open { name, .. } => return self.known_ownership(name),
            Step::Forge { value, .. } => {
                self.failed(value, 1);
                None
            }
            Step::Commit { consumer } => Some(consumer),
            Step::Produce { value, producer, consumer } => {
                self.owners.produced.insert(value, (producer, consumer));
                if self.is_fenced(producer) || consumer.is_some_and(|consumer| self.is_fenced(consumer)) {
                    self.failed(value, 1);
                }
                consumer
            }
        };
        if let Some(consumer) = moved.filter(|consumer| !self.is_fenced(*consumer)) {
            let furthest = self.owners.furthest.entry(consumer.name).or_default();
            *furthest = (consumer.at + 1).max(*furthest);
        }
        moved.map(|consumer| self.known_ownership(consumer.name)).unwrap_or_default()
    }

    /// Checks the fencing token and position that a simulated application received when it opened a producer or
    /// consumer.
    pub(in crate::sim) fn opened(&mut self, owned: Owned, before: KnownOwnership) {
        self.check(owned.token > before.token, Invariant::Fenced, || format!("{owned:?} is issued after {before:?}"));
        if let Name::Consumer(_) = owned.name {
            let possible = before.at..=self.owners.furthest.get(&owned.name).copied().unwrap_or(0);
            self.check(possible.contains(&owned.at), Invariant::PositionKept, || {
                format!("{owned:?} is not within {possible:?}")
            });
        }
        self.record_ownership(owned);
    }

    /// Checks that an acknowledged commit of a consumer's position did not come from a former owner, and records the
    /// new position.
    pub(in crate::sim) fn committed(&mut self, consumer: Owned, before: KnownOwnership) {
        self.check(consumer.token >= before.token, Invariant::Fenced, || {
            format!("{consumer:?} commits after {before:?}")
        });
        self.record_ownership(consumer.next());
    }

    fn record_ownership(&mut self, owned: Owned) {
        let known = self.owners.known.entry(owned.name).or_default();
        *known = KnownOwnership { token: known.token.max(owned.token), at: known.at.max(owned.at) };
    }

    /// Checks that a newly committed value directly follows the previous value of its producer. If the value came from
    /// processing a consumer's record, checks the same for that consumer.
    pub(super) fn produced(&mut self, value: u64) {
        let Some((producer, consumer)) = self.owners.produced.remove(&value) else { return };
        let last = self.owners.last.insert(producer.name, producer);
        // The sequence numbers of an evicted producer restart at zero.
        let follows = last.map_or(producer.at == 0, |last| {
            producer.token >= last.token && producer.at == last.at + 1
                || producer.token > last.token && producer.at == 0
        });
        self.check(follows, Invariant::ProducerOrder, || {
            format!("value {value} of {producer:?} is committed after {last:?}")
        });
        if let Some(consumer) = consumer {
            let last = self.owners.last.insert(consumer.name, consumer);
            let follows =
                last.map_or(consumer.at == 0, |last| consumer.token >= last.token && consumer.at == last.at + 1);
            self.check(follows, Invariant::PositionKept, || {
                format!("the result of {consumer:?} is committed after that of {last:?}")
            });
        }
    }
}
