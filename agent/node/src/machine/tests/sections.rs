//! Tests of the table of checkpoint sections, with a state that has something in each.

use super::CapturedSections;
use super::full_state::FullLog;
use crate::machine::log::LogMachine;
use crate::machine::retention::RetentionState;
use crate::machine::sections::Section;
use crate::machine::{COMMAND_HANDLERS, SECTIONS, State};
use quorate_protocol::codec;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the sections except those that only old backups have.
fn written_sections() -> impl Iterator<Item = &'static Section<State>> {
    SECTIONS.iter().filter(|section| !(0x80FF..=0x8101).contains(&section.kind))
}

fn saved(state: &State) -> CapturedSections {
    let mut sections = CapturedSections::default();
    state.save(&mut sections).unwrap();
    sections
}

/// Adds an idempotency key with a fingerprint. The golden file has the section of the keys without it.
fn with_fingerprint(mut state: State) -> State {
    let key = BTreeMap::from([("Id", (7_u128, false, 0, (0, 1, 1, 0, 0)))]);
    state.load(8, &codec::encode(&key)).unwrap();
    state.load(0x801C, &codec::encode(&(7_u128, (1, 2, 3)))).unwrap();
    state
}

#[test]
fn checkpoint_sections_are_saved_in_ascending_order() {
    let sections = saved(&with_fingerprint(FullLog::new().complete_state())).0;
    let kinds: Vec<u16> = sections.iter().filter(|(.., items)| !items.is_empty()).map(|(kind, ..)| *kind).collect();
    assert!(kinds.is_sorted_by(|earlier, later| earlier < later), "{kinds:#x?}");
    for section in written_sections() {
        assert!(kinds.contains(&section.kind), "`FullLog::new` leaves section {:#x} empty", section.kind);
    }
    for (kind, count, items) in &sections {
        assert_eq!(*count, items.len(), "section {kind:#x}");
    }
}

/// Fails if a machine has no row in the table.
#[test]
fn sections_restore_the_whole_state() {
    let FullLog { entries, state } = FullLog::new();
    let state = with_fingerprint(state);
    let last = entries.last().unwrap().header();
    // A checkpoint's first section has these positions.
    let mut loaded =
        State { log: LogMachine::at(last.next_offset()), keep: RetentionState::after(last), ..State::default() };
    for (kind, _, items) in saved(&state).0 {
        items.iter().for_each(|item| loaded.load(kind, item).unwrap());
    }
    assert_eq!(loaded, state);
}

/// Each line of the file is a section's number and its items, in hexadecimal. A new section needs a line only once it
/// is released.
#[test]
fn sections_match_golden_file() {
    let hex = |item: &Vec<u8>| item.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let sections = saved(&FullLog::new().complete_state()).0;
    for line in include_str!("sections.txt").lines() {
        let (kind, golden) = line.split_once(' ').unwrap();
        let (.., items) = sections.iter().find(|section| format!("{:04x}", section.0) == kind).unwrap();
        assert_eq!(items.iter().map(hex).collect::<Vec<_>>().join(" "), golden, "section {kind}");
    }
}

#[test]
fn failed_write_ends_the_save_with_its_error() {
    struct FailsInSection(u16, u16);
    impl crate::machine::Sections for FailsInSection {
        type Error = u16;

        fn section(&mut self, kind: u16, _: usize) -> Result<(), u16> {
            assert!(kind <= self.0, "a section follows the error");
            self.1 = kind;
            Ok(())
        }

        fn item(&mut self, _: &[u8]) -> Result<(), u16> {
            if self.0 == self.1 { Err(self.0) } else { Ok(()) }
        }
    }
    let state = with_fingerprint(FullLog::new().complete_state());
    for section in written_sections() {
        assert_eq!(state.save(&mut FailsInSection(section.kind, 0)), Err(section.kind));
    }
}

#[test]
fn command_machines_have_distinct_ids() {
    let ids: BTreeSet<u16> = COMMAND_HANDLERS.iter().map(|handler| handler.id).collect();
    assert_eq!(ids.len(), COMMAND_HANDLERS.len());
}
