//! Reads the input of an import line by line, and selects the records to import.

use crate::output::{CliError, Exit, Outcome};
use quorate_gateway::json::record_input::{self, Decoded};
use quorate_primitives::text;
use quorate_protocol::events::EVENTS_STREAM;
use quorate_protocol::limits::{RECORD_BYTES_MAX_CEILING, is_reserved_stream};
use std::io::{BufRead, BufReader, ErrorKind, Read};

const BUFFER_BYTES: usize = 1 << 20;
/// Maximum length of an input line. JSON escaping can expand one byte to six.
const LINE_BYTES_MAX: usize = 6 * RECORD_BYTES_MAX_CEILING + (1 << 20);
/// File types that are commonly passed by mistake, as (magic bytes, description, hint).
const WRONG_FILE_TYPES: [(&[u8], &str, &str); 4] = [
    (quorate_server::backup::MAGIC, "the file is a backup", "use `quorate restore`"),
    (b"\x1f\x8b", "the file is compressed", "unpack it with `gunzip`"),
    (b"\x28\xb5\x2f\xfd", "the file is compressed", "unpack it with `unzstd`"),
    (b"\xfd7zXZ\0", "the file is compressed", "unpack it with `unxz`"),
];

/// Returns a description and a hint if an input that begins with `head` is of a type that is passed by mistake.
pub fn wrong_file_type(head: &[u8]) -> Option<(&'static str, &'static str)> {
    WRONG_FILE_TYPES.iter().find(|(magic, ..)| head.starts_with(magic)).map(|&(_, what, hint)| (what, hint))
}

/// The records that a run imports: those of one stream, or all except durable events (user events that are stored in
/// the log). The records of `$` streams are never imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selection(pub(super) Option<String>);

impl Selection {
    pub(super) fn includes(&self, stream: &str) -> bool {
        self.0.as_ref().map_or(stream != EVENTS_STREAM && !is_reserved_stream(stream), |selected| selected == stream)
    }

    /// Returns the widest selection that includes this one. Durable events (user events that are stored in the log) are
    /// only ever imported on their own, so a selection of their stream is returned unchanged. Any other selection
    /// widens to all records except durable events.
    pub(super) fn scope(&self) -> Self {
        Self(self.0.clone().filter(|stream| stream == EVENTS_STREAM))
    }
}

/// A value for each of the two texts by which the log may know a line.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ByText<T> {
    /// For the line without its partition, as releases up to 0.1.4 export it. New progress is stored for this text, so
    /// that the exports of all versions are the same input.
    pub(super) plain: T,
    /// For the whole line, which those releases hash.
    pub(super) verbatim: T,
}

/// A reader of the non-blank lines of an input.
pub(super) struct Source<R> {
    from: text::Reader<BufReader<R>>,
    line: Vec<u8>,
    /// The current line without its partition. Empty if it has none.
    plain: Vec<u8>,
    /// The 1-based number of the most recently read line.
    number: u64,
}

impl<R: Read> Source<R> {
    pub(super) fn new(from: R) -> Self {
        let from = text::Reader::new(BufReader::with_capacity(BUFFER_BYTES, from));
        Self { from, line: Vec::new(), plain: Vec::new(), number: 0 }
    }

