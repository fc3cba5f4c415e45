//! Buffers the records that some shards lack, until the input is verified as far as the other shards have it.
//!
//! After an interruption the backlog is small. It can be as large as the input if a shard was restored from a backup,
//! or if the input was replaced, so it spills to a temporary file.

use super::output::{CliError, Outcome};
use quorate_protocol::api::progress::Progress;
use quorate_protocol::record::{Record, decode_batch, encode_batch};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use tempfile::SpooledTempFile;

const IN_MEMORY_BYTES_MAX: usize = 32 << 20;

/// A record and its position in the input.
#[derive(Debug, PartialEq)]
pub(crate) struct InputRecord {
    pub(crate) line: u64,
    /// The count and hash of the input up to and including this record.
    pub(crate) progress: Progress,
    /// The index of the log that gets the record, if the input has an id.
    pub(crate) log: usize,
    pub(crate) record: Record,
}

/// Records that wait to be appended, in input order.
pub(crate) struct Backlog {
    file: BufWriter<SpooledTempFile>,
    records: u64,
}

impl Default for Backlog {
    fn default() -> Self {
        Self { file: BufWriter::new(tempfile::spooled_tempfile(IN_MEMORY_BYTES_MAX)), records: 0 }
    }
}

impl Backlog {
    pub(crate) fn push(&mut self, InputRecord { line, progress, log, record }: &InputRecord) -> Result<(), CliError> {
        let batch =
            encode_batch([record].into_iter()).map_err(|why| buffer_error(io::Error::other(why.to_string())))?;
        let numbers = [*line, progress.lines, *log as u64, batch.len() as u64].map(u64::to_le_bytes);
        for part in [numbers.as_flattened(), &progress.hash.to_le_bytes(), &batch[..]] {
            self.file.write_all(part).map_err(buffer_error)?;
        }
        self.records += 1;
        Ok(())
    }

    pub(crate) fn into_records(self) -> Result<impl Iterator<Item = Result<InputRecord, CliError>>, CliError> {
        let mut file = self.file.into_inner().map_err(|error| buffer_error(error.into_error()))?;
        file.rewind().map_err(buffer_error)?;
        let mut file = BufReader::new(file);
        Ok((0..self.records).map(move |_| read_record(&mut file).map_err(buffer_error)))
    }
}

fn read_record(from: &mut impl Read) -> io::Result<InputRecord> {
    let (mut numbers, mut hash) = ([[0; 8]; 4], [0; 16]);
    from.read_exact(numbers.as_flattened_mut())?;
    from.read_exact(&mut hash)?;
    let [line, lines, log, len] = numbers.map(u64::from_le_bytes);
    let mut batch = vec![0; len as usize];
    from.read_exact(&mut batch)?;
    let stored = decode_batch(&batch.into()).ok().and_then(|mut all| all.pop()).ok_or(io::ErrorKind::InvalidData)?;
    let progress = Progress { lines, hash: u128::from_le_bytes(hash) };
    Ok(InputRecord { line, progress, log: log as usize, record: stored.record })
}

fn buffer_error(error: io::Error) -> CliError {
    let next = "set TMPDIR to a directory with more space";
    CliError::system("cannot buffer the missing records in a temporary file", &error, next).outcome(Outcome::NotApplied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_returns_its_records_in_order_after_spilling_to_a_file() {
        let record = |line: u64| InputRecord {
            line,
            progress: Progress { lines: line - 1, hash: u128::MAX - u128::from(line) },
            log: line as usize % 3,
            record: Record { key: line.to_string(), ..Record::of(vec![line as u8; IN_MEMORY_BYTES_MAX / 32]) },
        };
        let mut backlog = Backlog::default();
        (1..=34).for_each(|line| backlog.push(&record(line)).unwrap());
        assert!(backlog.file.get_ref().is_rolled());
        assert!(backlog.into_records().unwrap().map(Result::unwrap).eq((1..=34).map(record)));
    }
}
