//! Parsing and formatting of human-readable durations: `250ms`, `10s`, `5m`, `2h`, `7d`, `1h30m`.
//!
//! A number without a unit is rejected, except for 0.

use std::time::Duration;

/// The longest accepted duration: ten years. Longer ones are assumed to be typos.
pub const DURATION_MAX: Duration = Duration::from_hours(3_650 * 24);

/// An error in parsing a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// A number is missing or malformed, or the units are not in descending order.
    #[error("a duration is a whole number with a unit, such as 250ms, 10s, 5m, 2h or 7d")]
    Shape,
    /// The unit is missing or unknown.
    #[error("the unit is one of ms, s, m, h, d, after a whole number, as in 10s")]
    Unit,
    /// The duration exceeds [`DURATION_MAX`].
    #[error("at most 3650d")]
    TooLong,
}

/// Parses a duration: an integer followed by `ms`, `s`, `m`, `h` or `d`, or several such parts with the largest unit
/// first, as in `1h30m`.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let (mut rest, mut millis, mut last_unit) = (text, 0_u64, u64::MAX);
    loop {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let (number, unit) = rest.split_at(digits);
        if number.is_empty() {
            return Err(DurationError::Shape);
        }
        let (unit, after) = unit.split_at(unit.find(|c: char| c.is_ascii_digit()).unwrap_or(unit.len()));
        let millis_per_unit: u64 = match unit {
            "ms" => 1,
            "" if text.bytes().all(|digit| digit == b'0') => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            _ => return Err(DurationError::Unit),
        };
        if millis_per_unit >= last_unit {
            return Err(DurationError::Shape);
        }
        let number: u64 = number.parse().map_err(|_| DurationError::TooLong)?;
        let part = number.checked_mul(millis_per_unit).ok_or(DurationError::TooLong)?;
        millis = millis.checked_add(part).ok_or(DurationError::TooLong)?;
        (rest, last_unit) = (after, millis_per_unit);
        if rest.is_empty() {
            break;
        }
    }
    let duration = Duration::from_millis(millis);
    if duration > DURATION_MAX { Err(DurationError::TooLong) } else { Ok(duration) }
}

/// Formats a duration in the largest unit that represents it exactly, in the syntax that [`parse`] accepts.
#[must_use]
pub fn written(duration: Duration) -> String {
    const UNITS: [(u128, &str); 4] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let ms = duration.as_millis();
    match UNITS.into_iter().find(|(of, _)| ms > 0 && ms.is_multiple_of(*of)) {
        Some((of, unit)) => format!("{}{unit}", ms / of),
        None if ms == 0 => "0s".into(),
        None => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_durations_are_parsed() {
        for (text, millis) in [
            ("0s", 0),
            ("0", 0),
            ("250ms", 250),
            ("10s", 10_000),
            ("5m", 300_000),
            ("1h", 3_600_000),
            ("1h30m", 5_400_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        assert_eq!(parse("3650d"), Ok(DURATION_MAX));
    }

    #[test]
    fn invalid_durations_return_specific_errors() {
        for (text, why) in [
            ("", DurationError::Shape),
            ("s", DurationError::Shape),
            ("-1s", DurationError::Shape),
            ("10", DurationError::Unit),
            ("1h30", DurationError::Unit),
            ("30m1h", DurationError::Shape),
            ("1h1h", DurationError::Shape),
            ("10 s", DurationError::Unit),
            ("1.5s", DurationError::Unit),
            ("10S", DurationError::Unit),
            ("3651d", DurationError::TooLong),
            ("99999999999999999999d", DurationError::TooLong),
            ("18446744073709551615d", DurationError::TooLong),
        ] {
            assert_eq!(parse(text), Err(why), "{text}");
        }
    }
}
