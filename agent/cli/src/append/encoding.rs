//! Detects the text encoding of stdin from its first bytes.
//!
//! Input is never converted, because record values are opaque bytes.

/// The encoding of the input, as inferred from its first line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    /// UTF-8 or arbitrary bytes.
    Plain,
    /// UTF-8 with a byte order mark of this many bytes, which is not part of the first value.
    Utf8WithBom(usize),
    /// UTF-16 or UTF-32, with its `iconv` name. A newline is several bytes there, so splitting into lines would corrupt
    /// the text.
    Wide(&'static str),
}

/// Detects the encoding of the input. `line` is the first line without its newline. `next` is the byte after that
/// newline, if it has already been read.
pub(super) fn detect(line: &[u8], next: Option<u8>) -> Encoding {
    // Check UTF-32 first, because its little-endian mark starts with that of UTF-16.
    let boms: [(&[u8], Encoding); 5] = [
        (b"\xff\xfe\0\0", Encoding::Wide("UTF-32")),
        (b"\0\0\xfe\xff", Encoding::Wide("UTF-32")),
        (b"\xff\xfe", Encoding::Wide("UTF-16")),
        (b"\xfe\xff", Encoding::Wide("UTF-16")),
        (b"\xef\xbb\xbf", Encoding::Utf8WithBom(3)),
    ];
    if let Some((_, encoding)) = boms.iter().find(|(mark, _)| line.starts_with(mark)) {
        return *encoding;
    }
    // Without a byte order mark, recognise UTF-16 and UTF-32 by their zero bytes: these encodings pad every ASCII
    // character in the same way. Require two characters, since a single one may be binary data. The newline is padded
    // too. Its zero bytes are at the end of this line in big-endian text, and at the start of the next line in
    // little-endian text.
    // Non-ASCII characters have no such padding. For such text, look for a carriage return at the end of the line. Its
    // padding and position reveal the byte order.
    let little = |width: usize| {
        line.len() >= 2 * width && line.len().is_multiple_of(width) && is_zero_padded_ascii(line, width, 0)
    };
    let big = |width: usize| line.len() >= 2 * width - 1 && is_zero_padded_ascii(line, width, width - 1);
    let is_even = line.len().is_multiple_of(2);
    if little(4) {
        Encoding::Wide("UTF-32LE")
    } else if big(4) {
        Encoding::Wide("UTF-32BE")
    } else if little(2) || is_even && line.ends_with(b"\r\0") && next == Some(0) {
        Encoding::Wide("UTF-16LE")
    } else if big(2) || !is_even && line.ends_with(b"\0\r\0") {
        Encoding::Wide("UTF-16BE")
    } else {
        Encoding::Plain
    }
}

/// Returns whether each `width`-byte unit of `line` has ASCII text at index `at` and zeros elsewhere.
fn is_zero_padded_ascii(line: &[u8], width: usize, at: usize) -> bool {
    let text = |b: u8| b.is_ascii_graphic() || b.is_ascii_whitespace();
    (0..).zip(line).all(|(i, &b)| if i % width == at { text(b) } else { b == 0 })
}

/// Returns a note, with a remedy, if `line` has probably unintended contents: NUL bytes, invalid UTF-8 or a trailing
/// carriage return.
pub(super) fn content_note(line: &[u8]) -> Option<&'static str> {
    if line.contains(&0) {
        return Some(
            "contains NUL bytes, which are kept in the value; if they separate values, put `tr '\\0' '\\n' |` before this command",
        );
    }
    if std::str::from_utf8(line).is_err() {
        return Some(
            "is not UTF-8 and is appended unchanged; if it is text, put `iconv -f WINDOWS-1252 -t UTF-8 |` before this command",
        );
    }
    if line.ends_with(b"\r") {
        return Some(
            "ends with a carriage return, which is kept in the value; to remove it, put `tr -d '\\r' |` before this command",
        );
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Detects the encoding of `bytes` as the reader does, from the first line and the byte after its newline.
    fn first_line(bytes: &[u8]) -> Encoding {
        let end = bytes.iter().position(|b| *b == b'\n').unwrap_or(bytes.len());
        detect(&bytes[..end], bytes.get(end + 1).copied())
    }

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    fn utf32(text: &str, order: fn(u32) -> [u8; 4]) -> Vec<u8> {
        text.chars().flat_map(|c| order(c as u32)).collect()
    }

    #[test]
    fn detects_utf16_and_utf32_with_and_without_bom() {
        for text in ["{\"id\":1}\r\n{\"id\":2}\r\n", "ab\ncd\n", "hello", "два\r\nтри\r\n"] {
            let marked = format!("\u{feff}{text}");
            assert_eq!(first_line(&utf16(&marked, u16::to_le_bytes)), Encoding::Wide("UTF-16"), "{text}");
            assert_eq!(first_line(&utf16(&marked, u16::to_be_bytes)), Encoding::Wide("UTF-16"), "{text}");
            assert_eq!(first_line(&utf32(&marked, u32::to_le_bytes)), Encoding::Wide("UTF-32"), "{text}");
            assert_eq!(first_line(&utf32(&marked, u32::to_be_bytes)), Encoding::Wide("UTF-32"), "{text}");
            assert_eq!(first_line(marked.as_bytes()), Encoding::Utf8WithBom(3), "{text}");
            assert_eq!(first_line(text.as_bytes()), Encoding::Plain, "{text}");
            assert_eq!(first_line(&utf16(text, u16::to_le_bytes)), Encoding::Wide("UTF-16LE"), "{text}");
            assert_eq!(first_line(&utf16(text, u16::to_be_bytes)), Encoding::Wide("UTF-16BE"), "{text}");
        }
        assert_eq!(first_line(&utf32("ab\n", u32::to_le_bytes)), Encoding::Wide("UTF-32LE"));
        assert_eq!(first_line(&utf32("ab\n", u32::to_be_bytes)), Encoding::Wide("UTF-32BE"));
    }

    #[test]
    fn binary_input_is_not_mistaken_for_utf16_or_utf32() {
        for line in
            [&b""[..], b"\n", b"\xff\n", b"a\0\n", b"\0\0\0\0\n", b"one\0two\0", b"\x01\0\x02\0\n", b"\xe4\xf6\n"]
        {
            assert_eq!(first_line(line), Encoding::Plain, "{line:?}");
        }
        assert!(content_note(b"one\0two").is_some_and(|what| what.contains("NUL")));
        assert!(content_note(b"\xe4").is_some_and(|what| what.contains("iconv")));
        assert!(content_note(b"a\r").is_some_and(|what| what.contains("carriage return")));
        assert_eq!((content_note(b""), content_note("é".as_bytes())), (None, None));
    }
}
