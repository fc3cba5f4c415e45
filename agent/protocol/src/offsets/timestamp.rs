//! Parses human-readable timestamps: `2026-12-18`, `2026-12-18 15:00`, `15:00`, `2026-12-18T15:00:00.5+02:00`.
//!
//! Ambiguous input is rejected: the year must come first, and a time zone must be a UTC offset.

use time::format_description::well_known::Rfc3339;
use time::{Date, Month, OffsetDateTime, Time, UtcOffset};

/// The reason why a timestamp is invalid. Empty if the text does not resemble a timestamp at all.
type ParseError = &'static str;

const DATE: ParseError = "write the date as year-month-day";
const CLOCK: ParseError = "write the time of day as 15:00 or 15:00:30";
const ZONE: ParseError = "write the zone as an offset from UTC, such as +02:00";
const NUMBER: ParseError = "seconds since 1970 have 10 digits, milliseconds have 13";

/// Parses a timestamp into microseconds since the Unix epoch. If `text` has no date, the date is taken from `now`,
/// which is in the same unit.
pub(super) fn parse(text: &str, now: i64) -> Result<i64, ParseError> {
    let text = text.trim();
    // Try strict RFC 3339 first, because it also handles leap seconds.
    let at = match OffsetDateTime::parse(text, &Rfc3339) {
        Ok(at) => at,
        Err(_) if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) => return parse_unix_time(text),
        Err(_) if !text.starts_with(|c: char| c.is_ascii_digit()) => return Err(""),
        Err(_) => parse_lenient(text, now)?,
    };
    i64::try_from(at.unix_timestamp_nanos().div_euclid(1_000)).map_err(|_| "")
}

/// Parses a Unix time in seconds (10 digits) or milliseconds (13 digits), like the `@N` times of `date -d @N` and
/// `journalctl`. Any other number of digits is rejected. For example, 8 digits could be either a date or a number of
/// seconds.
fn parse_unix_time(digits: &str) -> Result<i64, ParseError> {
    let unit = match digits.len() {
        10 => 1_000_000,
        13 => 1_000,
        _ => return Err(NUMBER),
    };
    digits.parse::<i64>().map(|n| n * unit).map_err(|_| NUMBER)
}

fn parse_lenient(text: &str, now: i64) -> Result<OffsetDateTime, ParseError> {
    let (day, rest) = match text.split_once(['T', 't', ' ', '_']) {
        // The part before the separator is a date only if it has no colon: "15:00 +02:00" contains a space but no date.
        Some((day, rest)) if !day.contains(':') => (date(day)?, rest.trim_start()),
        _ if text.contains(':') => {
            let now = OffsetDateTime::from_unix_timestamp(now.div_euclid(1_000_000)).map_err(|_| "")?;
            // Determine today's date in the given time zone.
            let (_, zone) = clock_and_zone(text);
            (now.checked_to_offset(offset(zone)?).ok_or("")?.date(), text)
        }
        _ => return Ok(date(text)?.midnight().assume_utc()),
    };
    let (clock, zone) = clock_and_zone(rest);
    Ok(day.with_time(time_of_day(clock)?).assume_offset(offset(zone)?))
}

fn clock_and_zone(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && !matches!(c, ':' | '.' | ',')).unwrap_or(text.len());
    let (clock, zone) = text.split_at(end);
    (clock, zone.trim_start())
}

/// Parses `2026-12-18`, `2026-1-5` or `2026/12/18`. The year must come first, since month and day would otherwise be
/// ambiguous.
fn date(text: &str) -> Result<Date, ParseError> {
    let parts: Vec<&str> = text.split(['-', '/']).collect();
    let [year, month, day] = parts.as_slice() else { return Err(DATE) };
    if year.len() != 4 {
        return Err(DATE);
    }
    let month = Month::try_from(number(month).ok_or(DATE)?).map_err(|_| "there is no such month")?;
    let year = year.parse().map_err(|_| DATE)?;
    Date::from_calendar_date(year, month, number(day).ok_or(DATE)?).map_err(|_| "there is no such day")
}

