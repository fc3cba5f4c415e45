//! Estimates the size of the next checkpoint, and derives how often one may be saved and how much disk space it needs.

/// The log must grow by this multiple of a checkpoint's size before the next checkpoint is taken, so that checkpoints
/// account for less than half of the bytes written.
const GROWTH_MIN: u64 = 2;
/// A checkpoint up to this size may be saved at any time, and fits into the configured disk reserve.
const SMALL_BYTES: u64 = 1 << 20;
/// Retention may cause checkpoints at this average rate even if the log does not grow. An idle log therefore still
/// frees the files of expired records.
const IDLE_BYTES_PER_SECOND: u64 = 64 << 10;

/// The sizes of the checkpoints on this disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CheckpointCost {
    newest_bytes: u64,
    /// The size of the keys in the newest checkpoint.
    key_bytes: u64,
    /// The size of the checkpoint that the next save deletes, or zero if there is none.
    older_bytes: u64,
}

impl CheckpointCost {
    /// Records a new checkpoint of `bytes`, in which the keys have a size of `key_bytes`.
    pub(super) fn saved(&mut self, bytes: u64, key_bytes: u64) {
        *self = Self { newest_bytes: bytes, key_bytes, older_bytes: self.newest_bytes };
    }

    /// Estimates the size of a checkpoint whose keys have a size of `key_bytes`. The rest of the state changes slowly.
    pub(super) fn next_bytes(self, key_bytes: u64) -> u64 {
        (self.newest_bytes + key_bytes).saturating_sub(self.key_bytes)
    }

    /// Returns whether `log_bytes` of new entries justify another checkpoint. New keys do not raise the threshold,
    /// because a log that only adds keys would never reach it.
    pub(super) fn is_outgrown(self, key_bytes: u64, log_bytes: u64) -> bool {
        log_bytes >= self.newest_bytes.min(self.next_bytes(key_bytes)).saturating_mul(GROWTH_MIN)
    }

    /// Returns whether retention may cause a checkpoint, `log_bytes` and `elapsed_us` after the last one.
    pub(super) fn is_affordable(self, key_bytes: u64, log_bytes: u64, elapsed_us: u64) -> bool {
        let budget = log_bytes / GROWTH_MIN + elapsed_us / 1_000_000 * IDLE_BYTES_PER_SECOND;
        self.next_bytes(key_bytes) <= budget.max(SMALL_BYTES)
    }

    /// Returns the free space that a trim needs in addition to the configured reserve. A trim takes two checkpoints,
    /// and the first one deletes the older file. This is one checkpoint, unless the state has grown.
    pub(super) fn reserve_bytes(self, key_bytes: u64) -> u64 {
        let next = self.next_bytes(key_bytes);
        if next <= SMALL_BYTES { 0 } else { next + next.saturating_sub(self.older_bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn after_two_saves(bytes: u64) -> CheckpointCost {
        let mut cost = CheckpointCost::default();
        (0..2).for_each(|_| cost.saved(bytes, bytes));
        cost
    }

    #[test]
    fn retention_waits_for_growth_or_time_only_if_the_state_is_large() {
        assert!(after_two_saves(MIB).is_affordable(MIB, 0, 0));
        let cost = after_two_saves(28 * MIB);
        assert!(!cost.is_affordable(28 * MIB, 2 * MIB, 60_000_000));
        assert!(cost.is_affordable(28 * MIB, 56 * MIB, 0) && cost.is_affordable(28 * MIB, 0, 448_000_000));
        assert!(cost.is_affordable(0, 0, 0), "the keys were deleted");
    }

    #[test]
    fn log_that_only_adds_keys_reaches_the_next_checkpoint() {
        let cost = after_two_saves(10 * MIB);
        assert!(!cost.is_outgrown(29 * MIB, 19 * MIB) && cost.is_outgrown(30 * MIB, 20 * MIB));
    }

    #[test]
    fn reserve_covers_both_checkpoints_of_a_trim() {
        assert_eq!(after_two_saves(MIB).reserve_bytes(MIB), 0);
        assert_eq!(after_two_saves(10 * MIB).reserve_bytes(10 * MIB), 10 * MIB);
        assert_eq!(after_two_saves(10 * MIB).reserve_bytes(15 * MIB), 20 * MIB);
        assert_eq!(CheckpointCost::default().reserve_bytes(15 * MIB), 30 * MIB);
    }
}
