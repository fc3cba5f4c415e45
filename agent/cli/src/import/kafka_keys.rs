//! Refuses, or warns of, imported Kafka keys that do not keep their partitions.
//!
//! Producers keep writing such a key to its old partition, so its records lose their order, and in a compacted topic
//! nothing ever replaces the copy.

use super::route::Route;
use crate::append::TOMBSTONE_HINT;
use crate::output::{CliError, Exit, Outcome};
use quorate_client::client::Client;
use quorate_gateway::json::partition::Partition;
use quorate_gateway::json::record_input::Decoded;
use quorate_protocol::limits::STREAM_DEFAULT;

const MOVED: &str = "each Kafka key goes to one shard, but later Kafka writes may choose another";
const MAYBE_MOVED: &str = "in a topic of one partition, Kafka's keys look like native ones: if Kafka producers wrote \
                           these records, their updates and tombstones may miss the copies";
const OTHER_STREAM: &str = "these records keep their stream, but Kafka's producers write to the stream `default`, so \
                            their updates and tombstones do not replace them; for Kafka clients, set the field `stream` \
                            of each line to `default`";

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KafkaKeys {
    /// The partition of the import's first log, if its topic has several.
    first: Option<Partition>,
    is_compacted: bool,
    /// Whether a key that does not keep its partition is an error.
    pub(super) must_stay: bool,
    /// Whether Kafka's producers have chosen the shards of keys in the topic.
    pub(super) are_in_topic: bool,
}

impl KafkaKeys {
    pub(super) fn new(first_log: &Client, is_move_accepted: bool) -> Self {
        let first = Partition::of(first_log).filter(|partition| partition.count > 1);
        let is_compacted = first_log.is_compacted();
        Self { first, is_compacted, must_stay: first.is_some() && !is_move_accepted, are_in_topic: false }
    }

    /// Checks the line with this `number`, which `route` sends to the log `index`. Returns the text of a warning.
    pub(super) fn check(
        self,
        line: &Decoded,
        number: u64,
        route: Route,
        index: usize,
    ) -> Result<Option<&'static str>, CliError> {
        // Such a line may come from a Kafka topic that is a stream of the main log.
        let is_of_other_stream = self.is_compacted && line.partition.is_none() && line.record.stream != STREAM_DEFAULT;
        let other_stream = is_of_other_stream.then_some(OTHER_STREAM);
        let Some(first) = self.first else { return Ok(other_stream) };
        if self.are_in_topic && self.must_stay && !route.keeps_partitions() && line.record.effective_value().is_none() {
            let what = format!("the tombstone of line {number} could miss a key that Kafka's producers have written");
            let hint = format!("{TOMBSTONE_HINT}, or accept that with --allow-repartition");
            return Err(CliError::new(Exit::Refused, what, hint).outcome(Outcome::NotApplied));
        }
        let to = Partition { index: first.index + index as u32, ..first };
        let Some(why) = to.mismatch(&line.record, line.partition) else {
            let is_in_doubt = self.is_compacted && line.partition.is_some_and(|origin| origin.count == 1);
            return Ok(is_in_doubt.then_some(MAYBE_MOVED).or(other_stream));
        };
        let what = format!("the Kafka key of line {number} cannot keep its partition ({why})");
        let refusal = |what, hint: &str| CliError::new(Exit::Refused, what, hint).outcome(Outcome::NotApplied);
        if route.keeps_partitions() && line.record.has_kafka_key() {
            let what = format!("{what}, but the lines before it do");
            return Err(refusal(what, "move the lines of that other export to an input of their own"));
        }
        if !self.must_stay {
            return Ok(Some(MOVED));
        }
        let remedy = match line.partition {
            None => "export the topic again with this version",
            Some(origin) if origin.count != to.count => "import into a topic with as many shards as the exported one",
            Some(_) => "give --topic without --shard, and import each export separately",
        };
        let what = match self.is_compacted {
            true => format!("{what}, so updates and tombstones may miss it in this compacted topic"),
            false => format!("{what}, so later records of that key may be read before it"),
        };
        Err(refusal(what, &format!("{remedy}, or accept that with --allow-repartition")))
    }
}
