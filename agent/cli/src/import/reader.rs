//! The reader thread of an import: turns the input into batches, and reports what it skips, excludes or drops.

use super::source::{Selection, Source};
use super::{dead_letters::identify, imported::Imported, kafka_keys::KafkaKeys, losses, route::Route};
use crate::backlog::{Backlog, InputRecord};
use crate::output::{CliError, Exit, Outcome};
use quorate_protocol::api::progress::Progress;
use quorate_protocol::limits::{is_reserved_stream, shown};
use quorate_protocol::record::Record;
use std::collections::{BTreeMap, BTreeSet};
use std::{io::Read, mem::replace};

/// Maximum number of records per batch. A batch is also limited to `BATCH_BYTES`, unless a single record is larger.
const BATCH_RECORDS: usize = 512;
const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of dropped JSON fields that warnings list by name. An input may use data as field names, so there can
/// be any number of distinct names.
const FIELDS_NAMED_MAX: usize = 32;

/// A message from the reader thread. The batches of one log arrive in input order.
#[derive(Debug)]
pub(super) enum Message {
    /// A batch for the log with this index.
    Batch(usize, Batch),
    /// The code and the message of a warning.
    Warning(&'static str, String),
    /// This many selected records were verified and skipped, because earlier runs imported them.
    Skipped(u64),
    /// This many records were left out since the previous `Excluded` message. They are outside the stream given with
    /// `--stream`, or are durable events (user events that are stored in the log).
    Excluded(u64),
    Failed(CliError),
}

/// Records that are appended together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) records: Vec<Record>,
    /// The input line number of each record.
    pub(super) lines: Vec<u64>,
    /// The count and hash of all selected records up to the end of this batch.
    pub(super) progress: Progress,
    bytes: usize,
}

/// The state of one pass over the input.
pub(super) struct Reader<S> {
    /// Sends a message to the command. Returns `false` once the command has stopped receiving.
    send: S,
    is_closed: bool,
    route: Route,
    kafka_keys: KafkaKeys,
    /// The size of the largest value that may be sent.
    value_max: usize,
    /// The batch that is being filled for each log, by index.
    batches: BTreeMap<usize, Batch>,
    /// The new records that wait until the input is verified. `None` if they need not wait.
    backlog: Option<Backlog>,
    excluded: u64,
    dropped: BTreeSet<String>,
    /// Whether fields and records that cannot be stored are only reported.
    pub(super) allows_loss: bool,
    /// The imported streams, as far as they are known.
    pub(super) streams: BTreeSet<String>,
}

impl<S: FnMut(Message) -> bool> Reader<S> {
    /// Creates a reader. With a `backlog`, it sends no record before it has verified those of earlier runs.
    pub(super) fn new(
        route: Route,
        kafka_keys: KafkaKeys,
        value_max: usize,
        backlog: Option<Backlog>,
        send: S,
    ) -> Self {
        let (batches, dropped) = (BTreeMap::new(), BTreeSet::new());
        Self {
            send,
            is_closed: false,
            route,
            kafka_keys,
            value_max,
            batches,
            backlog,
            excluded: 0,
            dropped,
            allows_loss: false,
            streams: BTreeSet::new(),
        }
    }

    /// Reads until the end of the input or the first error. Records before an invalid line are still sent.
    pub(super) fn run(mut self, source: Source<impl Read>, selection: &Selection, imported: Imported, has_id: bool) {
        let result = self.read(source, selection, imported, has_id);
        self.flush();
        if let Err(error) = result {
            self.emit(Message::Failed(error));
        }
    }

