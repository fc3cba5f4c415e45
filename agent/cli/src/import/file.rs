//! A regular file as the input of an import. It is validated completely before anything is appended.

use super::losses;
use super::source::{ByText, Selection, Source};
use crate::output::{CliError, Exit, Outcome};
use quorate_protocol::api::progress::Progress;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek, Take};
use xxhash_rust::xxh3::Xxh3;

/// Number of leading records that identify a file imported without `--id`. One is too few, because unrelated files
/// often share a header record.
pub(super) const HEAD_RECORDS: u64 = 2;

/// The counts and hashes of the records by which a file is recognised.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fingerprint {
    /// The first record alone.
    pub(super) first: Progress,
    /// The first [`HEAD_RECORDS`] records.
    pub(super) head: Progress,
    /// All records after those.
    pub(super) tail: Progress,
}

impl Fingerprint {
    fn advance(&mut self, text: &[u8]) {
        if self.head.lines < HEAD_RECORDS { &mut self.head } else { &mut self.tail }.advance(text);
        if self.head.lines == 1 {
            self.first = self.head;
        }
    }
}

/// The result of the validation pass over a file. The fields `fingerprints` and `streams` ignore durable events (user
/// events that are stored in the log), unless this run imports the stream of those events. See [`Selection::scope`].
#[derive(Debug)]
pub(super) struct CheckedFile {
    file: File,
    /// Number of bytes validated. Data appended to the file since then is left for the next run.
    len: u64,
    /// The hash of the first `len` bytes.
    pub(super) hash: u128,
    pub(super) fingerprints: ByText<Fingerprint>,
    pub(super) streams: BTreeSet<String>,
    /// The number of partitions that all selected records with Kafka's keys name. Without such records, the first
    /// number that any names.
    pub(super) partitions: Option<u32>,
    pub(super) has_kafka_keys: bool,
    /// The size in bytes of the largest value among the records selected for import.
    largest: usize,
}

impl CheckedFile {
    pub(super) fn read(file: File, selection: &Selection, allows_loss: bool) -> Result<Self, CliError> {
        let mut hashed = HashingReader { file: &file, hash: Xxh3::new(), len: 0 };
        let mut fingerprints = ByText::<Fingerprint>::default();
        let (mut first_count, mut kafka_count) = (None, None);
        let (mut streams, mut largest) = (BTreeSet::new(), 0);
        let (mut source, scope) = (Source::new(&mut hashed), selection.scope());
        while let Some(line) = source.next(|| {})? {
            if !allows_loss {
                losses::check(&line, source.number(), selection)?;
            }
            if selection.includes(&line.record.stream) {
                largest = largest.max(line.record.value.len());
                let count = line.partition.map(|partition| partition.count);
                first_count = first_count.or(count);
                if line.record.has_kafka_key() && *kafka_count.get_or_insert(count) != count {
                    kafka_count = Some(None);
                }
            }
            if scope.includes(&line.record.stream) {
                fingerprints.plain.advance(source.texts().plain);
                fingerprints.verbatim.advance(source.texts().verbatim);
                streams.insert(line.record.stream);
            }
        }
        let (len, hash) = (hashed.len, hashed.hash.digest128());
        let (partitions, has_kafka_keys) = (kafka_count.unwrap_or(first_count), kafka_count.is_some());
        Ok(Self { file, len, hash, fingerprints, streams, partitions, has_kafka_keys, largest })
    }

    /// Starts another pass over the file. Passes share the file position, so the previous one must have finished.
    pub(super) fn pass(&self) -> Result<Source<Take<File>>, CliError> {
        let rewound = self.file.try_clone().and_then(|mut file| file.rewind().map(|()| file));
        let file = rewound.map_err(|e| CliError::system("cannot read the file again", &e, "nothing was appended"))?;
        Ok(Source::new(file.take(self.len)))
    }

    /// Rejects the file if a selected value is larger than the cluster accepts.
    pub(super) fn check_values(&self, selection: &Selection, value_max: usize) -> Result<(), CliError> {
        if self.largest <= value_max {
            return Ok(());
        }
        let mut source = self.pass()?;
        while let Some(line) = source.next_of(selection)? {
            if let Err(why) = line.record.check(value_max) {
                let what = format!("line {} was refused ({why})", source.number());
                let hint = "nothing was appended; shorten it and run the command again";
                return Err(CliError::new(Exit::Error, what, hint).outcome(Outcome::NotApplied));
            }
        }
        Ok(())
    }
}

/// Runs a pass over the file on a blocking thread, so that the connection to the agent stays alive.
pub(super) async fn blocking<T: Send + 'static>(
    pass: impl FnOnce() -> Result<T, CliError> + Send + 'static,
) -> Result<T, CliError> {
    let result = tokio::task::spawn_blocking(pass).await;
    result.map_err(|error| CliError::system("cannot read the file", &error, "report this as a bug"))?
}

/// A reader that hashes and counts the bytes read through it.
struct HashingReader<'a> {
    file: &'a File,
    hash: Xxh3,
    len: u64,
}

impl Read for HashingReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(into)?;
        self.hash.update(into.get(..read).unwrap_or_default());
        self.len += read as u64;
        Ok(read)
    }
}
