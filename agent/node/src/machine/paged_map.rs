//! An ordered copy-on-write map whose clones, range deletions and searches for deadlines take microseconds.
//!
//! The items are stored in sorted pages, and one sorted vector lists the pages with a summary of each. Clones share
//! both, and a write copies only what it changes. The persistent trees of other crates delete a range item by item,
//! which would block the event loop for longer than an election timeout at a million keys.

mod summaries;

use crate::sizes;
use std::ops::Range;
use std::sync::Arc;

/// The deadline of an item that has none.
pub(super) const NEVER: u64 = u64::MAX;

/// An item of a [`PagedMap`]. Cloning must be cheap.
pub(super) trait Item: Clone {
    fn key(&self) -> &[u8];
    /// Returns the item's share of [`PagedMap::weight`].
    fn weight(&self) -> u64;
    /// Returns the value by which [`PagedMap::due`] selects items, or [`NEVER`].
    fn deadline(&self) -> u64;
}

#[derive(Clone, Debug)]
struct Page<T> {
    /// No item of this page is lower, and all items of earlier pages are. Ignored for the first page.
    lower_bound: Arc<[u8]>,
    /// Never empty.
    items: Arc<Vec<T>>,
    weight: u64,
    /// The earliest deadline of the items.
    deadline: u64,
}

impl<T: Item> Page<T> {
    fn new(items: Vec<T>) -> Self {
        let mut page = Self { lower_bound: items[0].key().into(), items: Arc::new(items), weight: 0, deadline: NEVER };
        page.summarize();
        page
    }

    fn summarize(&mut self) {
        self.weight = self.items.iter().map(T::weight).sum();
        self.deadline = self.items.iter().map(T::deadline).min().unwrap_or(NEVER);
    }

    /// Updates the summary after an item's weight and deadline have changed from `old` to `new`.
    fn replace_in_summary(&mut self, old: (u64, u64), new: (u64, u64)) {
        self.weight = self.weight - old.0 + new.0;
        if new.1 <= self.deadline {
            self.deadline = new.1;
        } else if old.1 == self.deadline {
            self.deadline = self.items.iter().map(T::deadline).min().unwrap_or(NEVER);
        }
    }
}

/// The weight and deadline of an absent item.
const ABSENT: (u64, u64) = (0, NEVER);

fn summary(item: &impl Item) -> (u64, u64) {
    (item.weight(), item.deadline())
}

/// The position of an item, or of the gap before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    page: usize,
    item: usize,
}

/// Items that a range deletion has removed. The caller decides when to spend the time to drop them.
pub(super) type Removed<T> = Vec<Arc<Vec<T>>>;

/// A map from byte strings to the items that contain them.
#[derive(Clone, Debug)]
pub(super) struct PagedMap<T> {
    pages: Arc<Vec<Page<T>>>,
    len: usize,
    weight: u64,
}

impl<T> Default for PagedMap<T> {
    fn default() -> Self {
        Self { pages: Arc::default(), len: 0, weight: 0 }
    }
}

/// Compares the items only. Page boundaries depend on the order of earlier writes.
impl<T: Item + PartialEq> PartialEq for PagedMap<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<T: Item + Eq> Eq for PagedMap<T> {}

