//! Tests of `State`, which combines all state machines. They use the example `Tally` machine.

pub(crate) mod full_state;
mod sections;

use super::example::{Overflow, Tally, TallyProtocol};
use super::internal_command::MachineCommand;
use super::*;
use bytes::Bytes;
use quorate_protocol::api::Protocol;
use quorate_protocol::codec;
use quorate_raft::wal::{CHAIN_GENESIS, EntryFields, EntryKind};
use quorate_raft::{LogIndex, Term, Wall};

/// A sink that captures the sections of a checkpoint.
#[derive(Default)]
struct CapturedSections(Vec<(u16, usize, Vec<Vec<u8>>)>);

impl Sections for CapturedSections {
    type Error = !;

    fn section(&mut self, kind: u16, items: usize) -> Result<(), Self::Error> {
        self.0.push((kind, items, Vec::new()));
        Ok(())
    }

    fn item(&mut self, item: &[u8]) -> Result<(), Self::Error> {
        self.0.last_mut().unwrap().2.push(item.to_vec());
        Ok(())
    }
}

fn entry(index: u64, kind: EntryKind, payload: &[u8]) -> Entry {
    let fields = EntryFields {
        seed: 1,
        index: LogIndex(index),
        term: Term(1),
        kind,
        base_offset: 0,
        count: 0,
        time: Wall(0),
        lamport: 1,
        shard: 0,
        session: 0,
        seq: 0,
    };
    Entry::seal(fields, CHAIN_GENESIS, payload)
}

fn state_at_min_level() -> State {
    let mut state = State::default();
    let level = codec::encode(&registry::Command::RaiseLevel { level: quorate_protocol::levels::LEVEL_MIN });
    state.apply(&entry(1, EntryKind::Registry, &level)).unwrap();
    state
}

fn commands(machine: u16, amounts: &[u64]) -> Bytes {
    let command = |amount| {
        InternalCommand::Machine(MachineCommand { machine, client: "app".into(), body: codec::encode_named(amount) })
    };
    internal_command::encode(0, &amounts.iter().map(command).collect::<Vec<_>>())
}

#[test]
fn each_command_of_an_entry_gets_its_own_result() {
    let entry = entry(2, EntryKind::Normal, &commands(TallyProtocol::ID, &[60, 60, 30]));
    let results = state_at_min_level().apply_with_results(&entry).unwrap();
    let results: Vec<Result<u64, Overflow>> = results.iter().map(|bytes| codec::decode(bytes, "").unwrap()).collect();
    assert_eq!(results, [Ok(60), Err(Overflow { value: 60 }), Ok(90)]);
}

#[test]
fn command_for_unknown_machine_asks_for_an_upgrade() {
    let error = state_at_min_level().apply(&entry(2, EntryKind::Normal, &commands(7, &[1]))).unwrap_err();
    assert!(error.contains("upgrade this agent"), "{error}");
}

#[test]
fn client_command_state_machine_round_trips_through_checkpoint() {
    let mut state = state_at_min_level();
    state.apply(&entry(2, EntryKind::Normal, &commands(TallyProtocol::ID, &[7]))).unwrap();
    let mut written = CapturedSections::default();
    state.save(&mut written).unwrap();
    assert!(written.0.is_sorted_by_key(|(kind, ..)| *kind));
    let mut loaded = State::default();
    for (kind, items, section) in written.0 {
        assert_eq!(items, section.len(), "section {kind}");
        section.iter().for_each(|item| loaded.load(kind, item).unwrap());
    }
    assert_ne!(loaded.example, Tally::default());
    assert_eq!(loaded.example, state.example);
    assert_eq!(loaded.load(0x7777, &[]), None, "unknown section");
}

