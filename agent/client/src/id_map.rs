//! A map for pending requests, whose ids are inserted in ascending order and mostly removed in the same order.

use std::collections::{BTreeMap, VecDeque};

/// The number of empty slots that is tolerated in addition to one for each value.
const SPARE_SLOTS: usize = 64;
/// The capacity that an empty map keeps.
const CAPACITY_KEPT: usize = 1024;

/// Recent values are in a ring that is indexed by id. Values that stay while many later ones come and go move to a tree,
/// so memory is proportional to the largest number of values.
#[derive(Debug)]
pub struct IdMap<T> {
    /// The values whose ids are below `first_id`.
    old: BTreeMap<u64, T>,
    /// Never starts with an empty slot.
    ring: VecDeque<Option<T>>,
    /// The id of the ring's first slot.
    first_id: u64,
    ring_values: usize,
}

impl<T> Default for IdMap<T> {
    fn default() -> Self {
        Self { old: BTreeMap::new(), ring: VecDeque::new(), first_id: 0, ring_values: 0 }
    }
}

impl<T> IdMap<T> {
    /// Inserts a value whose id is higher than all earlier ones.
    pub fn insert(&mut self, id: u64, value: T) {
        assert!(id >= self.first_id + self.ring.len() as u64, "ids ascend");
        while id - self.first_id > (2 * self.ring_values + SPARE_SLOTS) as u64 && !self.ring.is_empty() {
            let first_id = self.first_id;
            let oldest = self.remove(first_id);
            self.old.extend(oldest.map(|value| (first_id, value)));
        }
        if self.ring.is_empty() {
            self.first_id = id;
        }
        self.ring.resize_with((id - self.first_id) as usize, || None);
        self.ring.push_back(Some(value));
        self.ring_values += 1;
    }

    /// Returns the value with this id.
    pub fn get_mut(&mut self, id: u64) -> Option<&mut T> {
        match id.checked_sub(self.first_id) {
            Some(slot) => self.ring.get_mut(usize::try_from(slot).ok()?)?.as_mut(),
            None => self.old.get_mut(&id),
        }
    }

    /// Removes the value with this id, and returns it.
    pub fn remove(&mut self, id: u64) -> Option<T> {
        let Some(slot) = id.checked_sub(self.first_id) else { return self.old.remove(&id) };
        let value = self.ring.get_mut(usize::try_from(slot).ok()?)?.take()?;
        self.ring_values -= 1;
        while let Some(None) = self.ring.front() {
            self.ring.pop_front();
            self.first_id += 1;
        }
        if self.ring.is_empty() {
            self.ring.shrink_to(CAPACITY_KEPT);
        }
        Some(value)
    }

    pub(crate) fn len(&self) -> usize {
        self.old.len() + self.ring_values
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.old.values().chain(self.ring.iter().flatten())
    }

    /// Returns the ids in ascending order, with their values.
    pub(crate) fn into_entries(self) -> impl Iterator<Item = (u64, T)> {
        self.old.into_iter().chain((self.first_id..).zip(self.ring).filter_map(|(id, slot)| Some((id, slot?))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn behaves_like_ordered_map(steps in prop::collection::vec((any::<bool>(), prop_oneof![9 => 0..4u64, 1 => 0..200u64]), 0..400)) {
            let (mut map, mut model, mut last) = (IdMap::default(), BTreeMap::new(), 0u64);
            for (inserts, distance) in steps {
                if inserts {
                    last += 1 + distance;
                    map.insert(last, last);
                    model.insert(last, last);
                } else {
                    let id = (last + 1).saturating_sub(distance);
                    prop_assert_eq!(map.get_mut(id), model.get_mut(&id));
                    prop_assert_eq!(map.remove(id), model.remove(&id));
                }
                prop_assert!(map.values().eq(model.values()));
            }
            prop_assert!(map.into_entries().eq(model));
        }
    }

    #[test]
    fn value_that_stays_does_not_make_ring_grow() {
        let mut map = IdMap::default();
        map.insert(1, "slow");
        for id in 2..100_000 {
            map.insert(id, "quick");
            map.remove(id);
        }
        assert!(map.ring.capacity() <= 4 * SPARE_SLOTS);
        assert_eq!(map.remove(1), Some("slow"));
    }
}
