//! Versioned storage of one node's tags: for each key, its value or tombstone and the time of the write.
//!
//! Only the owner writes its tags, each change at a later Lamport time. A peer that has all changes up to some version
//! therefore needs only the newer ones, and a hash over all cells shows whether two copies are equal.
//!
//! ```text
//! tags   u8 = 0                                               the node never had tags
//!        u8 (1: a delta follows, 2: the tags must be fetched) | version u64 | floor u64 | hash 16 bytes
//!        and if 1:  base u64 | count u16 | cell*              the cells written after base; all cells if base is 0
//! cell   at u64 | key (length u8, bytes) | 0 for a tombstone, or 1 | value (length u16, bytes)
//! ```

use crate::tag_limits::{INLINE_BYTES_MAX, TAGS_BYTES_MAX, TAGS_MAX, TOMBSTONES_MAX};
use crate::tags::{Tags, is_key, is_value};
use crate::wire::{self, Malformed};
use bytes::{Buf, BufMut};
use std::collections::BTreeMap;

/// The first half of a SHA-256 hash. It is cryptographic so that a third party cannot serve different tags with the
/// same hash.
pub(crate) type Hash = [u8; 16];

/// A tag's value and the Lamport time of its write. The later write to a key wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cell {
    pub(crate) at: u64,
    /// `None` for a deleted tag (a tombstone).
    pub(crate) value: Option<String>,
}

/// The version and hash of a node's tags, optionally with a delta, as carried in a record or a fetch response.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TagUpdate {
    /// The Lamport time of the latest write, or zero if tags were never written.
    pub(crate) version: u64,
    /// Tombstones of tags that were deleted up to this Lamport time have been dropped. A peer with an older tag version
    /// may have missed a deletion, so that peer needs all tags.
    pub(crate) floor: u64,
    pub(crate) hash: Hash,
    /// The changed tags, or `None` if they are too large to include. Every stored member record has `None` here, so
    /// boxing the value saves memory.
    pub(crate) delta: Option<Box<Delta>>,
}

/// The tags that changed after a base version.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Delta {
    /// The delta contains every write after this version.
    pub(crate) base: u64,
    pub(crate) cells: Vec<(String, Cell)>,
}

/// The result of applying a tag update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ApplyResult {
    /// The stored tags now match the update.
    Applied,
    /// The update could not be applied, so the tags must be fetched.
    NeedsFetch,
    /// The update is older than the stored tags, or invalid.
    Stale,
}

/// The stored tags of one node, with their versions and tombstones.
#[derive(Clone, Debug, Default)]
pub(crate) struct TagStore {
    version: u64,
    floor: u64,
    hash: Hash,
    cells: BTreeMap<String, Cell>,
    view: Tags,
    bytes: usize,
}

/// The store of a node that never had tags.
pub(crate) static NONE: TagStore =
    TagStore { version: 0, floor: 0, hash: [0; 16], cells: BTreeMap::new(), view: Tags::NONE, bytes: 0 };

