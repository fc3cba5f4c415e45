//! Formats durations for operator-facing messages.

use std::time::Duration;

/// Formats a duration. Durations below one minute are shown to a tenth of a second. Durations of two minutes or more
/// are shown in minutes.
pub(crate) fn format_duration(duration: Duration) -> String {
    match duration.as_secs() {
        0..60 if duration.subsec_millis() >= 50 => format!("{:.1} s", duration.as_secs_f64()),
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 if seconds % 60 == 0 => format!("{} min", seconds / 60),
        seconds @ 120..7200 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
    }
}
