//! Limits how long requests wait for a log without a leader.
//!
//! The responses on a Kafka connection keep their order, so a request that waits would delay those for other logs.

use quorate_client::client::{ClientError, Code, Effect, Failure};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long after the loss of a leader requests still wait. It hides an ordinary election from clients.
const ELECTION_GRACE: Duration = Duration::from_secs(2);

/// The time since which each log has had no leader, by shard number. The main log is shard 0.
pub(crate) type Leaderless = watch::Sender<BTreeMap<u32, Instant>>;

#[derive(Default)]
pub(super) struct Leaders(pub(super) Leaderless);

impl Leaders {
    /// Returns whether requests for the log `shard` fail at once.
    pub(super) fn is_lost(&self, shard: u32) -> bool {
        self.0.borrow().get(&shard).is_some_and(|since| since.elapsed() >= ELECTION_GRACE)
    }

    /// Waits for an election in the log `shard`. A write that waits here, and not in the node, certainly has no effect
    /// if the election fails.
    pub(super) async fn elected(&self, shard: u32) -> Result<(), ClientError> {
        loop {
            let Some(since) = self.0.borrow().get(&shard).copied() else { return Ok(()) };
            let (mut logs, deadline) = (self.0.subscribe(), since + ELECTION_GRACE);
            if timeout_at(deadline, logs.wait_for(|logs| logs.get(&shard) != Some(&since))).await.is_err() {
                return Err(no_leader(shard, Effect::NotApplied));
            }
        }
    }

    /// Runs `work`, and drops it if an election in the log `shard` fails. Its effect is then unknown.
    pub(super) fn while_led<F: Future>(
        &self,
        shard: u32,
        work: F,
    ) -> impl Future<Output = Result<F::Output, ClientError>> {
        // Boxed, because the returned future would otherwise have space for two copies.
        let work = Box::pin(work);
        let lost = async move {
            while self.elected(shard).await.is_ok() {
                let _ = self.0.subscribe().wait_for(|logs| logs.contains_key(&shard)).await;
            }
        };
        async move {
            tokio::select! {
                biased;
                output = work => Ok(output),
                () = lost => Err(no_leader(shard, Effect::Unknown)),
            }
        }
    }
}

fn no_leader(shard: u32, effect: Effect) -> ClientError {
    let log = if shard == 0 { "the main log".into() } else { format!("shard {shard}") };
    let (what, hint) = (format!("this agent knows no leader of {log}"), "`quorate status` says what is missing".into());
    ClientError::Failed(Failure { code: Code::NoQuorum, effect, what, hint })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn requests_outlast_an_election() {
        let (leaders, start) = (Leaders::default(), Instant::now());
        leaders.0.send_replace([(1, start)].into());
        let elect = async {
            sleep(ELECTION_GRACE / 2).await;
            leaders.0.send_replace(BTreeMap::new());
        };
        let waiting = async { leaders.elected(1).await.map(|()| start.elapsed()) };
        let (waited, slow, ()) = tokio::join!(waiting, leaders.while_led(1, sleep(5 * ELECTION_GRACE)), elect);
        assert_eq!((waited, slow), (Ok(ELECTION_GRACE / 2), Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_election_ends_only_the_requests_of_its_log() {
        let leaders = Leaders::default();
        let lose = async {
            sleep(ELECTION_GRACE).await;
            leaders.0.send_replace([(1, Instant::now())].into());
        };
        let slow = |shard| leaders.while_led(shard, sleep(3 * ELECTION_GRACE));
        let (other, in_flight, ()) = tokio::join!(slow(0), slow(1), lose);
        assert_eq!((other, in_flight.unwrap_err().effect()), (Ok(()), Effect::Unknown));

        let start = Instant::now();
        assert_eq!(leaders.elected(1).await.unwrap_err().effect(), Effect::NotApplied);
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
