//! Remembers how much of a table each team had filled, so that most checks need not count again.
//!
//! An old count plus everything that any client has added since is an upper bound. If nothing was removed since, the
//! old count is also a lower bound. The table is counted only if neither decides.

use super::share::{Scope, Share};
use std::collections::BTreeMap;

/// The maximum number of teams with cached counts. The cache is cleared beyond that, which only costs time.
const TEAMS_MAX: usize = 4096;

/// How far a table has changed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableVersion {
    /// The total of everything that was ever added.
    pub(crate) added: u64,
    /// A value that changes whenever something may have been removed.
    pub(crate) removals: u64,
}

#[derive(Clone, Copy, Debug)]
struct Counted {
    count: u64,
    table: TableVersion,
    grants: u64,
}

/// The last counts of one table, by team and scope. It is valid for one term.
#[derive(Debug, Default)]
pub(crate) struct CountCache(BTreeMap<Box<str>, [Option<Counted>; 2]>);

impl CountCache {
    pub(super) fn teams(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|team| &**team)
    }

    /// Returns whether the result of `count`, which scans the applied state, is at most `max`.
    pub(crate) fn is_at_most(
        &mut self,
        (share, scope): (&Share<'_>, Scope),
        table: TableVersion,
        max: i64,
        count: impl FnOnce() -> u64,
    ) -> bool {
        let Ok(max) = u64::try_from(max) else { return false };
        let grants = if scope == Scope::Granted { share.grants_version() } else { 0 };
        let cached = self.0.get(share.team).and_then(|scopes| scopes[scope as usize]);
        if let Some(old) = cached.filter(|old| old.grants == grants && old.table.added <= table.added) {
            if old.count + (table.added - old.table.added) <= max {
                return true;
            }
            if old.count > max && old.table.removals == table.removals {
                return false;
            }
        }
        if self.0.len() >= TEAMS_MAX {
            self.0.clear();
        }
        let count = count();
        self.0.entry(share.team.into()).or_default()[scope as usize] = Some(Counted { count, table, grants });
        count <= max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_counted_again_only_if_the_bounds_do_not_decide() {
        let (mut cache, share) = (CountCache::default(), Share::without_grants("a", 25));
        // Returns the verdict for a limit of 100, and whether it needed a count.
        let mut check = |added, removals, actual| {
            let mut has_counted = false;
            let fits = cache.is_at_most((&share, Scope::Own), TableVersion { added, removals }, 100, || {
                has_counted = true;
                actual
            });
            (fits, has_counted)
        };
        assert_eq!(check(500, 0, 60), (true, true));
        assert_eq!(check(540, 0, 70), (true, false));
        assert_eq!(check(541, 0, 70), (true, true), "others have added most of it");
        assert_eq!(check(572, 0, 101), (false, true));
        assert_eq!(check(900, 0, 101), (false, false));
        assert_eq!(check(900, 1, 90), (true, true));
    }
}