/// Parses `15:00`, `15:00:30` or `15:00:30.25`. A decimal comma is also accepted.
fn time_of_day(text: &str) -> Result<Time, ParseError> {
    let (clock, fraction) = text.split_once(['.', ',']).unwrap_or((text, "0"));
    let parts: Vec<u8> = clock.split(':').map(number).collect::<Option<_>>().ok_or(CLOCK)?;
    let (hour, minute, second) = match parts.as_slice() {
        [hour, minute] if clock.len() == text.len() => (*hour, *minute, 0),
        [hour, minute, second] => (*hour, *minute, *second),
        _ => return Err(CLOCK),
    };
    if fraction.is_empty() || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return Err(CLOCK);
    }
    // The log's timestamps have microsecond precision, so further digits are ignored.
    let micros = fraction.bytes().chain(std::iter::repeat(b'0')).take(6);
    let micros = micros.fold(0, |all, digit| all * 10 + u32::from(digit - b'0'));
    Time::from_hms_micro(hour, minute, second, micros).map_err(|_| "there is no such time of day")
}

/// Parses a UTC offset: `+02:00`, `+0200` or `+02`, or `Z`, `UTC` or nothing for UTC. Other zone names are rejected,
/// because their meaning varies by region and season.
fn offset(text: &str) -> Result<UtcOffset, ParseError> {
    if ["", "Z", "UTC", "GMT"].iter().any(|utc| text.eq_ignore_ascii_case(utc)) {
        return Ok(UtcOffset::UTC);
    }
    if ["am", "pm"].iter().any(|half| text.eq_ignore_ascii_case(half)) {
        return Err(CLOCK);
    }
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let digits = text.strip_prefix(['+', '-']).ok_or(ZONE)?;
    let (hours, minutes) = match (digits.split_once(':'), digits.len()) {
        (Some(both), _) => both,
        (None, 4) if digits.is_ascii() => digits.split_at(2),
        (None, _) => (digits, "0"),
    };
    let part = |text: &str| number(text).and_then(|n| i8::try_from(n).ok()).ok_or(ZONE);
    UtcOffset::from_hms(sign * part(hours)?, sign * part(minutes)?, 0).map_err(|_| ZONE)
}

/// Parses one or two digits.
fn number(text: &str) -> Option<u8> {
    (matches!(text.len(), 1 | 2) && text.bytes().all(|b| b.is_ascii_digit())).then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The current time in these tests: 2027-01-15T08:00:00Z.
    const NOW: i64 = 1_800_000_000_000_000;
    const DAY: i64 = 86_400_000_000;
    const HOUR: i64 = 3_600_000_000;

    #[test]
    fn common_date_and_time_formats_are_parsed() {
        let midnight = NOW - 8 * HOUR;
        for (text, micros) in [
            ("2027-01-15T08:00:00Z", NOW),
            ("2027-01-15t08:00:00z", NOW),
            ("2027-01-15 08:00:00Z", NOW),
            ("2027-01-15 08:00:00", NOW),
            ("2027-01-15T08:00", NOW),
            ("2027-01-15 08:00 UTC", NOW),
            ("2027-1-15 8:00", NOW),
            ("2027/01/15_08:00", NOW),
            (" 2027-01-15  08:00 ", NOW),
            ("2027-01-15T10:00+02:00", NOW),
            ("2027-01-15 10:00 +0200", NOW),
            ("2027-01-15 02:30:00-05:30", NOW),
            ("2027-01-15T08:00:00.25", NOW + 250_000),
            ("2027-01-15 08:00:00,123456789", NOW + 123_456),
            ("2027-01-15", midnight),
            ("2027-01-14", midnight - DAY),
            ("08:00", NOW),
            ("15:00:30", midnight + 15 * HOUR + 30_000_000),
            ("10:00+02:00", NOW),
            // At `NOW`, the date in the time zone +17:00 is already the next day.
            ("00:30 +17:00", midnight + 7 * HOUR + HOUR / 2),
            ("1800000000", NOW),
            ("1800000000123", NOW + 123_000),
            ("2016-12-31T23:59:60Z", 1_483_228_799_999_999),
        ] {
            assert_eq!(parse(text, NOW), Ok(micros), "{text}");
        }
    }

    #[test]
    fn ambiguous_times_are_rejected_with_format_hint() {
        for (text, why) in [
            ("18/12/2026", DATE),
            ("12-18-2026", DATE),
            ("18.12.2026", DATE),
            ("26-12-18", DATE),
            ("2026-12", DATE),
            ("20261218", NUMBER),
            ("2026-12-18 15:00 CET", ZONE),
            ("2026-12-18 3:00pm", CLOCK),
            ("2026-12-18 15", CLOCK),
            ("2026-12-18T", CLOCK),
            ("15:00.5", CLOCK),
            ("2026-13-18", "there is no such month"),
            ("2026-02-30", "there is no such day"),
            ("2026-12-18 24:00", "there is no such time of day"),
            ("yesterday", ""),
            ("", ""),
        ] {
            assert_eq!(parse(text, NOW), Err(why), "{text}");
        }
    }
}
