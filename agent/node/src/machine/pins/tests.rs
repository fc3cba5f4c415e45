//! Tests the rules for machines, snapshots and pins on a state that applies entries, and the stored formats.

use super::*;
use crate::machine::internal_command::{self, InternalCommand, MachineCommand};
use crate::machine::log::InFlight;
use crate::machine::registry::Command;
use crate::machine::{Machine, State};
use bytes::BytesMut;
use quorate_protocol::api::{Divergence, Protocol, QueryProtocol, SnapshotInfo};
use quorate_protocol::record::{Record, encode_batch};
use quorate_raft::wal::{CHAIN_GENESIS, EntryFields};
use quorate_raft::{LogIndex, Term, Wall};
use std::assert_matches;
use std::time::Duration;

const ID: u64 = 7;

/// A log whose entries are applied at once.
#[derive(Clone)]
struct Log(State);

impl Log {
    fn new() -> Self {
        let mut state = State::default();
        state.registry.command(Command::RaiseLevel { level: 7 });
        Self(state)
    }

    /// Returns a log with three commands of the machine `m`, which is pinned at offset 0.
    fn with_machine() -> Self {
        let mut log = Self::new();
        log.create("m", MachineStart::End).unwrap();
        (0..3).for_each(|_| log.append("m/commands", None));
        log
    }

    fn apply(&mut self, count: u32, payload: &[u8]) -> Vec<Vec<u8>> {
        let fields = EntryFields {
            seed: 1,
            index: LogIndex(1),
            term: Term(1),
            kind: EntryKind::Normal,
            base_offset: self.0.log.next_offset(),
            count,
            time: Wall(9),
            lamport: 1,
            shard: 0,
            session: 0,
            seq: 0,
        };
        self.0.apply_with_results(&Entry::seal(fields, CHAIN_GENESIS, payload)).unwrap()
    }

    fn append(&mut self, stream: &str, header: Option<String>) {
        let headers = header.into_iter().map(|value| (SnapshotInfo::HEADER.into(), value)).collect();
        let record = Record { stream: stream.into(), headers, ..Record::of("v") };
        let mut batch = BytesMut::from(encode_batch([record].iter()).unwrap().as_ref());
        let _numbers = InFlight::default().number(&self.0.log, &mut batch).unwrap();
        self.apply(1, &batch);
    }

    fn snapshot(&mut self, id: u64, resume: u64, commands: u64) -> u64 {
        self.append("m/snapshots", Some(SnapshotInfo { resume, commands, ..Default::default() }.to_header(id)));
        self.info().pin
    }

    fn run(&mut self, command: PinCommand) -> Result<Option<MachineInfo>, PinError> {
        let (client, body) = ("app".into(), codec::encode_named(&command));
        let command = InternalCommand::Machine(MachineCommand { machine: PinProtocol::ID, client, body });
        codec::decode(&self.apply(0, &internal_command::encode(0, &[command]))[0], "result").unwrap()
    }

    fn create(&mut self, name: &str, start: MachineStart) -> Result<MachineInfo, PinError> {
        self.run(PinCommand::Create { name: name.into(), id: ID, start, event_bytes_max: 5 }).map(Option::unwrap)
    }

    fn report(&mut self, offset: u64) -> Result<Option<u64>, PinError> {
        let info = self.run(PinCommand::Report { name: "m".into(), id: ID, offset, detail: "differs".into() })?;
        Ok(info.unwrap().divergence.map(|divergence| divergence.offset))
    }

    fn expire(&mut self, before: u64) -> u64 {
        self.apply(0, &internal_command::encode(0, &[InternalCommand::Expire(before)]));
        self.0.keep.first()
    }

    /// Returns the machine `m`, as if all records exceeded the retention policy.
    fn info(&self) -> MachineInfo {
        self.0.pins.machine(&StateView { expired_before: u64::MAX, ..self.0.view(Wall(0), 0) }, "m").unwrap()
    }
}

fn items(pins: &Pins) -> Vec<Vec<u8>> {
    let mut items = Vec::new();
    let Ok(()) = pins.save::<!>(&mut |item| {
        items.push(item.to_vec());
        Ok(())
    });
    assert_eq!(items.len(), pins.items());
    items
}

