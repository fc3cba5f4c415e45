//! The idempotency keys of committed appends, in log order.
//!
//! Each table has a fixed capacity and evicts its oldest key when full. The leader ensures that no key is evicted
//! within its deduplication window; see [`IdempotencyKeys::has_capacity`].

use super::super::cow_map::CowMap;
use super::super::sections::ExtraSection;
use super::append_position::AppendPosition;
use quorate_protocol::access::team_of;
use quorate_protocol::codec;
use quorate_protocol::record::fingerprint::Fingerprint;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The capacity of the table for idempotency keys that applications supply.
const LONG_LIVED_MAX: usize = 1 << 20;
/// The capacity of the table for short-lived idempotency keys. A client forgets such keys when its process exits. The
/// table retains them for `SHORT_LIVED_WINDOW_S` seconds, counting only time during which the log has a leader.
const SHORT_LIVED_MAX: usize = 1 << 17;
/// How long a short-lived idempotency key is retained, in seconds during which the log has a leader.
pub const SHORT_LIVED_WINDOW_S: u32 = 600;
/// The number of keys per page of a table. A checkpoint clones the table, and the pages are copy-on-write. The first
/// insert after a checkpoint therefore copies only one page.
const PAGE: usize = 1024;

/// An idempotency key with the position of its append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(super) id: u128,
    pub(super) is_brief: bool,
    /// When the append happened, in seconds on a clock that advances only while the log has a leader.
    pub(super) since_s: u32,
    pub(crate) place: AppendPosition,
    /// Saved in a checkpoint section of its own. Short-lived keys and those from below feature level 14 have none.
    #[serde(skip)]
    pub(crate) fingerprint: Option<Fingerprint>,
}

/// Hashes the idempotency key `id` of client `who`. The upper bits identify the client, so that keys can be counted per
/// client. All members of a team have the same upper bits, so they count as one client.
pub fn hash_of(who: &str, id: &str) -> u128 {
    let first = |text: &[u8]| Sha256::digest(text).first_chunk::<16>().map_or(0, |bytes| u128::from_be_bytes(*bytes));
    // The slash distinguishes a team from a client of the same name.
    let client_hash = first(&who.as_bytes()[..team_of(who).map_or(who.len(), |team| team.len() + 1)]);
    let key_hash = first(&[who.as_bytes(), &[0], id.as_bytes()].concat());
    (client_hash & !(u128::MAX >> CLIENT_BITS)) | (key_hash & (u128::MAX >> CLIENT_BITS))
}

const CLIENT_BITS: u32 = 32;

pub(super) fn client_of(id: u128) -> u32 {
    (id >> (128 - CLIENT_BITS)) as u32
}

/// Returns all hashes that belong to the same client or team as `id`.
pub fn client_range(id: u128) -> RangeInclusive<u128> {
    id & !(u128::MAX >> CLIENT_BITS)..=id | (u128::MAX >> CLIENT_BITS)
}

/// The bounded tables of long-lived and short-lived idempotency keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdempotencyKeys {
    long_lived: Table,
    short_lived: Table,
}

impl Default for IdempotencyKeys {
    fn default() -> Self {
        Self { long_lived: Table::new(LONG_LIVED_MAX), short_lived: Table::new(SHORT_LIVED_MAX) }
    }
}

impl IdempotencyKeys {
    pub(super) fn len(&self) -> usize {
        self.long_lived.len + self.short_lived.len
    }

    /// Iterates over the long-lived keys and then the short-lived keys, each oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Item> {
        self.long_lived.iter().chain(self.short_lived.iter())
    }

    pub(crate) fn get(&self, id: u128) -> Option<&Item> {
        self.long_lived.get(id).or_else(|| self.short_lived.get(id))
    }

    /// Returns whether the key `id` can be added without evicting another key too early. `is_brief` selects the table
    /// of short-lived keys, and `in_flight` is the number of keys that will be added to the same table first.
    ///
    /// `window_s` is how long each key must be retained. `now_s` is the current time, on a clock that advances only
    /// while the log has a leader.
    pub(crate) fn has_capacity(
        &self,
        id: u128,
        is_brief: bool,
        in_flight: usize,
        (now_s, window_s): (u32, u32),
    ) -> bool {
        self.table(is_brief).has_capacity(client_of(id), in_flight, now_s, window_s)
    }

    /// Returns the table of short-lived keys if `is_brief`, and otherwise that of long-lived keys.
    pub(crate) fn table(&self, is_brief: bool) -> &Table {
        if is_brief { &self.short_lived } else { &self.long_lived }
    }

    /// Returns when the newest key was added, in seconds on a clock that advances only while the log has a leader.
    pub(super) fn newest_s(&self) -> u32 {
        let newest = |table: &Table| table.pages.back().and_then(|page| page.last()).map_or(0, |item| item.since_s);
        newest(&self.long_lived).max(newest(&self.short_lived))
    }

    pub(super) fn insert(&mut self, item: Item) -> Result<(), String> {
        if self.get(item.id).is_some() {
            return Err(format!("the append with the id {:032x} is in the log twice", item.id));
        }
        if item.is_brief {
            self.short_lived.insert(item)
        } else {
            self.long_lived.insert(item)
        }
        Ok(())
    }
}

