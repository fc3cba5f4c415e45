//! Formats sizes and durations for people.
//!
//! The formats differ because the output of released commands must not change. New text uses [`bytes()`] and
//! [`format_duration`]. The syntax of durations in flags and settings is in [`duration`](crate::duration).

use std::time::Duration;

/// Formats a size in binary units: `1023 B`, `1.5 KiB`.
pub fn bytes(bytes: u64) -> String {
    binary_size(bytes, &["KiB", "MiB", "GiB", "TiB"])
}

/// Like [`bytes`], but GiB is the largest unit.
pub(crate) fn bytes_up_to_gib(bytes: u64) -> String {
    binary_size(bytes, &["KiB", "MiB", "GiB"])
}

fn binary_size(bytes: u64, units: &[&str]) -> String {
    let sizes = units.iter().zip(1..).map(|(unit, power)| (unit, 1_u64 << (10 * power)));
    match sizes.take_while(|(_, size)| bytes >= *size).last() {
        Some((unit, size)) => format!("{:.1} {unit}", bytes as f64 / size as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats a size for a flag, in the largest unit that needs no rounding: `20MiB`, `500MB`.
pub fn exact_size(bytes: u64) -> String {
    const UNITS: [(u64, &str); 8] = [
        (1 << 40, "TiB"),
        (1_000_000_000_000, "TB"),
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1_000, "kB"),
    ];
    let (size, unit) = UNITS.into_iter().find(|(size, _)| bytes.is_multiple_of(*size)).unwrap_or((1, "B"));
    format!("{}{unit}", bytes / size)
}

/// Formats a duration: `1.5 s`, `90 s`, `2 min 5 s`, `3 h 0 min`.
pub fn format_duration(duration: Duration) -> String {
    match duration.as_secs() {
        0..60 if duration.subsec_millis() >= 50 => format!("{:.1} s", duration.as_secs_f64()),
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 if seconds % 60 == 0 => format!("{} min", seconds / 60),
        seconds @ 120..7200 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
    }
}

/// Formats milliseconds in one unit, rounded down: `850 ms`, `41 s`, `12 min`, `3 h`, `9 days`.
///
/// `limits` are for milliseconds, seconds, minutes and hours. The first unit whose count is below its limit is used.
pub fn whole_units(ms: u64, limits: [u64; 4]) -> String {
    let counts = [(ms, "ms"), (ms / 1_000, "s"), (ms / 60_000, "min"), (ms / 3_600_000, "h")];
    match counts.into_iter().zip(limits).find(|((count, _), limit)| count < limit) {
        Some(((count, unit), _)) => format!("{count} {unit}"),
        None => format!("{} days", ms / 86_400_000),
    }
}

/// Formats milliseconds for a narrow column: `1.5s`, `12m`, `72h`.
pub fn compact_duration(ms: u64) -> String {
    match ms {
        0..60_000 => format!("{:.1}s", ms as f64 / 1e3),
        60_000..3_600_000 => format!("{}m", ms / 60_000),
        _ => format!("{}h", ms / 3_600_000),
    }
}

/// Formats microseconds: `850 us`, `1.5 ms`, `120 ms`, `2.0 s`.
pub fn format_latency(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} us"),
        1_000..100_000 => millis(us),
        100_000..1_000_000 => format!("{} ms", us / 1_000),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}

/// Formats microseconds as milliseconds: `0.9 ms`.
pub(crate) fn millis(us: u64) -> String {
    format!("{:.1} ms", us as f64 / 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_counts_are_formatted_with_binary_units() {
        for format in [bytes, bytes_up_to_gib] {
            assert_eq!(
                [0, 1_023, 1_024, 12 << 20, 25 << 19].map(format),
                ["0 B", "1023 B", "1.0 KiB", "12.0 MiB", "12.5 MiB"]
            );
        }
        assert_eq!([bytes(2 << 40), bytes_up_to_gib(2 << 40)], ["2.0 TiB", "2048.0 GiB"]);
    }

    #[test]
    fn duration_takes_the_next_unit_at_each_limit() {
        assert_eq!(
            [999, 599_999, 600_000, 7_200_000, 172_799_999, 172_800_000].map(|ms| whole_units(ms, [0, 600, 120, 48])),
            ["0 s", "599 s", "10 min", "2 h", "47 h", "2 days"]
        );
    }
}
