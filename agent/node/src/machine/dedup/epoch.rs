//! The epoch that a producer represents. Opening an epoch fences the older ones of its series.

use super::ids::hash_of;
use quorate_protocol::producer_epoch::ProducerEpoch;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Epoch {
    /// Identifies the client, its Kafka producer and the topic. It is the id of the producer of epoch 0.
    pub(super) series: u128,
    pub(super) number: i16,
}

impl Epoch {
    /// Returns the epoch that the producer `name` of the client `who` represents.
    pub(crate) fn of(who: &str, name: &str, claim: u64) -> Option<Self> {
        let named = ProducerEpoch::parse(name, claim)?;
        Some(Self { series: hash_of(who, &ProducerEpoch { epoch: 0, ..named }.name()), number: named.epoch })
    }
}
