//! Tests of the checkpoint format, and of the store on a disk that loses writes, fills up or corrupts data.

use super::*;
use crate::id_for_tests::node_id;
use crate::machine::log::LogMachine;
use crate::machine::registry::{Command, Registration, Registry};
use crate::machine::retention::RetentionState;
use bytes::BytesMut;
use quorate_protocol::record::{Record, encode_batch};
use quorate_raft::wal::sim::{Fault, Injection, Op, SimDisk};
use quorate_raft::wal::{CHAIN_GENESIS, Entry, EntryFields, EntryKind};
use quorate_raft::{Term, Wall};
use std::collections::BTreeSet;

/// Builds a checkpoint at entry `index` with the given number of streams.
pub(crate) fn example(index: u64, streams: usize) -> Checkpoint {
    let mut registry = Registry::default();
    let register = |node: NodeId, name: &str| {
        Command::Register(Registration { node, name: name.into(), epoch: node.get(), boot: 7 * node.get() })
    };
    [
        register(node_id(1), "a"),
        register(node_id(2), "b"),
        register(node_id(3), "b"),
        register(node_id(4), "d"),
        register(node_id(5), "e"),
    ]
    .into_iter()
    .for_each(|command| registry.command(command));
    registry.command(Command::Depart { node: node_id(4) });
    registry.command(Command::Forget { node: node_id(5), name: "e".into() });
    let (mut log, mut flight) = (LogMachine::default(), crate::machine::log::InFlight::default());
    for at in 0..streams {
        let record = Record { stream: format!("stream-{at}"), ..Record::of("v") };
        let mut batch = BytesMut::from(encode_batch([record].iter()).unwrap().as_ref());
        let numbers = flight.number(&log, &mut batch).unwrap();
        flight.keep(numbers);
        log.append(at as u64, 1, &batch, None).unwrap();
        flight.clear();
    }
    let log_id = *b"a log of a test!";
    let fields = EntryFields {
        seed: seed(&log_id),
        index: LogIndex(index),
        term: Term(4),
        kind: EntryKind::Noop,
        base_offset: streams as u64,
        count: 0,
        time: Wall(1_700_000_000_000_000),
        lamport: 12,
        shard: 0,
        session: 0,
        seq: 0,
    };
    let voters: BTreeSet<NodeId> = [1, 2, 3].into_iter().filter_map(NodeId::new).collect();
    let last = *Entry::seal(fields, CHAIN_GENESIS, b"").header();
    Checkpoint {
        cluster: *b"a test's cluster",
        log_id,
        node: NodeId::new(3).unwrap(),
        last,
        lamport: 12,
        record_bytes_max: 1 << 20,
        configuration: (LogIndex(2), Configuration { voters, ..Configuration::default() }),
        runs: vec![Run { first: LogIndex(1), term: Term(1) }, Run { first: LogIndex(3), term: Term(4) }],
        boots: vec![(node_id(1), 2, 3), (node_id(2), 9, 8)],
        state: State { registry, log, keep: RetentionState::after(&last), ..State::default() },
    }
}

fn bytes_of(checkpoint: &Checkpoint) -> Vec<u8> {
    let mut bytes = Vec::new();
    let written = encode(checkpoint, |piece| {
        bytes.extend_from_slice(piece);
        Ok::<(), ()>(())
    });
    assert_eq!(written.map(|written| written.bytes), Ok(bytes.len() as u64));
    bytes
}

