//! Reads the input of an import line by line, and selects the records to import.

use crate::output::{CliError, Exit, Outcome};
use quorate_gateway::json::record_input::{self, Decoded};
use quorate_protocol::events::EVENTS_STREAM;
use quorate_protocol::limits::{RECORD_BYTES_MAX_CEILING, is_reserved_stream};
use std::io::{BufRead, BufReader, Read};

const BUFFER_BYTES: usize = 1 << 20;
/// Maximum length of an input line. JSON escaping can expand one byte to six.
const LINE_BYTES_MAX: usize = 6 * RECORD_BYTES_MAX_CEILING + (1 << 20);
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// File types that are commonly passed by mistake, as (magic bytes, description, hint).
pub const WRONG_FILE_TYPES: [(&[u8], &str, &str); 12] = [
    (quorate_server::backup::MAGIC, "the file is a backup", "use `quorate restore`"),
    (b"\x1f\x8b", "the file is compressed", "unpack it with `gunzip`"),
    (b"\x28\xb5\x2f\xfd", "the file is compressed", "unpack it with `unzstd`"),
    (b"\xfd7zXZ\0", "the file is compressed", "unpack it with `unxz`"),
    (b"\xff\xfe\0\0", "the file is UTF-32 text", "convert it with `iconv -f UTF-32 -t UTF-8`"),
    (b"\0\0\xfe\xff", "the file is UTF-32 text", "convert it with `iconv -f UTF-32 -t UTF-8`"),
    (b"\xff\xfe", "the file is UTF-16 text", "convert it with `iconv -f UTF-16 -t UTF-8`"),
    (b"\xfe\xff", "the file is UTF-16 text", "convert it with `iconv -f UTF-16 -t UTF-8`"),
    (b"{\0", "the file is UTF-16 text", "convert it with `iconv -f UTF-16LE -t UTF-8`"),
    (b"\0{", "the file is UTF-16 text", "convert it with `iconv -f UTF-16BE -t UTF-8`"),
    (b"\0[", "the file is UTF-16 text", "convert it with `iconv -f UTF-16BE -t UTF-8`"),
    (b"[\0", "the file is UTF-16 text", "convert it with `iconv -f UTF-16LE -t UTF-8`"),
];
const JSON_ARRAY: (&[u8], &str, &str) =
    (b"[", "the file is a JSON array", "write each element on a line of its own, as `jq -c '.[]'` does");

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
    from: BufReader<R>,
    line: Vec<u8>,
    /// The current line without its partition. Empty if it has none.
    plain: Vec<u8>,
    /// The 1-based number of the most recently read line.
    number: u64,
}

impl<R: Read> Source<R> {
    pub(super) fn new(from: R) -> Self {
        Self { from: BufReader::with_capacity(BUFFER_BYTES, from), line: Vec::new(), plain: Vec::new(), number: 0 }
    }

    /// Returns the number of the current line.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    fn text(&self) -> &[u8] {
        trimmed(&self.line)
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
            match self.from.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut self.line) {
                Ok(0) => return Ok(None),
                Ok(LINE_BYTES_MAX) => return Err(self.invalid("it is too long", "shorten it")),
                Ok(_) if self.text().is_empty() => {}
                Ok(_) => return self.decode().map(Some),
                Err(error) => {
                    let what = format!("cannot read line {}", self.number);
                    return Err(CliError::system(&what, &error, "check where the input comes from"));
                }
            }
        }
    }

    fn decode(&mut self) -> Result<Decoded, CliError> {
        let text = trimmed(&self.line);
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
        let line = self.line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&self.line);
        let is_other = |(start, ..): &&(&[u8], &str, &str)| self.number == 1 && line.starts_with(start);
        if let Some((_, what, hint)) = WRONG_FILE_TYPES.iter().chain([&JSON_ARRAY]).find(is_other) {
            return self.invalid(what, hint);
        }
        let is_incomplete = serde_json::from_slice::<serde::de::IgnoredAny>(self.text()).is_err_and(|it| it.is_eof());
        let hint = if is_incomplete && !self.line.ends_with(b"\n") {
            "the input ends in the middle of this line; give the complete input"
        } else if is_incomplete {
            "write each record on one line, as `jq -c .` does"
        } else if std::str::from_utf8(&self.line).is_err() {
            "the line is not UTF-8; convert it, for example with `iconv -f WINDOWS-1252 -t UTF-8`"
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

/// Returns `line` without a byte order mark or surrounding whitespace, which editors may add.
fn trimmed(line: &[u8]) -> &[u8] {
    line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii()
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
        let saved_again = texts(b"\xef\xbb\xbf{\"value\":1}\r\n\r\n \n\xef\xbb\xbf{\"value\":2}").unwrap();
        assert_eq!(saved_again, [b"{\"value\":1}", b"{\"value\":2}"]);
    }

    #[test]
    fn invalid_line_error_has_line_number_and_hint() {
        for (input, line, hint) in [
            (&b"{\"value\":1}\n\nhello"[..], "line 3 ", "correct it"),
            (b"{\"value\":1}\n{\"val", "line 2 ", "in the middle of this line"),
            (b"{\n\"value\":1}\n", "line 1 ", "jq -c ."),
            (b"[{\"value\":1}]\n", "line 1 ", "jq -c '.[]'"),
            (b"{\"value\":\"\xe4\"}\n", "line 1 ", "iconv"),
            (b"{\"value\":1}\r{\"value\":2}\r", "line 1 ", "line feed"),
        ] {
            let error = texts(input).unwrap_err();
            assert!(error.message.starts_with(line) && error.hint.contains(hint), "{error:?}");
        }
    }
}
