//! Model-based tests that compare the log with an in-memory list under random writes, syncs, truncations, restarts and
//! crashes.
//!
//! The model tracks which entries must survive a crash (`durable_len`) and in which order the others may survive.

use proptest::prelude::*;
use std::assert_matches;

use super::*;
use crate::HardState;
use crate::wal::sim::SimDisk;
use crate::wal::view;

/// A reference model of the states that the log may be in after a crash.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub(super) log: Vec<Entry>,
    /// The number of entries trimmed from the start of `log`.
    pub(super) trimmed_len: usize,
    /// The number of entries in `log` that are durable.
    pub(super) durable_len: usize,
    pub(super) hard_state: HardState,
    pub(super) boot_epoch: u64,
    pub(super) suspect: Option<crate::Position>,
}

impl Model {
    pub(super) fn last(&self) -> Option<&EntryHeader> {
        self.log.last().map(Entry::header)
    }

    /// Records a written batch, whose entries are not durable yet.
    pub(super) fn wrote(&mut self, batch: &Batch) {
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
        self.suspect = batch.suspect.unwrap_or(self.suspect);
        if let Some(from) = batch.truncate_from.filter(|f| f.0 as usize <= self.log.len()) {
            self.log.truncate(from.0 as usize - 1);
            // A truncation is durable when the write returns, as are all entries before it.
            self.durable_len = self.log.len();
        }
        self.log.extend(batch.append.iter().cloned());
    }

    pub(super) fn synced(&mut self) {
        self.durable_len = self.log.len();
    }

    /// Whether recovery is allowed to find this log and hard state.
    pub(super) fn allows(&self, log: &[Entry], hard_state: HardState) -> bool {
        let kept = self.log.get(self.trimmed_len..).unwrap_or_default();
        self.trimmed_len + log.len() >= self.durable_len && kept.starts_with(log) && hard_state == self.hard_state
    }

    /// Whether recovery is allowed to find this log and hard state if the power failed while `batch` was being written.
    pub(super) fn allows_during(&self, batch: &Batch, log: &[Entry], hard_state: HardState) -> bool {
        let mut after = self.clone();
        after.wrote(batch);
        // Three states are allowed: the state before the batch, that state with only the batch's hard state applied,
        // and the state after the batch. A truncation starts a new segment, and becomes visible only once that segment
        // is renamed into place. By then, all earlier entries are durable too. A batch that only appends makes nothing
        // durable.
        let hard_state_only = Self { hard_state: after.hard_state, ..self.clone() };
        self.allows(log, hard_state) || hard_state_only.allows(log, hard_state) || after.allows(log, hard_state)
    }

    /// Resets the model to the recovered log, all of which is durable.
    pub(super) fn reset_to_recovered(&mut self, opened: &Opened) {
        self.log.truncate(self.trimmed_len);
        self.log.extend(read_all(&opened.reader));
        self.durable_len = self.log.len();
        self.hard_state = opened.meta.hard_state;
        self.boot_epoch = opened.meta.boot_epoch;
    }
}

