//! Facts: gossiped, cluster-wide key-value pairs that every agent can read and write, even during a network partition.
//!
//! Each fact is a multi-value register with a version vector. A write replaces the writes that its agent had seen.
//! Concurrent writes are all kept until the next write. Agents that have received the same writes hold the same facts,
//! regardless of the order of delivery.

use crate::limits::Illegal;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum length of the key of a fact (a gossiped key-value pair), in bytes.
pub const KEY_BYTES_MAX: usize = 128;
/// The maximum length of the value of a fact (a gossiped key-value pair), in bytes.
pub const VALUE_BYTES_MAX: usize = 64 << 10;
/// The maximum total size of all gossiped key-value facts, in bytes. Every agent stores all of them.
pub const FACTS_BYTES_MAX: usize = 4 << 20;
/// The approximate overhead of each stored value, in bytes.
const FACT_OVERHEAD_BYTES: usize = 64;
/// How long the tombstone of a deleted key-value fact is kept, in microseconds. An agent that was offline for longer
/// may bring the deleted fact back.
const TOMBSTONE_TTL_US: i64 = 30 * 86_400 * 1_000_000;

/// All gossiped key-value facts, ordered by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts(BTreeMap<String, Fact>);

/// The current values of one key, with their version vector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fact {
    /// The version vector: for each writing node, the number of its latest write that this fact reflects.
    known: BTreeMap<u64, u64>,
    /// The values that no later write has replaced, newest first. More than one means a conflict.
    values: Vec<FactValue>,
}

/// One written value of a fact, with its writer and version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FactValue {
    /// The id of the node that wrote the value.
    pub node: u64,
    /// The write's sequence number, which is greater than that of all earlier writes by the same node.
    pub write: u64,
    /// The write's Lamport time.
    pub ltime: u64,
    /// The name of the agent that wrote the value.
    pub writer: String,
    /// The time of the write by the writing agent's clock, in microseconds since the Unix epoch.
    pub time: i64,
    /// The value that was written. `None` if the write deleted the key.
    pub value: Option<String>,
}

impl FactValue {
    fn bytes(&self) -> usize {
        FACT_OVERHEAD_BYTES + self.value.as_ref().map_or(0, String::len)
    }
}

impl Fact {
    /// Returns the most recent value, or `None` if the fact was deleted.
    #[must_use]
    pub fn value(&self) -> Option<&str> {
        self.values.first().and_then(|value| value.value.as_deref())
    }

    /// Returns all values that no later write has replaced, newest first. An item whose `value` is `None` is a
    /// deletion.
    #[must_use]
    pub fn values(&self) -> &[FactValue] {
        &self.values
    }

    /// Returns `true` if the fact has several values from concurrent writes.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.values.len() > 1
    }

    fn bytes(&self) -> usize {
        self.values.iter().map(FactValue::bytes).sum()
    }

    fn is_deleted(&self) -> bool {
        self.values.iter().all(|value| value.value.is_none())
    }

    fn has_seen(&self, value: &FactValue) -> bool {
        self.known.get(&value.node).is_some_and(|write| *write >= value.write)
    }

    /// Merges another agent's version of this fact. Returns `true` if anything changed.
    fn merge(&mut self, theirs: &Self) -> bool {
        let before = self.clone();
        // A value survives the merge unless the other agent has seen it and replaced it.
        let survives = |value: &FactValue, other: &Self| !other.has_seen(value) || other.values.contains(value);
        let mut values: Vec<FactValue> = self.values.iter().filter(|value| survives(value, theirs)).cloned().collect();
        for value in theirs.values.iter().filter(|value| survives(value, self)) {
            if !values.contains(value) {
                values.push(value.clone());
            }
        }
        for (node, write) in &theirs.known {
            let known = self.known.entry(*node).or_default();
            *known = (*known).max(*write);
        }
        // No value survived the merge, so keep the newest one. This can happen after a writer's disk was rolled back.
        // The writer then reuses write numbers, so each side may conclude that the other side's values were replaced.
        if values.is_empty() {
            let all = self.values.iter().chain(&theirs.values);
            values.extend(all.max_by_key(|v| (v.ltime, v.node, v.write, &v.value, v.time, &v.writer)).cloned());
        }
        values.sort_by_key(|value| Reverse((value.ltime, value.node, value.write)));
        self.values = values;
        *self != before
    }
}