#[test]
fn machine_starts_at_its_first_command_only_if_that_is_available() {
    let first = |offset| MachineStart::First { offset };
    let mut log = Log::new();
    for stream in ["other", "a/commands", "a/commands", "b/events", "c/snapshots"] {
        log.append(stream, None);
    }
    log.expire(1);
    assert_eq!(log.create("a", first(0)), Err(PinError::Trimmed { first: 1 }));
    assert_eq!(log.create("a", first(6)), Err(PinError::BeyondEnd { next: 5 }));
    assert_matches!(log.create("a", first(3)), Err(PinError::Invalid(_)));
    assert_matches!(log.create("quorate", first(1)), Err(PinError::Invalid(_)));
    assert_eq!(log.create("b", first(1)), Err(PinError::StreamInUse("b/events".into())));
    assert_eq!(log.create("c", first(1)), Err(PinError::StreamInUse("c/snapshots".into())));
    let starts = |info: MachineInfo| (info.pin, info.first_command, info.commands, info.first_event, info.events);
    assert_eq!(log.clone().create("a", MachineStart::End).map(starts), Ok((5, 3, 2, 1, 0)));
    assert_eq!(log.create("b", MachineStart::End).map(starts), Ok((5, 1, 0, 2, 1)));
    assert_eq!(log.create("new", first(0)).map(starts), Ok((5, 1, 0, 1, 0)));
    for start in [first(1), MachineStart::End] {
        assert_eq!(log.create("a", start).map(starts), Ok((1, 1, 2, 1, 0)), "repeating it changes nothing");
    }
}

#[test]
fn only_a_newer_snapshot_of_the_same_machine_moves_the_pin() {
    let mut log = Log::with_machine();
    log.run(PinCommand::RequestSnapshot { name: "m".into() }).unwrap();
    for header in ["", "7.1.2", "7.0.2.2.0.100000000.0.0.0", "7.0.2.2.0.0.0.0.0.0"] {
        log.append("m/snapshots", Some(header.into()));
    }
    log.append("m/events", Some("7.0.2.2.0.0.0.0.0".into()));
    assert_eq!((log.snapshot(ID + 1, 2, 2), log.snapshot(ID, 10, 2)), (0, 0));
    assert!(log.info().is_snapshot_requested);
    assert_eq!(log.snapshot(ID, 2, 2), 2);
    assert_eq!((log.snapshot(ID, 1, 2), log.snapshot(ID, 3, 1)), (2, 2));
    let info = log.info();
    assert_eq!((info.snapshot.map(|it| (it.offset, it.time)), info.is_snapshot_requested), (Some((10, 9)), false));
    assert_eq!(log.expire(5), 2);
}

#[test]
fn divergence_holds_the_pin_until_it_is_accepted() {
    let mut log = Log::with_machine();
    assert_eq!(log.report(4), Err(PinError::BeyondEnd { next: 3 }));
    assert_eq!((log.report(2), log.report(1), log.snapshot(ID, 3, 3)), (Ok(Some(2)), Ok(Some(2)), 0));
    let info = log.run(PinCommand::Accept { name: "m".into() }).unwrap().unwrap();
    assert_eq!((info.divergence, info.accepted_before, info.is_snapshot_requested), (None, 4, true));
    assert_eq!((log.report(3), log.snapshot(ID, 3, 3), log.report(4)), (Ok(None), 3, Ok(Some(4))));
}

#[test]
fn machine_blocks_retention_once_later_records_outweigh_its_snapshot() {
    let mut log = Log::with_machine();
    assert!(log.info().blocks_retention);
    let entry_bytes = log.0.pins.growth.bytes_since(2);
    let snapshot = SnapshotInfo { resume: 1, bytes: 3 * entry_bytes, ..Default::default() };
    log.append("m/snapshots", Some(snapshot.to_header(ID)));
    assert!(!log.info().blocks_retention, "two commands follow the pin");
    log.append("m/commands", None);
    assert!(log.info().blocks_retention);
    log.snapshot(ID, 5, 4);
    assert!(!log.info().blocks_retention, "only an empty snapshot follows the pin");
}

