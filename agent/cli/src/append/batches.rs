//! Groups lines into the batches of `append - --batch N`.
//!
//! A batch that exceeds the maximum entry size has to be split. All its lines are validated first, so that an invalid
//! line never leaves a partial batch in the log.

use crate::output::CliError;
use bytes::Bytes;
use quorate_protocol::api::progress::Progress;
use quorate_protocol::limits::{BATCH_BYTES_MAX, check_key, shown};
use quorate_protocol::record::{BATCH_HEADER_BYTES, Record};
use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use tempfile::SpooledTempFile;

/// Number of complete batches that are accumulated before a flush while more input is available.
const BATCHES_PER_FLUSH: usize = 1_024;
/// Maximum number of bytes buffered in memory for a batch that is too large for one log entry. Beyond this limit the
/// batch spills to a temporary file, because a batch can reach 64 GiB.
const IN_MEMORY_BYTES_MAX: usize = 64 << 20;

/// Converts lines into records.
pub(super) struct LineFormat {
    /// The fields that all records share.
    pub(super) template: Record,
    /// The text whose first occurrence separates a line's key from its value. It is not empty.
    pub(super) key_separator: Option<String>,
}

impl LineFormat {
    /// Returns the record of line `number`. Validates only a key that the line contains.
    fn record(&self, number: u64, line: Vec<u8>) -> Result<Record, InputError> {
        let Some(separator) = &self.key_separator else {
            return Ok(Record { value: line.into(), ..self.template.clone() });
        };
        let invalid = |why: String| InputError::Line(number, why);
        let at = line.windows(separator.len()).position(|window| window == separator.as_bytes());
        let at = at.ok_or_else(|| invalid(format!("it has no key separator {}", shown(separator))))?;
        let key = str::from_utf8(&line[..at]).map_err(|_| invalid("its key is not UTF-8".into()))?.to_owned();
        check_key(&key).map_err(|why| invalid(why.to_string()))?;
        Ok(Record { key, value: Bytes::from(line).slice(at + separator.len()..), ..self.template.clone() })
    }

    /// Returns the line from which `record` was made.
    fn line<'a>(&self, record: &'a Record) -> Cow<'a, [u8]> {
        match &self.key_separator {
            Some(separator) => [record.key.as_bytes(), separator.as_bytes(), &record.value[..]].concat().into(),
            None => Cow::Borrowed(&record.value[..]),
        }
    }
}

/// Records that are appended atomically. `progress` is the line count and hash of the input up to the last of them.
#[derive(Debug, PartialEq)]
pub(super) struct Batch {
    pub(super) records: Vec<Record>,
    pub(super) progress: Progress,
}

/// A message from the stdin reader thread. Messages arrive in input order.
#[derive(Debug, PartialEq)]
pub(super) enum Input {
    /// Batches of consecutive lines.
    Batches(Vec<Batch>),
    /// A human-readable note for stderr.
    Note(String),
    /// The code and the message of a warning.
    Warning(&'static str, String),
    /// The input lines that earlier runs of the command appended were verified and skipped.
    Skipped,
    /// Reading stopped with an error. This is the last message.
    InputError(InputError),
}

/// The reason that reading stopped before the end of stdin. No part of the affected batch was sent.
#[derive(Debug, PartialEq)]
pub(crate) enum InputError {
    /// An invalid line: its 1-based number and the reason.
    Line(u64, String),
    /// Reading stdin failed: the 1-based number of the line being read, and the error.
    Unreadable(u64, String),
    /// Stdin ended after this many lines, fewer than earlier runs with the same `--id` appended.
    Short(u64),
    /// The first lines of stdin differ from those that earlier runs with the same `--id` appended.
    Changed,
    /// A batch that is too large for one log entry could not be validated or buffered.
    Failed(CliError),
    /// The receiving end of the channel was closed.
    Closed,
}

/// The receiver of the stdin reader's batches and messages.
pub(super) trait Sink {
    /// Sends `input`, or fails with [`InputError::Closed`].
    fn send(&mut self, input: Input) -> Result<(), InputError>;

    /// Returns the size of the largest value that the cluster accepts.
    fn value_max(&mut self) -> Result<usize, CliError>;
}

/// Accumulates lines into the open batch, and holds complete batches until they are flushed.
pub(super) struct Batcher<'a> {
    format: &'a LineFormat,
    per_batch: u64,
    /// The line count and hash of all input that precedes the batch being filled. `None` without `--id`, because lines
    /// are then not hashed.
    pub(super) progress: Option<Progress>,
    /// The input line number at which the batch that is being filled starts. The next field, `lines`, counts that
    /// batch's lines.
    first: u64,
    lines: u64,
    /// The records of the batch that is being filled, as long as they fit in one log entry. The next field, `bytes`, is
    /// their encoded size.
    records: Vec<Record>,
    bytes: usize,
    /// Buffers the batch that is being filled once it is too large for one log entry.
    oversized: Option<Oversized>,
    ready: Vec<Batch>,
}