#[test]
fn commit_fences_survive_a_checkpoint_in_a_section_that_older_releases_skip() {
    let (mut state, mut loaded, mut sections) = (State::default(), State::default(), CapturedSections::default());
    let commit = quorate_protocol::consumers::FencedCommit { token: 2, counter: 4, epoch: 3, ..Default::default() };
    [1, u128::MAX].into_iter().for_each(|id| state.consumers.fences.raise(id, 2, 3));
    assert!(state.consumers.fences.pass(1, &commit));
    state.save(&mut sections).unwrap();
    let (kind, _, items) = sections.0.last().unwrap();
    assert!(*kind == 0x8010 && State::has_section(*kind));
    items.iter().for_each(|item| loaded.load(*kind, item).unwrap());
    assert_eq!(loaded.consumers, state.consumers);
}

#[test]
fn urgent_setting_survives_a_checkpoint_in_a_section_that_older_releases_skip() {
    let sections_after = |command: registry::Command| {
        let (mut state, mut sections) = (State::default(), CapturedSections::default());
        state.apply(&entry(1, EntryKind::Registry, &codec::encode(&command))).unwrap();
        state.save(&mut sections).unwrap();
        (state, sections.0)
    };
    let settings = settings::Settings { voters_min: 5, ..Default::default() };
    let (_, released) = sections_after(registry::Command::Configure(settings.clone()));
    let (state, sections) = sections_after(registry::Command::ConfigureUrgent { settings, replace_urgent_after_ms: 7 });
    let (last, others) = sections.split_last().unwrap();
    assert_eq!(others, released);
    assert_eq!(*last, (0x800E, 1, vec![b"\x81\xb4ReplaceUrgentAfterMs\x07".to_vec()]));
    let mut loaded = State::default();
    for (kind, _, items) in &sections {
        assert!(State::has_section(*kind));
        items.iter().for_each(|item| loaded.load(*kind, item).unwrap());
    }
    assert_eq!(loaded.registry, state.registry);
}

/// Each release has added a section to the backups of the one before.
#[test]
fn old_backup_has_the_highest_level_of_its_sections() {
    let mut state = State::default();
    state.registry.command(registry::Command::RaiseLevel { level: 9 });
    let recorded = [
        (0x800E, "81a54c6576656c0a", 10),
        (0x80FF, "0b000000", 11),
        (0x8100, "0c000000", 12),
        (0x8101, "0d000000", 13),
    ];
    for (kind, item, level) in recorded {
        state.load(kind, &hex::decode(item).unwrap()).unwrap();
        assert_eq!(state.registry.level(), level);
    }
}

#[test]
fn listing_streams_visits_each_name_only_a_few_times() {
    use quorate_protocol::streams::StreamsRequest;
    let mut names: Vec<String> = (0..30_000).map(|n| format!("s{n}")).collect();
    let mut state = State::default();
    for name in &names {
        super::Machine::load(&mut state.log, &[&2_u64.to_le_bytes(), name.as_bytes()].concat()).unwrap();
    }
    names.sort();
    for (prefix, after, suffix) in [("", "", ""), ("s1", "", "1"), ("s1", "s1", ""), ("s2", "s1", ""), ("s1", "s2", "")]
    {
        let ask = StreamsRequest { prefix: prefix.into(), after: after.into(), limit: 0 };
        let mut query = super::streams::StreamsQuery { ask, state: state.clone(), now: quorate_raft::Wall(0) };
        let (visits, mut listed) = (std::cell::Cell::new(0), Vec::new());
        loop {
            let page = query.page_of(|name| {
                visits.set(visits.get() + 1);
                name.ends_with(suffix)
            });
            let Some(last) = page.last() else { break };
            query.ask.after.clone_from(&last.name);
            listed.extend(page.into_iter().map(|info| info.name));
        }
        let expected = names.iter().filter(|it| it.starts_with(prefix) && it.as_str() > after && it.ends_with(suffix));
        assert!(listed.iter().eq(expected), "{prefix:?} after {after:?}");
        assert!(visits.get() < 3 * names.len(), "{visits:?}");
    }
}
