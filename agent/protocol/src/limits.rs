//! Size limits and character rules for user-supplied names and values.
//!
//! Invalid input is never truncated or corrected. It is rejected with an error that states the limit.

use std::collections::BTreeMap;

/// The default of the `record_bytes_max` option: the maximum size of a record value.
pub const RECORD_BYTES_MAX_DEFAULT: usize = 1 << 20;
/// The default amount of disk space that an agent keeps free.
///
/// Half of this reserve is for writes that are already in progress when free space falls below it: 64 MiB in flight and
/// a new 64 MiB segment. The other half is for checkpoints, the index files of log segments, and the data that a fast
/// disk can write between two free-space checks.
pub const DISK_RESERVE_BYTES_DEFAULT: u64 = 256 << 20;
/// The largest allowed value of the `record_bytes_max` option.
pub const RECORD_BYTES_MAX_CEILING: usize = 4 << 20;
/// The maximum size of a record's metadata (stream, key, type, headers and ids), in bytes.
pub const RECORD_OVERHEAD_MAX: usize = 64 << 10;
/// The maximum size of an encoded batch, in bytes. One record of the maximum size always fits.
pub const BATCH_BYTES_MAX: usize = RECORD_BYTES_MAX_CEILING + RECORD_OVERHEAD_MAX + 64;
/// The maximum number of records in a batch.
pub const BATCH_RECORDS_MAX: usize = 16_384;
/// The maximum length of a stream name, in bytes.
pub const STREAM_BYTES_MAX: usize = 128;
/// The maximum length of a record key, in bytes.
pub const KEY_BYTES_MAX: usize = 1024;
/// The maximum length of a record's type, correlation id or causation id, in bytes.
pub const LABEL_BYTES_MAX: usize = 256;
/// The maximum number of headers in a record.
pub const HEADERS_MAX: usize = 64;
/// The maximum length of a header name, in bytes.
pub const HEADER_NAME_BYTES_MAX: usize = 128;
/// The maximum length of an agent name, in bytes.
pub const NAME_BYTES_MAX: usize = 63;
/// The maximum number of tags per agent.
pub const TAGS_MAX: usize = 1024;
/// The maximum length of a tag key, in bytes.
pub const TAG_KEY_BYTES_MAX: usize = 64;
/// The maximum length of a tag value, in bytes.
pub const TAG_VALUE_BYTES_MAX: usize = 60 << 10;
/// The maximum total size of an agent's tags, counting two extra bytes per tag. Every agent stores the tags of all
/// others.
pub const TAGS_BYTES_MAX: usize = 64 << 10;
/// The maximum number of streams in a log. Each stream uses memory on every agent.
pub const STREAMS_MAX: usize = 1_000_000;
/// The maximum number of readers that an agent serves at a time.
pub const READERS_MAX: usize = 16_384;
/// The maximum number of those readers that have the same identity.
pub const CLIENT_READERS_MAX: usize = READERS_MAX / 4;
/// The stream to which a record is appended if it does not specify one.
pub const STREAM_DEFAULT: &str = "default";

/// A validation error for a name, tag, stream, key or size. The message states the violated limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", subject(.what, .shown))]
pub struct Illegal {
    /// The kind of value that is invalid, such as `stream`, `key` or `agent name`.
    pub what: &'static str,
    /// The offending text, escaped and shortened. Empty if it would not be helpful.
    pub shown: String,
    /// The violated rule.
    pub why: String,
}

fn subject(what: &str, shown: &str) -> String {
    if shown.is_empty() { what.to_owned() } else { format!("{what} {shown} is not valid") }
}

fn illegal(what: &'static str, text: &str, why: impl Into<String>) -> Illegal {
    Illegal { what, shown: shown(text), why: why.into() }
}

/// Formats `text` for an error message: quoted, escaped and cut to 64 characters.
#[must_use]
pub fn shown(text: &str) -> String {
    let cut: String = text.chars().take(64).collect();
    let more = if cut.len() < text.len() { "…" } else { "" };
    format!("{cut:?}{more}")
}

/// Escapes control and format characters in untrusted text, so that it is safe to print to a terminal or log.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    push_printable(&mut out, text);
    out
}

/// Appends `text` to `out`, escaped as by [`printable`]. This runs for millions of records, so text that needs no
/// escaping is copied in bulk.
pub fn push_printable(out: &mut String, text: &str) {
    // `fold` does not short-circuit, which lets the compiler vectorize the scan.
    if text.bytes().fold(true, |is_plain, b| is_plain & (b' '..0x7f).contains(&b)) {
        return out.push_str(text);
    }
    let mut rest = text;
    loop {
        let ascii = rest.bytes().position(|b| !(b' '..0x7f).contains(&b)).unwrap_or(rest.len());
        let (plain, other) = rest.split_at(ascii);
        out.push_str(plain);
        let mut chars = other.chars();
        match chars.next() {
            None => return,
            Some(c) if is_printable(c) => out.push(c),
            Some(c) => out.extend(c.escape_default()),
        }
        rest = chars.as_str();
    }
}