impl TagStore {
    pub(crate) fn view(&self) -> &Tags {
        &self.view
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn hash(&self) -> &Hash {
        &self.hash
    }

    /// Returns the encoded size of all tags and tombstones, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the stored version and hash match those in `update`.
    pub(crate) fn matches(&self, update: &TagUpdate) -> bool {
        (update.version, update.hash) == (self.version, self.hash)
    }

    /// Replaces the tags with `new_tags` at Lamport time `at`. Only the node that owns the tags calls this. Returns
    /// whether anything changed.
    pub(crate) fn write(&mut self, new_tags: &Tags, at: u64) -> bool {
        if self.view == *new_tags {
            return false;
        }
        for (key, cell) in &mut self.cells {
            if cell.value.is_some() && new_tags.get(key).is_none() {
                *cell = Cell { at, value: None };
            }
        }
        for (key, value) in new_tags.as_map() {
            if self.view.get(key) != Some(value) {
                self.cells.insert(key.clone(), Cell { at, value: Some(value.clone()) });
            }
        }
        let mut tombstones: Vec<u64> = self.cells.values().filter(|c| c.value.is_none()).map(|c| c.at).collect();
        if tombstones.len() > TOMBSTONES_MAX {
            tombstones.sort_unstable();
            self.floor = tombstones[tombstones.len() - TOMBSTONES_MAX / 2 - 1];
            let floor = self.floor;
            self.cells.retain(|_, cell| cell.value.is_some() || cell.at > floor);
        }
        self.version = at;
        self.recompute();
        true
    }

    /// Sets the write time of every tag to the Lamport time `at`, so that the tags override forged ones. The node that
    /// owns the tags calls this.
    pub(crate) fn rewrite(&mut self, at: u64) {
        self.cells.retain(|_, cell| cell.value.is_some());
        self.cells.values_mut().for_each(|cell| cell.at = at);
        (self.version, self.floor) = (at, at);
        self.recompute();
    }

    /// Recomputes the current tags (`view`), the hash and the size from `cells`.
    fn recompute(&mut self) {
        let live = self.cells.iter().filter_map(|(key, cell)| Some((key.clone(), cell.value.clone()?)));
        let live: BTreeMap<String, String> = live.collect();
        if *self.view.as_map() != live {
            self.view = Tags::new(live).unwrap_or_default();
        }
        self.hash = hash(self.version, self.floor, &self.cells);
        self.bytes = all_bytes(&self.cells);
    }

    /// Returns whether the node has never had tags.
    pub(crate) fn is_none(&self) -> bool {
        self.version == 0 && self.cells.is_empty()
    }

    /// Returns the update to gossip with a record: all tags, or as many of the latest changes as fit.
    pub(crate) fn gossip_update(&self) -> TagUpdate {
        let update = TagUpdate { version: self.version, floor: self.floor, hash: self.hash, delta: None };
        if self.is_none() {
            return TagUpdate { delta: Some(Box::default()), ..update };
        }
        let mut newest: Vec<_> = self.cells.iter().collect();
        newest.sort_by(|a, b| b.1.at.cmp(&a.1.at).then(a.0.cmp(b.0)));
        let (mut bytes, mut fit) = (0, 0);
        for (key, cell) in &newest {
            bytes += cell_bytes(key, cell);
            if bytes > INLINE_BYTES_MAX {
                break;
            }
            fit += 1;
        }
        // Tags that were written at the same time are included in the delta together or not at all.
        let base = newest.get(fit).map_or(0, |(_, cell)| cell.at);
        let is_complete = fit == newest.len();
        if !is_complete && (base == 0 || base == self.version) {
            return update;
        }
        TagUpdate { delta: Some(Box::new(self.since(base))), ..update }
    }

    /// Returns the changes after `known_version`, or all tags if no delta from that version is possible.
    pub(crate) fn update_since(&self, known_version: u64) -> TagUpdate {
        let base = if known_version < self.floor || known_version > self.version { 0 } else { known_version };
        TagUpdate { version: self.version, floor: self.floor, hash: self.hash, delta: Some(Box::new(self.since(base))) }
    }

    fn since(&self, base: u64) -> Delta {
        let newer = self.cells.iter().filter(|(_, cell)| base == 0 || cell.at > base);
        Delta { base, cells: newer.map(|(key, cell)| (key.clone(), cell.clone())).collect() }
    }

    /// Applies a tag update. `direct` means that the update came from the node that owns the tags. A direct update
    /// overrides even a newer stored version.
    pub(crate) fn apply(&mut self, update: &TagUpdate, direct: bool) -> ApplyResult {
        if self.matches(update) {
            return ApplyResult::Applied;
        }
        if update.version < self.version && !direct {
            return ApplyResult::Stale;
        }
        let Some(delta) = &update.delta else { return ApplyResult::NeedsFetch };
        let fits = delta.base == 0 || (delta.base <= self.version && self.version >= update.floor);
        if !fits {
            return ApplyResult::NeedsFetch;
        }
        let mut cells = if delta.base == 0 { BTreeMap::new() } else { self.cells.clone() };
        for (key, cell) in &delta.cells {
            // The last write wins. The node that owns the tags never writes a key twice with the same Lamport time, but
            // a malicious peer may. The values then break the tie, so that all nodes pick the same value.
            if cells.get(key).is_none_or(|stored: &Cell| (stored.at, &stored.value) < (cell.at, &cell.value)) {
                cells.insert(key.clone(), cell.clone());
            }
        }
        cells.retain(|_, cell| cell.value.is_some() || cell.at > update.floor);
        if hash(update.version, update.floor, &cells) != update.hash {
            return ApplyResult::NeedsFetch;
        }
        let live = cells.iter().filter_map(|(key, cell)| Some((key.clone(), cell.value.clone()?)));
        let Ok(view) = Tags::new(live.collect()) else { return ApplyResult::Stale };
        let bytes = all_bytes(&cells);
        *self = Self { version: update.version, floor: update.floor, hash: update.hash, cells, view, bytes };
        ApplyResult::Applied
    }
}

fn hash(version: u64, floor: u64, cells: &BTreeMap<String, Cell>) -> Hash {
    if version == 0 && cells.is_empty() {
        return Hash::default();
    }
    let mut context = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
    let mut bytes = Vec::with_capacity(64);
    bytes.put_u64(version);
    bytes.put_u64(floor);
    for (key, cell) in cells {
        put_cell(&mut bytes, key, cell);
        context.update(&bytes);
        bytes.clear();
    }
    context.update(&bytes);
    let mut half = Hash::default();
    half.copy_from_slice(&context.finish().as_ref()[..16]);
    half
}

impl TagUpdate {
    /// Returns the update for a node that never had tags.
    pub(crate) fn none() -> Self {
        Self { delta: Some(Box::default()), ..Self::default() }
    }