    fn read(
        &mut self,
        mut source: Source<impl Read>,
        selection: &Selection,
        mut imported: Imported,
        has_id: bool,
    ) -> Result<(), CliError> {
        let (mut progress, mut skipped, mut has_reserved, mut has_kafka_key) = (Progress::default(), 0, false, false);
        let mut has_retry = false;
        // A pipe's writer may pause indefinitely, so flush before each read that can block.
        while let Some(mut line) = source.next(|| self.flush())? {
            if self.is_closed {
                return Ok(());
            }
            if !self.allows_loss {
                losses::check(&line, source.number(), selection)?;
            }
            let was_verified = imported.is_verified();
            let texts = source.texts();
            let is_covered =
                !was_verified && imported.covers(&line, texts).map_err(|mismatch| mismatch.error(has_id))?;
            if selection.includes(&line.record.stream) {
                // The first line of a pipe decides for the others.
                self.route.decide(line.partition.map(|partition| partition.count));
                self.route.advance(&mut progress, texts.plain, &line);
                if identify(&mut line.record, texts.plain, &mut self.streams) && !replace(&mut has_retry, true) {
                    let what = "dead letters without originals become new records, unless they keep their shard number";
                    self.emit(Message::Warning("dead_letter", what.into()));
                }
                if is_covered {
                    skipped += 1;
                } else {
                    // If its shard refused the line, others would have later ones, and it could not be corrected.
                    if line.record.value.len() > self.value_max
                        && let Err(why) = line.record.check(self.value_max)
                    {
                        let what = format!("line {} was refused ({why})", source.number());
                        return Err(CliError::new(Exit::Error, what, "shorten it").outcome(Outcome::NotApplied));
                    }
                    let log = self.route.index(&line, progress.lines);
                    if let Some(what) = self.kafka_keys.check(&line, source.number(), self.route, log)?
                        && !replace(&mut has_kafka_key, true)
                    {
                        self.emit(Message::Warning("kafka_keys", what.into()));
                    }
                    self.report_dropped(source.number(), line.dropped);
                    let record = InputRecord { line: source.number(), progress, log, record: line.record };
                    match self.backlog.as_mut().filter(|_| !was_verified) {
                        Some(backlog) => backlog.push(&record)?,
                        None => self.push(record),
                    }
                }
            } else if selection.0.is_none() && is_reserved_stream(&line.record.stream) {
                if !replace(&mut has_reserved, true) {
                    let what = format!("from line {} on, the records of $ streams are left out", source.number());
                    let hint = "to copy keys, use `quorate kv export` and `quorate kv import`";
                    self.emit(Message::Warning("excluded", format!("{what}; {hint}")));
                }
            } else {
                self.excluded += 1;
            }
            if !was_verified && imported.is_verified() {
                if skipped > 0 {
                    self.emit(Message::Skipped(skipped));
                }
                for record in self.backlog.take().unwrap_or_default().into_records()? {
                    self.push(record?);
                }
            }
        }
        imported.finish().map_err(|mismatch| mismatch.error(has_id))
    }

    fn push(&mut self, InputRecord { line, progress, log: index, record }: InputRecord) {
        let len = record.encoded_len();
        let is_full = |batch: &Batch| batch.records.len() == BATCH_RECORDS || batch.bytes + len > BATCH_BYTES;
        if self.batches.get(&index).is_some_and(is_full)
            && let Some(full) = self.batches.remove(&index)
        {
            self.emit(Message::Batch(index, full));
        }
        let batch = self.batches.entry(index).or_default();
        batch.records.push(record);
        batch.lines.push(line);
        batch.progress = progress;
        batch.bytes += len;
    }

    fn flush(&mut self) {
        while let Some((index, batch)) = self.batches.pop_first() {
            self.emit(Message::Batch(index, batch));
        }
        if self.excluded > 0 {
            let excluded = std::mem::take(&mut self.excluded);
            self.emit(Message::Excluded(excluded));
        }
    }

    /// Warns once about each dropped field, at the first line that contains it.
    fn report_dropped(&mut self, line: u64, fields: Vec<String>) {
        let mut new = Vec::new();
        for field in fields {
            if self.dropped.len() <= FIELDS_NAMED_MAX && !self.dropped.contains(&field) {
                let is_named = self.dropped.len() < FIELDS_NAMED_MAX;
                new.push(if is_named { shown(&field) } else { "and others, which are not listed".to_owned() });
                self.dropped.insert(field);
            }
        }
        if !new.is_empty() {
            let what =
                format!("from line {line} on, fields that a record does not have are dropped: {}", new.join(", "));
            let hint = "to keep whole lines as values, use `quorate append -`";
            self.emit(Message::Warning("dropped_fields", format!("{what}; {hint}")));
        }
    }

    fn emit(&mut self, message: Message) {
        self.is_closed = self.is_closed || !(self.send)(message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resume::{Prefix, Prefixes};

    #[test]
    fn warnings_about_dropped_fields_are_deduplicated_and_bounded() {
        let input: String = (0..200).map(|n| format!("{{\"unit\":1,\"f{}\":1,\"value\":1}}\n", n / 2)).collect();
        let mut warnings = Vec::new();
        let route = Route::of(&Prefixes::new("", vec![Prefix::default()]));
        let mut reader = Reader::new(route, KafkaKeys::default(), usize::MAX, None, |message| {
            if let Message::Warning(_, text) = message {
                warnings.push(text);
            }
            true
        });
        reader.allows_loss = true;
        reader.run(Source::new(input.as_bytes()), &Selection(None), Imported::default(), true);
        assert!(warnings[0].contains("line 1 on") && warnings[0].contains(r#": "unit", "f0";"#), "{}", warnings[0]);
        assert!(warnings[1].contains("line 3 on") && warnings[1].contains(r#": "f1";"#), "{}", warnings[1]);
        assert_eq!(warnings.len(), FIELDS_NAMED_MAX);
        assert!(warnings[FIELDS_NAMED_MAX - 1].contains("and others"));
    }
}
