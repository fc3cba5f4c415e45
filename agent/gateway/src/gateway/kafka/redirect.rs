//! Decides when to close a connection after a failed lookup.
//!
//! Clients repeat a lookup at the same broker for as long as their connection is open, and this agent may be cut off.
//! But the main log may also have no leader at all, and closing at once would interrupt the requests for healthy shards.

use super::codec::request::ByTopic;
use super::codec::response::Response;
use super::error::{Error, ErrorCode};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long a connection stays open after a failed lookup, and how long if it serves a partition meanwhile.
const DELAY: Duration = Duration::from_secs(3);
const DELAY_IF_SERVING: Duration = Duration::from_secs(30);

/// The time of a connection's first failed lookup, and the delay that applies.
#[derive(Default)]
pub(super) struct Redirect(Option<(Instant, Duration)>);

impl Redirect {
    pub(super) fn observe(&mut self, response: &Response) {
        fn has_success<T>(topics: &ByTopic<Result<T, Error>>) -> bool {
            topics.iter().flat_map(|(_, all)| all).any(|(_, result)| result.is_ok())
        }
        match (&mut self.0, response) {
            (None, _) if is_failed_lookup(response) => self.0 = Some((Instant::now(), DELAY)),
            (Some((_, delay)), Response::Produce(topics)) if has_success(topics) => *delay = DELAY_IF_SERVING,
            (Some((_, delay)), Response::Fetch(topics)) if has_success(topics) => *delay = DELAY_IF_SERVING,
            _ => {}
        }
    }

    /// Resolves when the connection should be closed.
    pub(super) async fn due(&self) {
        let Some((failed_at, delay)) = self.0 else { return std::future::pending().await };
        sleep_until(failed_at + delay).await;
    }
}

fn is_failed_lookup(response: &Response) -> bool {
    let is_failure = |error: &&Error| {
        matches!(error.code, ErrorCode::LeaderNotAvailable | ErrorCode::CoordinatorNotAvailable)
            && error.message().is_some()
    };
    match response {
        // An agent that reaches the main log's leader is not cut off, so other brokers would give the same answer.
        Response::Metadata(it) if it.controller.is_none() && it.has_leaderless_partition() => true,
        Response::Metadata(_) | Response::FindCoordinator(_) => response.errors().iter().any(is_failure),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::kafka::codec::response::{Metadata, Position, Produced, Replicas};

    #[test]
    fn only_agent_that_may_be_cut_off_redirects_and_later_if_it_serves_a_partition() {
        let metadata = |controller| {
            let partitions = [Some(1), None].map(|leader| Replicas { leader, ..Replicas::default() });
            let topics = vec![("orders".into(), Ok(partitions.into()))];
            Response::Metadata(Metadata { controller, topics, ..Metadata::default() })
        };
        let produced = |result| Response::Produce(vec![("orders".into(), vec![(0, result)])]);
        let mut redirect = Redirect::default();
        for (response, expected) in [
            (metadata(Some(1)), None),
            (metadata(None), Some(DELAY)),
            (produced(Err(ErrorCode::NotLeaderOrFollower.into())), Some(DELAY)),
            (produced(Ok(Produced { position: Position::NONE, log_start: None })), Some(DELAY_IF_SERVING)),
            (metadata(None), Some(DELAY_IF_SERVING)),
        ] {
            redirect.observe(&response);
            assert_eq!(redirect.0.map(|(_, delay)| delay), expected);
        }
    }
}
