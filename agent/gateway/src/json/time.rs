//! Timestamps in the format of all output.

/// Returns the wall-clock time in microseconds since the Unix epoch.
pub fn now() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_micros()).unwrap_or(i64::MAX)
}

/// Formats microseconds since the Unix epoch as RFC 3339 in UTC, with `digits` fractional digits.
pub fn time(micros: i64, digits: u32) -> String {
    let Ok(at) = time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(micros) * 1_000) else {
        return format!("{micros}us");
    };
    // Formatted by hand, because millions of records may be printed and `format!` is slow.
    let mut text = *b"-0000-00-00T00:00:00.000000Z";
    let mut put = |range: std::ops::Range<usize>, mut number: u32| {
        for digit in text[range].iter_mut().rev() {
            (*digit, number) = (b'0' + (number % 10) as u8, number / 10);
        }
    };
    let (year, month, day) = at.to_calendar_date();
    put(1..5, year.unsigned_abs());
    for (start, part) in [(6, month.into()), (9, day), (12, at.hour()), (15, at.minute()), (18, at.second())] {
        put(start..start + 2, part.into());
    }
    put(21..27, at.microsecond());
    let end = if digits == 0 { 20 } else { 21 + digits.min(6) as usize };
    text[end] = b'Z';
    String::from_utf8_lossy(&text[usize::from(year >= 0)..=end]).into_owned()
}
