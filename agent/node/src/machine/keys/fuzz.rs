//! Fuzzes the decoders of keys and locks with edited examples, and pins their stored formats.

use super::Keys;
use super::tests::entry;
use crate::machine::command::{CommandContext, StateView, execute};
use crate::machine::locks::Locks;
use crate::machine::{ApplyContext, Machine};
use crate::sizes;
use bytes::BytesMut;
use quorate_protocol::codec;
use quorate_protocol::kv::locks::{LockAction, LockCommand, LockName};
use quorate_protocol::kv::request::{Action, KeysRequest, KeysResponse, Mutation, Operation, Outcome, Txn, Write};
use quorate_protocol::kv::{Compare, OperationResult, VALUE_BYTES_MAX};
use quorate_protocol::record::kv::Kind;
use quorate_protocol::record::kv_codec::{KvRecord, Ttl, WriteId};
use quorate_raft::{Term, Wall};
use std::time::Duration;

const LEVEL: ApplyContext = ApplyContext { level: 6 };
const AT: CommandContext<'_> = CommandContext { client: "app", term: Term(1), time: Wall(9), lease_clock_us: 5 };

fn outcome() -> Outcome {
    Outcome::Results { revision: 1, results: vec![OperationResult::Put(1), OperationResult::Get(None)] }
}

fn batch() -> Vec<u8> {
    let (mut batch, outcome) = (BytesMut::new(), codec::encode(&outcome()));
    let base = KvRecord { store: "s", key: "k", value: b"v", ..KvRecord::default() };
    let write = |seq| Some(WriteId { session: 7, seq, awaited: 0 });
    let ttl = Some(Ttl { clock_us: 3, deadline_us: 4 });
    KvRecord { write: write(0), after: Some(0), ttl, ..base }.encode(&mut batch);
    KvRecord { kind: Kind::Result, key: "", value: &outcome, write: write(1), ..base }.encode(&mut batch);
    batch.to_vec()
}

fn command() -> Vec<u8> {
    let action = LockAction::Acquire { ttl_ms: 1000, value: "v".into(), waits: true };
    codec::encode_named(&LockCommand { lock: LockName { store: "s".into(), name: "l".into() }, lease: 2, action })
}

fn request() -> Vec<u8> {
    let operations = vec![Operation::Put { key: "k".into(), value: "v".into(), ttl_ms: Some(1) }];
    let txn = Txn { compares: vec![Compare::value("k", "v"), Compare::held("l", 1)], operations, returns_values: true };
    let mutation = Mutation::Txn(txn);
    let write = Write {
        session: 1,
        seq: 2,
        awaited: 0,
        sent_after: 3,
        is_retry: true,
        id: None,
        mutation,
        client: String::new(),
    };
    codec::encode(&KeysRequest { store: "s".into(), response_bytes_max: 1, action: Action::Write(write) })
}

fn items(machine: &impl Machine) -> Vec<Vec<u8>> {
    let mut items = Vec::new();
    let Ok(()) = machine.save::<!>(&mut |item| {
        items.push(item.to_vec());
        Ok(())
    });
    items
}

fn state() -> (Keys, Locks) {
    let (mut keys, mut locks) = (Keys::default(), Locks::default());
    keys.apply(&LEVEL, &entry(2, 2, &batch())).unwrap();
    execute(&mut locks, &StateView::empty(), &AT, &command()).unwrap();
    (keys, locks)
}

fn stored_examples() -> Vec<Vec<u8>> {
    let (keys, locks) = state();
    [vec![batch(), command()], items(&keys), items(&locks)].concat()
}

/// Logs and checkpoints at feature level 6 contain these bytes, so every later version must read them.
#[test]
fn stored_formats_do_not_change() {
    let lines: Vec<String> = stored_examples().iter().map(|example| hex::encode(example) + "\n").collect();
    assert_eq!(lines.concat(), include_str!("level-6.txt"));
}

#[test]
fn fuzzed_keys_and_locks_are_decoded_or_rejected() {
    let _small = sizes::reduced::Guard::new();
    let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
    let time = seconds.map_or(Duration::from_millis(800), Duration::from_secs);
    let (examples, state) = ([stored_examples(), vec![request()]].concat(), state());
    bolero::check!().with_test_time(time).with_type::<(u8, Vec<(u8, u8)>, u8)>().for_each(|(which, edits, cut)| {
        let mut bytes = examples[usize::from(*which) % examples.len()].clone();
        let len = bytes.len();
        edits.iter().take(4).for_each(|(at, value)| bytes[usize::from(*at) % len] = *value);
        bytes.truncate(len.saturating_sub(usize::from(cut.saturating_sub(200))));

        let _ = codec::decode::<KeysRequest>(&bytes, "").map(|request| request.check(VALUE_BYTES_MAX));
        let _ = (codec::decode::<KeysResponse>(&bytes, ""), codec::decode::<Outcome>(&bytes, ""));
        let (mut keys, mut locks) = state.clone();
        let _ = (keys.apply(&LEVEL, &entry(3, 2, &bytes)), keys.load(&bytes));
        let _ = (
            execute(&mut locks, &StateView::empty(), &AT, &bytes),
            codec::decode(&bytes, "").map(|query| locks.query(query)),
            locks.load(&bytes),
        );
        // The state must remain usable, whatever was accepted.
        let _ = (keys.apply(&LEVEL, &entry(4, 2, &batch())), execute(&mut locks, &StateView::empty(), &AT, &command()));
        assert_eq!((items(&keys).len(), items(&locks).len()), (keys.items(), locks.items()));
    });
}
