//! Checks that the recorded operations on a key-value store are linearizable, and that watches have no gaps.
//!
//! The log orders the changes of each key, so no search is needed. Each operation is assigned the earliest state of its
//! key that explains its result and does not precede the state of any operation that had completed before it began.

use super::Span;
use super::violation::{Violation, Violations};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// A key's value and its revision. Every write uses a different value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// The revision of the write.
    pub revision: u64,
    /// The value that it has written.
    pub value: u64,
}

/// A record of the store: a put, or a deletion if `value` is `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    #[doc(hidden)]
    pub key: u64,
    #[doc(hidden)]
    pub value: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Request {
    Get,
    Put(u64),
    /// Writes `value` if the key has the revision `expected`, where `None` means that it is absent.
    Swap {
        expected: Option<u64>,
        value: u64,
    },
    Delete,
}

impl Request {
    /// Returns the value that the request writes, if it writes one.
    pub fn value(self) -> Option<u64> {
        match self {
            Self::Put(value) | Self::Swap { value, .. } => Some(value),
            Self::Get | Self::Delete => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Response {
    /// The result of a get. A deletion that found no key has the response `Read(None)`.
    Read(Option<Version>),
    /// The write was applied at this revision.
    Written(u64),
    /// The swap failed, because the key had this revision.
    Conflict(Option<u64>),
    /// The request failed and has no effect.
    NotApplied,
    /// The write may take effect at any time after it began, or never.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Operation {
    pub key: u64,
    pub span: Span,
    pub request: Request,
    pub response: Response,
}

/// The changes that one watch of the whole store reported, with their revisions.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    #[doc(hidden)]
    pub from: u64,
    #[doc(hidden)]
    pub changes: Vec<(u64, Change)>,
}

/// Everything that is known about one store, which was empty at first.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct KeyHistory {
    pub operations: Vec<Operation>,
    pub watches: Vec<Watch>,
    /// The changes that were read from the log, by revision.
    pub log: BTreeMap<u64, Change>,
    /// The offsets that were trimmed before they were read. Each may have been any change.
    pub unread: BTreeSet<u64>,
    /// The name of each agent, and its keys after the last operation.
    pub stores: Vec<(String, BTreeMap<u64, Version>)>,
}

#[derive(Debug, Default)]
#[doc(hidden)]
pub struct KeyVerdict {
    /// The revisions of the writes with an unknown outcome that were applied, by the index of the operation.
    pub unknown_applied: BTreeMap<usize, u64>,
    /// The number of results that only an unread record explains.
    pub unverified: u64,
    pub violations: Violations,
}

/// Checks the operations, the watches and the final stores against the log.
pub fn check(history: &KeyHistory) -> KeyVerdict {
    let mut verdict = KeyVerdict::default();
    let (log, unread) = complete_log(history);
    match_writes(&history.operations, &log, &mut verdict);
    let stored = history.stores.iter().flat_map(|(_, store)| store.keys().copied());
    let keys: BTreeSet<_> = history.operations.iter().map(|operation| operation.key).chain(stored).collect();
    for key in keys {
        let states = States::of(key, &log, &unread);
        check_order(key, &history.operations, &states, &mut verdict);
        for (agent, store) in &history.stores {
            let found = store.get(&key).copied();
            if !states.possible_before(states.0.len()).any(|state| state.explains_read(found)) {
                let what = format!("{agent} has {found:?} for key {key}, but the log implies {:?}", states.0.last());
                verdict.violations.add(Violation::StoreDiffers, what);
            }
        }
    }
    history.watches.iter().for_each(|watch| check_watch(watch, &log, &mut verdict.violations));
    verdict
}

/// Fills unread offsets with what watches and acknowledgements say about them. Returns the offsets that remain unread.
fn complete_log(history: &KeyHistory) -> (BTreeMap<u64, Change>, BTreeSet<u64>) {
    let (mut log, mut unread) = (history.log.clone(), history.unread.clone());
    let watched = history.watches.iter().flat_map(|watch| watch.changes.iter().copied());
    let acknowledged = history.operations.iter().filter_map(|operation| match operation.response {
        Response::Written(revision) => Some((revision, change_of(operation))),
        _ => None,
    });
    log.extend(watched.chain(acknowledged).filter(|(revision, _)| unread.remove(revision)));
    (log, unread)
}

fn change_of(operation: &Operation) -> Change {
    Change { key: operation.key, value: operation.request.value() }
}

/// Checks that each acknowledged write is at its revision, and that each change of the log has a write of its own.
fn match_writes(operations: &[Operation], log: &BTreeMap<u64, Change>, verdict: &mut KeyVerdict) {
    let mut unmatched = log.clone();
    let mut applied = BTreeSet::new();
    let mut unknown: BTreeMap<_, BinaryHeap<_>> = BTreeMap::new();
    for (index, operation) in operations.iter().enumerate() {
        let change = change_of(operation);
        match operation.response {
            Response::Written(revision) if unmatched.get(&revision) == Some(&change) => {
                unmatched.remove(&revision);
                applied.extend(change.value);
            }
            Response::Written(revision) => {
                let what = format!("{operation:?} was acknowledged, but the log has {:?}", log.get(&revision));
                verdict.violations.add(Violation::WriteLost, what);
            }
            Response::Unknown if operation.request != Request::Get => {
                unknown.entry((change.key, change.value)).or_default().push(Reverse((operation.span.asked, index)));
            }
            _ => {}
        }
    }
    for (revision, change) in unmatched {
        // Deletions of one key are indistinguishable. The one that began first is the least constrained.
        if let Some(Reverse((_, index))) = unknown.get_mut(&(change.key, change.value)).and_then(BinaryHeap::pop) {
            verdict.unknown_applied.insert(index, revision);
            applied.extend(change.value);
        } else if change.value.is_some_and(|value| applied.contains(&value)) {
            verdict.violations.add(Violation::WriteDoubled, format!("{change:?} was applied again at {revision}"));
        } else {
            let what = format!("{change:?} is at {revision}, but no write that may have succeeded explains it");
            verdict.violations.add(Violation::WriteUnexpected, what);
        }
    }
}

/// The state of a key after a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Known(Option<Version>),
    /// The record at this offset is unread. It may have written the key, deleted it, or left it unchanged.
    Unread(u64),
}