impl Facts {
    /// Returns the fact for `key`, even if it is deleted.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Fact> {
        self.0.get(key)
    }

    /// Returns an iterator over the facts that are not deleted.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Fact)> {
        self.0.iter().filter(|(_, fact)| !fact.is_deleted()).map(|(key, fact)| (key.as_str(), fact))
    }

    /// Returns an iterator over all facts, including deleted ones.
    pub fn all(&self) -> impl Iterator<Item = (&String, &Fact)> {
        self.0.iter()
    }

    /// Returns the approximate total size of the facts, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|(key, fact)| key.len() + fact.bytes()).sum()
    }

    /// Returns the part of [`bytes`](Self::bytes) that belongs to `key`.
    #[must_use]
    pub fn bytes_of(&self, key: &str) -> usize {
        self.get(key).map_or(0, |fact| key.len() + fact.bytes())
    }

    /// Returns a copy of the facts with these keys.
    #[must_use]
    pub fn select(&self, keys: impl IntoIterator<Item = String>) -> Self {
        Self(keys.into_iter().filter_map(|key| self.get(&key).cloned().map(|fact| (key, fact))).collect())
    }

    /// Inserts the facts of `changes`, replacing those with the same keys.
    pub fn overlay(&mut self, changes: Self) {
        self.0.extend(changes.0);
    }

    /// Returns the highest Lamport time of any value.
    #[must_use]
    pub fn ltime(&self) -> u64 {
        self.0.values().flat_map(|fact| &fact.values).map(|value| value.ltime).max().unwrap_or(0)
    }

    /// Writes `value`, replacing all values of `key` that this agent has seen. The sequence number `value.write` must
    /// be greater than that of every earlier write by this node.
    pub fn write(&mut self, key: &str, value: FactValue) {
        let fact = self.0.entry(key.to_owned()).or_default();
        fact.known.insert(value.node, value.write);
        fact.values = vec![value];
    }

    /// Merges another agent's version of the fact `key`. Returns `true` if anything changed.
    pub fn merge(&mut self, key: &str, theirs: &Fact) -> bool {
        self.0.entry(key.to_owned()).or_default().merge(theirs)
    }

    /// Removes the expired tombstones of deleted facts. Returns `true` if any were removed.
    pub fn forget(&mut self, now_us: i64) -> bool {
        let before = self.0.len();
        let is_old = |value: &FactValue| value.value.is_none() && now_us.saturating_sub(value.time) > TOMBSTONE_TTL_US;
        self.0.retain(|_, fact| !fact.values.iter().all(is_old));
        self.0.len() != before
    }
}

/// Validates the key of a fact.
///
/// # Errors
/// Returns the rule that the key violates.
pub fn check_key(key: &str) -> Result<(), Illegal> {
    let ok = |b: u8| b.is_ascii_alphanumeric() || b"._:/-".contains(&b);
    if key.is_empty() || key.len() > KEY_BYTES_MAX || !key.bytes().all(ok) {
        let why = format!("use 1 to {KEY_BYTES_MAX} of the characters A-Z a-z 0-9 . _ : / -");
        return Err(Illegal { what: "key", shown: crate::limits::shown(key), why });
    }
    Ok(())
}

