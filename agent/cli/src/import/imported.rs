//! Tracks the parts of an input that earlier runs imported: decides which records to skip, and verifies them as they
//! are read.

use super::route::Route;
use super::source::{ByText, Selection};
use crate::output::{CliError, Exit, Outcome, records};
use crate::resume::Prefixes;
use quorate_gateway::json::record_input::Decoded;
use quorate_protocol::api::progress::Progress;
use std::collections::BTreeMap;

/// The previously imported parts of one input, and how much of each has been read in this run.
#[derive(Clone, Debug, Default)]
pub(super) struct Imported {
    /// The parts of the input that earlier runs imported without `--stream`. Such runs import every record except
    /// durable events (user events that are stored in the log). The next field, `by_stream`, has the parts imported
    /// with `--stream`.
    all_streams: Parts,
    by_stream: BTreeMap<String, Parts>,
    /// Number of previously imported parts that this run has not yet read to their end.
    unread: usize,
    prefixes: Vec<Prefixes>,
}

#[derive(Clone, Debug, Default)]
struct Parts {
    /// Number of input records read so far that belong to this selection (one stream, or all streams).
    position: u64,
    /// The previously imported parts that this run has not yet read to their end, in descending order of `start`.
    open: Vec<Part>,
}

#[derive(Clone, Debug)]
struct Part {
    /// The position at which this imported part starts in the input. It counts only the records that the earlier run
    /// selected: those of one stream, or those of all streams.
    start: u64,
    prefix: Prefixes,
    route: Route,
    read: ByText<Progress>,
}

impl Part {
    /// Consumes the next line of this part, and returns whether its log has it.
    fn covers(&mut self, line: &Decoded, texts: ByText<&[u8]>) -> Result<bool, Mismatch> {
        let ByText { plain, verbatim } = &mut self.read;
        self.route.advance(plain, texts.plain, line);
        self.route.advance(verbatim, texts.verbatim, line);
        if self.prefix.by_log().iter().any(|prefix| prefix.contradicts(*plain) && prefix.contradicts(*verbatim)) {
            return Err(Mismatch::Changed(self.prefix.lines()));
        }
        Ok(self.prefix.contains(self.route.index(line, plain.lines), plain.lines))
    }
}

/// A difference between the input and the records that earlier runs imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mismatch {
    /// A previously imported part of the input now has different contents. The number is the part's length in records.
    Changed(u64),
    /// The input ends after only `found` of the `imported` records that an earlier run imported.
    Short { found: u64, imported: u64 },
}

impl Imported {
    /// Registers a previously imported part of the input, which begins after `start` records of `selection`.
    pub(super) fn add(&mut self, selection: &Selection, start: u64, prefix: Prefixes) {
        if prefix.lines() == 0 {
            return;
        }
        let parts = match &selection.0 {
            Some(stream) => self.by_stream.entry(stream.clone()).or_default(),
            None => &mut self.all_streams,
        };
        let at = parts.open.partition_point(|part| part.start > start);
        parts
            .open
            .insert(at, Part { start, prefix: prefix.clone(), route: Route::of(&prefix), read: ByText::default() });
        self.unread += 1;
        self.prefixes.push(prefix);
    }

    pub(super) fn prefixes(&self) -> &[Prefixes] {
        &self.prefixes
    }

    pub(super) fn has_stream_parts(&self) -> bool {
        !self.by_stream.is_empty()
    }

    /// Returns whether every previously imported part of the input has been read and found unchanged.
    pub(super) fn is_verified(&self) -> bool {
        self.unread == 0
    }

    /// Returns the position, counted in input records, at which the last part imported without `--stream` ends.
    pub(super) fn end(&self) -> u64 {
        self.all_streams.open.iter().map(|part| part.start + part.prefix.lines()).max().unwrap_or(0)
    }

