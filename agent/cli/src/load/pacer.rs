//! Emits the due time of each append in a constant-rate schedule.
//!
//! The schedule never waits for an append: a late append keeps its original due time.

use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Minimum time for which the pacer thread sleeps, about as long as the kernel's timer slack. All appends that become
/// due during one sleep are released together.
const SLEEP_MIN: Duration = Duration::from_micros(50);
/// Maximum sleep, so that the thread exits soon after the pacer is dropped.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// Capacity of the queue that holds the times at which appends are due.
const QUEUE_CAPACITY: usize = 4_096;

/// Emits the times at which appends are due, until the pacer is dropped or the schedule ends.
pub(crate) struct Pacer {
    due: mpsc::Receiver<Instant>,
}

impl Pacer {
    /// Starts a schedule in which `per_second` appends are due each second, evenly spaced from `from` until `to`.
    /// `phase` (0 to 1) shifts the schedule by that fraction of the interval between appends, so that several schedules
    /// can be staggered.
    ///
    /// A dedicated thread emits the due times, because tokio's timers would round each one up to the next millisecond.
    /// The thread blocks while [`QUEUE_CAPACITY`] due times are queued, then resumes without skipping any.
    pub(crate) fn start(per_second: f64, phase: f64, from: Instant, to: Instant) -> std::io::Result<Self> {
        let (sender, due) = mpsc::channel(QUEUE_CAPACITY);
        let due_time = move |n: u64| from + Duration::from_secs_f64((n as f64 + phase) / per_second);
        std::thread::Builder::new().name("pacer".into()).spawn(move || {
            let mut n = 0;
            while !sender.is_closed() {
                let now = Instant::now();
                let mut next = due_time(n);
                while next <= now && next < to {
                    if sender.blocking_send(next).is_err() {
                        return;
                    }
                    n += 1;
                    next = due_time(n);
                }
                if next >= to {
                    return;
                }
                std::thread::sleep(next.saturating_duration_since(Instant::now()).clamp(SLEEP_MIN, SLEEP_MAX));
            }
        })?;
        Ok(Self { due })
    }

    /// Creates a pacer that reads its due times from a channel.
    #[cfg(test)]
    pub(crate) fn from_channel(due: mpsc::Receiver<Instant>) -> Self {
        Self { due }
    }

    /// Waits until appends are due, and adds up to `limit` of their scheduled times to `due_times`. Returns how many
    /// were added, or 0 when the schedule has ended.
    pub(crate) async fn due(&mut self, due_times: &mut Vec<Instant>, limit: usize) -> usize {
        self.due.recv_many(due_times, limit).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pacer_emits_each_due_time_once_and_never_early() {
        let from = Instant::now();
        let to = from + Duration::from_millis(50);
        let mut pacer = Pacer::start(10_000.0, 0.5, from, to).unwrap();
        let mut emitted = Vec::new();
        while pacer.due(&mut emitted, 64).await > 0 {
            assert!(emitted.iter().all(|due_time| *due_time <= Instant::now()));
        }
        assert_eq!(emitted.len(), 500);
        assert_eq!(emitted[0], from + Duration::from_micros(50));
        assert!(emitted.windows(2).all(|pair| pair[0] < pair[1]) && emitted[499] < to);
    }
}
