use super::*;
use crate::machine::log::InFlight;
use crate::machine::registry::Command;
use crate::machine::{Sections, State, internal_command};
use bytes::{Bytes, BytesMut};
use quorate_protocol::api::progress::Progress;
use quorate_protocol::producer_epoch::{ProducerEpoch, claim_of};
use quorate_protocol::record::dedup_header::{DedupHeader, join_with_dedup_header};
use quorate_protocol::record::{Record, encode_batch};
use quorate_raft::wal::{CHAIN_GENESIS, EntryFields, EntryKind};
use quorate_raft::{LogIndex, Term, Wall};
use std::cmp::Ordering::{self, Equal, Greater, Less};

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
                &DedupHeader { key: *by, commit: None, progress, fingerprint: None, count: 2, lease_clock_s: 7 },
            )
            .unwrap();
        }
        let _assigned = InFlight::default().number(&self.0.log, &mut joined).unwrap();
        self.apply_entry(EntryKind::Normal, &joined, 2 * all.len() as u32)
    }

    fn raise_level(&mut self, level: u32) {
        self.apply_entry(EntryKind::Registry, &codec::encode(&Command::RaiseLevel { level }), 0).unwrap();
    }

    fn execute(&mut self, now_s: u64, command: InternalCommand) {
        self.apply_entry(EntryKind::Normal, &internal_command::encode(now_s * 1_000_000, &[command]), 0).unwrap();
    }

    fn open(&mut self, now_s: u64, name: String) {
        let opening = OpenProducerRequest { who: "app".into(), claim: claim_of(&name), name };
        self.execute(now_s, InternalCommand::Open(opening));
    }

    /// Compares the epochs 0 to 3 with the newest one.
    fn epochs(&self) -> [Ordering; 4] {
        let epoch = |name: String| Epoch::of("app", &name, claim_of(&name)).unwrap();
        [0, 1, 2, 3].map(|number| self.0.once.producers.compare_epoch(epoch(epoch_name(number))))
    }

    /// Asserts that a checkpoint restores the state, and returns whether it has the section of feature level 11.
    #[track_caller]
    fn saves_extensions(&self) -> bool {
        let mut loader = Loader::default();
        self.0.save(&mut loader).unwrap();
        assert!(loader.state.once == self.0.once);
        loader.kinds.contains(&0x800F)
    }
}

/// Loads each item of a checkpoint as it is written.
#[derive(Default)]
struct Loader {
    state: State,
    kinds: Vec<u16>,
}

impl Sections for Loader {
    type Error = u16;

    fn section(&mut self, kind: u16, _: usize) -> Result<(), u16> {
        self.kinds.push(kind);
        (State::has_section(kind) && self.kinds.is_sorted()).then_some(()).ok_or(kind)
    }

    fn item(&mut self, item: &[u8]) -> Result<(), u16> {
        let kind = *self.kinds.last().unwrap();
        self.state.load(kind, item).ok_or(kind)
    }
}

fn epoch_name(epoch: i16) -> String {
    ProducerEpoch { id: 7, epoch, topic: "orders" }.name()
}

fn id(id: u128) -> DedupSource {
    DedupSource::Id { id, is_brief: false }
}

#[test]
fn dedup_state_tracks_appends_and_survives_checkpoint() {
    let mut log = TestLog(State::default(), 0);
    log.append(&[id(1)]).unwrap();
    assert_eq!(log.0.once, DedupState::default(), "below level 4 those bytes mean nothing");
    log.apply_entry(EntryKind::Registry, &codec::encode(&Command::RaiseLevel { level: 4 }), 0).unwrap();
    let producer = |at| DedupSource::Producer { id: 9, token: 1_003, at };
    let opening = OpenProducerRequest { who: "app".into(), name: "orders".into(), claim: 5 };
    let payload: Bytes = internal_command::encode(1, &[InternalCommand::Open(opening)]);
    log.apply_entry(EntryKind::Normal, &payload, 0).unwrap();
    assert_eq!(log.0.once.producers.get(hash_of("app", "orders")).unwrap().opened().token, 1_003);
    log.append(&[id(1), producer(0), id(2)]).unwrap();
    log.append(&[producer(2)]).unwrap();
    let expected = AppendPosition { first: 6, count: 2, term: 3, time: 1_004, lamport: 14 };
    assert_eq!((log.0.once.ids.get(2).map(|it| &it.place), log.0.once.ids.get(3)), (Some(&expected), None));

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
        crate::machine::ExtraSection::<0x8008>::load(&mut loaded.producers, &codec::encode(&item)).unwrap();
    }
    assert_eq!((&loaded, items), (&log.0.once, log.0.once.items()));
    assert!(State::has_section(0x8008));
    assert_eq!(loaded.producers.progress().map(|(id, stored)| (id, stored.first_offset)).collect::<Vec<_>>(), [(9, 4)]);

    let mut doubled = TestLog(log.0.clone(), log.1);
    assert!(doubled.append(&[id(2)]).unwrap_err().contains("is in the log twice"));
    assert!(log.append(&[producer(2)]).unwrap_err().contains("follows 2 records"));
}

#[test]
fn last_five_appends_of_the_owner_are_remembered_from_level_11() {
    let mut log = TestLog(State::default(), 0);
    let append = |log: &mut TestLog, token, at: u64| {
        log.append(&[DedupSource::Producer { id: 9, token, at }, id(at.into())]).unwrap();
    };
    let remembered = |log: &TestLog| -> Vec<_> {
        let producer = log.0.once.producers.get(9).unwrap();
        (0..20).filter_map(|at| Some((at, producer.position_of(at)?.first))).collect()
    };
    log.raise_level(10);
    (0..2).for_each(|index| append(&mut log, 1, 2 * index));
    assert_eq!((remembered(&log), log.saves_extensions()), (vec![(2, 4)], false));

    log.raise_level(11);
    append(&mut log, 1, 4);
    assert_eq!(remembered(&log), [(2, 4), (4, 8)]);
    (3..7).for_each(|index| append(&mut log, 1, 2 * index));
    assert_eq!(remembered(&log), [(4, 8), (6, 12), (8, 16), (10, 20), (12, 24)]);
    assert!(log.saves_extensions());

    append(&mut log, 2, 14);
    assert_eq!(remembered(&log), [(14, 28)], "a new owner has not sent the earlier appends");
}

#[test]
fn newest_epoch_fences_from_level_11_until_its_producer_is_evicted() {
    let mut log = TestLog(State::default(), 0);
    let opened = |log: &TestLog| log.0.once.producers.get(hash_of("app", &epoch_name(1))).unwrap().opened();
    log.raise_level(10);
    log.open(0, epoch_name(1));
    assert_eq!((log.epochs(), log.saves_extensions()), ([Equal, Greater, Greater, Greater], false));

    let before = opened(&log);
    log.raise_level(11);
    log.open(0, epoch_name(1));
    assert_eq!((log.epochs(), opened(&log)), ([Less, Equal, Greater, Greater], before));
    log.open(1, epoch_name(3));
    log.open(2, epoch_name(2));
    log.0.once.producers.invalidate_tokens();
    assert_eq!((log.epochs(), log.saves_extensions()), ([Less, Less, Less, Equal], true));

    let mut limits = DedupRetention::default();
    limits.producers = 3;
    log.execute(2, InternalCommand::Remember(limits));
    log.open(100_000, "evicts epoch 1".into());
    assert_eq!(log.epochs(), [Less, Less, Less, Equal]);
    log.open(100_000, "evicts epoch 3".into());
    assert_eq!((log.epochs(), log.saves_extensions()), ([Equal, Greater, Greater, Greater], false));
}
