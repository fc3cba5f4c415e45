//! Reads the lines of stdin, and verifies and skips those that earlier runs appended.
//!
//! Lines are bytes, and are never converted. A complete batch is sent without waiting for further input.

use super::batches::{Batcher, Input, InputError, LineFormat, Sink};
use crate::resume::Prefix;
use quorate_protocol::api::progress::Progress;
use quorate_protocol::limits::RECORD_BYTES_MAX_CEILING;
use std::io::{self, BufRead, BufReader, Read};

/// Size of the stdin read buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// Reads batches of `per_batch` lines until the end of the input or the first error. With `--id`, `before` is the
/// prefix that earlier runs appended.
pub(super) fn read(
    from: impl Read,
    format: &LineFormat,
    before: Option<Prefix>,
    per_batch: usize,
    sink: &mut impl Sink,
) {
    let mut batcher = Batcher::new(format, per_batch, before.map(|_| Progress::default()));
    let result = read_lines(BufReader::with_capacity(BUFFER_BYTES, from), before, &mut batcher, sink);
    // Complete the last, partly filled batch only on success. After an error it is dropped, because batches are atomic.
    let result = result.and_then(|()| batcher.close(sink));
    if let Err(error) = batcher.flush(sink).and(result) {
        let _ = sink.send(Input::InputError(error));
    }
}

fn read_lines(
    mut from: BufReader<impl Read>,
    before: Option<Prefix>,
    batcher: &mut Batcher<'_>,
    sink: &mut impl Sink,
) -> Result<(), InputError> {
    let skip = before.unwrap_or_default();
    let (mut lines, mut has_noted) = (0, false);
    loop {
        // Flush complete batches before a read that may block: the input may be interactive or slow.
        if !from.buffer().contains(&b'\n') {
            batcher.flush(sink)?;
        }
        let number = lines + 1;
        let (line, is_last) = match read_line(&mut from).map_err(|e| InputError::Unreadable(number, e.to_string()))? {
            Line::End => break,
            Line::Complete(line) => (line, false),
            Line::Unterminated(line) => (line, true),
            Line::TooLong => {
                return Err(InputError::Line(number, format!("it has more than {RECORD_BYTES_MAX_CEILING} bytes")));
            }
        };
        lines = number;
        if let Some(progress) = batcher.progress.as_mut().filter(|_| number <= skip.lines) {
            progress.advance(&line);
            if skip.contradicts(*progress) {
                return Err(InputError::Changed);
            }
            if number == skip.lines {
                sink.send(Input::Skipped)?;
            }
            continue;
        }
        if !has_noted && let Some(what) = content_note(&line) {
            has_noted = true;
            sink.send(Input::Note(format!("line {number} of stdin {what}")))?;
        }
        if is_last && before.is_some() {
            let what = "has no line feed and is appended as it is; if it was cut short, this id cannot append its rest";
            sink.send(Input::Warning("incomplete_line", format!("line {number} of stdin {what}")))?;
        }
        batcher.push(number, line, sink)?;
        // With `--id`, stop after a line that has no newline. The file may still be growing, and further data would be
        // the rest of this line, not a new line.
        if is_last && before.is_some() {
            break;
        }
    }
    if lines < skip.lines { Err(InputError::Short(lines)) } else { Ok(()) }
}

/// Returns a note, with a remedy, if `line` has probably unintended contents: NUL bytes, invalid UTF-8 or a trailing
/// carriage return.
fn content_note(line: &[u8]) -> Option<&'static str> {
    if std::str::from_utf8(line).is_err() {
        return Some(
            "is not UTF-8 and is appended unchanged; if it is text, put `iconv -f ENCODING -t UTF-8 |` before this command",
        );
    }
    if line.contains(&0) {
        return Some(
            "contains NUL bytes, which are kept in the value; if they separate values, put `tr '\\0' '\\n' |` before this command",
        );
    }
    if line.ends_with(b"\r") {
        return Some(
            "ends with a carriage return, which is kept in the value; to remove it, put `tr -d '\\r' |` before this command",
        );
    }
    None
}

/// The result of reading one line.
enum Line {
    /// A complete line, without its newline.
    Complete(Vec<u8>),
    /// The last line, which has no newline.
    Unterminated(Vec<u8>),
    /// A line that exceeds the maximum record size.
    TooLong,
    End,
}

