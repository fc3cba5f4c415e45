//! The names of the producers that represent the epochs of a Kafka producer.
//!
//! Each epoch is a producer of its own, because its records are counted from zero. The log recognizes an epoch by its
//! name and claim, so it also fences the requests of agents that do not know this rule.

use std::borrow::Cow;
use xxhash_rust::xxh3::xxh3_64;

/// One epoch of a Kafka producer in one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerEpoch<'a> {
    /// The Kafka producer's id.
    pub id: i64,
    /// The number of the epoch. The first is 0.
    pub epoch: i16,
    /// The Kafka topic's name, with its [incarnation](with_incarnation) if it is a stream.
    pub topic: &'a str,
}

impl<'a> ProducerEpoch<'a> {
    /// Returns the name of the epoch's producer.
    #[must_use]
    pub fn name(&self) -> String {
        format!("kafka/{}/{}/{}", self.id, self.epoch, self.topic)
    }

    /// Returns the epoch that a producer represents. A native producer has a random claim, and so represents none,
    /// whatever its name is.
    #[must_use]
    pub fn parse(name: &'a str, claim: u64) -> Option<Self> {
        let (id, rest) = name.strip_prefix("kafka/")?.split_once('/')?;
        let (epoch, topic) = rest.split_once('/')?;
        (claim == claim_of(name)).then_some(Self { id: id.parse().ok()?, epoch: epoch.parse().ok()?, topic })
    }
}

/// Returns what the names of producers have for a stream, so that a deletion of its name ends their state.
#[must_use]
pub fn with_incarnation(stream: &str, incarnation: u64) -> Cow<'_, str> {
    if incarnation == 0 { stream.into() } else { format!("{stream}#{incarnation}").into() }
}

/// Reverses [`with_incarnation`].
#[must_use]
pub fn split_incarnation(topic: &str) -> (&str, u64) {
    topic.split_once('#').and_then(|(stream, number)| Some((stream, number.parse().ok()?))).unwrap_or((topic, 0))
}

/// Returns the claim with which every agent opens the epoch `name`, so that all get the same fencing token.
#[must_use]
pub fn claim_of(name: &str) -> u64 {
    xxh3_64(name.as_bytes()).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_is_recognized_by_its_name_and_claim() {
        let (epoch, name) = (ProducerEpoch { id: 7, epoch: 2, topic: "orders" }, "kafka/7/2/orders");
        assert_eq!((epoch.name().as_str(), ProducerEpoch::parse(name, claim_of(name))), (name, Some(epoch)));
        assert_eq!(ProducerEpoch::parse(name, 5), None);
        for name in ["orders", "kafka/7/2", "kafka/x/2/orders", "kafka/7/32768/orders"] {
            assert_eq!(ProducerEpoch::parse(name, claim_of(name)), None, "{name}");
        }
    }
}
