//! Measures how long a cluster was unavailable, as seen by its clients.

use super::Append;
use std::time::Duration;

/// Returns the length and start of the longest interval within `from..to` without an acknowledgement. The intervals
/// before the first and after the last acknowledgement count too.
#[must_use]
pub fn longest_silence<V>(appends: &[Append<V>], from: Duration, to: Duration) -> (Duration, Duration) {
    let acked = appends.iter().filter(|append| append.is_acked()).map(|append| append.span.ended);
    let mut moments: Vec<_> = acked.filter(|at| (from..to).contains(at)).chain([from, to]).collect();
    moments.sort_unstable();
    let spans = moments.windows(2).map(|pair| (pair[1] - pair[0], pair[0]));
    spans.max_by_key(|(length, _)| *length).unwrap_or_default()
}