fn read_line(from: &mut impl BufRead) -> io::Result<Line> {
    let mut line = Vec::new();
    let limit = RECORD_BYTES_MAX_CEILING as u64 + 1;
    from.take(limit).read_until(b'\n', &mut line)?;
    Ok(match line.last() {
        None => Line::End,
        Some(b'\n') => {
            line.pop();
            Line::Complete(line)
        }
        Some(_) if line.len() as u64 == limit => Line::TooLong,
        Some(_) => Line::Unterminated(line),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::CliError;
    use quorate_protocol::record::Record;
    use std::assert_matches;

    fn format(key_separator: Option<&str>) -> LineFormat {
        LineFormat { template: Record::of(""), key_separator: key_separator.map(str::to_owned) }
    }

    /// A test sink that passes each message to a closure and reports a maximum value size of 3 MiB.
    struct Collect<F>(F);

    impl<F: FnMut(Input)> Sink for Collect<F> {
        fn send(&mut self, input: Input) -> Result<(), InputError> {
            self.0(input);
            Ok(())
        }

        fn value_max(&mut self) -> Result<usize, CliError> {
            Ok(3 << 20)
        }
    }

    fn inputs_after(before: Option<Prefix>, text: &[u8], per_batch: usize) -> Vec<Input> {
        let mut all = Vec::new();
        read(text, &format(None), before, per_batch, &mut Collect(|input| all.push(input)));
        all
    }

    fn inputs(text: &[u8], per_batch: usize) -> Vec<Input> {
        inputs_after(None, text, per_batch)
    }

    fn batches(text: &[u8], per_batch: usize) -> Vec<Vec<Vec<u8>>> {
        let batches = inputs(text, per_batch).into_iter().filter_map(|input| match input {
            Input::Batches(batches) => Some(batches),
            _ => None,
        });
        batches.flatten().map(|batch| batch.records.iter().map(|record| record.value.to_vec()).collect()).collect()
    }

    #[test]
    fn each_stdin_line_becomes_one_unmodified_value() {
        let expected: Vec<Vec<Vec<u8>>> =
            vec![vec![b" a \r".to_vec(), b"".to_vec()], vec![b"\xffb".to_vec(), b"last".to_vec()]];
        assert_eq!(batches(b" a \r\n\n\xffb\nlast", 2), expected);
        assert_eq!(batches(b"", 1), Vec::<Vec<Vec<u8>>>::new());
        assert_eq!(batches(b"a\nb\nc\n", 2).len(), 2);
    }

    #[test]
    fn first_separator_ends_the_key_and_the_hash_covers_the_whole_line() {
        let read_all = |text: &[u8], separator| {
            let mut all = Vec::new();
            read(text, &format(separator), Some(Prefix::default()), 9, &mut Collect(|input| all.push(input)));
            all.pop().unwrap()
        };
        let text = b"a::1::2\n::no key\nb::\n";
        let (Input::Batches(keyed), Input::Batches(plain)) = (read_all(text, Some("::")), read_all(text, None)) else {
            panic!("the input is valid");
        };
        let fields: Vec<_> = keyed[0].records.iter().map(|record| (record.key.as_str(), &record.value[..])).collect();
        assert_eq!(fields, [("a", &b"1::2"[..]), ("", b"no key"), ("b", b"")]);
        assert_eq!(keyed[0].progress, plain[0].progress);
        for bad in [&b"a::1\nplain\n"[..], b"a::1\n\n", b"a::1\n\xff::2\n", b"a::1\n\x1b::2\n"] {
            assert_matches!(read_all(bad, Some("::")), Input::InputError(InputError::Line(2, _)), "{bad:?}");
        }
    }

    #[test]
    fn line_at_size_limit_is_accepted_and_longer_is_rejected() {
        let mut text = vec![b'x'; RECORD_BYTES_MAX_CEILING];
        text.push(b'\n');
        assert_eq!(batches(&text, 1)[0][0].len(), RECORD_BYTES_MAX_CEILING);
        text.insert(0, b'x');
        assert_matches!(inputs(&text, 1).as_slice(), [Input::InputError(InputError::Line(1, _))]);
    }

    /// All lines before the rejected line are sent, except those in the same batch.
    #[test]
    fn rejected_line_drops_its_batch_but_not_earlier_batches() {
        let long = "x".repeat(RECORD_BYTES_MAX_CEILING + 1);
        let text = format!("1\n2\n3\n{long}\n5\n");
        for (per_batch, before) in [(1, 3), (2, 2), (3, 3), (10, 0)] {
            assert_eq!(batches(text.as_bytes(), per_batch).concat().len(), before, "{per_batch} a batch");
            assert_matches!(inputs(text.as_bytes(), per_batch).last(), Some(Input::InputError(InputError::Line(4, _))));
        }
    }

    #[test]
    fn oversized_batch_is_validated_then_split_with_warning() {
        let line = vec![b'x'; RECORD_BYTES_MAX_CEILING / 2];
        let text = [line.as_slice(), &line, &line, b"", b"next batch"].join(&b'\n');
        assert!(
            batches(&text, 4)
                == [vec![line.clone(), line.clone()], vec![line.clone(), vec![]], vec![b"next batch".to_vec()]]
        );
        assert_matches!(&inputs(&text, 4)[0], Input::Warning("batch_split", what) if what.starts_with("lines 1 to 4 "));
        let too_long = vec![b'x'; (3 << 20) + 1];
        for at in [0, 3] {
            let mut lines = vec![line.as_slice(); 3];
            lines.insert(at, &too_long);
            let inputs = inputs(&lines.join(&b'\n'), 4);
            assert_matches!(inputs.as_slice(), [Input::InputError(InputError::Line(n, _))] if *n == at as u64 + 1);
        }
    }

    #[test]
    fn byte_order_mark_is_part_of_the_first_value() {
        assert_eq!(batches(b"\xef\xbb\xbfa\nb\n", 1).concat(), [&b"\xef\xbb\xbfa"[..], b"b"]);
        assert_eq!(batches(b"\xff\xfea\0\n\0", 1).concat(), [&b"\xff\xfea\0"[..], b"\0"]);
    }

    #[test]
    fn resumed_input_must_start_with_previously_appended_lines() {
        let progress_of = |inputs: Vec<Input>| match inputs.last() {
            Some(Input::Batches(batches)) => batches.last().unwrap().progress,
            other => panic!("{other:?}"),
        };
        let first_run = inputs_after(Some(Prefix::default()), b"a\nb", 1);
        assert!(first_run.iter().any(|input| matches!(input, Input::Warning("incomplete_line", _))));
        let before = Prefix { lines: 2, hash: Some(progress_of(first_run).hash), first_offset: None };
        let resumed = |text: &[u8]| inputs_after(Some(before), text, 1);
        assert_eq!(resumed(b"a\nb\n"), [Input::Skipped]);
        assert_eq!(
            progress_of(resumed(b"a\nb\nc\n")),
            progress_of(inputs_after(Some(Prefix::default()), b"a\nb\nc\n", 3))
        );
        for changed in [b"x\nb\nc\n", b"a\nbb\nc"] {
            assert_eq!(resumed(changed), [Input::InputError(InputError::Changed)]);
        }
        assert_eq!(resumed(b"a\n"), [Input::InputError(InputError::Short(1))]);
        assert_eq!(resumed(b""), [Input::InputError(InputError::Short(0))]);
        assert_eq!(inputs_after(Some(Prefix { hash: None, ..before }), b"x\ny\n", 1), [Input::Skipped]);
    }

    /// An input line that has only partly arrived must not delay sending the complete lines before it.
    #[test]
    fn complete_batches_are_flushed_before_blocking_read() {
        struct ChunkedInput(std::collections::VecDeque<&'static [u8]>, std::rc::Rc<std::cell::Cell<usize>>);
        impl Read for ChunkedInput {
            fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
                let Some(chunk) = self.0.pop_front() else { return Ok(0) };
                assert_eq!(self.1.get(), [0, 0, 2][2 - self.0.len()], "lines given out before this read");
                into[..chunk.len()].copy_from_slice(chunk);
                Ok(chunk.len())
            }
        }
        let sent = std::rc::Rc::new(std::cell::Cell::new(0));
        let chunked = ChunkedInput([&b"a"[..], b"\nb\nc", b"\n"].into(), sent.clone());
        let mut sink = Collect(|input| {
            let Input::Batches(batches) = input else { panic!("{input:?}") };
            sent.set(sent.get() + batches.len());
        });
        read(chunked, &format(None), None, 1, &mut sink);
        assert_eq!(sent.get(), 3);
    }
}