/// Returns `true` if a terminal or editor displays `c` without side effects.
pub fn is_printable(c: char) -> bool {
    !c.is_control() && !is_format(c)
}

/// Returns `true` for bidirectional overrides, invisible separators and tag characters, which can disguise the content
/// of a line. The transport's `sanitize` uses the same set.
fn is_format(c: char) -> bool {
    matches!(c,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// Validates an agent name, which must match `[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?`.
pub fn check_name(name: &str) -> Result<(), Illegal> {
    check_dns_label("agent name", name)
}

/// Validates that `name` is a single DNS label. `what` describes the name in the error.
pub fn check_dns_label(what: &'static str, name: &str) -> Result<(), Illegal> {
    let ok = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let is_edge = |b: Option<&u8>| b.copied().is_some_and(ok);
    let bytes = name.as_bytes();
    let fits = bytes.len() <= NAME_BYTES_MAX && bytes.iter().all(|&b| ok(b) || b == b'-');
    if fits && is_edge(bytes.first()) && is_edge(bytes.last()) {
        return Ok(());
    }
    let rule = format!("use 1 to {NAME_BYTES_MAX} of the characters a-z, 0-9 and -; it must not begin or end with -");
    Err(illegal(what, name, rule))
}

/// Returns whether `stream` is written only by the cluster itself, such as `$kv/default`.
pub fn is_reserved_stream(stream: &str) -> bool {
    stream.len() <= STREAM_BYTES_MAX
        && stream.strip_prefix('$').is_some_and(|name| !name.starts_with('$') && check_stream(name).is_ok())
}

/// Validates the name of a stream to read. Unlike [`check_stream`], it accepts a leading `$`.
pub fn check_readable_stream(stream: &str) -> Result<(), Illegal> {
    if is_reserved_stream(stream) { Ok(()) } else { check_stream(stream) }
}

/// Validates a stream name: 1 to 128 characters from `A-Z a-z 0-9 . _ : / -`.
pub fn check_stream(stream: &str) -> Result<(), Illegal> {
    let ok = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b':' | b'/' | b'-');
    if stream.is_empty() || stream.len() > STREAM_BYTES_MAX || !stream.bytes().all(ok) {
        if is_reserved_stream(stream) {
            let why = "streams that begin with $ belong to the key-value store, and can only be read";
            return Err(illegal("stream", stream, why));
        }
        let why = format!("use 1 to {STREAM_BYTES_MAX} of the characters A-Z a-z 0-9 . _ : / -");
        return Err(illegal("stream", stream, why));
    }
    Ok(())
}

#[inline]
fn check_text(what: &'static str, text: &str, max: usize) -> Result<(), Illegal> {
    if text.len() > max {
        return Err(illegal(what, text, format!("at most {max} bytes, this has {}", text.len())));
    }
    // Fast path: decode UTF-8 only if some byte is outside printable ASCII.
    let is_suspect = |byte: u8| !(b' '..0x7f).contains(&byte);
    if text.bytes().any(is_suspect) && text.chars().any(char::is_control) {
        return Err(illegal(what, text, "control characters are not allowed"));
    }
    Ok(())
}

/// Validates a record key: at most 1,024 bytes of UTF-8 without control characters. It may be empty.
pub fn check_key(key: &str) -> Result<(), Illegal> {
    check_text("key", key, KEY_BYTES_MAX)
}

/// Validates a record's type, correlation id or causation id: at most 256 bytes of UTF-8 without control characters.
pub fn check_label(what: &'static str, text: &str) -> Result<(), Illegal> {
    check_text(what, text, LABEL_BYTES_MAX)
}

/// Validates an idempotency key or a producer name: 1 to 256 bytes of UTF-8 without control characters.
pub fn check_id(what: &'static str, text: &str) -> Result<(), Illegal> {
    if text.is_empty() {
        return Err(illegal(what, text, "it is empty"));
    }
    check_text(what, text, LABEL_BYTES_MAX)
}

/// Validates a header: a name of 1 to 128 bytes without control characters, and a value that fits into a record's
/// metadata.
pub fn check_header(name: &str, value: &str) -> Result<(), Illegal> {
    if name.is_empty() {
        return Err(illegal("header name", name, "it is empty"));
    }
    check_text("header name", name, HEADER_NAME_BYTES_MAX)?;
    if value.len() > RECORD_OVERHEAD_MAX {
        let why = format!("at most {RECORD_OVERHEAD_MAX} bytes, this has {}", value.len());
        return Err(illegal("header value", value, why));
    }
    Ok(())
}

/// Validates an agent's tags: at most 1,024 tags and 64 KiB in total, with keys of 1 to 64 characters from
/// `A-Z a-z 0-9 . _ -` and values of at most 60 KiB.
pub fn check_tags(tags: &BTreeMap<String, String>) -> Result<(), Illegal> {
    let ok = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    if tags.len() > TAGS_MAX {
        let why = format!("at most {TAGS_MAX} are allowed, these are {}", tags.len());
        return Err(Illegal { what: "tags", shown: String::new(), why });
    }
    for (key, value) in tags {
        if key.is_empty() || key.len() > TAG_KEY_BYTES_MAX || !key.bytes().all(ok) {
            let why = format!("use 1 to {TAG_KEY_BYTES_MAX} of the characters A-Z a-z 0-9 . _ -");
            return Err(illegal("tag key", key, why));
        }
        if let Err(illegal) = check_text("tag value", value, TAG_VALUE_BYTES_MAX) {
            return Err(Illegal { why: format!("{}, in the tag {key}", illegal.why), ..illegal });
        }
    }
    let total: usize = tags.iter().map(|(k, v)| 2 + k.len() + v.len()).sum();
    if total > TAGS_BYTES_MAX {
        let largest = tags.iter().max_by_key(|(_, v)| v.len()).map_or("", |(k, _)| k);
        let why = format!("at most {TAGS_BYTES_MAX} bytes together, these have {total}; the largest is {largest}");
        return Err(Illegal { what: "tags", shown: String::new(), why });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_name_length_and_characters_are_validated() {
        assert!(check_name(&"a".repeat(63)).is_ok());
        assert!(check_name(&"a".repeat(64)).is_err());
        for bad in ["", "-a", "a-", "A", "a b", "a_b", "ä", "a\u{1b}[31m"] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn validation_error_quotes_offending_text_if_any() {
        let message = check_name("A").unwrap_err().to_string();
        assert!(message.starts_with("agent name \"A\" is not valid: use 1 to 63"), "{message}");
        let long = crate::record::Record::of("12345").check(4).unwrap_err().to_string();
        assert_eq!(long, "value: at most 4 bytes, this has 5");
    }

    #[test]
    fn stream_key_and_tag_limits_are_exact() {
        assert!(check_stream(&"s".repeat(STREAM_BYTES_MAX)).is_ok());
        assert!(check_stream(&"s".repeat(STREAM_BYTES_MAX + 1)).is_err());
        assert!(check_stream("").is_err());
        assert!(check_stream("$kv/default").unwrap_err().why.contains("can only be read"));
        assert!(check_readable_stream("$kv/default").is_ok() && check_readable_stream("orders").is_ok());
        for stream in ["$", "$$kv", "a$", "$a b", &format!("${}", "s".repeat(STREAM_BYTES_MAX))] {
            assert!(check_readable_stream(stream).is_err(), "{stream}");
        }
        assert!(check_key("").is_ok());
        assert!(check_key(&"k".repeat(KEY_BYTES_MAX)).is_ok());
        assert!(check_key(&"k".repeat(KEY_BYTES_MAX + 1)).is_err());
        assert!(check_key("a\u{1b}b").is_err());
        let tags = |n: usize| (0..n).map(|i| (format!("k{i}"), "v".into())).collect();
        assert!(check_tags(&tags(TAGS_MAX)).is_ok());
        assert!(check_tags(&tags(TAGS_MAX + 1)).is_err());
        let one = |bytes: usize| [("k".to_owned(), "v".repeat(bytes))].into();
        assert!(check_tags(&one(TAG_VALUE_BYTES_MAX)).is_ok());
        let why = check_tags(&one(TAG_VALUE_BYTES_MAX + 1)).unwrap_err().why;
        assert!(why.contains("61440 bytes") && why.ends_with("in the tag k"), "{why}");
        let two = |bytes: usize| {
            let half = TAGS_BYTES_MAX / 2 - 3;
            [("a".to_owned(), "v".repeat(half)), ("b".to_owned(), "v".repeat(half + bytes))].into()
        };
        assert!(check_tags(&two(0)).is_ok());
        assert!(check_tags(&two(1)).unwrap_err().why.contains("the largest is b"));
    }

    #[test]
    fn printable_escapes_terminal_control_characters() {
        assert_eq!(printable("a\u{1b}[2Jb\u{202e}c"), "a\\u{1b}[2Jb\\u{202e}c");
        assert_eq!(printable("plain — ünï"), "plain — ünï");
        assert_eq!(printable(""), "");
    }

    proptest::proptest! {
        /// The bulk-copy fast path gives the same result as escaping each character separately.
        #[test]
        fn printable_matches_per_character_escaping(text: String) {
            let one_by_one: String = text.chars().map(|c| match c.is_control() || is_format(c) {
                true => c.escape_default().to_string(),
                false => c.to_string(),
            }).collect();
            proptest::prop_assert_eq!(printable(&text), one_by_one);
        }
    }
}