impl<T: Item> PagedMap<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn weight(&self) -> u64 {
        self.weight
    }

    /// Returns the position of the first item whose key is not `is_before`.
    fn partition(&self, is_before: impl Fn(&[u8]) -> bool) -> Position {
        let page = self.pages.get(1..).map_or(0, |rest| rest.partition_point(|page| is_before(&page.lower_bound)));
        let item = self.pages.get(page).map_or(0, |page| page.items.partition_point(|item| is_before(item.key())));
        Position { page, item }
    }

    /// Returns the position of the item with `key`, or else the position at which to insert it.
    fn find(&self, key: &[u8]) -> Result<Position, Position> {
        let Position { page, item } = self.partition(|other| other <= key);
        match item.checked_sub(1) {
            Some(item) if self.pages[page].items[item].key() == key => Ok(Position { page, item }),
            _ => Err(Position { page, item }),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&T> {
        self.find(key).ok().map(|at| &self.pages[at.page].items[at.item])
    }

    /// Inserts `item`, replacing the one with the same key.
    pub(super) fn insert(&mut self, item: T) {
        let at = match self.find(item.key()) {
            Ok(at) => return self.update_at(at, |old| *old = item),
            Err(at) => at,
        };
        (self.len, self.weight) = (self.len + 1, self.weight + item.weight());
        let items_max = sizes::current().page_items_max;
        let pages = Arc::make_mut(&mut self.pages);
        // Ascending inserts, as when a checkpoint is loaded, leave full pages behind.
        if pages.is_empty() || at == (Position { page: pages.len() - 1, item: items_max }) {
            return pages.push(Page::new(vec![item]));
        }
        let (page, added) = (&mut pages[at.page], summary(&item));
        let items = Arc::make_mut(&mut page.items);
        if items.len() < items_max {
            items.insert(at.item, item);
            return page.replace_in_summary(ABSENT, added);
        }
        let mut upper = items.split_off(items_max / 2);
        match at.item.checked_sub(items_max / 2) {
            Some(index) => upper.insert(index, item),
            None => items.insert(at.item, item),
        }
        page.summarize();
        pages.insert(at.page + 1, Page::new(upper));
    }

    /// Calls `change` on the item with `key`, if there is one. `change` must leave the key as it is.
    pub(super) fn update<R>(&mut self, key: &[u8], change: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.find(key).ok().map(|at| self.update_at(at, change))
    }

    fn update_at<R>(&mut self, at: Position, change: impl FnOnce(&mut T) -> R) -> R {
        let page = &mut Arc::make_mut(&mut self.pages)[at.page];
        let item = &mut Arc::make_mut(&mut page.items)[at.item];
        let old = summary(item);
        let result = change(item);
        let new = summary(item);
        page.replace_in_summary(old, new);
        self.weight = self.weight - old.0 + new.0;
        result
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<T> {
        let at = self.find(key).ok()?;
        let page = &mut Arc::make_mut(&mut self.pages)[at.page];
        let item = Arc::make_mut(&mut page.items).remove(at.item);
        page.replace_in_summary(summary(&item), ABSENT);
        (self.len, self.weight) = (self.len - 1, self.weight - item.weight());
        self.compact(at.page);
        Some(item)
    }

    /// Removes the page at `index` if it is empty, or merges it with a neighbor if both are small.
    fn compact(&mut self, index: usize) {
        let pages = Arc::make_mut(&mut self.pages);
        if pages.get(index).is_some_and(|page| page.items.is_empty()) {
            pages.remove(index);
            return;
        }
        for left in [index, index.saturating_sub(1)] {
            if let Some([a, b]) = pages.get(left..left + 2)
                && a.items.len() + b.items.len() <= sizes::current().page_items_max / 2
            {
                let right = pages.remove(left + 1);
                Arc::make_mut(&mut pages[left].items).extend(right.items.iter().cloned());
                return pages[left].summarize();
            }
        }
    }

    fn range_of(&self, prefix: &[u8]) -> Range<Position> {
        self.partition(|key| key < prefix)..self.partition(|key| key < prefix || key.starts_with(prefix))
    }

    /// Returns the number of items whose keys start with `prefix`, in time proportional to their pages.
    pub(super) fn count_prefix(&self, prefix: &[u8]) -> usize {
        self.count(self.range_of(prefix))
    }

    /// Returns the number of items from the key `first` up to and including `last`, which must not be lower.
    pub(super) fn count_between(&self, first: &[u8], last: &[u8]) -> usize {
        self.count(self.partition(|key| key < first)..self.partition(|key| key <= last))
    }

    fn count(&self, Range { start, end }: Range<Position>) -> usize {
        self.pages[start.page..end.page].iter().map(|page| page.items.len()).sum::<usize>() + end.item - start.item
    }

    /// Returns the weight of the items whose keys start with `prefix`, in time proportional to their pages.
    pub(super) fn weigh_prefix(&self, prefix: &[u8]) -> u64 {
        let Range { start, end } = self.range_of(prefix);
        if start == end {
            return 0;
        }
        let before = |at: Position| self.pages[at.page].items[..at.item].iter().map(T::weight).sum::<u64>();
        self.pages[start.page..end.page].iter().map(|page| page.weight).sum::<u64>() + before(end) - before(start)
    }

    /// Removes the items whose keys start with `prefix`, in time proportional to their pages.
    pub(super) fn remove_prefix(&mut self, prefix: &[u8]) -> Removed<T> {
        let Range { start, end } = self.range_of(prefix);
        if start == end {
            return Vec::new();
        }
        let (pages, mut removed) = (Arc::make_mut(&mut self.pages), Vec::new());
        let mut cut = |page: &mut Page<T>, range: Range<usize>| {
            removed.push(Arc::new(Arc::make_mut(&mut page.items).drain(range).collect()));
            page.summarize();
        };
        if start.page == end.page {
            cut(&mut pages[start.page], start.item..end.item);
        } else {
            let len = pages[start.page].items.len();
            cut(&mut pages[start.page], start.item..len);
            cut(&mut pages[end.page], 0..end.item);
            removed.extend(pages.drain(start.page + 1..end.page).map(|page| page.items));
        }
        pages.retain(|page| !page.items.is_empty());
        self.len -= removed.iter().map(|items| items.len()).sum::<usize>();
        self.weight = pages.iter().map(|page| page.weight).sum();
        self.compact(start.page);
        removed
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.pages.iter().flat_map(|page| page.items.iter())
    }

    /// Iterates over the items whose keys start with `prefix` and are greater than `after`.
    pub(super) fn list(&self, prefix: Vec<u8>, after: Option<Vec<u8>>) -> impl Iterator<Item = &T> {
        let start = self.partition(|key| *key < *prefix || after.as_deref().is_some_and(|after| key <= after));
        let items = self.pages[start.page..].iter().flat_map(|page| page.items.iter()).skip(start.item);
        items.take_while(move |item| item.key().starts_with(&prefix))
    }

    /// Returns the earliest deadline, in time proportional to the number of pages.
    pub(super) fn deadline(&self) -> u64 {
        self.pages.iter().map(|page| page.deadline).min().unwrap_or(NEVER)
    }

    /// Iterates over the items whose deadline is `now` or earlier, in the order of their keys.
    pub(super) fn due(&self, now: u64) -> impl Iterator<Item = &T> {
        let pages = self.pages.iter().filter(move |page| page.deadline <= now);
        pages.flat_map(|page| page.items.iter()).filter(move |item| item.deadline() <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    type Pair = (Vec<u8>, u64);

    impl Item for Pair {
        fn key(&self) -> &[u8] {
            &self.0
        }

        fn weight(&self) -> u64 {
            self.1
        }

        fn deadline(&self) -> u64 {
            if self.1 < 20 { self.1 } else { NEVER }
        }
    }

    fn pairs(model: &BTreeMap<Vec<u8>, u64>) -> Vec<Pair> {
        model.iter().map(|(key, value)| (key.clone(), *value)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn map_and_its_clones_behave_like_a_btree_map(
            steps in prop::collection::vec((0..40u8, prop::collection::vec(0..4u8, 0..5), 0..40u64), 0..500)
        ) {
            let _small = sizes::reduced::Guard::new();
            let (mut map, mut model) = (PagedMap::<Pair>::default(), BTreeMap::new());
            let mut clone = (map.clone(), Vec::new());
            for (step, key, value) in steps {
                let matching: Vec<Pair> = pairs(&model).into_iter().filter(|pair| pair.0.starts_with(&key)).collect();
                prop_assert_eq!(map.count_prefix(&key), matching.len());
                prop_assert_eq!(map.weigh_prefix(&key), matching.iter().map(|pair| pair.1).sum::<u64>());
                let after = [&key[..], &[1]].concat();
                let later = matching.iter().filter(|pair| pair.0 > after);
                prop_assert!(map.list(key.clone(), Some(after.clone())).eq(later));
                match step {
                    0 => clone = (map.clone(), pairs(&model)),
                    1 if !key.is_empty() || value == 0 => {
                        let removed: usize = map.remove_prefix(&key).iter().map(|items| items.len()).sum();
                        prop_assert_eq!(removed, matching.len());
                        model.retain(|other, _| !other.starts_with(&key));
                    }
                    2..12 => prop_assert_eq!(map.remove(&key).map(|pair| pair.1), model.remove(&key)),
                    _ => {
                        map.insert((key.clone(), value));
                        model.insert(key.clone(), value);
                    }
                }
                let all = pairs(&model);
                prop_assert_eq!(map.get(&key).map(|pair| &pair.1), model.get(&key));
                prop_assert!(map.iter().eq(&all));
                prop_assert_eq!((map.len(), map.weight()), (all.len(), model.values().sum()));
                prop_assert_eq!(map.deadline(), all.iter().map(Item::deadline).min().unwrap_or(NEVER));
                prop_assert!(map.due(5).eq(all.iter().filter(|pair| pair.1 <= 5)));
                let items_max = sizes::current().page_items_max;
                prop_assert!(map.pages.iter().all(|page| (1..=items_max).contains(&page.items.len())));
            }
            prop_assert!(clone.0.iter().eq(&clone.1));
        }
    }

    #[test]
    fn write_after_a_clone_copies_one_page() {
        let _small = sizes::reduced::Guard::new();
        let mut map = PagedMap::<Pair>::default();
        (0..1000_u32).for_each(|n| map.insert((n.to_be_bytes().into(), 1)));
        let clone = map.clone();
        map.insert((500_u32.to_be_bytes().into(), 2));
        let copied = map.pages.iter().zip(clone.pages.iter()).filter(|(a, b)| !Arc::ptr_eq(&a.items, &b.items));
        assert_eq!((copied.count(), map.pages.len()), (1, 1000 / sizes::current().page_items_max));
    }
}
