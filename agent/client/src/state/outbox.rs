//! The events that a replica has emitted and not yet seen in the log, and their comparison with the published ones.

use super::encoding::DROPPED_EVENT;
use super::machine::StateMachine;
use crate::client::Item;
use quorate_protocol::limits::{
    BATCH_RECORDS_MAX, RECORD_BYTES_MAX_CEILING, STREAM_BYTES_MAX, check_key, check_label, printable,
};
use quorate_protocol::record::{RECORD_HEADER_BYTES, Record};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The size of the outbox at which a replica stops applying commands until events are published.
pub(super) const OUTBOX_BYTES_MAX: usize = 16 << 20;
/// The maximum size of one command's events. They must fit in one append.
const COMMAND_EVENT_BYTES_MAX: usize = RECORD_BYTES_MAX_CEILING;
/// The size above which an append of events takes no further command's events.
const APPEND_BYTES: usize = 512 << 10;
/// An upper bound for the part of an event's record that [`Event`] does not store.
const EVENT_OVERHEAD_BYTES: usize = RECORD_HEADER_BYTES + STREAM_BYTES_MAX + "18446744073709551615".len();
/// How much of an event a description shows, in characters.
const SHOWN_CHARS: usize = 100;

/// An encoded event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Event {
    /// The offset of the command that emitted it.
    pub(super) cause: u64,
    kind: String,
    key: String,
    correlation: String,
    #[serde(with = "serde_bytes")]
    value: Vec<u8>,
}

impl Event {
    fn bytes(&self) -> usize {
        EVENT_OVERHEAD_BYTES + self.kind.len() + self.key.len() + self.correlation.len() + self.value.len()
    }

    fn to_record(&self, stream: &str) -> Record {
        Record {
            stream: stream.into(),
            key: self.key.clone(),
            kind: self.kind.clone(),
            headers: Vec::new(),
            correlation: self.correlation.clone(),
            causation: self.cause.to_string(),
            value: self.value.clone().into(),
        }
    }

    fn matches(&self, published: &Item) -> bool {
        let record = &published.stored.record;
        self.cause == cause_of(published)
            && self.value == record.value
            && self.kind == record.kind
            && self.key == record.key
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.kind == DROPPED_EVENT
    }

    pub(super) fn describe(&self) -> String {
        describe(self.cause, &self.kind, &self.key, &self.value)
    }
}

/// Returns the offset of the command that emitted a published event.
pub(super) fn cause_of(published: &Item) -> u64 {
    published.stored.record.causation.parse().unwrap_or(0)
}

fn describe(cause: u64, kind: &str, key: &str, value: &[u8]) -> String {
    let value = String::from_utf8_lossy(&value[..value.len().min(4 * SHOWN_CHARS + 1)]);
    let text = [kind, key, &value].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ");
    let shown: String = text.chars().take(SHOWN_CHARS).collect();
    format!("`{}{}` (offset {cause})", printable(&shown), if shown.len() < text.len() { "…" } else { "" })
}

/// The result of comparing a published event with the outbox.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// The event agrees, or was compared before.
    Done,
    /// The command that emitted the event is not applied yet.
    Early,
    Different(String),
    /// Earlier published events were not read.
    Gap,
}

/// The unconfirmed events, in order.
#[derive(Debug)]
pub(super) struct Outbox {
    /// The number that the first event has in the stream.
    first: u64,
    events: VecDeque<Event>,
    bytes: usize,
}

