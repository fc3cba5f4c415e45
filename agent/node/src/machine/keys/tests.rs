//! Tests of the key-value state machine.

use super::*;
use crate::machine::{ApplyContext, Machine};
use bytes::BytesMut;
use quorate_protocol::record::kv::Kind;
use quorate_protocol::record::kv_codec::{KvRecord, Ttl, WriteId};
use quorate_raft::wal::{CHAIN_GENESIS, Entry, EntryFields, EntryKind};
use quorate_raft::{LogIndex, Term, Wall};
use std::assert_matches;

/// Returns an entry with `count` records, whose index and first offset are both `at`.
pub(super) fn entry(at: u64, count: u32, batch: &[u8]) -> Entry {
    let fields = EntryFields {
        seed: 1,
        index: LogIndex(at),
        term: Term(1),
        kind: EntryKind::Normal,
        base_offset: at,
        count,
        time: Wall(0),
        lamport: at,
        shard: 0,
        session: 0,
        seq: 0,
    };
    Entry::seal(fields, CHAIN_GENESIS, batch)
}

fn apply(keys: &mut Keys, at: u64, record: KvRecord<'_>) {
    let mut batch = BytesMut::new();
    record.encode(&mut batch);
    keys.apply(&ApplyContext { level: 6 }, &entry(at, 1, &batch)).unwrap();
}

fn put<'a>(store: &'a str, key: &'a str, value: &'a [u8]) -> KvRecord<'a> {
    KvRecord { store, key, value, ..KvRecord::default() }
}

fn write(session: u64, seq: u64, awaited: u64) -> KvRecord<'static> {
    KvRecord { write: Some(WriteId { session, seq, awaited }), ..put("s", "k", b"") }
}

fn with_result_memory(bytes: u64) -> Keys {
    let (mut keys, limits) = (Keys::default(), format!("1000000.{bytes}"));
    apply(&mut keys, 1, KvRecord { kind: Kind::Limit, value: limits.as_bytes(), ..KvRecord::default() });
    keys
}

#[test]
fn deleting_a_prefix_affects_only_its_store() {
    let mut keys = Keys::default();
    for (at, (store, key)) in (1..).zip([("a", "x/1"), ("a", "x/2"), ("a", "y"), ("ab", "x/1")]) {
        apply(&mut keys, at, put(store, key, b"v"));
    }
    apply(&mut keys, 5, KvRecord { kind: Kind::DeletePrefix, store: "a", key: "x", ..write(1, 0, 0) });
    assert_eq!(keys.look_up(1, 0, 0), Lookup::Applied(&WriteResult::Written { revision: 5, deleted: 2 }));
    assert_eq!(keys.list("a", "", None).map(|version| version.key).collect::<Vec<_>>(), ["y"]);
    assert_eq!((keys.len(), keys.bytes()), (2, (1 + 1 + 64) + (3 + 1 + 64)));
}

#[test]
fn expiry_of_an_older_revision_does_nothing() {
    let mut keys = Keys::default();
    let with_ttl = |deadline_us| KvRecord { ttl: Some(Ttl { clock_us: 1, deadline_us }), ..put("s", "k", b"v") };
    let expire = |revision| KvRecord { kind: Kind::Expire, revision: Some(revision), ..put("s", "k", b"") };
    apply(&mut keys, 1, with_ttl(10));
    apply(&mut keys, 2, with_ttl(20));
    apply(&mut keys, 3, expire(1));
    assert_eq!((keys.len(), keys.expired(19).count(), keys.expired(20).count()), (1, 0, 1));
    apply(&mut keys, 4, expire(2));
    assert_eq!((keys.len(), keys.has_deadlines()), (0, false));
}

#[test]
fn session_discards_only_results_that_are_no_longer_awaited() {
    let mut keys = Keys::default();
    apply(&mut keys, 1, write(7, 1, 0));
    assert_eq!(keys.look_up(7, 0, 0), Lookup::New, "writes of a session may arrive in any order");
    apply(&mut keys, 2, write(7, 2, 1));
    assert_eq!(keys.look_up(7, 0, 0), Lookup::Forgotten);
    assert_eq!(keys.look_up(7, 1, 0), Lookup::Applied(&WriteResult::Written { revision: 1, deleted: 0 }));
}

#[test]
fn write_from_before_an_eviction_is_refused_even_after_its_session_returns() {
    let mut keys = with_result_memory(1000);
    (2..8).for_each(|at| apply(&mut keys, at, write(at, 0, 0)));
    assert_eq!(keys.look_up(2, 0, 1), Lookup::Forgotten);
    assert_matches!(keys.look_up(7, 0, 1), Lookup::Applied(_));
    assert_eq!(keys.look_up(2, 1, 7), Lookup::New);
    apply(&mut keys, 8, write(2, 1, 0));
    assert_eq!(keys.look_up(2, 0, 1), Lookup::Forgotten);
}

#[test]
fn busy_session_does_not_evict_others() {
    let mut keys = with_result_memory(4000);
    apply(&mut keys, 2, write(1, 0, 0));
    (3..500).for_each(|at| apply(&mut keys, at, write(2, at, 0)));
    assert_matches!(keys.look_up(1, 0, 0), Lookup::Applied(_));
    assert_eq!(keys.look_up(2, 3, 0), Lookup::Forgotten);
}

#[test]
fn rows_of_any_size_round_trip_through_small_checkpoint_items() {
    assert_eq!(Keys::default().items(), 0);
    let mut keys = with_result_memory(32 << 20);
    // The row of a key with this store and name has 25 bytes before the value.
    for (at, len) in (2..).zip([0, 1, (60 << 10) - 26, (60 << 10) - 25, (60 << 10) - 24, (120 << 10) - 25, 512 << 10]) {
        let value: Vec<u8> = (0..len).map(|n: usize| (n % 251) as u8).collect();
        let ttl = (at % 2 == 0).then_some(Ttl { clock_us: 5, deadline_us: at });
        apply(&mut keys, 2 * at, KvRecord { ttl, ..put("s", &format!("key-{at}"), &value) });
        apply(&mut keys, 2 * at + 1, KvRecord { kind: Kind::Result, value: &value, ..write(9, at, 0) });
    }
    apply(&mut keys, 99, write(10, 0, 0));
    let (mut loaded, mut items) = (Keys::default(), 0);
    let mut load = |item: &[u8]| {
        assert!(item.len() <= 64 << 10);
        items += 1;
        loaded.load(item).ok_or(())
    };
    keys.save(&mut load).unwrap();
    assert_eq!(items, keys.items());
    assert!(loaded == keys);
}