struct Oversized {
    lines: BufWriter<SpooledTempFile>,
    value_max: usize,
}

impl Oversized {
    fn push(&mut self, number: u64, record: &Record, format: &LineFormat) -> Result<(), InputError> {
        record.check(self.value_max).map_err(|why| InputError::Line(number, why.to_string()))?;
        self.lines.write_all(&format.line(record)).and_then(|()| self.lines.write_all(b"\n")).map_err(buffer_error)
    }
}

fn buffer_error(error: io::Error) -> InputError {
    let next = "use a smaller --batch, or set TMPDIR to a directory with more space";
    InputError::Failed(CliError::system("cannot buffer a batch in a temporary file", &error, next))
}

impl<'a> Batcher<'a> {
    pub(super) fn new(format: &'a LineFormat, per_batch: usize, progress: Option<Progress>) -> Self {
        let (records, ready, per_batch) = (Vec::new(), Vec::new(), per_batch as u64);
        Self { format, per_batch, progress, first: 0, lines: 0, records, bytes: 0, oversized: None, ready }
    }

    /// Adds line `number` to the open batch, and completes the batch if it is full.
    pub(super) fn push(&mut self, number: u64, line: Vec<u8>, sink: &mut impl Sink) -> Result<(), InputError> {
        if self.lines == 0 {
            self.first = number;
        }
        self.lines += 1;
        let record = self.format.record(number, line)?;
        if self.oversized.is_none() && !self.fits(&record) {
            let value_max = sink.value_max().map_err(InputError::Failed)?;
            let lines = BufWriter::new(tempfile::spooled_tempfile(IN_MEMORY_BYTES_MAX));
            let oversized = self.oversized.insert(Oversized { lines, value_max });
            self.bytes = 0;
            for (number, record) in (self.first..).zip(self.records.drain(..)) {
                oversized.push(number, &record, self.format)?;
            }
        }
        match &mut self.oversized {
            Some(oversized) => oversized.push(number, &record, self.format)?,
            None => self.add(record),
        }
        if self.lines == self.per_batch {
            self.close(sink)?;
        }
        if self.ready.len() >= BATCHES_PER_FLUSH { self.flush(sink) } else { Ok(()) }
    }

    /// Completes the open batch, even if it is not full.
    pub(super) fn close(&mut self, sink: &mut impl Sink) -> Result<(), InputError> {
        let lines = std::mem::take(&mut self.lines);
        if let Some(oversized) = self.oversized.take() {
            let mut spooled = oversized.lines.into_inner().map_err(|error| buffer_error(error.into_error()))?;
            spooled.rewind().map_err(buffer_error)?;
            self.flush(sink)?;
            let (first, last) = (self.first, self.first + lines - 1);
            let what = format!("lines {first} to {last} exceed the {BATCH_BYTES_MAX} bytes of one entry");
            let effect = "they are appended in parts, and a failure can leave only some of them in the log";
            sink.send(Input::Warning("batch_split", format!("{what}: {effect}; use a smaller --batch")))?;
            for (number, line) in (first..).zip(BufReader::new(spooled).split(b'\n')) {
                let record = self.format.record(number, line.map_err(buffer_error)?)?;
                if !self.fits(&record) {
                    self.seal();
                    self.flush(sink)?;
                }
                self.add(record);
            }
        }
        if !self.records.is_empty() {
            self.seal();
        }
        Ok(())
    }

    /// Sends the complete batches to `sink`.
    pub(super) fn flush(&mut self, sink: &mut impl Sink) -> Result<(), InputError> {
        if self.ready.is_empty() { Ok(()) } else { sink.send(Input::Batches(std::mem::take(&mut self.ready))) }
    }

    fn fits(&self, record: &Record) -> bool {
        self.records.is_empty() || BATCH_HEADER_BYTES + self.bytes + record.encoded_len() <= BATCH_BYTES_MAX
    }

    fn add(&mut self, record: Record) {
        self.bytes += record.encoded_len();
        self.records.push(record);
    }

    fn seal(&mut self) {
        let records = std::mem::take(&mut self.records);
        self.bytes = 0;
        if let Some(progress) = &mut self.progress {
            records.iter().for_each(|record| progress.advance(&self.format.line(record)));
        }
        self.ready.push(Batch { records, progress: self.progress.unwrap_or_default() });
    }
}
