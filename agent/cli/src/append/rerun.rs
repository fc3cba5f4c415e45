//! Decides which lines of `append - --topic --id` to skip, because their shards have them from earlier runs.
//!
//! Shards stop at different lines. A line that its shard lacks is held back until the input is verified up to the last
//! line that any shard has, so that a changed input appends nothing.

use super::batches::InputError;
use crate::backlog::{Backlog, InputRecord};
use crate::output::CliError;
use crate::resume::Prefixes;

/// Lines to append, in input order.
pub(super) type Lines = Box<dyn Iterator<Item = Result<InputRecord, CliError>>>;

/// The verification of the lines that earlier runs appended.
pub(super) struct Rerun {
    pub(super) prefixes: Prefixes,
    /// The number of lines that have been compared.
    read: u64,
    pub(super) skipped: u64,
    backlog: Backlog,
}

impl Rerun {
    pub(super) fn new(prefixes: Prefixes) -> Self {
        Self { prefixes, read: 0, skipped: 0, backlog: Backlog::default() }
    }

    pub(super) fn is_verified(&self) -> bool {
        self.read >= self.prefixes.lines()
    }

    /// Takes the next lines of the input, and returns those that can be appended now.
    pub(super) fn filter(
        &mut self,
        mut lines: impl Iterator<Item = InputRecord> + 'static,
    ) -> Result<Lines, InputError> {
        while !self.is_verified() {
            let Some(line) = lines.next() else { return Ok(Box::new(std::iter::empty())) };
            if self.prefixes.contradicts(line.progress) {
                return Err(InputError::Changed);
            }
            if self.prefixes.contains(line.log, line.line) {
                self.skipped += 1;
            } else {
                self.backlog.push(&line).map_err(InputError::Failed)?;
            }
            self.read = line.line;
        }
        let missing = std::mem::take(&mut self.backlog).into_records().map_err(InputError::Failed)?;
        Ok(Box::new(missing.chain(lines.map(Ok))))
    }

    /// Checks, at the end of the input, that it had all lines of earlier runs.
    pub(super) fn finish(&self) -> Result<(), InputError> {
        if self.is_verified() { Ok(()) } else { Err(InputError::Short(self.read)) }
    }
}
