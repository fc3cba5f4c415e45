//! Producers and consumers: what their owners asked and were told, held against the records that stand.
//!
//! It reads neither marks nor service entries, and shares nothing with the state machines.

use super::Witness;
use crate::sim::invariant::Invariant;
use crate::sim::program::{Name, Owned, Step, Told};

impl Witness {
    fn told_of(&self, name: Name) -> Told {
        self.owners.told.get(&name).copied().unwrap_or_default()
    }

    fn is_fenced(&self, owned: Owned) -> bool {
        owned.token < self.told_of(owned.name).token
    }

    /// A program is about to ask for the first time. Gives what is known of the name that it opens, or of the consumer that it moves.
    pub(in crate::sim) fn program_asks(&mut self, step: Step) -> Told {
        let moved = match step {
            Step::Shrink => None,
            Step::Open { name, .. } => return self.told_of(name),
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
        moved.map(|consumer| self.told_of(consumer.name)).unwrap_or_default()
    }

    /// A program was given a name.
    pub(in crate::sim) fn opened(&mut self, owned: Owned, before: Told) {
        self.claim(owned.token > before.token, Invariant::Fenced, || {
            format!("{owned:?} is given out after {before:?}")
        });
        if let Name::Consumer(_) = owned.name {
            let possible = before.at..=self.owners.furthest.get(&owned.name).copied().unwrap_or(0);
            self.claim(possible.contains(&owned.at), Invariant::PositionKept, || {
                format!("{owned:?} is not within {possible:?}")
            });
        }
        self.note_told(owned);
    }

    /// A program heard that the record at the position of this consumer counts as done.
    pub(in crate::sim) fn committed(&mut self, consumer: Owned, before: Told) {
        self.claim(consumer.token >= before.token, Invariant::Fenced, || {
            format!("{consumer:?} commits after {before:?}")
        });
        self.note_told(consumer.next());
    }

    fn note_told(&mut self, owned: Owned) {
        let told = self.owners.told.entry(owned.name).or_default();
        *told = Told { token: told.token.max(owned.token), at: told.at.max(owned.at) };
    }

    /// This value stands next in the log.
    pub(super) fn produced(&mut self, value: u64) {
        let Some((producer, consumer)) = self.owners.produced.remove(&value) else { return };
        let last = self.owners.last.insert(producer.name, producer);
        // A name that was forgotten is counted from zero again.
        let follows = last.map_or(producer.at == 0, |last| {
            producer.token >= last.token && producer.at == last.at + 1
                || producer.token > last.token && producer.at == 0
        });
        self.claim(follows, Invariant::ProducerOrder, || {
            format!("value {value} of {producer:?} stands behind {last:?}")
        });
        if let Some(consumer) = consumer {
            let last = self.owners.last.insert(consumer.name, consumer);
            let follows =
                last.map_or(consumer.at == 0, |last| consumer.token >= last.token && consumer.at == last.at + 1);
            self.claim(follows, Invariant::PositionKept, || {
                format!("the result of {consumer:?} stands behind that of {last:?}")
            });
        }
    }
}
