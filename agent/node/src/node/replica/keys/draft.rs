//! Builds one entry of key writes, and records its effects for the validation of later writes.

use crate::machine::keys::{Version, qualified};
use crate::node::context::Context;
use bytes::{Bytes, BytesMut};
use quorate_protocol::kv::request::Outcome;
use quorate_protocol::record::dedup_header::{DedupHeader, DedupSource, join_with_dedup_header};
use quorate_protocol::record::fingerprint::Fingerprint;
use quorate_protocol::record::kv::Kind;
use quorate_protocol::record::kv_codec::{KvRecord, Ttl, WriteId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// A key as an unapplied entry leaves it.
#[derive(Debug)]
struct Unapplied {
    value: Bytes,
    revision: u64,
    deadline_us: Option<u64>,
}

/// What one unapplied entry changes.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// The changed keys, qualified with their stores. `None` means deleted.
    keys: BTreeMap<Vec<u8>, Option<Unapplied>>,
    /// The change of the total size of all keys, in bytes.
    growth: i64,
    /// The offset of the last change in each store.
    last_changes: BTreeMap<String, u64>,
    /// The session and number of each write.
    writes: BTreeSet<(u64, u64)>,
    /// The hashes of the idempotency keys.
    ids: BTreeSet<u128>,
    /// The sum of the [`Charge`]s: the growth by team, the memory of results by session, and whether any creates a
    /// stream.
    team_growth: BTreeMap<String, [i64; 2]>,
    result_bytes: BTreeMap<u64, u64>,
    creates_stream: bool,
}

/// What one write adds to the tables of which teams have a share.
#[derive(Debug, Default)]
pub(super) struct Charge<'a> {
    /// The team, and how the size of its own and of its granted keys changes, in bytes.
    pub(super) team: Option<(&'a str, [i64; 2])>,
    /// The session of a team's member, and the memory of the write's result.
    pub(super) result: Option<(u64, u64)>,
    pub(super) creates_stream: bool,
}

impl Effects {
    pub(super) fn charge(&mut self, charge: &Charge<'_>) {
        self.creates_stream |= charge.creates_stream;
        if let Some((team, [own, granted])) = charge.team.filter(|(_, growth)| *growth != [0; 2]) {
            let growth = self.team_growth.entry(team.into()).or_default();
            *growth = [growth[0] + own, growth[1] + granted];
        }
        if let Some((session, bytes)) = charge.result {
            *self.result_bytes.entry(session).or_default() += bytes;
        }
    }
}

/// The state of the keys after all entries that the leader has proposed or is building.
pub(super) struct Speculation<'a, I> {
    pub(super) cx: &'a Context,
    /// The effects of the unapplied entries, newest first.
    pub(super) unapplied: I,
}

impl<'a, I: Iterator<Item = &'a Effects> + Clone> Speculation<'a, I> {
    pub(super) fn get(&self, store: &str, key: &'a str) -> Option<Version<'a>> {
        let qualified = qualified(store, key);
        match self.unapplied.clone().find_map(|effects| effects.keys.get(&qualified)) {
            Some(changed) if !quorate_raft::mutant!(KeyWriteInFlightIgnored) => {
                let Unapplied { value, revision, deadline_us } = changed.as_ref()?;
                Some(Version { key, value, revision: *revision, deadline_us: *deadline_us })
            }
            _ => self.cx.state.keys.get(&qualified),
        }
    }

    /// Returns whether an unapplied entry changes the key.
    pub(super) fn is_changing(&self, store: &str, key: &str) -> bool {
        let qualified = qualified(store, key);
        self.unapplied.clone().any(|effects| effects.keys.contains_key(&qualified))
    }

    /// Returns the total size of all keys.
    pub(super) fn bytes(&self) -> u64 {
        self.cx.state.keys.bytes().saturating_add_signed(self.unapplied.clone().map(|effects| effects.growth).sum())
    }

    /// Returns the offset of the last change in `store`.
    pub(super) fn last_change(&self, store: &str) -> Option<u64> {
        let unapplied = self.unapplied.clone().find_map(|effects| effects.last_changes.get(store).copied());
        unapplied.or_else(|| self.cx.state.log.last_offset(&KvRecord { store, ..KvRecord::default() }.stream_name()))
    }

    pub(super) fn has_write(&self, session: u64, seq: u64) -> bool {
        self.unapplied.clone().any(|effects| effects.writes.contains(&(session, seq)))
    }

    pub(super) fn has_id(&self, id: u128) -> bool {
        self.unapplied.clone().any(|effects| effects.ids.contains(&id))
    }

    /// Returns the number of unapplied idempotency keys.
    pub(super) fn ids(&self) -> usize {
        self.unapplied.clone().map(|effects| effects.ids.len()).sum()
    }

    /// Returns the number of unapplied idempotency keys in a range of hashes.
    pub(super) fn ids_within(&self, hashes: RangeInclusive<u128>) -> usize {
        self.unapplied.clone().map(|effects| effects.ids.range(hashes.clone()).count()).sum()
    }

    /// Returns how the unapplied writes of `team` change the size of the keys in one scope.
    pub(super) fn team_growth(&self, team: &str, scope: usize) -> i64 {
        self.unapplied.clone().filter_map(|effects| effects.team_growth.get(team)).map(|growth| growth[scope]).sum()
    }

    /// Returns the memory of the unapplied results in the session of a team's member.
    pub(super) fn result_bytes(&self, session: u64) -> u64 {
        self.unapplied.clone().filter_map(|effects| effects.result_bytes.get(&session)).sum()
    }

    /// Returns whether an unapplied write was charged for a new stream.
    pub(super) fn creates_stream(&self) -> bool {
        self.unapplied.clone().any(|effects| effects.creates_stream)
    }
}