#[test]
fn log_without_machines_and_pins_has_the_initial_state() {
    let mut log = Log::with_machine();
    log.run(PinCommand::Pin { name: "p".into(), offset: 1 }).unwrap();
    assert_eq!(log.run(PinCommand::Drop { name: "m".into(), id: ID + 1 }), Err(PinError::NoMachine));
    log.run(PinCommand::Drop { name: "m".into(), id: ID }).unwrap();
    assert_eq!(log.expire(3), 1);
    log.run(PinCommand::Unpin { name: "p".into() }).unwrap();
    assert_eq!((log.expire(3), log.0.pins), (3, Pins::default()));
}

#[test]
fn full_tables_refuse_more_and_their_responses_fit_the_limits() {
    let (most, mut log) = (u64::MAX, Log::new());
    let (client, detail) = ("\u{10ffff}".repeat(CLIENT_CHARS_MAX), "x".repeat(Divergence::DETAIL_BYTES_MAX));
    let (_, snapshot) = SnapshotInfo::from_header(&["ffffffff"; 9].join("."), most, i64::MIN).unwrap();
    let (snapshot, divergence) = (Some(snapshot), Some(Divergence { offset: most, client, detail }));
    let row = Row { id: most, pin: most, accepted_before: most, snapshot, divergence, ..Row::default() };
    let name = |n: usize| format!("{n:0118}");
    (0..MACHINES_MAX).for_each(|n| log.0.pins.set_machine(&name(n), Some(row.clone())));
    (0..PINS_MAX).for_each(|n| log.0.pins.set_named(name(n), Some(most)));
    assert_eq!(log.create("more", MachineStart::End), Err(PinError::Full));
    assert_eq!(log.run(PinCommand::Pin { name: "more".into(), offset: 0 }), Err(PinError::Full));
    assert_eq!(log.run(PinCommand::Pin { name: name(1), offset: 0 }), Ok(None));

    let query = |query: PinQuery| {
        let view = log.0.view(Wall(0), 0);
        let encoded = codec::encode_named(
            &log.0.pins.query(&view, codec::decode(&codec::encode_named(&query), "query").unwrap()),
        );
        // The numbers that are small here may take 100 bytes more.
        let slack = if matches!(query, PinQuery::Machine(_)) { 100 } else { 0 };
        assert!(encoded.len() + slack <= PinProtocol::response_bytes_max(&query), "{} bytes", encoded.len());
        match codec::decode(&encoded, "response").unwrap() {
            PinResponse::Machine(machine) => (vec![machine.unwrap().name], false),
            PinResponse::Machines { machines, more } => (machines.into_iter().map(|it| it.name).collect(), more),
            PinResponse::Pins { pins, more } => (pins.into_iter().map(|it| it.name).collect(), more),
        }
    };
    query(PinQuery::Machine(name(0)));
    let lists: [fn(String) -> PinQuery; 2] = [|after| PinQuery::Machines { after }, |after| PinQuery::Pins { after }];
    for list in lists {
        let (mut all, mut more) = (Vec::<String>::new(), true);
        while more {
            let page;
            (page, more) = query(list(all.last().cloned().unwrap_or_default()));
            all.extend(page);
        }
        assert_eq!(all, (0..1024).map(name).collect::<Vec<_>>());
    }
}

/// Returns a log that uses every kind of checkpoint item, and the stored bytes that produce it.
fn stored_examples() -> (Log, Vec<Vec<u8>>) {
    let mut log = Log::with_machine();
    log.snapshot(ID, 2, 2);
    log.report(3).unwrap();
    log.run(PinCommand::Pin { name: "p".into(), offset: 1 }).unwrap();
    let name = || "m".to_owned();
    let create = |start| PinCommand::Create { name: "n".into(), id: 1, start, event_bytes_max: 2 };
    let commands = [
        create(MachineStart::First { offset: 3 }),
        create(MachineStart::End),
        PinCommand::Report { name: name(), id: ID, offset: 1, detail: "d".into() },
        PinCommand::Accept { name: name() },
        PinCommand::RequestSnapshot { name: name() },
        PinCommand::Drop { name: name(), id: ID },
        PinCommand::Pin { name: name(), offset: 2 },
        PinCommand::Unpin { name: name() },
    ];
    let header = SnapshotInfo::from_header("7.1.3.4.5.6.8.9.a", 0, 0).unwrap().1.to_header(ID).into_bytes();
    let examples = [items(&log.0.pins), commands.iter().map(codec::encode_named).collect(), vec![header]].concat();
    (log, examples)
}