impl State {
    fn explains_revision(self, revision: Option<u64>) -> bool {
        match self {
            Self::Known(version) => version.map(|version| version.revision) == revision,
            Self::Unread(offset) => revision.is_none_or(|revision| revision == offset),
        }
    }

    fn explains_read(self, found: Option<Version>) -> bool {
        match self {
            Self::Known(version) => version == found,
            Self::Unread(_) => self.explains_revision(found.map(|version| version.revision)),
        }
    }
}

/// The successive states of one key, each with the offset of the record that caused it. The first has no record.
struct States(Vec<(Option<u64>, State)>);

impl States {
    fn of(key: u64, log: &BTreeMap<u64, Change>, unread: &BTreeSet<u64>) -> Self {
        let mut states = vec![(None, State::Known(None))];
        for (&revision, change) in log.iter().filter(|(_, change)| change.key == key) {
            states.push((Some(revision), State::Known(change.value.map(|value| Version { revision, value }))));
        }
        states.extend(unread.iter().map(|offset| (Some(*offset), State::Unread(*offset))));
        states.sort_unstable_by_key(|(offset, _)| *offset);
        Self(states)
    }

    /// Returns the states that the key may have had just before the state at `position`, the newest first.
    fn possible_before(&self, position: usize) -> impl Iterator<Item = State> {
        let known = self.0[..position].iter().rposition(|(_, state)| matches!(state, State::Known(_)));
        self.0[known.unwrap_or(0)..position].iter().rev().map(|(_, state)| *state)
    }
}

