//! Decodes the text files that users write. They are UTF-8, or UTF-16 if they begin with its byte order mark.

use encoding_rs::{Decoder, DecoderResult, UTF_8};
use std::borrow::Cow;
use std::io::{self, BufRead, Read};
use std::string::String;
use std::vec::Vec;
use std::{error, fmt, vec};

/// The size of a [`Reader`]'s buffer for decoded text.
const BUFFER_BYTES: usize = 1 << 20;

/// The error for bytes that are not valid in the text's encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed {
    /// The 1-based number of the first line with such bytes.
    pub line: usize,
    encoding: &'static str,
}

impl Malformed {
    /// What the user can do about the error.
    pub const REMEDY: &str = "save it as UTF-8, or convert it from its encoding with `iconv -f ENCODING -t UTF-8`";
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {} is not {} text", self.line, self.encoding)
    }
}

impl error::Error for Malformed {}

/// Returns the text in `bytes`, without its byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Malformed> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        // The text does not show the place, because a file can also contain a valid U+FFFD. A reader stops there.
        let mut reader = Reader::new(bytes);
        let _ = io::copy(&mut reader, &mut io::sink());
        return Err(reader.malformed());
    }
    Ok(text)
}

/// Like [`decode`], but replaces malformed bytes with U+FFFD. It is for formats whose parser skips the text around the
/// data, as PEM does, where other programs write comments in any encoding.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Reads all of `from`, and decodes it. Malformed text is an error of the kind `InvalidData`.
pub fn read_to_string(from: impl Read) -> io::Result<String> {
    io::read_to_string(Reader::new(io::BufReader::new(from)))
}

/// Decodes a stream like [`decode`], and yields UTF-8.
///
/// At malformed bytes, it first yields the text before them. Reads then fail with the kind `InvalidData`.
pub struct Reader<R> {
    from: R,
    decoder: Decoder,
    state: State,
    buffer: Vec<u8>,
    /// The part of `buffer` that has not been consumed.
    unread: std::ops::Range<usize>,
    /// The number of line feeds that were decoded.
    line_feeds: usize,
}

enum State {
    Decoding,
    Ended,
    Malformed,
}

impl<R: BufRead> Reader<R> {
    /// Creates a reader of the text in `from`.
    pub fn new(from: R) -> Self {
        let buffer = vec![0; BUFFER_BYTES];
        Self { from, decoder: UTF_8.new_decoder(), state: State::Decoding, buffer, unread: 0..0, line_feeds: 0 }
    }

    /// Returns the text that can be read without blocking.
    pub fn buffer(&self) -> &[u8] {
        &self.buffer[self.unread.clone()]
    }

    /// Returns the next bytes that have not been decoded.
    pub fn peek_encoded(&mut self) -> io::Result<&[u8]> {
        self.from.fill_buf()
    }

    fn malformed(&self) -> Malformed {
        Malformed { line: 1 + self.line_feeds, encoding: self.decoder.encoding().name() }
    }

    fn decode_more(&mut self) -> io::Result<()> {
        let encoded = self.from.fill_buf()?;
        let is_last = encoded.is_empty();
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(encoded, &mut self.buffer, is_last);
        self.from.consume(read);
        self.unread = 0..written;
        self.line_feeds += self.buffer().iter().filter(|byte| **byte == b'\n').count();
        match result {
            DecoderResult::Malformed(..) => self.state = State::Malformed,
            DecoderResult::InputEmpty if is_last => self.state = State::Ended,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
        }
        Ok(())
    }
}

impl<R: BufRead> BufRead for Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.unread.is_empty() {
            match self.state {
                State::Decoding => self.decode_more()?,
                State::Ended => break,
                State::Malformed => return Err(io::Error::new(io::ErrorKind::InvalidData, self.malformed())),
            }
        }
        Ok(self.buffer())
    }

    fn consume(&mut self, amount: usize) {
        self.unread.start = self.unread.end.min(self.unread.start + amount);
    }
}

impl<R: BufRead> Read for Reader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let amount = self.fill_buf()?.read(into)?;
        self.consume(amount);
        Ok(amount)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::format;
    use std::string::ToString;

    const TEXT: &str = "# für alle 🦀\r\nbind = \"[::]:7373\"\n";

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(order).collect()
    }

    /// Reads `bytes` one at a time, which splits every character and the byte order mark.
    fn read_slowly(bytes: &[u8]) -> (Vec<u8>, io::Result<usize>) {
        let mut text = Vec::new();
        let result = Reader::new(io::BufReader::with_capacity(1, bytes)).read_to_end(&mut text);
        (text, result)
    }

    #[test]
    fn file_with_a_byte_order_mark_reads_like_a_clean_one() {
        for text in [TEXT, ""] {
            let marked = format!("\u{feff}{text}").into_bytes();
            for bytes in [text.into(), marked, utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).unwrap(), text);
                assert_eq!(read_to_string(&bytes[..]).unwrap(), text);
                assert_eq!(read_slowly(&bytes).0, text.as_bytes());
            }
        }
    }

    #[test]
    fn text_that_grows_beyond_the_buffer_is_read_whole() {
        let text = "語".repeat(BUFFER_BYTES);
        let bytes = utf16(&text, u16::to_le_bytes);
        assert!(io::read_to_string(Reader::new(&bytes[..])).unwrap() == text);
    }

    #[test]
    fn malformed_text_is_an_error_that_names_its_line() {
        let lone_surrogate = [&utf16("a\nb", u16::to_le_bytes)[..], b"\x00\xd8c\0"].concat();
        let odd_length = [&utf16("a\nb", u16::to_be_bytes)[..], b"\0"].concat();
        for (bytes, message) in [
            (&b"a\nb\xfcc\n"[..], "line 2 is not UTF-8 text"),
            (b"a\nb\xc3", "line 2 is not UTF-8 text"),
            (&lone_surrogate, "line 2 is not UTF-16LE text"),
            (&odd_length, "line 2 is not UTF-16BE text"),
        ] {
            assert_eq!(decode(bytes).unwrap_err().to_string(), message);
            let (before, result) = read_slowly(bytes);
            assert_eq!(before, b"a\nb");
            assert_eq!(result.unwrap_err().to_string(), message);
        }
    }

    #[test]
    fn valid_replacement_character_is_not_taken_for_the_error() {
        assert_eq!(decode(b"\xef\xbf\xbd\n\nf\xfcr").unwrap_err().line, 3);
    }
}