/// Checks that the recovery result agrees with the entries that the reader returns.
pub(super) fn check_summary(opened: &Opened) {
    let log = read_all(&opened.reader);
    let recovered = &opened.recovered;
    assert_eq!(recovered.last.as_ref(), log.last().map(Entry::header));
    let first = opened.reader.first_index().0;
    assert_eq!(recovered.start.index.0 + 1, first);
    assert_eq!((opened.reader.last_index().0 + 1 - first) as usize, log.len());
    let mut runs = Vec::new();
    let mut control = Vec::new();
    for (at, entry) in log.iter().enumerate() {
        let head = entry.header();
        assert_eq!(head.index.0, first + at as u64);
        if runs.last().is_none_or(|(_, term)| *term != head.term) {
            runs.push((head.index, head.term));
        }
        if head.kind.is_remembered() {
            control.push(head.index);
        }
    }
    assert_eq!(recovered.runs.iter().map(|r| (r.first, r.term)).collect::<Vec<_>>(), runs);
    assert_eq!(recovered.control, control);
    let remembered: Vec<&Entry> = log.iter().filter(|entry| entry.header().kind.is_remembered()).collect();
    assert_eq!(recovered.remembered.iter().collect::<Vec<_>>(), remembered);
    // The sparse index must refer only to entries that no truncation has superseded, and must describe them correctly.
    for extent in &opened.reader.shared.view().extents {
        let points = &extent.points;
        assert!(points.first().map(|p| p.index) == (extent.first < extent.next).then_some(extent.first));
        assert!(points.is_sorted_by(|a, b| a.index < b.index));
        for point in points {
            assert!((extent.first..extent.next).contains(&point.index));
            // The first segment may still contain trimmed entries.
            let entry = point.index.checked_sub(first).map(|at| &log[at as usize]);
            assert!(entry.is_none_or(|entry| *point == view::IndexPoint::from_entry(entry.header(), point.at)));
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append { sizes: Vec<usize>, new_term: bool },
    Control,
    Sync,
    Truncate { back: usize, sizes: Vec<usize> },
    Vote(u64),
    Read { from: u64, len: u64, bytes: usize },
    Seek { offset: u64, time: i64 },
    Trim { back: usize },
    Restart,
    Idle,
    Close,
    Kill,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    let sizes = || prop::collection::vec(prop_oneof![0..40_usize, 400..600_usize, Just(5_000_usize)], 1..5);
    prop_oneof![
        8 => (sizes(), prop::bool::weighted(0.1)).prop_map(|(sizes, new_term)| Step::Append { sizes, new_term }),
        1 => Just(Step::Control),
        5 => Just(Step::Sync),
        2 => (1..8_usize, prop::collection::vec(0..600_usize, 0..4))
            .prop_map(|(back, sizes)| Step::Truncate { back, sizes }),
        2 => (1..4_u64).prop_map(Step::Vote),
        2 => (1..60_u64, 0..20_u64, 0..3_000_usize).prop_map(|(from, len, bytes)| Step::Read { from, len, bytes }),
        2 => (0..120_u64, 900..1_700_i64).prop_map(|(offset, time)| Step::Seek { offset, time }),
        1 => (0..12_usize).prop_map(|back| Step::Trim { back }),
        1 => Just(Step::Restart),
        2 => Just(Step::Idle),
        1 => Just(Step::Close),
        1 => Just(Step::Kill),
        2 => Just(Step::Crash),
    ]
}

struct ModelTest {
    disk: SimDisk,
    log: Opened,
    model: Model,
    term: u64,
    process_runs: u64,
}

impl ModelTest {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        create(&disk.attach(), meta()).unwrap();
        let log = open(disk.attach(), small_options(seed)).unwrap();
        let model = Model { boot_epoch: 1, ..Model::default() };
        Self { disk, log, model, term: 1, process_runs: 1 }
    }

    fn write(&mut self, batch: Batch) {
        self.log.writer.write(&batch).unwrap();
        self.model.wrote(&batch);
    }

    fn reopen(&mut self) {
        self.process_runs += 1;
        // Alternate between recovery that reads as few segments as possible and recovery that reads all of them.
        let verify_at_open_bytes = if self.process_runs.is_multiple_of(2) { 0 } else { u64::MAX };
        let options = Options { verify_at_open_bytes, ..small_options(self.process_runs) };
        let log = open(self.disk.attach(), options).unwrap();
        assert_eq!((log.recovered.damaged.len(), log.recovered.suspect), (0, None));
        let found = read_all(&log.reader);
        assert!(
            self.model.allows(&found, log.meta.hard_state),
            "found {} entries, {} of {} were durable; {:?} was to be {:?}",
            found.len(),
            self.model.durable_len,
            self.model.log.len(),
            log.meta.hard_state,
            self.model.hard_state
        );
        assert!(log.meta.boot_epoch > self.model.boot_epoch);
        check_summary(&log);
        self.model.reset_to_recovered(&log);
        self.log = log;
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Append { sizes, new_term } => {
                self.term += u64::from(new_term);
                let entries = chain_of(self.model.last().copied(), self.term, sizes);
                self.write(append(entries));
            }
            Step::Control => {
                let entry =
                    entry_after_with_kind(self.model.last(), self.term, EntryKind::Configuration, 0, b"who votes");
                self.write(append(vec![entry]));
            }
            Step::Sync => {
                let before = self.disk.counters().syncs;
                let dirty = self.model.durable_len < self.model.log.len();
                self.log.writer.sync().unwrap();
                assert!(self.disk.counters().syncs - before <= u64::from(dirty), "one sync per group commit");
                self.model.synced();
            }
            Step::Truncate { back, sizes } => {
                let keep = self.model.log.len().saturating_sub(back).max(self.model.trimmed_len);
                self.term += 1;
                let before = keep.checked_sub(1).map(|at| *self.model.log[at].header());
                let hard_state = Some(HardState { term: Term(self.model.hard_state.term.0 + 1), vote: None });
                let truncate_from = (keep < self.model.log.len()).then_some(LogIndex(keep as u64 + 1));
                let append = chain_of(before, self.term, sizes);
                self.write(Batch { hard_state, truncate_from, ..super::append(append) });
            }
            Step::Trim { back } => {
                let after = self.model.log.len().saturating_sub(back);
                if after <= self.model.trimmed_len {
                    return;
                }
                let head = self.model.log[after - 1].header();
                let start = Start { position: head.position(), chain: head.chain, next_offset: head.next_offset() };
                let mut outdated = self.log.writer.begin(start).unwrap();
                self.model.trimmed_len = after;
                self.model.synced();
                // Delete only some of the obsolete files, so that recovery sometimes has to remove the rest.
                for _ in 0..back {
                    outdated.remove_next().unwrap();
                }
            }
            Step::Vote(node) => {
                let term = self.model.hard_state.term.next();
                let hard_state = Some(HardState { term, vote: NodeId::new(node) });
                self.write(Batch { hard_state, ..Batch::default() });
            }
            Step::Read { from, len, bytes } => self.read(from, len, bytes),
            Step::Seek { offset, time } => self.seek(offset, time),
            Step::Restart => {
                // The process exits without a sync, but the page cache survives.
                self.disk.kill();
                let written = self.model.log.len();
                self.reopen();
                assert_eq!(self.model.log.len(), written);
            }
            Step::Idle => self.log.writer.mark_idle(),
            Step::Close => {
                // `close` consumes the writer, so swap in a placeholder log.
                let elsewhere = SimDisk::new(0);
                create(&elsewhere.attach(), meta()).unwrap();
                let placeholder = open(elsewhere.attach(), small_options(0)).unwrap();
                std::mem::replace(&mut self.log, placeholder).writer.close().unwrap();
                self.model.synced();
                self.disk.crash_keeping(|_| false);
                self.reopen();
            }
            Step::Kill => {
                self.disk.kill();
                self.reopen();
                // Recovery must have made everything that it reported durable, including unsynced entries.
                self.disk.crash_keeping(|_| false);
                self.reopen();
            }
            Step::Crash => {
                self.disk.crash();
                self.reopen();
            }
        }
    }

    fn read(&self, from: u64, len: u64, bytes: usize) {
        let got = self.log.reader.read(LogIndex(from), LogIndex(from + len), bytes);
        if from as usize <= self.model.trimmed_len {
            return assert_matches!(got, Err(Error::Trimmed { .. }));
        }
        let got = got.unwrap();
        let expected: Vec<_> = self.model.log.iter().skip(from as usize - 1).take(len as usize + 1).collect();
        let mut fits = 0;
        let mut sum = 0;
        for entry in &expected {
            sum += entry.bytes().len();
            if sum > bytes && fits > 0 {
                break;
            }
            fits += 1;
        }
        assert_eq!(got.iter().collect::<Vec<_>>(), expected[..fits]);
    }

    fn seek(&self, offset: u64, time: i64) {
        let holds = |e: &&Entry| (e.header().base_offset..e.header().next_offset()).contains(&offset);
        let kept = || self.model.log.iter().skip(self.model.trimmed_len);
        let expected = kept().find(holds).map(|e| e.header().index);
        assert_eq!(self.log.reader.seek_offset(offset).unwrap(), expected);
        let expected = kept().find(|e| e.header().time.0 >= time).map(|e| e.header().index);
        assert_eq!(self.log.reader.seek_time(Wall(time)).unwrap(), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: Sweep::random(300), failure_persistence: None, ..ProptestConfig::default() })]

    /// The log always matches the model: synced entries survive, and unsynced ones survive in order or not at all.
    #[test]
    fn log_matches_in_memory_model_under_random_operations(seed in any::<u64>(), steps in prop::collection::vec(step(), 1..60)) {
        let mut world = ModelTest::new(seed);
        for step in steps {
            world.apply(step);
        }
        world.read(world.model.trimmed_len as u64 + 1, u64::MAX / 2, usize::MAX);
    }

    /// If a crash leaves sectors partly written, recovery may drop the end of the log and record it as possibly
    /// acknowledged. It never fabricates entries, and never reorders or silently drops synced ones.
    #[test]
    fn torn_sectors_never_silently_lose_or_alter_synced_entries(seed in any::<u64>(), steps in prop::collection::vec(step(), 1..30)) {
        let mut world = ModelTest::new(seed);
        world.disk.set_torn_sectors(true);
        for step in steps {
            if matches!(step, Step::Crash) {
                world.disk.crash();
                let log = open(world.disk.attach(), small_options(99)).unwrap();
                let found = log.reader.last_index().0 as usize;
                let kept = &world.model.log[world.model.trimmed_len..];
                if let Some(suspect) = log.recovered.suspect {
                    // Recovery records in `suspect` the highest position that may have been acknowledged. If synced
                    // entries are missing, that position must be at or beyond the last missing entry.
                    let lost = world.model.log[found..world.model.durable_len.max(found)].last();
                    let bounded = lost.is_none_or(|e| suspect.is_at_least_as_up_to_date_as(e.header().position()));
                    prop_assert!(bounded, "{:?} is below what was acked", suspect);
                    prop_assert!(kept.starts_with(&read_all(&log.reader)));
                    return Ok(());
                }
                world.disk.kill();
                world.reopen();
            } else {
                world.apply(step);
            }
        }
    }
}
