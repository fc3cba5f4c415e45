//! Generates the same load for every system, and summarises its outcomes.

use super::writer::{Log, Outcome};
use anyhow::{Context, Result};
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// One append. Its times count from the start of the load.
struct Sample {
    due: Duration,
    ended: Duration,
    outcome: Outcome,
}

/// All appends of a load.
pub(crate) struct Samples(Vec<Sample>);

/// Appends `value` to the `logs` in turn, `per_second` times a second from `start` on. No append waits for another.
pub(crate) async fn at_rate(logs: &[Log], value: Bytes, per_second: u32, start: Instant, length: Duration) -> Samples {
    let schedule = (0..).map(|number| Duration::from_secs(number) / per_second).take_while(|due| *due < length);
    let mut appends = JoinSet::new();
    for (due, log) in schedule.zip(logs.iter().cloned().cycle()) {
        if start.elapsed() < due {
            sleep_until(start + due).await;
        }
        let value = value.clone();
        appends.spawn(async move {
            let outcome = log.append(value).await;
            Sample { due, ended: start.elapsed(), outcome }
        });
    }
    Samples(appends.join_all().await)
}

/// Keeps `in_flight` appends of `value` pending for `length`.
pub(crate) async fn closed_loop(log: &Log, value: Bytes, in_flight: usize, length: Duration) -> Samples {
    let start = Instant::now();
    let writer = |_| {
        let (log, value) = (log.clone(), value.clone());
        async move {
            let mut samples = Vec::new();
            while let Some(due) = Some(start.elapsed()).filter(|due| *due < length) {
                let outcome = log.append(value.clone()).await;
                samples.push(Sample { due, ended: start.elapsed(), outcome });
            }
            samples
        }
    };
    Samples((0..in_flight).map(writer).collect::<JoinSet<_>>().join_all().await.into_iter().flatten().collect())
}

impl Samples {
    pub(crate) fn count(&self, outcome: Outcome) -> usize {
        self.0.iter().filter(|sample| sample.outcome == outcome).count()
    }

    /// Returns the acknowledgements per second within `window`.
    pub(crate) fn rate(&self, window: Range<Duration>) -> f64 {
        let counts = |sample: &&Sample| sample.outcome == Outcome::Acknowledged && window.contains(&sample.ended);
        self.0.iter().filter(counts).count() as f64 / (window.end - window.start).as_secs_f64()
    }

    /// Returns the median and the 99th percentile of the appends that were due within `window`, in milliseconds from when
    /// they were due. An unknown outcome counts with the time until the client gave up.
    pub(crate) fn latency_ms(&self, window: Range<Duration>) -> Result<[f64; 2]> {
        let counts = |sample: &&Sample| sample.outcome != Outcome::Refused && window.contains(&sample.due);
        let mut all: Vec<_> = self.0.iter().filter(counts).map(|sample| sample.ended - sample.due).collect();
        all.sort_unstable();
        let last = all.len().checked_sub(1).context("every append was refused")?;
        Ok([50, 99].map(|percent| all[last * percent / 100].as_secs_f64() * 1e3))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_counts_acknowledgements_by_their_end_and_latency_counts_appends_by_their_start() -> Result<()> {
        let ms = Duration::from_millis;
        let samples = [
            (0, 1_100, Outcome::Acknowledged),
            (1_000, 1_500, Outcome::Acknowledged),
            (1_100, 1_101, Outcome::Refused),
            (1_200, 2_200, Outcome::Acknowledged),
            (1_300, 11_300, Outcome::Unknown),
        ];
        let samples =
            Samples(samples.map(|(due, ended, outcome)| Sample { due: ms(due), ended: ms(ended), outcome }).into());
        assert_eq!(samples.rate(ms(1_000)..ms(2_000)), 2.0);
        assert_eq!(samples.latency_ms(ms(1_000)..ms(2_000))?[0], 1_000.0);
        assert!(samples.latency_ms(ms(1_050)..ms(1_150)).is_err());
        Ok(())
    }
}