fn read(bytes: &[u8]) -> Result<Checkpoint, Invalid> {
    decode(bytes.len() as u64, |at, buf| {
        let piece = bytes.get(at as usize..at as usize + buf.len()).ok_or(std::io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(piece);
        Ok(())
    })
}

#[test]
fn checkpoint_round_trips_with_any_number_of_chunks() {
    for streams in [0, 1, 20_000] {
        let checkpoint = example(9, streams);
        assert_eq!(read(&bytes_of(&checkpoint)).unwrap(), checkpoint);
    }
}

/// Members compare state hashes, so the hash must exclude data that differs between nodes, such as which restarts of
/// its peers a node has seen.
#[test]
fn state_hash_excludes_node_local_data() {
    let one = example(9, 3);
    let boots = vec![(node_id(1), 5, 6), (node_id(2), 9, 8), (node_id(7), 1, 1)];
    let other = Checkpoint { node: NodeId::new(2).unwrap(), boots, ..example(9, 3) };
    assert_ne!(bytes_of(&one), bytes_of(&other));
    assert_eq!(one.state_hash(), other.state_hash());
    assert_eq!(
        check(&bytes_of(&other)).unwrap().1,
        one.state_hash(),
        "the checkpoint's state hash matches when read back"
    );
    for changed in [example(9, 4), example(10, 3), Checkpoint { lamport: 13, ..example(9, 3) }] {
        assert_ne!(changed.state_hash(), one.state_hash());
    }
}

/// Returns a checkpoint at feature level 6 whose log has one record, which wrote a key.
fn example_with_key() -> Checkpoint {
    use crate::machine::{ApplyContext, Machine};
    let mut checkpoint = example(9, 1);
    let (mut log, mut batch) = (LogMachine::default(), BytesMut::new());
    quorate_protocol::record::kv_codec::KvRecord { store: "s", key: "k", ..Default::default() }.encode(&mut batch);
    let _assigned = crate::machine::log::InFlight::default().number(&log, &mut batch).unwrap();
    log.append(0, 1, &batch, None).unwrap();
    let EntryHeader { seed, index, term, time, .. } = checkpoint.last;
    let (kind, base_offset, count) = (EntryKind::Normal, 0, 1);
    let fields =
        EntryFields { seed, index, term, kind, base_offset, count, time, lamport: 0, shard: 0, session: 0, seq: 0 };
    let state = &mut checkpoint.state;
    state.keys.apply(&ApplyContext { level: 6 }, &Entry::seal(fields, CHAIN_GENESIS, &batch)).unwrap();
    state.registry.command(Command::RaiseLevel { level: 6 });
    state.log = log;
    checkpoint
}

#[test]
fn decoding_yields_the_same_size_and_state_hash_as_encoding() {
    for checkpoint in [example(9, 20_000), example_with_key()] {
        let bytes = bytes_of(&checkpoint);
        let read = |at: u64, buf: &mut [u8]| std::io::Read::read_exact(&mut &bytes[at as usize..], buf);
        assert_eq!(decode::decode_measured(bytes.len() as u64, read).unwrap().1, checkpoint.measure());
    }
}

/// `quorate recover` of an older release drops the sections that it does not know.
#[test]
fn checkpoint_that_has_lost_its_keys_is_rejected() {
    let mut checkpoint = example_with_key();
    assert_eq!(read(&bytes_of(&checkpoint)).unwrap(), checkpoint);
    checkpoint.state.keys = Default::default();
    assert!(read(&bytes_of(&checkpoint)).unwrap_err().to_string().contains("its keys are missing"));
}

/// Every later release must be able to read this golden file in the released format version 1.
#[test]
fn format_v1_matches_golden_file() {
    let golden = include_bytes!("checkpoint-v1.ckpt");
    assert_eq!(read(golden).unwrap(), example(9, 3));
    assert_eq!(bytes_of(&example(9, 3)), golden, "the format changed: it needs another version");
}

#[test]
fn bit_flips_truncation_and_trailing_bytes_are_detected() {
    let good = bytes_of(&example(9, 3));
    for at in 0..good.len() {
        for bit in 0..8 {
            let mut bad = good.clone();
            bad[at] ^= 1 << bit;
            assert!(read(&bad).is_err(), "bit {bit} of byte {at}");
            assert!(verify_all(&bad).is_err(), "bit {bit} of byte {at}");
        }
        assert!(read(&good[..at]).is_err(), "cut at {at}");
    }
    assert!(read(&[&good[..], &[0]].concat()).is_err());
    verify_all(&good).unwrap();
}

fn verify_all(bytes: &[u8]) -> Result<(), Invalid> {
    verify(bytes.len() as u64, |at, buf| {
        let piece = bytes.get(at as usize..at as usize + buf.len()).ok_or(std::io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(piece);
        Ok(())
    })
}

#[test]
#[should_panic(expected = "no reader accepts")]
fn encoding_inconsistent_checkpoint_panics() {
    let mut checkpoint = example(9, 3);
    checkpoint.state.log = LogMachine::at(2);
    bytes_of(&checkpoint);
}

// Tests of the checkpoint store.

fn load(store: &Store, like: &Checkpoint) -> Loaded {
    store.load(like.cluster, like.node, Some(like.log_id), |_| Ok(()))
}

fn at_index(loaded: &Loaded) -> Option<u64> {
    loaded.checkpoint.as_ref().map(|c| c.index().0)
}

#[test]
fn store_loads_newest_checkpoint_and_retains_two() {
    let disk = SimDisk::new(1);
    let store = Store::new(disk.attach());
    for index in [5, 9, 11, 100] {
        store.save(&example(index, 3)).unwrap();
    }
    assert_eq!(store.list().unwrap(), [LogIndex(11), LogIndex(100)]);
    let loaded = load(&store, &example(1, 0));
    assert_eq!((at_index(&loaded), loaded.passed_over.len()), (Some(100), 0));
    assert_eq!(loaded.checkpoint, Some(example(100, 3)));
}

/// Crashes at each step of a save, with several seeds that decide which unsynced writes survive. Startup must load
/// either the last successfully saved checkpoint or the one being saved.
#[test]
fn crash_at_any_save_step_leaves_valid_checkpoint() {
    for step in 0.. {
        for disk_seed in 0..8 {
            let disk = SimDisk::new(disk_seed);
            disk.set_torn_sectors(true);
            let store = Store::new(disk.attach());
            store.save(&example(5, 3)).unwrap();
            store.save(&example(9, 300)).unwrap();
            disk.power_off_after(step);
            let saved = store.save(&example(12, 600));
            disk.crash();
            disk.heal();
            let store = Store::new(disk.attach());
            let loaded = load(&store, &example(1, 0));
            let allowed: &[u64] = if saved.is_ok() { &[12] } else { &[9, 12] };
            assert!(
                at_index(&loaded).is_some_and(|at| allowed.contains(&at)),
                "step {step}, draw {disk_seed}: {loaded:?}"
            );
            store.save(&example(20, 3)).unwrap();
            assert_eq!(at_index(&load(&store, &example(1, 0))), Some(20));
            let left: Vec<String> = disk.names();
            assert_eq!(left.len(), 2, "step {step}, draw {disk_seed}: {left:?}");
            if saved.is_ok() && disk_seed == 7 {
                assert!(step >= 7, "only {step} steps were crashed in");
                return;
            }
        }
    }
}

#[test]
fn corrupt_checkpoint_is_reported_and_older_one_is_loaded() {
    let disk = SimDisk::new(1);
    let store = Store::new(disk.attach());
    store.save(&example(5, 3)).unwrap();
    store.save(&example(9, 3)).unwrap();
    assert!(disk.flip_bit("9-4.ckpt", 200, 3));
    let loaded = load(&store, &example(1, 0));
    assert_eq!(at_index(&loaded), Some(5));
    let message = loaded.passed_over[0].to_string();
    assert!(message.contains("9-4.ckpt") && message.contains("byte 128"), "{message}");
    assert!(disk.names().contains(&"9-4.ckpt.broken".to_owned()));
    // The next startup ignores the broken file, and the next save removes it.
    assert_eq!(load(&store, &example(1, 0)).passed_over, []);
    disk.flip_bit("5-4.ckpt", 300, 0);
    let loaded = load(&store, &example(1, 0));
    assert_eq!((at_index(&loaded), loaded.passed_over.len()), (None, 1));
    store.save(&example(12, 3)).unwrap();
    assert_eq!(disk.names(), ["12-4.ckpt"]);
}

/// A read error on any page of the file is treated like corruption.
#[test]
fn unreadable_checkpoint_is_reported_and_older_one_is_loaded() {
    let disk = SimDisk::new(1);
    let store = Store::new(disk.attach());
    store.save(&example(5, 3)).unwrap();
    let len = store.save(&example(9, 600)).unwrap().bytes;
    assert!(len > 3 * 4096, "{len}");
    for at in (0..len).step_by(4096) {
        let image = disk.fork();
        assert!(image.spoil("9-4.ckpt", at, 1));
        let store = Store::new(image.attach());
        let loaded = load(&store, &example(1, 0));
        assert_eq!(at_index(&loaded), Some(5), "byte {at}");
        let message = loaded.passed_over[0].to_string();
        assert!(message.contains("9-4.ckpt") && message.contains("os error 5"), "{message}");
        store.save(&example(12, 3)).unwrap();
        assert_eq!(at_index(&load(&store, &example(1, 0))), Some(12));
    }
}

/// The disk acknowledges a write that reaches only the cache. The save must fail without removing an older checkpoint.
#[test]
fn save_detects_lost_write_by_reading_back() {
    let mut refused = 0;
    for skip in 0.. {
        let disk = SimDisk::new(1);
        let store = Store::new(disk.attach());
        store.save(&example(5, 3)).unwrap();
        disk.inject(Injection { op: Op::Write, name: "9-4".into(), skip, fault: Fault::Lost });
        let saved = store.save(&example(9, 600));
        if disk.counters().writes_lost == 0 {
            break;
        }
        match saved {
            Err(error) => {
                assert!(error.to_string().contains("read back"), "{error}");
                assert_eq!(disk.names(), ["5-4.ckpt"]);
                store.save(&example(9, 600)).unwrap();
                refused += 1;
            }
            // The save may succeed despite the lost write, if an adjacent write persisted the same bytes.
            Ok(_) => {
                disk.crash_keeping(|_| false);
                assert_eq!(at_index(&load(&Store::new(disk.attach()), &example(1, 0))), Some(9));
            }
        }
    }
    assert!(refused > 0);
}

/// After a crash, the newest file may be empty or truncated. Startup falls back to the older one.
#[test]
fn empty_or_truncated_checkpoint_is_skipped() {
    for len in [0, 1, 8, 127, 128, 175, 176, 500] {
        let disk = SimDisk::new(1);
        let store = Store::new(disk.attach());
        store.save(&example(5, 3)).unwrap();
        store.save(&example(9, 3)).unwrap();
        disk.cut("9-4.ckpt", len);
        let loaded = load(&store, &example(1, 0));
        assert_eq!((at_index(&loaded), loaded.passed_over.len()), (Some(5), 1), "{len} bytes");
    }
}

#[test]
fn checkpoint_ahead_of_log_or_from_other_node_is_skipped() {
    let disk = SimDisk::new(1);
    let store = Store::new(disk.attach());
    store.save(&example(5, 3)).unwrap();
    store.save(&example(9, 3)).unwrap();
    let like = example(1, 0);
    let check_last_entry =
        |last: &EntryHeader| if last.index.0 <= 7 { Ok(()) } else { Err("ahead of the log".to_owned()) };
    let loaded = store.load(like.cluster, like.node, Some(like.log_id), check_last_entry);
    assert_eq!((at_index(&loaded), loaded.passed_over.len()), (Some(5), 1));
    let loaded = store.load(like.cluster, NodeId::new(77).unwrap(), Some(like.log_id), |_| Ok(()));
    assert_eq!((at_index(&loaded), loaded.passed_over.len()), (None, 1));
}

/// A save on a full disk keeps the existing checkpoints and leaves no partial file that uses up the remaining space.
#[test]
fn full_disk_fails_save_and_keeps_existing_checkpoints() {
    let disk = SimDisk::new(1);
    let store = Store::new(disk.attach());
    store.save(&example(5, 3)).unwrap();
    disk.set_capacity(Some(2000));
    let error = store.save(&example(9, 3000)).unwrap_err().to_string();
    assert!(error.contains("9-4.ckpt"), "{error}");
    assert_eq!(disk.names(), ["5-4.ckpt"]);
    disk.set_capacity(None);
    store.save(&example(9, 3000)).unwrap();
    assert_eq!(at_index(&load(&store, &example(1, 0))), Some(9));
}
