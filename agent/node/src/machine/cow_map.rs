//! A copy-on-write map that can be cloned in microseconds, regardless of its size.
//!
//! Clones share their buckets. The first write to a bucket after a clone copies only that bucket. As a result, the time
//! for which a checkpoint pauses the event loop does not grow with the number of keys.

use super::teams::Prefixes;
use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Bound;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The number of buckets. With a million keys, a bucket holds about a thousand and takes about 100 µs to copy.
const BUCKETS: usize = 1024;

/// A key type for the copy-on-write map.
pub(super) trait Key: Ord {
    /// Returns a hash that must be identical on every agent and in every release, because the bucket order determines
    /// the order of checkpoint items.
    fn hash(&self) -> u64;
}

impl Key for str {
    fn hash(&self) -> u64 {
        xxh3_64(self.as_bytes())
    }
}

impl Key for u64 {
    fn hash(&self) -> u64 {
        xxh3_64(&self.to_le_bytes())
    }
}

/// `u128` keys are already hashes.
impl Key for u128 {
    fn hash(&self) -> u64 {
        *self as u64
    }
}

/// A bucketed copy-on-write map. In its methods, `Q` is the borrowed form of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CowMap<K: Ord, V> {
    /// An empty map has none. They take 8 KiB, and most maps of a thousand shards are empty.
    buckets: Vec<Arc<BTreeMap<K, V>>>,
    len: usize,
}

impl<K: Ord, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self { buckets: Vec::new(), len: 0 }
    }
}

fn bucket_index<Q: Key + ?Sized>(key: &Q) -> usize {
    (key.hash() % BUCKETS as u64) as usize
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get<Q: Key + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.buckets.get(bucket_index(key))?.get(key)
    }

    /// Returns a mutable reference to the value, first copying its bucket if that is shared.
    pub(super) fn get_mut<Q: Key + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Arc::make_mut(self.buckets.get_mut(bucket_index(key))?).get_mut(key)
    }

    pub(super) fn set<Q: Key + ?Sized>(&mut self, key: K, value: V)
    where
        K: Borrow<Q>,
    {
        if self.buckets.is_empty() {
            self.buckets = vec![Arc::default(); BUCKETS];
        }
        let bucket = &mut self.buckets[bucket_index(key.borrow())];
        if Arc::make_mut(bucket).insert(key, value).is_none() {
            self.len += 1;
        }
    }

    pub(super) fn remove<Q: Key + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let removed = Arc::make_mut(self.buckets.get_mut(bucket_index(key))?).remove(key);
        self.len -= usize::from(removed.is_some());
        if self.len == 0 {
            self.buckets = Vec::new();
        }
        removed
    }

    /// Iterates over all entries, in an order that depends only on the keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.buckets.iter().flat_map(|bucket| bucket.iter())
    }
}

impl<V> CowMap<u128, V> {
    /// Iterates over the values whose keys have these lowest bits. They are all in one bucket.
    pub(super) fn ending_with(&self, bits: u16) -> impl Iterator<Item = &V> {
        const { assert!((1_usize << u16::BITS).is_multiple_of(BUCKETS)) };
        let bucket = self.buckets.get(bucket_index(&u128::from(bits)));
        let entries = bucket.into_iter().flat_map(|bucket| bucket.iter());
        entries.filter(move |(key, _)| **key as u16 == bits).map(|(_, value)| value)
    }
}

impl<V> CowMap<Box<str>, V> {
    /// Merges the buckets' keys that start with `prefix`, sort after `after` and pass `filter`, in ascending order.
    pub(super) fn sorted(
        &self,
        prefix: &str,
        after: &str,
        filter: &impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = &str> {
        let from = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let (mut rests, mut heads) = (Vec::with_capacity(BUCKETS), BinaryHeap::new());
        for (index, bucket) in self.buckets.iter().enumerate() {
            let keys = bucket.range::<str, _>((from, Bound::Unbounded)).map(|(key, _)| &**key);
            let mut keys = keys.take_while(move |key| key.starts_with(prefix)).filter(move |key| filter(key));
            heads.extend(keys.next().map(|key| Reverse((key, index))));
            rests.push(keys);
        }
        std::iter::from_fn(move || {
            let Reverse((key, index)) = heads.pop()?;
            heads.extend(rests.get_mut(index)?.next().map(|key| Reverse((key, index))));
            Some(key)
        })
    }

    /// Counts the keys that start with one of `prefixes`. It visits few other keys, and skips prefixes without a match.
    pub(super) fn count_prefixes(&self, prefixes: &Prefixes) -> usize {
        let mut count = 0;
        for bucket in &self.buckets {
            let mut rest = prefixes.as_slice();
            while let [prefix, later @ ..] = rest {
                let from = (Bound::Included(prefix.as_str()), Bound::Unbounded);
                let mut keys = bucket.range::<str, _>(from).map(|(key, _)| &**key).peekable();
                count += std::iter::from_fn(|| keys.next_if(|key| key.starts_with(prefix))).count();
                let Some(next) = keys.next() else { break };
                rest = &later[later.partition_point(|prefix| prefix.as_str() < next && !next.starts_with(prefix))..];
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_counted_once_however_many_prefixes_match() {
        let mut map = CowMap::<Box<str>, ()>::default();
        (0..20_000).for_each(|n| map.set::<str>(n.to_string().into(), ()));
        for listed in [&[][..], &[""], &["7", "12", "123", "12", "19999", "0x", "55", "a"], &["10", "11", "13", "9"]] {
            let prefixes: Prefixes = listed.iter().map(|prefix| (*prefix).to_owned()).collect();
            let expected = map.iter().filter(|(key, ())| listed.iter().any(|prefix| key.starts_with(prefix))).count();
            assert_eq!(map.count_prefixes(&prefixes), expected, "{listed:?}");
            assert_eq!(map.iter().filter(|(key, ())| prefixes.matches(key)).count(), expected, "{listed:?}");
        }
    }
}
