//! Durations in the syntax of Go, such as `1m30s` and `1.5s`.

use quorate_protocol::duration::DURATION_MAX;
use std::time::Duration;

pub(super) fn parse(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let is_numeric = |it: char| it.is_ascii_digit() || it == '.';
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut nanoseconds = 0.0;
    loop {
        let (number, after) = rest.split_at(rest.find(|it| !is_numeric(it))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let unit = match unit {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return None,
        };
        nanoseconds += number.parse::<f64>().ok()? * unit;
        if after.is_empty() {
            return Some(Duration::from_nanos(nanoseconds.round() as u64).min(DURATION_MAX));
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_durations_are_parsed() {
        for (text, millis) in [("0", 0), ("120000ms", 120_000), ("1h0m1.5s", 3_601_500), (".5s", 500), ("2000µs", 2)] {
            assert_eq!(parse(text), Some(Duration::from_millis(millis)), "{text}");
        }
        assert_eq!(["", "10", "s", "-1s", "1d", "1..s", "1s "].map(parse), [None; 7]);
    }
}
