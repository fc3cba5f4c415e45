//! The minimum, maximum and sum of a column of a table, without a scan of the table.

use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Multiset {
    /// The number of rows with each value.
    counts: Arc<BTreeMap<u64, u32>>,
    sum: u128,
}

impl Multiset {
    /// Records that the value of one row has changed. `None` means that the row has none, or does not exist.
    pub(super) fn replace(&mut self, old: Option<u64>, new: Option<u64>) {
        let counts = Arc::make_mut(&mut self.counts);
        if let Some(old) = old {
            self.sum -= u128::from(old);
            match counts.get_mut(&old) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(counts.remove(&old)),
            }
        }
        if let Some(new) = new {
            self.sum += u128::from(new);
            *counts.entry(new).or_default() += 1;
        }
    }

    pub(super) fn min(&self) -> Option<u64> {
        self.counts.first_key_value().map(|(value, _)| *value)
    }

    pub(super) fn max(&self) -> Option<u64> {
        self.counts.last_key_value().map(|(value, _)| *value)
    }

    pub(super) fn saturating_sum(&self) -> u64 {
        self.sum.try_into().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_stays_until_its_last_row_has_changed() {
        let mut set = Multiset::default();
        [3, 3, u64::MAX].into_iter().for_each(|value| set.replace(None, Some(value)));
        set.replace(Some(3), Some(5));
        assert_eq!((set.min(), set.max(), set.saturating_sum()), (Some(3), Some(u64::MAX), u64::MAX));
        [3, u64::MAX].into_iter().for_each(|value| set.replace(Some(value), None));
        assert_eq!((set.min(), set.max(), set.saturating_sum()), (Some(5), Some(5), 5));
    }
}
