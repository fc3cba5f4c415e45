//! Human-readable formatting of durations, dates and lists, with only as many digits as are useful.

use crate::units::whole_units;

/// Formats a duration in milliseconds: `850 ms`, `41 s`, `12 min`, `3 h`, `9 days`.
pub fn format_duration(ms: u64) -> String {
    whole_units(ms, [2_000, 120, 120, 48])
}

/// Formats a clock offset in microseconds: `12 s ahead`, `3 min behind`.
pub(super) fn format_offset(us: i64) -> String {
    let direction = if us < 0 { "behind" } else { "ahead" };
    format!("{} {direction}", format_duration(us.unsigned_abs() / 1_000))
}

/// Formats a Unix timestamp in seconds in the style used for certificates: `2026-11-20T15:00:00Z`.
pub(super) fn date(unix: i64) -> String {
    let format = time::macros::format_description!("[year]-[month]-[day]T[hour]:[minute]:[second]Z");
    let moment = time::OffsetDateTime::from_unix_timestamp(unix).ok();
    moment.and_then(|moment| moment.format(format).ok()).unwrap_or_else(|| format!("{unix} s since 1970"))
}

/// Formats a count with its noun in singular or plural: `1 agent`, `3 agents`.
pub(super) fn count(n: u64, what: &str) -> String {
    format!("{n} {what}{}", if n == 1 { "" } else { "s" })
}

/// Quotes a path for the shell if necessary. An empty path becomes the placeholder `DIR`.
pub(super) fn path(path: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+=:@%,".contains(c);
    match path {
        "" => "DIR".into(),
        plain if plain.chars().all(is_plain) => plain.into(),
        other => format!("'{}'", other.replace('\'', "'\\''")),
    }
}

/// Joins names as `a, b and c`. Long lists are truncated.
pub fn list(names: &[String]) -> String {
    const NAMED_MAX: usize = 8;
    match names {
        [] => "nobody".into(),
        [one] => one.clone(),
        names if names.len() > NAMED_MAX => {
            format!("{} and {} more", names[..NAMED_MAX].join(", "), names.len() - NAMED_MAX)
        }
        [before @ .., last] => format!("{} and {last}", before.join(", ")),
    }
}

/// Returns the first eight of `lines`, and a line that counts the others.
pub(super) fn first_few(lines: impl ExactSizeIterator<Item = String>) -> impl Iterator<Item = String> {
    const LINES_MAX: usize = 8;
    let more = lines.len().checked_sub(LINES_MAX).filter(|more| *more > 0);
    lines.take(LINES_MAX).chain(more.map(|more| format!("and {more} more")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_dates_and_lists_format_human_readably() {
        assert_eq!(
            [0, 1_999, 2_000, 119_999, 120_000, 7_200_000].map(format_duration),
            ["0 ms", "1999 ms", "2 s", "119 s", "2 min", "2 h"]
        );
        assert_eq!((format_duration(u64::MAX).is_empty(), format_offset(i64::MIN).ends_with("behind")), (false, true));
        assert_eq!(
            (format_offset(12_000_000), format_offset(-180_000_000)),
            ("12 s ahead".into(), "3 min behind".into())
        );
        assert_eq!((date(0), date(i64::MAX).contains("since 1970")), ("1970-01-01T00:00:00Z".into(), true));
        assert_eq!(["", "/var/lib/q-1", "/a b", "it's"].map(path), ["DIR", "/var/lib/q-1", "'/a b'", r"'it'\''s'"]);
        let names = |n: usize| (0..n).map(|i| format!("n{i}")).collect::<Vec<_>>();
        assert_eq!([0, 1, 3].map(|n| list(&names(n))), ["nobody", "n0", "n0, n1 and n2"]);
        assert!(list(&names(10)).ends_with("n7 and 2 more"));
        assert_eq!([0, 1, 2].map(|n| count(n, "time")), ["0 times", "1 time", "2 times"]);
    }
}