impl Outbox {
    pub(super) fn new(first: u64, events: VecDeque<Event>) -> Self {
        Self { first, bytes: events.iter().map(Event::bytes).sum(), events }
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Returns the number that the next emitted event gets.
    pub(super) fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    pub(super) fn events(&self) -> &VecDeque<Event> {
        &self.events
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= OUTBOX_BYTES_MAX
    }

    /// Adds the events of `command`, and returns how many of them cannot be appended. The limits do not depend on the
    /// replica, so that all replicas drop the same events.
    pub(super) fn push<M: StateMachine>(&mut self, command: &Item, events: &[M::Event], value_max: usize) -> u64 {
        let with = |kind: &str, key, value| Event {
            cause: command.offset,
            kind: kind.into(),
            key,
            correlation: command.stored.record.correlation.clone(),
            value,
        };
        let marker = |reason: &str| with(DROPPED_EVENT, reason.into(), b"null".into());
        let (start_bytes, mut dropped) = (self.bytes, 0);
        for (index, event) in events.iter().enumerate() {
            let (kind, key) = (M::event_type(event), M::event_key(event));
            let encoded = match serde_json::to_vec(event) {
                Err(_) => Err("not-json"),
                Ok(value) if value.len() > value_max => Err("too-large"),
                Ok(_) if check_label("type", kind).and(check_key(&key)).is_err() => Err("invalid-type-or-key"),
                Ok(value) => Ok(with(kind, key, value)),
            };
            let is_dropped = encoded.is_err();
            let encoded = encoded.unwrap_or_else(marker);
            let is_too_large = self.bytes - start_bytes + encoded.bytes() > COMMAND_EVENT_BYTES_MAX;
            if index > 0 && is_too_large || index + 1 == BATCH_RECORDS_MAX {
                self.add(marker("too-many"));
                return dropped + (events.len() - index) as u64;
            }
            dropped += u64::from(is_dropped);
            self.add(encoded);
        }
        dropped
    }

    fn add(&mut self, event: Event) {
        self.bytes += event.bytes();
        self.events.push_back(event);
    }

    fn pop(&mut self) {
        self.bytes -= self.events.pop_front().map_or(0, |event| event.bytes());
    }

    /// Returns the records of one append that starts with event number `from` and ends between two commands.
    pub(super) fn records(&self, from: u64, stream: &str) -> Vec<Record> {
        let skipped = usize::try_from(from - self.first).unwrap_or(usize::MAX).min(self.events.len());
        let (mut taken, mut bytes) = (0, 0);
        let mut rest = self.events.range(skipped..).peekable();
        while let Some(cause) = rest.peek().map(|event| event.cause) {
            let command = std::iter::from_fn(|| rest.next_if(|event| event.cause == cause));
            let (count, size) = command.fold((0, 0), |(count, size), event| (count + 1, size + event.bytes()));
            if taken > 0 && (bytes + size > APPEND_BYTES || taken + count > BATCH_RECORDS_MAX) {
                break;
            }
            (taken, bytes) = (taken + count, bytes + size);
        }
        self.events.range(skipped..skipped + taken).map(|event| event.to_record(stream)).collect()
    }

    /// Compares a published event with this replica's own, and removes it if they agree. The replica has applied all
    /// commands before the offset `applied`.
    pub(super) fn compare(&mut self, published: &Item, applied: u64) -> Comparison {
        let number = published.stored.seq;
        if number != self.first {
            return if number < self.first { Comparison::Done } else { Comparison::Gap };
        }
        let own = match self.events.front() {
            Some(own) if own.matches(published) => {
                self.pop();
                self.first += 1;
                return Comparison::Done;
            }
            Some(own) => own.describe(),
            None if cause_of(published) >= applied => return Comparison::Early,
            None => "nothing".into(),
        };
        let Record { kind, key, value, .. } = &published.stored.record;
        let published = describe(cause_of(published), kind, key, value);
        Comparison::Different(format!("event {number} was published as {published}, but this program emits {own}"))
    }

    /// Accepts a published event that differs, instead of this replica's events up to its command.
    /// Returns `false` if that command is not applied yet, and the call must be repeated afterwards.
    pub(super) fn adopt(&mut self, published: &Item, applied: u64) -> bool {
        let cause = cause_of(published);
        while self.events.front().is_some_and(|own| own.cause <= cause) {
            self.pop();
        }
        self.first += u64::from(cause < applied);
        cause < applied
    }

    /// Removes the events before the number `first`, which another replica has confirmed.
    pub(super) fn skip_to(&mut self, first: u64) {
        while self.first < first && !self.events.is_empty() {
            self.pop();
            self.first += 1;
        }
    }

    /// Removes and returns all events, as if they were confirmed.
    pub(super) fn take(&mut self) -> VecDeque<Event> {
        (self.first, self.bytes) = (self.end(), 0);
        std::mem::take(&mut self.events)
    }
}