    /// Returns the number of the current line.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    fn text(&self) -> &[u8] {
        self.line.trim_ascii()
    }

    /// Returns the current line as it is hashed.
    pub(super) fn texts(&self) -> ByText<&[u8]> {
        ByText { plain: if self.plain.is_empty() { self.text() } else { &self.plain }, verbatim: self.text() }
    }

    /// Decodes the next line. `before_read` is called before each read that can block.
    pub(super) fn next(&mut self, mut before_read: impl FnMut()) -> Result<Option<Decoded>, CliError> {
        loop {
            if !self.from.buffer().contains(&b'\n') {
                before_read();
            }
            self.line.clear();
            self.number += 1;
            if self.number == 1
                && let Some((what, hint)) = self.from.peek_encoded().ok().and_then(wrong_file_type)
            {
                return Err(self.invalid(what, hint));
            }
            match self.from.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut self.line) {
                Ok(0) => return Ok(None),
                Ok(LINE_BYTES_MAX) => return Err(self.invalid("it is too long", "shorten it")),
                Ok(_) if self.text().is_empty() => {}
                Ok(_) => return self.decode().map(Some),
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    let error = CliError::new(Exit::Error, error.to_string(), text::Malformed::REMEDY);
                    return Err(error.outcome(Outcome::NotApplied));
                }
                Err(error) => {
                    let what = format!("cannot read line {}", self.number);
                    return Err(CliError::system(&what, &error, "check where the input comes from"));
                }
            }
        }
    }

    fn decode(&mut self) -> Result<Decoded, CliError> {
        let text = self.line.trim_ascii();
        let decoded = record_input::decode(text).map_err(|why| self.explain(&why))?;
        self.plain.clear();
        if let Some(start) = decoded.partition.and_then(|partition| text.strip_suffix(partition.line_end().as_bytes()))
        {
            self.plain.extend_from_slice(start);
            self.plain.push(b'}');
        }
        Ok(decoded)
    }

    /// Decodes the next line that `selection` includes.
    pub(super) fn next_of(&mut self, selection: &Selection) -> Result<Option<Decoded>, CliError> {
        loop {
            match self.next(|| {})? {
                Some(line) if !selection.includes(&line.record.stream) => {}
                next => return Ok(next),
            }
        }
    }

    fn explain(&self, why: &str) -> CliError {
        if self.number == 1 && self.line.starts_with(b"[") {
            let hint = "write each element on a line of its own, as `jq -c '.[]'` does";
            return self.invalid("the file is a JSON array", hint);
        }
        let is_incomplete = serde_json::from_slice::<serde::de::IgnoredAny>(self.text()).is_err_and(|it| it.is_eof());
        let hint = if is_incomplete && !self.line.ends_with(b"\n") {
            "the input ends in the middle of this line; give the complete input"
        } else if is_incomplete {
            "write each record on one line, as `jq -c .` does"
        } else if self.text().contains(&b'\r') {
            "end each line with a line feed, as `tr '\\r' '\\n'` does"
        } else {
            "correct it, or give a file that `quorate export` has written"
        };
        self.invalid(why, hint)
    }

    fn invalid(&self, why: &str, hint: &str) -> CliError {
        let what = format!("line {} is not a valid record ({why})", self.number);
        CliError::new(Exit::Error, what, hint).outcome(Outcome::NotApplied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(input: &[u8]) -> Result<Vec<Vec<u8>>, CliError> {
        let (mut source, mut all) = (Source::new(input), Vec::new());
        while source.next(|| {})?.is_some() {
            all.push(source.text().to_vec());
        }
        Ok(all)
    }

    #[test]
    fn source_ignores_crlf_blank_lines_and_byte_order_marks() {
        let text = "\u{feff}{\"value\":1}\r\n\r\n \n{\"value\":2}";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.as_bytes(), &utf16] {
            assert_eq!(texts(saved).unwrap(), [b"{\"value\":1}", b"{\"value\":2}"]);
        }
    }

    #[test]
    fn invalid_line_error_has_line_number_and_hint() {
        for (input, line, hint) in [
            (&b"{\"value\":1}\n\nhello"[..], "line 3 ", "correct it"),
            (b"{\"value\":1}\n{\"val", "line 2 ", "in the middle of this line"),
            (b"{\n\"value\":1}\n", "line 1 ", "jq -c ."),
            (b"[{\"value\":1}]\n", "line 1 ", "jq -c '.[]'"),
            (b"{\"value\":\"\xe4\"}\n", "line 1 ", "iconv"),
            (b"\x1f\x8b\x08", "line 1 ", "gunzip"),
            (b"{\"value\":1}\r{\"value\":2}\r", "line 1 ", "line feed"),
        ] {
            let error = texts(input).unwrap_err();
            assert!(error.message.starts_with(line) && error.hint.contains(hint), "{error:?}");
        }
    }
}
