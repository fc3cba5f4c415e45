//! A log that leaves something in every section of a checkpoint.

use std::collections::BTreeMap;

use crate::id_for_tests::node_id;
use crate::machine::State;
use crate::machine::absences::{Absence, AbsenceChanges};
use crate::machine::access_command::{AccessChange, AccessCommand};
use crate::machine::catalog_command::CatalogCommand;
use crate::machine::consumers::id_of;
use crate::machine::dedup::hash_of;
use crate::machine::example::TallyProtocol;
use crate::machine::internal_command::{self, DeletionReport, InternalCommand, MachineCommand, StreamRetention};
use crate::machine::kafka_command::KafkaCommand;
use crate::machine::log::InFlight;
use crate::machine::registry::{Command, Registration};
use crate::machine::settings::Settings;
use bytes::BytesMut;
use quorate_protocol::access::{Grant, Resource, Right};
use quorate_protocol::api::brokers::BrokerIdProtocol;
use quorate_protocol::api::idle::GroupUseProtocol;
use quorate_protocol::api::pins::{PinCommand, PinProtocol};
use quorate_protocol::api::progress::Progress;
use quorate_protocol::api::{CommandProtocol, ConsumerRequest, OpenProducerRequest, Policy};
use quorate_protocol::codec;
use quorate_protocol::consumers::CommitNote;
use quorate_protocol::kv::locks::{LockAction, LockCommand, LockName, LockProtocol};
use quorate_protocol::record::dedup_header::{DedupHeader, DedupSource, join_with_dedup_header};
use quorate_protocol::record::kv_codec::KvRecord;
use quorate_protocol::record::{Record, encode_batch};
use quorate_raft::wal::{CHAIN_GENESIS, Entry, EntryFields, EntryKind};
use quorate_raft::{LogIndex, Term, Wall};

/// The log's feature level. Commands are applied at any level, so a new machine needs no higher one.
const LEVEL: u32 = 12;

/// The entries of a log, and the state after them.
#[derive(Default)]
pub(crate) struct FullLog {
    pub(crate) entries: Vec<Entry>,
    pub(crate) state: State,
}

impl FullLog {
    pub(crate) fn new() -> Self {
        let mut log = Self::default();
        log.fill_registry();
        log.fill_records();
        log.fill_retention_and_consumers();

        let lock = LockName { store: "store".into(), name: "lock".into() };
        let action = LockAction::Acquire { ttl_ms: 5_000, value: "holder".into(), waits: false };
        log.submit::<LockProtocol>(&LockCommand { lock, lease: 1, action });
        log.submit::<PinProtocol>(&PinCommand::Pin { name: "pin".into(), offset: 2 });
        log.submit::<BrokerIdProtocol>(&vec!["n1".into(), "n2".into()]);
        log.submit::<TallyProtocol>(&7);
        log.submit::<GroupUseProtocol>(&("group".into(), true));
        log.change_registry(&Command::Kafka(KafkaCommand::BeginDeletion { name: "events".into(), first_shard: None }));
        log
    }

    /// Returns the state, with an item in each section that is written.
    pub(super) fn complete_state(mut self) -> State {
        // Their commands would also change the released sections, which the golden file has.
        let note = CommitNote { leader_epoch: 1, metadata: "note".into() };
        self.state.load(0x8018, &codec::encode(&(id_of("group"), note))).unwrap();
        self.state.load(0x8019, &codec::encode(&(id_of("reader"), 2))).unwrap();
        self.state.load(0x801B, &2_u64.to_le_bytes()).unwrap();
        let summary = BTreeMap::from([("Summary", (0, true))]);
        self.state.load(0x801D, &codec::encode(&summary)).unwrap();
        self.state.keep.compaction.requested = Some(LogIndex(1));
        self.state.keep.compaction.postponed_since_us = Some(1);
        self.state
    }

