//! The budgets of cached and of uncommitted entries that all shards of an agent share. The main log has its own.

use crate::node::replica::rest::EntryBytes;

/// The size of each budget.
const BUDGET_BYTES: u64 = 64 << 20;
/// The cache of a shard while the budget suffices.
const CACHE_BYTES: u64 = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct Budgets {
    cached: Budget,
    uncommitted: Budget,
}

#[derive(Debug, Default)]
struct Budget {
    used_bytes: u64,
    /// The number of shards that use any.
    users: u64,
}

impl Budget {
    fn replace(&mut self, old: u64, new: u64) {
        self.used_bytes = self.used_bytes - old + new;
        self.users = self.users - u64::from(old > 0) + u64::from(new > 0);
    }

    /// Returns the limit for each shard: an equal part once the budget is used up. It is never zero, so a shard without
    /// uncommitted entries can always propose one.
    fn limit(&self) -> u64 {
        if self.used_bytes < BUDGET_BYTES { u64::MAX } else { (BUDGET_BYTES / self.users).max(1) }
    }
}

impl Budgets {
    /// Records that a shard's use has changed from `old` to `new`.
    pub(super) fn replace(&mut self, old: EntryBytes, new: EntryBytes) {
        self.cached.replace(old.cached, new.cached);
        self.uncommitted.replace(old.uncommitted, new.uncommitted);
    }

    pub(super) fn limits(&self) -> EntryBytes {
        EntryBytes { cached: self.cached.limit().min(CACHE_BYTES), uncommitted: self.uncommitted.limit() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_get_equal_parts_only_while_a_budget_is_used_up() {
        let (mut budgets, none) = (Budgets::default(), EntryBytes::default());
        let used = EntryBytes { cached: CACHE_BYTES, uncommitted: 1 << 20 };
        (0..32).for_each(|_| budgets.replace(none, used));
        assert_eq!(budgets.limits(), EntryBytes { cached: 2 << 20, uncommitted: u64::MAX });
        (0..96).for_each(|_| budgets.replace(none, used));
        assert_eq!(budgets.limits(), EntryBytes { cached: 512 << 10, uncommitted: 512 << 10 });
        (0..120).for_each(|_| budgets.replace(used, none));
        assert_eq!(budgets.limits(), EntryBytes { cached: CACHE_BYTES, uncommitted: u64::MAX });
    }
}