/// Returns `true` if a fact received from another agent is well-formed and within the limits.
#[must_use]
pub fn is_legal(key: &str, fact: &Fact) -> bool {
    let fits = |value: &FactValue| value.node != 0 && value.value.as_ref().is_none_or(|v| v.len() <= VALUE_BYTES_MAX);
    check_key(key).is_ok() && !fact.values.is_empty() && fact.values.iter().all(|v| fits(v) && fact.has_seen(v))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn value_by(node: u64, write: u64, ltime: u64, value: &str) -> FactValue {
        FactValue { node, write, ltime, writer: format!("a{node}"), time: 0, value: Some(value.into()) }
    }

    fn values(facts: &Facts, key: &str) -> Vec<String> {
        let values = facts.get(key).unwrap().values();
        values.iter().map(|value| value.value.clone().unwrap_or_default()).collect()
    }

    #[test]
    fn concurrent_writes_conflict_until_next_write() {
        let (mut left, mut right) = (Facts::default(), Facts::default());
        left.write("limit", value_by(1, 1, 1, "10"));
        assert!(right.merge("limit", left.get("limit").unwrap()));
        left.write("limit", value_by(1, 2, 2, "20"));
        right.write("limit", value_by(2, 1, 2, "30"));
        let (of_left, of_right) = (left.get("limit").unwrap().clone(), right.get("limit").unwrap().clone());
        assert!(left.merge("limit", &of_right) && right.merge("limit", &of_left));
        assert_eq!(left, right);
        assert_eq!(values(&left, "limit"), ["30", "20"], "the later node id wins at one time");
        assert!(left.get("limit").unwrap().is_conflict());
        left.write("limit", value_by(1, 3, 3, "25"));
        assert!(right.merge("limit", left.get("limit").unwrap()));
        assert_eq!(values(&right, "limit"), ["25"]);
        assert!(!right.merge("limit", &of_left), "what was replaced does not come back");
    }

    proptest! {
        /// In this test, agents occasionally lose all their key-value facts. Writes may then be lost, but all agents
        /// must still converge to the same state.
        #[test]
        fn key_value_facts_converge_even_if_agents_lose_their_state(steps in proptest::collection::vec((0usize..3, 0usize..3, 0..3), 1..40)) {
            let mut agents = vec![Facts::default(); 3];
            let mut writes = [0; 3];
            for (at, with, what) in steps {
                match what {
                    0 => {
                        writes[at] += 1;
                        let ltime = agents[at].ltime() + 1;
                        agents[at].write("k", value_by(at as u64 + 1, writes[at], ltime, &format!("{at}.{}", writes[at])));
                    }
                    1 => (agents[at], writes[at]) = (Facts::default(), 0),
                    _ => if let Some(theirs) = agents[with].get("k").cloned() {
                        agents[at].merge("k", &theirs);
                    }
                }
            }
            for _ in 0..4 {
                for at in 0..3 {
                    for with in 0..3 {
                        if let Some(theirs) = agents[with].get("k").cloned() {
                            agents[at].merge("k", &theirs);
                        }
                        prop_assert!(agents[at].get("k").is_none_or(|fact| is_legal("k", fact)));
                    }
                }
            }
            prop_assert_eq!(&agents[0], &agents[1]);
            prop_assert_eq!(&agents[1], &agents[2]);
        }

        /// Any agent may write, and the writes are merged in any order and more than once. All agents converge to the
        /// same values, and no write is lost unless a later one replaced it.
        #[test]
        fn key_value_facts_converge_for_any_merge_order(steps in proptest::collection::vec((0u64..3, 0u64..3, any::<bool>()), 1..40)) {
            let mut agents = vec![Facts::default(); 3];
            let mut writes = [0; 3];
            for (at, with, writes_now) in steps {
                let (at_, with_) = (at as usize, with as usize);
                if writes_now {
                    writes[at_] += 1;
                    let ltime = agents[at_].ltime() + 1;
                    agents[at_].write("k", value_by(at + 1, writes[at_], ltime, &format!("{at}.{}", writes[at_])));
                } else if let Some(theirs) = agents[with_].get("k").cloned() {
                    agents[at_].merge("k", &theirs);
                }
            }
            for _ in 0..2 {
                for at in 0..3 {
                    for with in 0..3 {
                        if let Some(theirs) = agents[with].get("k").cloned() {
                            agents[at].merge("k", &theirs);
                        }
                    }
                }
            }
            prop_assert_eq!(&agents[0], &agents[1]);
            prop_assert_eq!(&agents[1], &agents[2]);
            let last: Vec<_> = (0..3).filter(|n| writes[*n] > 0).collect();
            if let Some(fact) = agents[0].get("k") {
                prop_assert!(!fact.values().is_empty());
                for node in last {
                    prop_assert_eq!(fact.known.get(&(node as u64 + 1)), Some(&writes[node]));
                }
            }
        }
    }

    /// An agent restored from an older copy of its disk reuses some of its write numbers.
    #[test]
    fn merge_keeps_a_value_after_writer_disk_rollback() {
        let (mut left, mut right) = (Facts::default(), Facts::default());
        left.write("limit", value_by(2, 5, 5, "before"));
        left.write("limit", value_by(1, 1, 6, "left"));
        right.write("limit", value_by(1, 1, 6, "left"));
        right.write("limit", value_by(2, 3, 7, "set back"));
        let (of_left, of_right) = (left.get("limit").unwrap().clone(), right.get("limit").unwrap().clone());
        assert!(left.merge("limit", &of_right) && right.merge("limit", &of_left));
        assert_eq!(left, right);
        assert_eq!(values(&left, "limit"), ["set back"]);
        assert!(is_legal("limit", left.get("limit").unwrap()));
    }

    #[test]
    fn deleted_key_is_hidden_and_its_tombstone_expires() {
        let mut facts = Facts::default();
        facts.write("a", value_by(1, 1, 1, "x"));
        facts.write("a", FactValue { value: None, ..value_by(1, 2, 2, "") });
        assert_eq!((facts.iter().count(), facts.all().count()), (0, 1));
        assert!(!facts.forget(TOMBSTONE_TTL_US));
        assert!(facts.forget(TOMBSTONE_TTL_US + 1));
        assert_eq!(facts, Facts::default());
    }
}