    pub(crate) fn encode(&self, buf: &mut impl BufMut) {
        let nothing = |delta: &Delta| delta.base == 0 && delta.cells.is_empty();
        let never_had_tags = (self.version, self.floor, self.hash) == (0, 0, Hash::default());
        if never_had_tags && self.delta.as_deref().is_some_and(nothing) {
            return buf.put_u8(0);
        }
        buf.put_u8(if self.delta.is_some() { 1 } else { 2 });
        buf.put_u64(self.version);
        buf.put_u64(self.floor);
        buf.put_slice(&self.hash);
        if let Some(delta) = &self.delta {
            buf.put_u64(delta.base);
            buf.put_u16(u16::try_from(delta.cells.len()).expect("validated: at most 1,280 cells"));
            delta.cells.iter().for_each(|(key, cell)| put_cell(buf, key, cell));
        }
    }

    /// Decodes and validates an update, leaving any following bytes in `buf`. `lamport` is the Lamport time of the
    /// member record that contains the update. No tag in the update may have a later write time.
    pub(crate) fn decode(buf: &mut impl Buf, lamport: u64) -> wire::Result<Self> {
        let has_delta = match buf.try_get_u8()? {
            0 => return Ok(Self::none()),
            1 => true,
            2 => false,
            _ => return Err(Malformed("invalid tag update flag")),
        };
        let (version, floor) = (buf.try_get_u64()?, buf.try_get_u64()?);
        if version > lamport || floor > version {
            return Err(Malformed("tag delta base is later than its version"));
        }
        let mut hash = Hash::default();
        buf.try_copy_to_slice(&mut hash)?;
        let delta = if has_delta { Some(Box::new(Delta::decode(buf, version)?)) } else { None };
        Ok(Self { version, floor, hash, delta })
    }
}

impl Delta {
    fn decode(buf: &mut impl Buf, version: u64) -> wire::Result<Self> {
        let base = buf.try_get_u64()?;
        if base > version {
            return Err(Malformed("tag delta base is later than its version"));
        }
        let (mut cells, mut bytes, mut tombstones): (Vec<(String, Cell)>, usize, usize) = (Vec::new(), 0, 0);
        for _ in 0..buf.try_get_u16()? {
            let at = buf.try_get_u64()?;
            let key = wire::get_text(buf)?;
            let value = match buf.try_get_u8()? {
                0 => None,
                1 => Some(wire::get_long_text(buf)?),
                _ => return Err(Malformed("invalid tag value flag")),
            };
            if at > version || !is_key(&key) || !value.as_deref().is_none_or(is_value) {
                return Err(Malformed("illegal tags"));
            }
            if cells.last().is_some_and(|(last, _)| *last >= key) {
                return Err(Malformed("tags out of order"));
            }
            match &value {
                Some(value) => bytes += 2 + key.len() + value.len(),
                None => tombstones += 1,
            }
            if bytes > TAGS_BYTES_MAX
                || tombstones > TOMBSTONES_MAX
                || cells.len() - tombstones.min(cells.len()) > TAGS_MAX
            {
                return Err(Malformed("more tags than a node may have"));
            }
            cells.push((key, Cell { at, value }));
        }
        Ok(Self { base, cells })
    }
}

fn all_bytes(cells: &BTreeMap<String, Cell>) -> usize {
    cells.iter().map(|(key, cell)| cell_bytes(key, cell)).sum()
}

fn cell_bytes(key: &str, cell: &Cell) -> usize {
    8 + 1 + key.len() + 1 + cell.value.as_ref().map_or(0, |value| 2 + value.len())
}

fn put_cell(buf: &mut impl BufMut, key: &str, cell: &Cell) {
    buf.put_u64(cell.at);
    wire::put_text(buf, key);
    buf.put_u8(u8::from(cell.value.is_some()));
    if let Some(value) = &cell.value {
        wire::put_long_text(buf, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tags(pairs: &[(&str, &str)]) -> Tags {
        Tags::new(pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()).unwrap()
    }

    /// Encodes and decodes an update, as if a peer received it.
    fn round_trip(update: &TagUpdate) -> TagUpdate {
        let mut bytes = Vec::new();
        update.encode(&mut bytes);
        let mut rest = bytes.as_slice();
        let read = TagUpdate::decode(&mut rest, u64::MAX).unwrap();
        assert!(rest.is_empty());
        assert_eq!(&read, update);
        read
    }

    #[test]
    fn replica_applying_every_tag_update_matches_owner() {
        let (mut owner, mut replica) = (TagStore::default(), TagStore::default());
        for (at, new_tags) in [
            (3, tags(&[("zone", "a")])),
            (5, tags(&[("zone", "a"), ("rack", "7")])),
            (9, tags(&[("rack", "8")])),
            (12, Tags::default()),
            (13, tags(&[("zone", "a")])),
        ] {
            assert!(owner.write(&new_tags, at));
            assert!(!owner.write(&new_tags, at + 1), "the same again is no news");
            assert_eq!(replica.apply(&round_trip(&owner.gossip_update()), false), ApplyResult::Applied);
            assert_eq!((replica.view(), replica.hash()), (&new_tags, owner.hash()));
        }
    }

    #[test]
    fn small_change_to_large_tags_is_sent_as_delta() {
        let (mut owner, mut replica) = (TagStore::default(), TagStore::default());
        let large = "x".repeat(VALUE);
        const VALUE: usize = 60 << 10;
        owner.write(&tags(&[("large", &large)]), 1);
        assert_eq!(owner.gossip_update().delta, None, "too large to gossip");
        assert_eq!(replica.apply(&owner.gossip_update(), false), ApplyResult::NeedsFetch);
        assert_eq!(replica.apply(&round_trip(&owner.update_since(replica.version())), false), ApplyResult::Applied);
        owner.write(&tags(&[("large", &large), ("small", "y")]), 2);
        let update = owner.gossip_update();
        let mut bytes = Vec::new();
        update.encode(&mut bytes);
        assert!(bytes.len() < 80, "{} bytes", bytes.len());
        assert_eq!(replica.apply(&round_trip(&update), false), ApplyResult::Applied);
        assert_eq!(replica.view().get("small"), Some("y"));
        // A peer that missed an earlier change applies nothing and must fetch.
        owner.write(&tags(&[("large", &large), ("small", "y"), ("second", "z")]), 3);
        let mut late = TagStore::default();
        assert_eq!(late.apply(&owner.gossip_update(), false), ApplyResult::NeedsFetch);
        assert_eq!(late.version(), 0);
    }

    #[test]
    fn stale_update_does_not_restore_deleted_tag() {
        let (mut owner, mut replica) = (TagStore::default(), TagStore::default());
        owner.write(&tags(&[("a", "1"), ("b", "2")]), 1);
        let old = owner.gossip_update();
        replica.apply(&old, false);
        owner.write(&tags(&[("b", "2")]), 2);
        assert_eq!(replica.apply(&owner.gossip_update(), false), ApplyResult::Applied);
        assert_eq!(replica.apply(&old, false), ApplyResult::Stale);
        assert_eq!(replica.view(), &tags(&[("b", "2")]));
    }

    /// Old tombstones are dropped. A peer that missed them receives the full set of tags, and removes any tag that is
    /// not in the set.
    #[test]
    fn replica_that_missed_dropped_tombstones_gets_all_tags() {
        let (mut owner, mut offline) = (TagStore::default(), TagStore::default());
        owner.write(&tags(&[("old", "1")]), 1);
        offline.apply(&owner.gossip_update(), false);
        for i in 0..1000_u64 {
            owner.write(&tags(&[(&format!("k{i}"), "v")]), 2 + i);
        }
        assert!(owner.cells.len() <= TOMBSTONES_MAX + 1, "{} cells", owner.cells.len());
        assert_eq!(
            offline.apply(&owner.gossip_update(), false),
            ApplyResult::NeedsFetch,
            "it holds less than the floor"
        );
        let update = round_trip(&owner.update_since(offline.version()));
        assert_eq!(update.delta.as_ref().map(|delta| delta.base), Some(0));
        assert_eq!(offline.apply(&update, false), ApplyResult::Applied);
        assert_eq!(offline.view(), &tags(&[("k999", "v")]));
        assert_eq!(offline.hash(), owner.hash());
    }

    /// A peer has accepted forged tags with a later version. An update from the owner replaces them.
    #[test]
    fn update_from_owner_overrides_forged_tags() {
        let (mut owner, mut replica, mut forger) = (TagStore::default(), TagStore::default(), TagStore::default());
        owner.write(&tags(&[("zone", "a")]), 1);
        replica.apply(&owner.gossip_update(), false);
        forger.apply(&owner.gossip_update(), false);
        forger.write(&tags(&[("zone", "evil"), ("more", "lies")]), 50);
        assert_eq!(
            replica.apply(&forger.gossip_update(), false),
            ApplyResult::Applied,
            "the forgery cannot be detected"
        );
        owner.rewrite(60);
        assert_eq!(replica.apply(&owner.gossip_update(), false), ApplyResult::Applied);
        assert_eq!(replica.view(), &tags(&[("zone", "a")]));
        // An update directly from the owner applies even if it is older than the forged one.
        replica.apply(
            &{
                forger.write(&tags(&[("zone", "worse")]), 99);
                forger.update_since(0)
            },
            false,
        );
        assert_eq!(replica.apply(&owner.update_since(0), false), ApplyResult::Stale);
        assert_eq!(replica.apply(&owner.update_since(0), true), ApplyResult::Applied);
        assert_eq!(replica.view(), &tags(&[("zone", "a")]));
    }

    #[test]
    fn tag_update_with_wrong_hash_is_not_applied() {
        let (mut owner, mut replica) = (TagStore::default(), TagStore::default());
        owner.write(&tags(&[("zone", "a")]), 1);
        let mut forged = owner.update_since(0);
        forged.delta.as_mut().unwrap().cells[0].1.value = Some("b".into());
        assert_eq!(replica.apply(&forged, false), ApplyResult::NeedsFetch);
        assert_eq!(replica.view(), &Tags::default());
    }

    #[test]
    fn tag_decoder_enforces_count_size_and_order_limits() {
        let decode = |cells: Vec<(String, Cell)>, lamport| {
            let mut bytes = Vec::new();
            let update =
                TagUpdate { version: 5, floor: 0, hash: [7; 16], delta: Some(Box::new(Delta { base: 0, cells })) };
            update.encode(&mut bytes);
            TagUpdate::decode(&mut bytes.as_slice(), lamport)
        };
        let cell =
            |i: usize, at, value: Option<&str>| (format!("k{i:04}"), Cell { at, value: value.map(str::to_owned) });
        assert!(decode((0..TAGS_MAX).map(|i| cell(i, 5, Some("v"))).collect(), 5).is_ok());
        assert!(decode((0..TAGS_MAX + 2).map(|i| cell(i, 5, Some("v"))).collect(), 5).is_err());
        assert!(decode((0..TOMBSTONES_MAX).map(|i| cell(i, 5, None)).collect(), 5).is_ok());
        assert!(decode((0..TOMBSTONES_MAX + 1).map(|i| cell(i, 5, None)).collect(), 5).is_err());
        assert!(decode(vec![cell(0, 5, Some("v"))], 4).is_err(), "a cell is newer than the update that carries it");
        assert!(decode(vec![cell(0, 6, Some("v"))], 9).is_err(), "written after the latest writing");
        assert!(decode(vec![cell(1, 5, Some("v")), cell(0, 5, Some("v"))], 5).is_err(), "out of order");
        let long = "x".repeat(TAGS_BYTES_MAX / 2 - 8);
        assert!(decode(vec![cell(0, 5, Some(&long)), cell(1, 5, Some(&long))], 5).is_ok());
        assert!(decode(vec![cell(0, 5, Some(&long)), cell(1, 5, Some(&long)), cell(2, 5, Some(&long))], 5).is_err());
    }
}
