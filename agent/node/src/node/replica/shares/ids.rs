//! Counts the idempotency keys of each team that are still within their window.
//!
//! An expired key stays in its table until the slot is needed, so the table's own counts are only an upper bound. Once
//! a team has reached that bound, the leader scans the table once, and from then on only the new keys.

use super::share::Share;
use crate::machine::dedup::{IdTable, client_range};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

/// The keys of one team in one table.
#[derive(Debug, Default)]
struct Retained {
    /// The insertion number of the first key that has not been scanned.
    next: u64,
    /// The lease clock of each unexpired key, oldest first.
    since_s: VecDeque<u32>,
}

/// The unexpired keys of the teams that are near their share. It is valid for one term.
#[derive(Debug, Default)]
pub(crate) struct RetainedIds {
    /// By the team's lowest possible hash, the table's capacity and its window.
    teams: BTreeMap<(u128, u64, u32), Retained>,
}

impl RetainedIds {
    /// Returns whether the team may add the key `id` to `table`. `in_flight` is the number of unapplied keys of all
    /// clients, and `in_flight_within` counts those in a range of hashes.
    pub(crate) fn has_capacity(
        &mut self,
        share: &Share<'_>,
        (table, id): (&IdTable, u128),
        (now_s, window_s): (u32, u32),
        in_flight: usize,
        in_flight_within: impl FnOnce(RangeInclusive<u128>) -> usize,
    ) -> bool {
        let (hashes, limit) = (client_range(id), share.limit(table.capacity()) as usize);
        if table.stored_for(id) + in_flight < limit {
            return true;
        }
        let retained = self.count(table, id, now_s, window_s);
        retained + in_flight < limit || retained < limit && retained + in_flight_within(hashes) < limit
    }

    /// Returns the number of unexpired keys in `table` of the team that `id` belongs to.
    pub(super) fn count(&mut self, table: &IdTable, id: u128, now_s: u32, window_s: u32) -> usize {
        let hashes = client_range(id);
        let key = (*hashes.start(), table.capacity(), window_s);
        let is_retained = |since_s: &u32, window_s| now_s.saturating_sub(*since_s) < window_s;
        if !self.teams.contains_key(&key) {
            self.teams.retain(|key, other| other.since_s.back().is_some_and(|newest| is_retained(newest, key.2)));
        }
        let team = self.teams.entry(key).or_default();
        let added = table.inserted_since(&mut team.next).filter(|(other, _)| hashes.contains(other));
        team.since_s.extend(added.map(|(_, since_s)| since_s));
        while team.since_s.front().is_some_and(|oldest| !is_retained(oldest, window_s)) {
            team.since_s.pop_front();
        }
        team.since_s.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::dedup::hash_of;

    #[test]
    fn only_keys_within_the_window_count_as_retained() {
        let mut table = IdTable::new(2_500);
        for inserted in 1..=5_000_u32 {
            table.insert_for_test(inserted.into(), inserted);
            for window_s in [0, 1, 1_024, 2_499, 9_999] {
                assert_eq!(table.retained(inserted, window_s), inserted.min(window_s).min(2_500) as usize);
            }
        }
    }

    #[test]
    fn only_unexpired_keys_of_the_team_count_towards_its_share() {
        let (mut table, mut retained) = (IdTable::new(40), RetainedIds::default());
        // Adds keys at `now_s` until the share is used up, and returns how many that were.
        let mut fill = |team: &str, now_s: u32, in_flight: usize| {
            let (share, mut added) = (Share::without_grants(team, 25), 0);
            loop {
                let id = hash_of(&format!("{team}/member-{added}"), &now_s.to_string());
                if !retained.has_capacity(&share, (&table, id), (now_s, 100), 30, |_| in_flight) {
                    return added;
                }
                table.insert_for_test(id, now_s);
                added += 1;
            }
        };
        assert_eq!([fill("a", 0, 4), fill("a", 50, 0), fill("b", 50, 0), fill("a", 99, 0)], [6, 4, 10, 0]);
        assert_eq!([fill("a", 100, 0), fill("b", 100, 0), fill("a", 150, 0)], [6, 0, 4]);
        for now_s in [300, 400, 500] {
            assert_eq!([fill("a", now_s, 0), fill("b", now_s, 0)], [10, 10], "the table evicts meanwhile");
        }
    }
}
