//! Selects the shard for each record of an import.
//!
//! One rule holds for all runs of an import, because a shard's stored progress means nothing without that rule.

use crate::resume::Prefixes;
use quorate_client::client::InputRoute;
use quorate_gateway::json::record_input::Decoded;
use quorate_protocol::api::progress::Progress;

/// The upper half of each stored hash of an import that keeps partitions. A later run reads the rule from it, and
/// releases that route only by keys take the input for another one. It must never change.
const PARTITIONS_TAG: u64 = u64::from_be_bytes(*b"partitio");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// Nothing was imported yet.
    Undecided,
    /// A record's key selects its shard, and records without one take turns.
    Keys,
    /// A record stays in the partition that its line names.
    Partitions,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    by_key: InputRoute,
    rule: Rule,
}

impl Route {
    /// Returns the route of the producer that has stored `prefixes`.
    pub(super) fn of(prefixes: &Prefixes) -> Self {
        let mut hashes = prefixes.by_log().iter().filter_map(|prefix| prefix.hash);
        let rule = match prefixes.lines() {
            0 => Rule::Undecided,
            _ if hashes.any(|hash| (hash >> 64) as u64 == PARTITIONS_TAG) => Rule::Partitions,
            _ => Rule::Keys,
        };
        Self { by_key: prefixes.route(), rule }
    }

    /// Adopts the rule of the `parts` of the input that were imported under other names, unless there is one already.
    pub(super) fn follow(&mut self, parts: &[Prefixes]) {
        if !parts.is_empty() {
            self.decide(parts.iter().all(|part| Self::of(part).keeps_partitions()).then_some(self.by_key.shards));
        }
    }

    /// Chooses the rule for an input whose topic had this many `partitions`, unless there is one already.
    pub(super) fn decide(&mut self, partitions: Option<u32>) {
        if self.rule == Rule::Undecided {
            let shards = self.by_key.shards;
            self.rule = if shards > 1 && partitions == Some(shards) { Rule::Partitions } else { Rule::Keys };
        }
    }

    pub(super) fn keeps_partitions(self) -> bool {
        self.rule == Rule::Partitions
    }

    /// Returns the index of the log for `line`, which has this number among the selected records, counted from 1.
    pub(super) fn index(self, line: &Decoded, number: u64) -> usize {
        self.kept_index(line).map_or_else(|| self.by_key.index(&line.record, number), |index| index as usize)
    }

    /// Adds `line`, whose text is `text`, to `progress`.
    pub(super) fn advance(self, progress: &mut Progress, text: &[u8], line: &Decoded) {
        self.by_key.advance(progress, text, &line.record);
        if self.keeps_partitions() {
            // The text lacks the partition, but a line with another one is not the same.
            let partition = self.kept_index(line).map_or(0, |index| u64::from(index) + 1);
            progress.hash = (u128::from(PARTITIONS_TAG) << 64) | u128::from(progress.hash as u64 ^ (partition << 32));
        }
    }

    fn kept_index(self, line: &Decoded) -> Option<u32> {
        line.partition.filter(|_| self.keeps_partitions())?.kept_index(&line.record, self.by_key.shards)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resume::Prefix;
    use quorate_gateway::json::record_input::decode;

    #[test]
    fn stored_progress_has_a_known_value_and_names_its_rule() {
        let line = decode(br#"{"headers":{"kafka.key":"a"},"value":1,"partition":2,"partitions":3}"#).unwrap();
        for (partitions, hash) in
            [(3, 0x7061_7274_6974_696f_b813_244e_7776_1586), (4, 0x8835_c16e_566f_469d_b813_244d_7776_1586)]
        {
            let mut route = Route::of(&Prefixes::new("", vec![Prefix::default(); 3]));
            route.decide(Some(partitions));
            let mut progress = Progress::default();
            route.advance(&mut progress, b"text", &line);
            assert_eq!(progress.hash, hash);
            let stored = Prefix { lines: 1, hash: Some(hash), first_offset: None };
            let mut resumed = Route::of(&Prefixes::new("", vec![Prefix::default(), Prefix::default(), stored]));
            resumed.decide(Some(3));
            assert_eq!(resumed.keeps_partitions(), partitions == 3);
        }
    }
}
