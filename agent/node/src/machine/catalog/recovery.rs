//! The changes of the catalog that replace the log of a shard with a recovered or restored one.

use super::shard::{Shard, seed};
use quorate_protocol::api::log_id::is_same_shard;
use quorate_raft::NodeId;

/// The number of replaced or declined logs that a shard remembers. The folder of an older one stays under its name.
const SUPERSEDED_MAX: usize = 8;

impl Shard {
    /// Returns whether `log_id` was made from a log of this shard, and no decision about it was made yet.
    pub(crate) fn may_adopt(&self, log_id: &[u8; 16]) -> bool {
        let is_decided = seed(log_id) == self.seed() || self.superseded.contains(&seed(log_id));
        !self.is_deleted && is_same_shard(&self.log_id, log_id) && !is_decided
    }

    /// Replaces the log with `log_id`, whose only member is `node`. `version` is that of the resulting catalog. It
    /// overrides the placement that the new log has copied from the old one.
    pub(super) fn adopt(&mut self, log_id: [u8; 16], node: NodeId, version: u64) {
        self.supersede(self.log_id);
        let (target, holders, superseded) = (vec![node], [node].into(), std::mem::take(&mut self.superseded));
        *self = Self { log_id, target, holders, placed: version, superseded, ..Self::default() };
    }

    /// Makes the agents set the folders of the log `log_id` aside.
    pub(super) fn supersede(&mut self, log_id: [u8; 16]) {
        if self.superseded.len() >= SUPERSEDED_MAX {
            self.superseded.remove(0);
        }
        self.superseded.push(seed(&log_id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;
    use quorate_protocol::api::log_id::of_recovered_shard;

    #[test]
    fn each_log_of_the_same_shard_is_decided_once() {
        let first = [1; 16];
        let mut shard = Shard { log_id: first, initial_members: [(node_id(4), "a".into())].into(), ..Shard::default() };
        let [second, third, declined] = [2, 3, 4].map(|fresh| of_recovered_shard([fresh; 8], &first));
        assert!(shard.may_adopt(&second) && !shard.may_adopt(&first) && !shard.may_adopt(&[2; 16]));
        shard.adopt(second, node_id(7), 100);
        shard.supersede(declined);
        assert_eq!((shard.placed, &shard.target[..], shard.initial_members.len()), (100, &[node_id(7)][..], 0));
        assert_eq!([first, second, declined, third].map(|id| shard.may_adopt(&id)), [false, false, false, true]);
        (10..30).for_each(|byte| shard.supersede([byte; 16]));
        assert_eq!(shard.superseded, (22..30).map(|byte| seed(&[byte; 16])).collect::<Vec<_>>());
        assert!(!Shard { is_deleted: true, ..shard }.may_adopt(&third));
    }
}
