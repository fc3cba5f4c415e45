//! The syntax for log positions, shared by all commands and options that take one.
//!
//! The parser does not access the log: `+5`, `-5` and times are resolved to offsets later, when the log is read.
//!
//! ```text
//! start     the first readable record
//! end       the end of the committed log: only new records
//! N         offset N
//! +N        N records after the first readable one
//! -N        N records before the end of the committed log; `quorate tail` counts only records that match its filters
//! A:B       from offset A up to, but not including, offset B
//! @TIME     the first record at or after a time: @2026-11-20T15:00:00Z, @2026-11-20, @2026-11-20 15:00, @15:00
//! @-SPAN    the first record at or after that long ago, e.g. @-1h
//! ```
//! A time is in UTC unless it has a UTC offset, as in `@2026-11-20T15:00+02:00`. A time without a date refers to today.

use crate::api::Start;
use crate::duration;
use crate::limits::shown;

mod timestamp;

/// A position, or a range of positions, in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// The position at which to start.
    pub start: Start,
    /// The offset before which to stop.
    pub until: Option<u64>,
}

/// An error in parsing a log position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OffsetError {
    /// The text matches none of the supported forms.
    #[error("{0} is not a start position; write start, end, N, +N, -N, A:B, @2026-11-20T15:00:00Z or @-1h")]
    Form(String),
    /// A number does not fit in 64 bits.
    #[error("{0} is larger than 64 bits")]
    Number(String),
    /// The range ends before it starts.
    #[error("the range {from}:{to} ends before it starts")]
    Backwards {
        /// The start offset of the range.
        from: u64,
        /// The end offset of the range.
        to: u64,
    },
    /// The time is invalid.
    #[error("{0} is not a time such as @2026-11-20T15:00:00Z")]
    Time(String),
    /// The duration in `@-SPAN` is invalid.
    #[error("{text} is not a relative time such as @-1h: {why}")]
    Ago {
        /// The invalid input.
        text: String,
        /// The error from parsing the duration.
        why: duration::DurationError,
    },
}

/// Parses a log position. `now` is the current time in microseconds since the Unix epoch, against which relative times
/// are resolved.
pub fn parse(text: &str, now: i64) -> Result<LogPosition, OffsetError> {
    parse_position(text, now).map_err(|error| match error {
        OffsetError::Form(shown) if timestamp::parse(text, now).is_ok() => {
            OffsetError::Time(format!("{shown} has no @ before it, and"))
        }
        error => error,
    })
}

/// Parses the name of a read level.
pub fn parse_read_level(text: &str) -> Result<crate::api::ReadLevel, String> {
    use crate::api::ReadLevel;
    match (text, text.strip_prefix("after=")) {
        ("committed", _) => Ok(ReadLevel::Committed),
        ("linear", _) => Ok(ReadLevel::Linear),
        (_, Some(offset)) => offset.parse().map(ReadLevel::After).map_err(|_| "after= takes an offset".into()),
        _ => Err("use committed, linear or after=OFFSET".into()),
    }
}

fn parse_position(text: &str, now: i64) -> Result<LogPosition, OffsetError> {
    let open_ended = |start| Ok(LogPosition { start, until: None });
    match text {
        "start" => return open_ended(Start::First),
        "end" => return open_ended(Start::End),
        _ => {}
    }
    if let Some(moment) = text.strip_prefix('@') {
        return open_ended(Start::Time(time(text, moment, now)?));
    }
    if let Some(digits) = text.strip_prefix('+') {
        return open_ended(Start::AfterFirst(number(text, digits)?));
    }
    if let Some(digits) = text.strip_prefix('-') {
        return open_ended(Start::BeforeEnd(number(text, digits)?));
    }
    if let Some((from, to)) = text.split_once(':') {
        let (from, to) = (number(text, from)?, number(text, to)?);
        if to < from {
            return Err(OffsetError::Backwards { from, to });
        }
        return Ok(LogPosition { start: Start::Offset(from), until: Some(to) });
    }
    open_ended(Start::Offset(number(text, text)?))
}

fn number(text: &str, digits: &str) -> Result<u64, OffsetError> {
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(OffsetError::Form(shown(text)));
    }
    digits.parse().map_err(|_| OffsetError::Number(shown(digits)))
}

fn time(text: &str, moment: &str, now: i64) -> Result<i64, OffsetError> {
    if let Some(span) = moment.strip_prefix('-') {
        let span = duration::parse(span).map_err(|why| OffsetError::Ago { text: shown(text), why })?;
        // A duration is at most ten years, so its microseconds always fit in an `i64`.
        return Ok(now.saturating_sub(i64::try_from(span.as_micros()).unwrap_or(i64::MAX)));
    }
    timestamp::parse(moment, now).map_err(|why| match why {
        "" => OffsetError::Time(shown(text)),
        why => OffsetError::Time(format!("{} ({why})", shown(text))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: i64 = 1_800_000_000_000_000;

    #[test]
    fn all_documented_position_forms_are_parsed() {
        let at = |start| Ok(LogPosition { start, until: None });
        for (text, expected) in [
            ("start", at(Start::First)),
            ("end", at(Start::End)),
            ("0", at(Start::Offset(0))),
            ("42", at(Start::Offset(42))),
            ("18446744073709551615", at(Start::Offset(u64::MAX))),
            ("+5", at(Start::AfterFirst(5))),
            ("-5", at(Start::BeforeEnd(5))),
            ("3:7", Ok(LogPosition { start: Start::Offset(3), until: Some(7) })),
            ("3:3", Ok(LogPosition { start: Start::Offset(3), until: Some(3) })),
            ("@1970-01-01T00:00:01Z", at(Start::Time(1_000_000))),
            ("@1970-01-01T01:00:01.5+01:00", at(Start::Time(1_500_000))),
            ("@-1h", at(Start::Time(NOW - 3_600_000_000))),
        ] {
            assert_eq!(parse(text, NOW), expected, "{text}");
        }
    }

    #[test]
    fn invalid_positions_return_specific_errors() {
        for (text, why) in [
            ("", "not a start position"),
            ("first", "not a start position"),
            ("2026-12-18", "has no @ before it, and is not a time such as @"),
            ("2026-12-18T15:00:00Z", "has no @ before it, and is not a time such as @"),
            ("++1", "not a start position"),
            ("1:", "not a start position"),
            (":1", "not a start position"),
            ("1:2:3", "has no @ before it"),
            ("1:2:3:4", "not a start position"),
            (" 1", "not a start position"),
            ("18446744073709551616", "64 bits"),
            ("7:3", "ends before it starts"),
            ("@", "not a time"),
            ("@yesterday", "not a time"),
            ("@-1", "ms, s, m, h, d"),
        ] {
            let message = parse(text, NOW).unwrap_err().to_string();
            assert!(message.contains(why), "{text}: {message}");
        }
    }

    proptest! {
        #[test]
        fn position_parser_never_panics_on_arbitrary_input(text in "\\PC{0,24}") {
            let _ = parse(&text, NOW);
        }

        #[test]
        fn plain_number_parses_as_absolute_offset(n: u64) {
            prop_assert_eq!(parse(&n.to_string(), NOW), Ok(LogPosition { start: Start::Offset(n), until: None }));
        }
    }
}