/// The fingerprints of the keys that have one, from feature level 14 on. An item is a key and its fingerprint.
impl ExtraSection<0x801C> for IdempotencyKeys {
    fn items(&self) -> usize {
        self.long_lived.fingerprints
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut items = self.long_lived.iter().filter_map(|item| Some((item.id, item.fingerprint?)));
        items.try_for_each(|item| sink(&codec::encode(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        let (id, fingerprint) = codec::decode(item, "fingerprint").ok()?;
        self.long_lived.set_fingerprint(id, fingerprint)
    }
}

/// A FIFO table of either long-lived or short-lived idempotency keys. Cloning takes microseconds.
#[derive(Clone, Debug)]
pub struct Table {
    max: usize,
    len: usize,
    /// The keys in insertion order. All pages but the last hold [`PAGE`] keys. The first `evicted` keys of the first
    /// page are no longer valid.
    pages: VecDeque<Arc<Vec<Item>>>,
    evicted: usize,
    /// The insertion number of the oldest key, counted from the first key ever inserted. `numbers` maps each key to its
    /// insertion number.
    oldest: u64,
    numbers: CowMap<u128, u64>,
    /// The number of keys per client.
    counts: BTreeMap<u32, u32>,
    /// The number of keys that have a fingerprint.
    fingerprints: usize,
}

/// Compares the keys only. The page boundaries are ignored, because they depend on when this process started.
impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl Eq for Table {}

impl Table {
    pub(crate) fn new(max: usize) -> Self {
        let (pages, numbers, counts) = Default::default();
        Self { max, len: 0, pages, evicted: 0, oldest: 0, numbers, counts, fingerprints: 0 }
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.max as u64
    }

    /// Returns the number of keys that are younger than `window_s` at the lease clock `now_s`.
    pub(crate) fn retained(&self, now_s: u32, window_s: u32) -> usize {
        let is_old = |item: &Item| now_s.saturating_sub(item.since_s) >= window_s;
        let old_pages = self.pages.partition_point(|page| page.last().is_some_and(is_old));
        let old = old_pages * PAGE + self.pages.get(old_pages).map_or(0, |page| page.partition_point(is_old));
        self.len.saturating_sub(old.saturating_sub(self.evicted))
    }

    /// Returns the number of keys of the client or team that `id` belongs to, including expired ones.
    pub(crate) fn stored_for(&self, id: u128) -> usize {
        self.counts.get(&client_of(id)).map_or(0, |count| *count as usize)
    }

    /// Iterates over the keys from the insertion number `next` on, each with its time, and advances `next` past them.
    pub(crate) fn inserted_since(&self, next: &mut u64) -> impl Iterator<Item = (u128, u32)> + use<'_> {
        let first = std::mem::replace(next, self.oldest + self.len as u64).saturating_sub(self.oldest) as usize;
        (first..self.len).filter_map(|n| self.nth(n)).map(|item| (item.id, item.since_s))
    }

    #[cfg(test)]
    pub(crate) fn insert_for_test(&mut self, id: u128, since_s: u32) {
        let place = AppendPosition { first: 0, count: 1, term: 1, time: 0, lamport: 0 };
        self.insert(Item { id, is_brief: false, since_s, place, fingerprint: None });
    }

    fn iter(&self) -> impl Iterator<Item = &Item> {
        self.pages.iter().flat_map(|page| page.iter()).skip(self.evicted)
    }

    /// Returns the `n`th oldest key, counting from zero.
    fn nth(&self, n: usize) -> Option<&Item> {
        let at = self.evicted + n;
        self.pages.get(at / PAGE)?.get(at % PAGE)
    }

    fn get(&self, id: u128) -> Option<&Item> {
        let number = *self.numbers.get(&id)?;
        self.nth((number - self.oldest) as usize)
    }

    /// Returns `None` if the key is unknown or has a fingerprint already.
    fn set_fingerprint(&mut self, id: u128, fingerprint: Fingerprint) -> Option<()> {
        let at = self.evicted + (*self.numbers.get(&id)? - self.oldest) as usize;
        let item = Arc::make_mut(self.pages.get_mut(at / PAGE)?).get_mut(at % PAGE)?;
        item.fingerprint.replace(fingerprint).is_none().then(|| self.fingerprints += 1)
    }

    fn has_capacity(&self, client: u32, in_flight: usize, now_s: u32, window_s: u32) -> bool {
        let is_old = |item: &Item| now_s.saturating_sub(item.since_s) >= window_s;
        // Reserve an eighth of the capacity for other clients, so that one runaway client cannot lock them out.
        let client_keys = self.counts.get(&client).copied().unwrap_or(0) as usize;
        let share = self.max - self.max / 8;
        // Expired keys stay in the table until their space is needed. They do not count towards the limit on keys per
        // client.
        let is_fair = client_keys + in_flight < share || self.nth(self.len + in_flight - share).is_some_and(is_old);
        let last_evicted = (self.len + in_flight).checked_sub(self.max);
        is_fair && last_evicted.is_none_or(|last_evicted| self.nth(last_evicted).is_some_and(is_old))
    }

    fn insert(&mut self, item: Item) {
        if self.len >= self.max {
            self.evict_oldest();
        }
        if self.pages.back().is_none_or(|page| page.len() == PAGE) {
            self.pages.push_back(Arc::new(Vec::with_capacity(PAGE)));
        }
        if let Some(page) = self.pages.back_mut() {
            Arc::make_mut(page).push(item);
        }
        self.numbers.set::<u128>(item.id, self.oldest + self.len as u64);
        self.len += 1;
        self.fingerprints += usize::from(item.fingerprint.is_some());
        *self.counts.entry(client_of(item.id)).or_default() += 1;
    }

    fn evict_oldest(&mut self) {
        let Some(Item { id, fingerprint, .. }) = self.nth(0).copied() else { return };
        self.fingerprints -= usize::from(fingerprint.is_some());
        self.numbers.remove(&id);
        if let Some(count) = self.counts.get_mut(&client_of(id)) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&client_of(id));
            }
        }
        (self.len, self.oldest, self.evicted) = (self.len - 1, self.oldest + 1, self.evicted + 1);
        if self.evicted == PAGE {
            self.pages.pop_front();
            self.evicted = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(id: u128, since_s: u32) -> Item {
        let position = AppendPosition { first: id as u64, count: 1, term: 1, time: 2, lamport: 3 };
        Item { id, is_brief: false, since_s, place: position, fingerprint: None }
    }

    #[test]
    fn oldest_key_is_evicted_only_after_dedup_window() {
        let most = 3 * PAGE;
        let mut table = Table::new(most);
        // Keys alternate between two clients.
        let id = |n: usize| (u128::from(n % 2 == 1) << 127) + n as u128;
        for n in 0..most {
            assert!(table.has_capacity(client_of(id(n)), 0, 1_000, 100), "{n}");
            table.insert(item(id(n), 1_000 + (n / PAGE) as u32));
        }
        let client = client_of(id(0));
        assert!(!table.has_capacity(client, 0, 1_099, 100), "the oldest would go too early");
        assert!(table.has_capacity(client, 0, 1_100, 100) && table.has_capacity(client, PAGE - 1, 1_100, 100));
        assert!(!table.has_capacity(client, PAGE, 1_100, 100), "those on their way count");
        let copy = table.clone();
        for n in most..most + PAGE + 5 {
            table.insert(item(id(n), 2_000));
        }
        assert_eq!((table.len, table.pages.len()), (most, 4));
        assert_eq!(table.get(id(PAGE + 4)), None);
        assert_eq!(table.get(id(PAGE + 5)).map(|item| item.place.first), Some(id(PAGE + 5) as u64));
        assert_eq!(copy.get(id(0)).map(|item| item.place.first), Some(0), "a copy keeps what it had");
        // A table rebuilt from the same keys is equal, even though its page boundaries differ.
        let mut again = Table::new(most);
        table.iter().for_each(|item| again.insert(*item));
        assert!(again == table && again != copy && again.counts == table.counts);
    }

    #[test]
    fn one_client_cannot_fill_dedup_table() {
        let mut table = Table::new(80);
        (0..70).for_each(|n| table.insert(item(n, 1_000)));
        assert!(!table.has_capacity(0, 0, 1_000, 100));
        assert!(table.has_capacity(7, 0, 1_000, 100) && table.has_capacity(0, 0, 1_100, 100));
    }

    #[test]
    fn one_expired_key_does_not_lift_per_client_quota() {
        let mut table = Table::new(80);
        table.insert(item(1 << 127, 0));
        let mut taken = 0;
        while table.has_capacity(0, 0, 1_000, 100) {
            table.insert(item(taken, 1_000));
            taken += 1;
        }
        assert_eq!(taken, 70);
        assert!(table.has_capacity(7, 9, 1_000, 100));
    }

    #[test]
    fn key_hashes_are_distinct_and_identify_client() {
        let [a, b, other] = [("a", "1"), ("a", "2"), ("b", "1")].map(|(who, id)| hash_of(who, id));
        assert_eq!(client_of(a), client_of(b));
        assert!(a != b && a != other && client_of(a) != client_of(other));
        assert_ne!(hash_of("a", "b"), hash_of("a\0b", ""));
        let [member, teammate] = ["a/x", "a/y"].map(|who| hash_of(who, "1"));
        assert!(member != teammate && client_range(member).contains(&teammate) && !client_range(member).contains(&a));
    }
}
