//! The queries of a [`PagedMap`] that skip whole pages: the totals below a key, and the differences from a clone.

use super::{Item, PagedMap};
use std::sync::Arc;

impl<T: Item> PagedMap<T> {
    /// Returns the number and the weight of the items whose keys are less than `bound`.
    pub(in crate::machine) fn totals_below(&self, bound: &[u8]) -> (usize, u64) {
        let end = self.partition(|key| key < bound);
        let pages = &self.pages[..end.page];
        let rest = self.pages.get(end.page).map_or(&[][..], |page| &page.items[..end.item]);
        let count = pages.iter().map(|page| page.items.len()).sum::<usize>() + rest.len();
        (count, pages.iter().map(|page| page.weight).chain(rest.iter().map(T::weight)).sum())
    }

    /// Returns the old and the new item of each key that differs in `new`, in the order of the keys.
    pub(in crate::machine) fn differences<'a>(&'a self, new: &'a Self) -> Vec<(Option<&'a T>, Option<&'a T>)>
    where
        T: PartialEq,
    {
        let mut changed = Vec::new();
        let mut old = self.unshared_with(new).peekable();
        for item in new.unshared_with(self) {
            while let Some(removed) = old.next_if(|it| it.key() < item.key()) {
                changed.push((Some(removed), None));
            }
            let previous = old.next_if(|it| it.key() == item.key());
            if previous != Some(item) {
                changed.push((previous, Some(item)));
            }
        }
        changed.extend(old.map(|removed| (Some(removed), None)));
        changed
    }

    /// Iterates over the items of the pages that `other` does not share.
    fn unshared_with<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a T> {
        let mut others = other.pages.iter().map(|page| &page.items).peekable();
        let pages = self.pages.iter().map(|page| &page.items).filter(move |items| {
            while others.next_if(|it| !Arc::ptr_eq(it, items) && it[0].key() < items[0].key()).is_some() {}
            others.next_if(|it| Arc::ptr_eq(it, items)).is_none()
        });
        pages.flat_map(|items| items.iter())
    }
}
