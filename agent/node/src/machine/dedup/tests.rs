use super::*;
use crate::machine::log::InFlight;
use crate::machine::registry::Command;
use crate::machine::{State, internal_command};
use bytes::{Bytes, BytesMut};
use quorate_protocol::api::progress::Progress;
use quorate_protocol::record::dedup_header::{DedupHeader, join_with_dedup_header};
use quorate_protocol::record::{Record, encode_batch};
use quorate_raft::wal::{CHAIN_GENESIS, EntryFields, EntryKind};
use quorate_raft::{LogIndex, Term, Wall};

/// A simulated log: its state and its last index.
struct TestLog(State, u64);

impl TestLog {
    fn apply_entry(&mut self, kind: EntryKind, payload: &[u8], count: u32) -> Result<(), String> {
        self.1 += 1;
        let fields = EntryFields {
            seed: 1,
            index: LogIndex(self.1),
            term: Term(3),
            kind,
            base_offset: self.0.log.next_offset(),
            count,
            time: Wall(1_000 + self.1 as i64),
            lamport: 10 + self.1,
            shard: 0,
            session: 0,
            seq: 0,
        };
        self.0.apply(&Entry::seal(fields, CHAIN_GENESIS, payload))
    }

    /// Applies one entry that contains an append of two records for each element of `all`.
    fn append(&mut self, all: &[DedupSource]) -> Result<(), String> {
        let batch = encode_batch([Record::of("a"), Record::of("b")].iter()).unwrap();
        let mut joined = BytesMut::new();
        for by in all {
            let progress = Some(Progress { lines: self.1, hash: u128::MAX });
            join_with_dedup_header(
                &mut joined,
                &batch,
                &DedupHeader { key: *by, commit: None, progress, count: 2, lease_clock_s: 7 },
            )
            .unwrap();
        }
        let _assigned = InFlight::default().number(&self.0.log, &mut joined).unwrap();
        self.apply_entry(EntryKind::Normal, &joined, 2 * all.len() as u32)
    }
}

fn id(id: u128) -> DedupSource {
    DedupSource::Id { id, is_brief: false }
}

#[test]
fn dedup_state_tracks_appends_and_survives_checkpoint() {
    let mut log = TestLog(State::default(), 0);
    log.append(&[id(1)]).unwrap();
    assert_eq!(log.0.once, DedupState::default(), "below level 4 those bytes mean nothing");
    log.apply_entry(EntryKind::Registry, &codec::encode(&Command::RaiseLevel { level: LEVEL_DEDUP }), 0).unwrap();
    let producer = |at| DedupSource::Producer { id: 9, token: 1_003, at };
    let opening = OpenProducerRequest { who: "app".into(), name: "orders".into(), claim: 5 };
    let payload: Bytes = internal_command::encode(1, &[InternalCommand::Open(opening)]);
    log.apply_entry(EntryKind::Normal, &payload, 0).unwrap();
    assert_eq!(log.0.once.producers.get(hash_of("app", "orders")).unwrap().opened().token, 1_003);
    log.append(&[id(1), producer(0), id(2)]).unwrap();
    log.append(&[producer(2)]).unwrap();
    let expected = AppendPosition { first: 6, count: 2, term: 3, time: 1_004, lamport: 14 };
    assert_eq!((log.0.once.ids.get(2), log.0.once.ids.get(3)), (Some(&expected), None));

    let mut loaded = DedupState::default();
    let mut items = 0;
    log.0
        .once
        .save(&mut |item| {
            items += 1;
            loaded.load(item).ok_or("an item that it wrote itself")
        })
        .unwrap();
    assert_eq!(loaded.producers.progress().count(), 0, "released clients refuse progress in section 8");
    for item in log.0.once.producers.progress() {
        loaded.load_item(&codec::encode(&item)).unwrap();
    }
    assert_eq!((&loaded, items), (&log.0.once, log.0.once.items()));
    assert!(State::has_section(0x8008));
    assert_eq!(loaded.producers.progress().map(|(id, stored)| (id, stored.first_offset)).collect::<Vec<_>>(), [(9, 4)]);

    let mut doubled = TestLog(log.0.clone(), log.1);
    assert!(doubled.append(&[id(2)]).unwrap_err().contains("is in the log twice"));
    assert!(log.append(&[producer(2)]).unwrap_err().contains("follows 2 records"));
}