/// One record that a write adds to the log.
#[derive(Debug, Default)]
pub(super) struct Change<'a> {
    pub(super) kind: Kind,
    pub(super) key: &'a str,
    pub(super) value: Bytes,
    pub(super) ttl: Option<Ttl>,
    /// The revision that expires.
    pub(super) revision: Option<u64>,
}

/// Everything that one validated write adds to the log.
#[derive(Debug, Default)]
pub(super) struct Plan<'a> {
    pub(super) store: &'a str,
    pub(super) changes: Vec<Change<'a>>,
    /// The offset of the store's last change before this write.
    pub(super) last_change: Option<u64>,
    /// The change of the total size of all keys, in bytes.
    pub(super) growth: i64,
    /// `None` for an expiry.
    pub(super) write: Option<WriteId>,
    pub(super) id: Option<UsedId>,
}

/// The idempotency key that a write uses up.
#[derive(Clone, Copy, Debug)]
pub(super) struct UsedId {
    pub(super) hash: u128,
    pub(super) fingerprint: u32,
    pub(super) contents: Option<Fingerprint>,
    pub(super) lease_clock_s: u32,
}

impl Plan<'_> {
    /// Adds a record that stores the outcome, which the other records do not imply.
    pub(super) fn store_outcome(&mut self, outcome: &Outcome) {
        let value = quorate_protocol::codec::encode(outcome).into();
        self.changes.push(Change { kind: Kind::Result, value, ..Change::default() });
    }

    /// Returns an upper bound for the encoded size of the records.
    pub(super) fn bytes(&self) -> usize {
        /// The fixed header, the stream, the type and all headers of a record.
        const RECORD_OVERHEAD: usize = 384;
        self.changes.iter().map(|change| RECORD_OVERHEAD + change.key.len() + change.value.len()).sum()
    }
}

/// An entry under construction.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) payload: BytesMut,
    pub(super) effects: Effects,
    /// The offset of the entry's first record.
    pub(super) base: u64,
    pub(super) records: u32,
}

impl Draft {
    pub(super) fn new(base: u64, capacity: usize) -> Self {
        Self { payload: BytesMut::with_capacity(capacity), effects: Effects::default(), base, records: 0 }
    }

    /// Returns the offset that the next record gets.
    pub(super) fn next_offset(&self) -> u64 {
        self.base + u64::from(self.records)
    }

    pub(super) fn add(&mut self, plan: Plan<'_>) {
        let Plan { store, changes, mut last_change, growth, write, id } = plan;
        self.effects.growth += growth;
        self.effects.writes.extend(write.map(|write| (write.session, write.seq)));
        let (count, before) = (changes.len(), last_change);
        for (n, Change { kind, key, value, ttl, revision }) in (1..).zip(changes) {
            let offset = self.next_offset();
            let is_change = !matches!(kind, Kind::Result | Kind::Limit);
            let after = last_change.filter(|last| is_change && last + 1 != offset);
            let (write, id) = (write.filter(|_| n == count), id.filter(|_| n == count));
            self.encode(KvRecord { kind, store, key, value: &value, write, after, ttl, revision }, id);
            last_change = if is_change { Some(offset) } else { last_change };
            let changed = match kind {
                Kind::Put => Some(Unapplied { value, revision: offset, deadline_us: ttl.map(|ttl| ttl.deadline_us) }),
                Kind::Delete | Kind::Expire => None,
                // No write is validated while a deleted prefix or a new limit is unapplied.
                Kind::DeletePrefix | Kind::Result | Kind::Limit => continue,
            };
            self.effects.keys.insert(qualified(store, key), changed);
        }
        if let Some(offset) = last_change.filter(|_| last_change != before) {
            match self.effects.last_changes.get_mut(store) {
                Some(last) => *last = offset,
                None => drop(self.effects.last_changes.insert(store.into(), offset)),
            }
        }
    }

    fn encode(&mut self, record: KvRecord<'_>, id: Option<UsedId>) {
        self.records += 1;
        let Some(UsedId { hash: id, fingerprint, contents, lease_clock_s }) = id else {
            return record.encode(&mut self.payload);
        };
        self.effects.ids.insert(id);
        let (mut alone, key) = (BytesMut::new(), DedupSource::Id { id, is_brief: false });
        record.encode(&mut alone);
        let header =
            DedupHeader { key, commit: None, progress: None, fingerprint: contents, count: fingerprint, lease_clock_s };
        join_with_dedup_header(&mut self.payload, &alone, &header).expect("the leader has encoded both batches");
    }
}
