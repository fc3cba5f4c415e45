//! Appends that are known by an id, in the order of the log.
//!
//! A table has so much room, and the oldest id makes room for the newest. It is the leader that sees to it that no id goes before
//! its time: see [`Ids::has_room`].

use super::super::shared::Shared;
use super::place::Place;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Room for ids that clients gave.
const LASTING_MAX: usize = 1 << 20;
/// Room for ids that their clients forget with their process, and how many seconds of running time those are remembered.
const BRIEF_MAX: usize = 1 << 17;
pub(crate) const BRIEF_S: u32 = 600;
/// Ids that are copied together when one is added after a checkpoint.
const PAGE: usize = 1024;

/// What is remembered of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(super) id: u128,
    pub(super) is_brief: bool,
    /// For how long somebody had led the log by then, in seconds.
    pub(super) since_s: u32,
    pub(super) place: Place,
}

/// The hash of an id of this client. Its upper part tells the client, so that the ids of each can be counted.
pub(crate) fn hash_of(who: &str, id: &str) -> u128 {
    let first = |text: &[u8]| Sha256::digest(text).first_chunk::<16>().map_or(0, |bytes| u128::from_be_bytes(*bytes));
    let of_client = first(who.as_bytes());
    let of_both = first(&[who.as_bytes(), &[0], id.as_bytes()].concat());
    (of_client & !(u128::MAX >> CLIENT_BITS)) | (of_both & (u128::MAX >> CLIENT_BITS))
}

const CLIENT_BITS: u32 = 32;

fn client_of(id: u128) -> u32 {
    (id >> (128 - CLIENT_BITS)) as u32
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ids {
    lasting: Table,
    brief: Table,
}

impl Default for Ids {
    fn default() -> Self {
        Self { lasting: Table::new(LASTING_MAX), brief: Table::new(BRIEF_MAX) }
    }
}

impl Ids {
    pub(super) fn len(&self) -> usize {
        self.lasting.len + self.brief.len
    }

    /// Oldest first, those that last longer before the others.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Item> {
        self.lasting.iter().chain(self.brief.iter())
    }

    /// Where the append with this id stands.
    pub(crate) fn get(&self, id: u128) -> Option<&Place> {
        self.lasting.get(id).or_else(|| self.brief.get(id))
    }

    /// Can `more` ids of this kind, and then this one, be added without one going before its time? `now_s`: for how long somebody has
    /// led the log; `lasts_s`: how long each must be remembered.
    pub(crate) fn has_room(&self, id: u128, is_brief: bool, more: usize, (now_s, lasts_s): (u32, u32)) -> bool {
        let table = if is_brief { &self.brief } else { &self.lasting };
        table.has_room(client_of(id), more, now_s, lasts_s)
    }

    /// For how long somebody had led the log when the newest one came, in seconds.
    pub(super) fn newest_s(&self) -> u32 {
        let newest = |table: &Table| table.pages.back().and_then(|page| page.last()).map_or(0, |item| item.since_s);
        newest(&self.lasting).max(newest(&self.brief))
    }

    pub(super) fn insert(&mut self, item: Item) -> Result<(), String> {
        if self.get(item.id).is_some() {
            return Err(format!("the append with the id {:032x} stands twice", item.id));
        }
        if item.is_brief {
            self.brief.insert(item)
        } else {
            self.lasting.insert(item)
        }
        Ok(())
    }
}

/// The ids of one kind. A copy costs microseconds.
#[derive(Clone, Debug)]
struct Table {
    max: usize,
    len: usize,
    /// All but the last have [`PAGE`] ids; `passed` of the first one are forgotten.
    pages: VecDeque<Arc<Vec<Item>>>,
    passed: usize,
    /// Which one the oldest is, and which one each id is, counted from the first that was ever here.
    oldest: u64,
    numbers: Shared<u128, u64>,
    /// By client.
    counts: BTreeMap<u32, u32>,
}

/// How the pages are cut depends on when this process began.
impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl Eq for Table {}

impl Table {
    fn new(max: usize) -> Self {
        let (pages, numbers, counts) = Default::default();
        Self { max, len: 0, pages, passed: 0, oldest: 0, numbers, counts }
    }

    fn iter(&self) -> impl Iterator<Item = &Item> {
        self.pages.iter().flat_map(|page| page.iter()).skip(self.passed)
    }

    /// The one that so many others are older than.
    fn nth(&self, n: usize) -> Option<&Item> {
        let at = self.passed + n;
        self.pages.get(at / PAGE)?.get(at % PAGE)
    }

    fn get(&self, id: u128) -> Option<&Place> {
        let number = *self.numbers.get(&id)?;
        self.nth((number - self.oldest) as usize).map(|item| &item.place)
    }