    fn fill_registry(&mut self) {
        self.change_registry(&Command::RaiseLevel { level: LEVEL });
        for node in 1..=2 {
            self.change_registry(&Command::Register(Registration {
                node: node_id(node),
                name: format!("n{node}"),
                epoch: 1,
                boot: 1,
            }));
        }
        self.change_registry(&Command::ConfigureUrgent { settings: Settings::default(), replace_urgent_after_ms: 7 });
        let absent = vec![Absence { node: node_id(2), since: Some(Wall(5)), addr: "192.0.2.2:7946".into() }];
        self.change_registry(&Command::RecordAbsences(AbsenceChanges { absent, returned: Vec::new() }));
        self.change_registry(&Command::Catalog(CatalogCommand::Create {
            name: "orders".into(),
            replicas: 3,
            nonce: [7; 16],
            record_bytes_max: 1 << 20,
            placement: vec![vec![node_id(1), node_id(2)]],
            traits: Default::default(),
        }));
        let command = AccessCommand::Grant(Grant::new("red", Right::Read, Resource::Stream, "blue/"));
        self.change_registry(&Command::Access(Box::new(AccessChange { by: "admin".into(), now: 1, command })));
    }

    /// Appends a key, and two batches of a producer that reports its progress.
    fn fill_records(&mut self) {
        let mut batch = BytesMut::new();
        KvRecord { store: "store", key: "key", ..KvRecord::default() }.encode(&mut batch);
        self.append(batch);

        self.execute(InternalCommand::Open(OpenProducerRequest { who: "app".into(), name: "orders".into(), claim: 1 }));
        let id = hash_of("app", "orders");
        let token = self.state.once.producers.get(id).unwrap().opened().token;
        let records = encode_batch([Record { stream: "events".into(), ..Record::of("value") }].iter()).unwrap();
        for at in 0..2 {
            let key = DedupSource::Producer { id, token, at };
            let progress = Some(Progress { lines: at + 1, hash: 9 });
            let header = DedupHeader { key, commit: None, progress, fingerprint: None, count: 1, lease_clock_s: 1 };
            let mut batch = BytesMut::new();
            join_with_dedup_header(&mut batch, &records, &header).unwrap();
            self.append(batch);
        }
    }

    fn fill_retention_and_consumers(&mut self) {
        let mut policy = Policy::default();
        policy.age_us = Some(60_000_000);
        self.execute(InternalCommand::Stream(StreamRetention { stream: "events".into(), policy }));
        self.execute(InternalCommand::Clock(1_000));
        self.execute(InternalCommand::Expire(2));
        self.execute(InternalCommand::DeletionReport(DeletionReport { ends: vec![("events".into(), 2)], until: 2 }));
        self.execute(InternalCommand::Consume(ConsumerRequest::Open {
            name: "reader".into(),
            stream: Some("events".into()),
            begin: Some(2),
            claim: 1,
            takes_over: false,
            holds_back: false,
            number: 2,
            who: "app".into(),
        }));
        let fence = ConsumerRequest::Fence { name: "group".into(), stream: None, token: 1, who: "app".into() };
        self.execute(InternalCommand::Consume(fence));
    }

    fn submit<P: CommandProtocol>(&mut self, command: &P::Command) {
        let body = codec::encode_named(command);
        self.execute(InternalCommand::Machine(MachineCommand { machine: P::ID, client: "app".into(), body }));
    }

    fn execute(&mut self, command: InternalCommand) {
        self.push(EntryKind::Normal, 0, &internal_command::encode(1_000_000, &[command]));
    }

    fn change_registry(&mut self, command: &Command) {
        self.push(EntryKind::Registry, 0, &codec::encode(command));
    }

    /// Appends a batch of one record.
    fn append(&mut self, mut batch: BytesMut) {
        let _numbers = InFlight::default().number(&self.state.log, &mut batch).unwrap();
        self.push(EntryKind::Normal, 1, &batch);
    }

    pub(crate) fn push(&mut self, kind: EntryKind, count: u32, payload: &[u8]) {
        let index = self.entries.len() as u64 + 1;
        let fields = EntryFields {
            seed: 1,
            index: LogIndex(index),
            term: Term(1),
            kind,
            base_offset: self.state.log.next_offset(),
            count,
            time: Wall(1_000 + index as i64),
            lamport: index,
            shard: 0,
            session: 0,
            seq: 0,
        };
        let entry = Entry::seal(fields, CHAIN_GENESIS, payload);
        self.state.apply(&entry).unwrap();
        self.entries.push(entry);
    }
}