    /// Consumes the next line of the input, and returns whether an earlier run imported it.
    pub(super) fn covers(&mut self, line: &Decoded, texts: ByText<&[u8]>) -> Result<bool, Mismatch> {
        let (mut is_covered, stream) = (false, line.record.stream.as_str());
        let all_streams = Selection(None).includes(stream).then_some(&mut self.all_streams);
        for parts in all_streams.into_iter().chain(self.by_stream.get_mut(stream)) {
            let (position, before) = (parts.position, parts.open.len());
            let waiting = parts.open.partition_point(|part| part.start > position);
            for part in &mut parts.open[waiting..] {
                is_covered |= part.covers(line, texts)?;
            }
            parts.open.extract_if(waiting.., |part| part.read.plain.lines == part.prefix.lines()).for_each(drop);
            self.unread -= before - parts.open.len();
            parts.position += 1;
        }
        Ok(is_covered)
    }

    /// Checks, at the end of the input, that the input contained every previously imported part in full.
    pub(super) fn finish(&self) -> Result<(), Mismatch> {
        let mut open = self.by_stream.values().chain([&self.all_streams]).flat_map(|parts| &parts.open);
        open.next()
            .map_or(Ok(()), |part| Err(Mismatch::Short { found: part.read.plain.lines, imported: part.prefix.lines() }))
    }
}

impl Mismatch {
    pub(super) fn error(self, has_id: bool) -> CliError {
        let earlier = if has_id { "with this id" } else { "from a file that begins like this one" };
        conflict(match self {
            Self::Changed(imported) => format!("the input differs from the {} imported {earlier}", records(imported)),
            Self::Short { found, imported } => {
                format!("the input has {}, and {imported} were imported {earlier}", records(found))
            }
        })
    }
}

/// Returns the error for an input that changed after part of it was imported.
pub(super) fn conflict(what: String) -> CliError {
    let hint = "nothing was appended: an imported file may grow, but not change; to import all its records, give it a new --id";
    CliError::new(Exit::Conflict, what, hint).outcome(Outcome::NotApplied)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resume::Prefix;
    use quorate_protocol::record::Record;

    /// Builds the `Prefix` (count and hash) that importing the space-separated `lines` would store. In these tests, the
    /// first letter of a line names its stream.
    fn part(lines: &str) -> Prefix {
        let mut progress = Progress::default();
        lines.split(' ').for_each(|line| progress.advance(line.as_bytes()));
        Prefix { lines: progress.lines, hash: Some(progress.hash), first_offset: None }
    }

    fn remaining(parts: &[(Option<&str>, u64, Prefix)], input: &str) -> Result<String, Mismatch> {
        let mut imported = Imported::default();
        for (stream, start, prefix) in parts {
            imported.add(&Selection(stream.map(str::to_owned)), *start, Prefixes::new("", vec![*prefix]));
        }
        let mut rest = Vec::new();
        for line in input.split(' ') {
            let record = Record { stream: line[..1].into(), ..Record::default() };
            let texts = ByText { plain: line.as_bytes(), verbatim: line.as_bytes() };
            if !imported.covers(&Decoded { record, partition: None, dropped: Vec::new() }, texts)? {
                rest.push(line);
            }
        }
        assert_eq!(imported.is_verified(), imported.finish().is_ok());
        imported.finish().map(|()| rest.join(" "))
    }

    #[test]
    fn import_skips_parts_of_earlier_runs_that_overlap_or_adjoin() {
        let parts = [(None, 0, part("a1 b1")), (Some("a"), 0, part("a1 a2 a3")), (None, 2, part("b2"))];
        assert_eq!(remaining(&parts, "a1 b1 b2 a2 b3 a3 a4").as_deref(), Ok("b3 a4"));
    }

    #[test]
    fn previously_imported_part_that_changed_or_shrank_is_reported_as_mismatch() {
        let parts = [(Some("a"), 0, part("a1 a2"))];
        assert_eq!(remaining(&parts, "a0 b1 a2"), Err(Mismatch::Changed(2)));
        assert_eq!(remaining(&parts, "a1 b1 b2"), Err(Mismatch::Short { found: 1, imported: 2 }));
    }

    #[test]
    fn imported_prefix_without_hash_is_skipped_by_count() {
        let parts = [(None, 0, Prefix { hash: None, ..part("a1 a2") })];
        assert_eq!(remaining(&parts, "b1 b2 b3").as_deref(), Ok("b3"));
    }
}