/// Logs and checkpoints at feature level 7 contain these bytes, so every later version must read them.
#[test]
fn stored_formats_do_not_change() {
    let lines: Vec<String> = stored_examples().1.iter().map(|example| hex::encode(example) + "\n").collect();
    assert_eq!(lines.concat(), include_str!("level-7.txt"));
}

#[test]
fn checkpoint_items_round_trip_and_duplicates_or_later_versions_are_rejected() {
    let (Log(State { pins, .. }), _) = stored_examples();
    let (mut loaded, items) = (Pins::default(), items(&pins));
    for item in &items {
        assert_eq!(loaded.load(&[&[2], &item[1..]].concat()), None);
        loaded.load(item).unwrap();
    }
    assert_eq!((loaded.load(&items[0]), loaded.load(&items[1])), (None, None));
    assert_eq!(loaded, pins);
}

#[test]
fn fuzzed_items_commands_and_headers_are_decoded_or_rejected() {
    let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
    let time = seconds.map_or(Duration::from_millis(500), Duration::from_secs);
    let (mut log, examples) = stored_examples();
    log.run(PinCommand::Accept { name: "m".into() }).unwrap();
    bolero::check!().with_test_time(time).with_type::<(u8, Vec<(u8, u8)>, u8)>().for_each(|(which, edits, cut)| {
        let mut bytes = examples[usize::from(*which) % examples.len()].clone();
        let len = bytes.len();
        edits.iter().take(4).for_each(|(at, value)| bytes[usize::from(*at) * len / 256] = *value);
        bytes.truncate(len.saturating_sub(usize::from(cut.saturating_sub(200))));

        let mut log = log.clone();
        log.append("m/snapshots", Some(String::from_utf8_lossy(&bytes).into()));
        assert!((2..log.0.log.next_offset()).contains(&log.info().pin));
        if let Ok(command) = codec::decode(&bytes, "command") {
            let _ = log.run(command);
        }
        let _ = (Pins::default().load(&bytes), log.0.pins.load(&bytes));
        // The state must remain usable, whatever was accepted.
        log.append("m/commands", None);
        let pins = &log.0.pins;
        assert_eq!(pins.machines(&log.0.view(Wall(0), 0), "").count(), pins.machines.len());
        assert_eq!((pins.offsets.min(), items(pins).is_empty()), (pins.lowest().map(|(offset, _)| offset), false));
    });
}

#[test]
fn stop_is_stored_until_it_is_passed_and_does_not_hold_the_pin() {
    let (mut log, name) = (Log::with_machine(), || "m".to_owned());
    let stop = |id, offset| PinCommand::ReportStop { name: name(), id, offset, detail: "panicked".into() };
    assert_eq!(log.run(stop(ID + 1, 2)), Err(PinError::NoMachine));
    assert_eq!(log.run(stop(ID, 4)), Err(PinError::BeyondEnd { next: 3 }));
    log.run(stop(ID, 2)).unwrap();
    assert_eq!(log.snapshot(ID, 1, 1), 1);

    let mut loaded = Pins::default();
    log.0.pins.save(&mut |item| loaded.load(item).ok_or(())).unwrap();
    assert_eq!(loaded, log.0.pins);

    for (passed, remains) in [(1, Some(2)), (2, None)] {
        log.run(PinCommand::ClearStop { name: name(), id: ID, offset: passed }).unwrap();
        assert_eq!(log.info().stopped.map(|stopped| stopped.offset), remains);
    }
}