    fn has_room(&self, client: u32, more: usize, now_s: u32, lasts_s: u32) -> bool {
        let is_old = |item: &Item| now_s.saturating_sub(item.since_s) >= lasts_s;
        // An eighth of the room stays for the others: a script that has gone wild keeps nobody else out.
        let of_client = self.counts.get(&client).copied().unwrap_or(0) as usize;
        let share = self.max - self.max / 8;
        // Old ids stay until their room is needed, and do not count.
        let is_fair = of_client + more < share || self.nth(self.len + more - share).is_some_and(is_old);
        let goes = (self.len + more).checked_sub(self.max);
        is_fair && goes.is_none_or(|goes| self.nth(goes).is_some_and(is_old))
    }

    fn insert(&mut self, item: Item) {
        if self.len >= self.max {
            self.forget_oldest();
        }
        if self.pages.back().is_none_or(|page| page.len() == PAGE) {
            self.pages.push_back(Arc::new(Vec::with_capacity(PAGE)));
        }
        if let Some(page) = self.pages.back_mut() {
            Arc::make_mut(page).push(item);
        }
        self.numbers.set::<u128>(item.id, self.oldest + self.len as u64);
        self.len += 1;
        *self.counts.entry(client_of(item.id)).or_default() += 1;
    }

    fn forget_oldest(&mut self) {
        let Some(Item { id, .. }) = self.nth(0).copied() else { return };
        self.numbers.remove(&id);
        if let Some(count) = self.counts.get_mut(&client_of(id)) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&client_of(id));
            }
        }
        (self.len, self.oldest, self.passed) = (self.len - 1, self.oldest + 1, self.passed + 1);
        if self.passed == PAGE {
            self.pages.pop_front();
            self.passed = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(id: u128, since_s: u32) -> Item {
        let place = Place { first: id as u64, count: 1, term: 1, time: 2, lamport: 3 };
        Item { id, is_brief: false, since_s, place }
    }

    #[test]
    fn the_oldest_goes_for_the_newest_and_none_before_its_time() {
        let most = 3 * PAGE;
        let mut table = Table::new(most);
        // Two clients take turns.
        let id = |n: usize| (u128::from(n % 2 == 1) << 127) + n as u128;
        for n in 0..most {
            assert!(table.has_room(client_of(id(n)), 0, 1_000, 100), "{n}");
            table.insert(item(id(n), 1_000 + (n / PAGE) as u32));
        }
        let client = client_of(id(0));
        assert!(!table.has_room(client, 0, 1_099, 100), "the oldest would go too early");
        assert!(table.has_room(client, 0, 1_100, 100) && table.has_room(client, PAGE - 1, 1_100, 100));
        assert!(!table.has_room(client, PAGE, 1_100, 100), "those on their way count");
        let copy = table.clone();
        for n in most..most + PAGE + 5 {
            table.insert(item(id(n), 2_000));
        }
        assert_eq!((table.len, table.pages.len()), (most, 4));
        assert_eq!(table.get(id(PAGE + 4)), None);
        assert_eq!(table.get(id(PAGE + 5)).map(|place| place.first), Some(id(PAGE + 5) as u64));
        assert_eq!(copy.get(id(0)).map(|place| place.first), Some(0), "a copy keeps what it had");
        // Filled again from what is there it is the same, however its pages are cut.
        let mut again = Table::new(most);
        table.iter().for_each(|item| again.insert(*item));
        assert!(again == table && again != copy && again.counts == table.counts);
    }

    #[test]
    fn one_client_leaves_room_for_others() {
        let mut table = Table::new(80);
        (0..70).for_each(|n| table.insert(item(n, 1_000)));
        assert!(!table.has_room(0, 0, 1_000, 100));
        assert!(table.has_room(7, 0, 1_000, 100) && table.has_room(0, 0, 1_100, 100));
    }

    #[test]
    fn one_old_id_does_not_let_a_client_take_all_room() {
        let mut table = Table::new(80);
        table.insert(item(1 << 127, 0));
        let mut taken = 0;
        while table.has_room(0, 0, 1_000, 100) {
            table.insert(item(taken, 1_000));
            taken += 1;
        }
        assert_eq!(taken, 70);
        assert!(table.has_room(7, 9, 1_000, 100));
    }

    #[test]
    fn ids_of_two_clients_differ_and_tell_whose_they_are() {
        let [a, b, other] = [("a", "1"), ("a", "2"), ("b", "1")].map(|(who, id)| hash_of(who, id));
        assert_eq!(client_of(a), client_of(b));
        assert!(a != b && a != other && client_of(a) != client_of(other));
        assert_ne!(hash_of("a", "b"), hash_of("a\0b", ""));
    }
}