/// Checks the results of the operations on `key`, and their order in real time.
fn check_order(key: u64, operations: &[Operation], states: &States, verdict: &mut KeyVerdict) {
    let mut by_start: Vec<_> = operations.iter().enumerate().filter(|(_, operation)| operation.key == key).collect();
    by_start.sort_by_key(|(_, operation)| operation.span.asked);
    // The end time and the state of each operation that has begun, and the newest state of those that have ended.
    let (mut running, mut floor) = (BinaryHeap::new(), 0);
    for (index, operation) in by_start {
        while let Some(&Reverse((ended, position))) = running.peek()
            && ended < operation.span.asked
        {
            floor = floor.max(position);
            running.pop();
        }
        let position = match operation.response {
            Response::Written(revision) => check_write(operation, revision, floor, states, verdict),
            Response::Read(found) => check_read(operation, floor, states, verdict, |state| state.explains_read(found)),
            Response::Conflict(current) => {
                if !matches!(operation.request, Request::Swap { expected, .. } if expected != current) {
                    verdict.violations.add(Violation::WrongCondition, format!("{operation:?} should have succeeded"));
                }
                check_read(operation, floor, states, verdict, |state| state.explains_revision(current))
            }
            Response::Unknown => {
                if let Some(&revision) = verdict.unknown_applied.get(&index) {
                    check_write(operation, revision, floor, states, verdict);
                }
                // The write may have been applied after the client stopped waiting, so it constrains nothing.
                None
            }
            Response::NotApplied => None,
        };
        running.extend(position.map(|position| Reverse((operation.span.ended, position))));
    }
}

/// Checks a write that was applied at `revision`. Returns the position of its state, unless the write is lost.
fn check_write(
    operation: &Operation,
    revision: u64,
    floor: usize,
    states: &States,
    verdict: &mut KeyVerdict,
) -> Option<usize> {
    let position = states.0.binary_search_by_key(&Some(revision), |(offset, _)| *offset).ok()?;
    if position <= floor {
        let what = format!("{operation:?} is at {revision}, but {:?} was observed before it began", states.0[floor]);
        verdict.violations.add(Violation::WriteOutOfOrder, what);
    }
    let permits = |state: &State| match operation.request {
        Request::Swap { expected, .. } => state.explains_revision(expected),
        Request::Delete => *state != State::Known(None),
        Request::Get | Request::Put(_) => true,
    };
    match states.possible_before(position).filter(permits).last() {
        Some(state) => verdict.unverified += u64::from(matches!(state, State::Unread(_))),
        None => {
            let what = format!("{operation:?} was applied at {revision}, after {:?}", states.0[position - 1]);
            verdict.violations.add(Violation::WrongCondition, what);
        }
    }
    Some(position)
}

/// Returns the position of the first state from `floor` on that explains the result of a read.
fn check_read(
    operation: &Operation,
    floor: usize,
    states: &States,
    verdict: &mut KeyVerdict,
    explains: impl Fn(State) -> bool,
) -> Option<usize> {
    let position = (floor..states.0.len()).find(|position| explains(states.0[*position].1));
    match position {
        Some(position) => verdict.unverified += u64::from(matches!(states.0[position].1, State::Unread(_))),
        None => {
            let what = format!("{operation:?} matches no state of the key from {:?} on", states.0[floor]);
            verdict.violations.add(Violation::StaleRead, what);
        }
    }
    position
}

/// Checks that a watch reported exactly the changes of the log, from its start to its last change.
fn check_watch(watch: &Watch, log: &BTreeMap<u64, Change>, violations: &mut Violations) {
    let mut stored = log.range(watch.from..).map(|(revision, change)| (*revision, *change));
    for reported in &watch.changes {
        let expected = stored.next();
        if expected != Some(*reported) {
            let what = format!("a watch from {} reported {reported:?} where {expected:?} was next", watch.from);
            return violations.add(Violation::WatchDiffers, what);
        }
    }
}
