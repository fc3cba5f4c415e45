//! Makes a consumer repeat an OffsetFetch that only another broker can serve.
//!
//! librdkafka does not repeat that request after `NOT_COORDINATOR` or `COORDINATOR_NOT_AVAILABLE`, so it would hold its
//! partitions without reading them. All clients repeat it after `COORDINATOR_LOAD_IN_PROGRESS`, but at the same broker.
//! They look for the coordinator again once their connection closes during the request.
//!
//! If its assignment has changed since the request, as it often does with `cooperative-sticky`, librdkafka asks again
//! only for partitions that have the error `STALE_MEMBER_EPOCH`. (`UNSTABLE_OFFSET_COMMIT` would make it reset their
//! offsets.) Only a request that requires stable offsets gets that error. librdkafka's consumers send such requests, and
//! so do Java's, which ignore the partitions of a failed request.

use super::codec::response::Response;
use super::error::ErrorCode;
use super::frame::Close;
use std::time::Duration;
use tokio::time::Instant;

/// How long a client may repeat its request on one connection. An election in the main log usually ends within it.
const RETRY_TIME: Duration = Duration::from_secs(2);

/// The state of one connection.
#[derive(Default)]
pub(super) struct OffsetRetries {
    failing_since: Option<Instant>,
}

impl OffsetRetries {
    /// Replaces the error of `response` if a consumer would not retry it. Fails if the connection must be closed instead.
    pub(super) fn adjust(&mut self, response: &mut Response, requires_stable: bool, now: Instant) -> Result<(), Close> {
        use ErrorCode::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator, StaleMemberEpoch};
        let Response::OffsetFetch(result, topics) = response else { return Ok(()) };
        // A request that names no partitions comes from a tool, which handles the error or reports it.
        let code = result.as_ref().err().map(|error| error.code).filter(|_| !topics.is_empty());
        if let Some(NotCoordinator | CoordinatorNotAvailable) = code {
            if now >= *self.failing_since.get_or_insert(now) + RETRY_TIME {
                return Err(Close::Quietly);
            }
        } else {
            self.failing_since = None;
            if code != Some(CoordinatorLoadInProgress) {
                return Ok(());
            }
        }
        let of_partition = if requires_stable { StaleMemberEpoch } else { CoordinatorLoadInProgress };
        topics.iter_mut().flat_map(|(_, all)| all).for_each(|(_, offset)| *offset = Err(of_partition.into()));
        *result = Err(CoordinatorLoadInProgress.into());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ErrorCode::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator};

    #[test]
    fn consumer_is_told_to_retry_and_then_disconnected() {
        let (mut retries, start) = (OffsetRetries::default(), Instant::now());
        let mut answer = |code: ErrorCode, partitions: usize, after: Duration| {
            let topics = vec![("orders".to_owned(), vec![(0, Err(code.into()))]); partitions];
            let mut response = Response::OffsetFetch(Err(code.into()), topics);
            retries.adjust(&mut response, false, start + after).ok().map(|()| response.errors()[0].code)
        };
        assert_eq!(answer(NotCoordinator, 0, Duration::ZERO), Some(NotCoordinator));
        assert_eq!(answer(NotCoordinator, 1, Duration::ZERO), Some(CoordinatorLoadInProgress));
        // The coordinator itself sends this error while a shard has no leader, and no other broker would do better.
        assert_eq!(answer(CoordinatorLoadInProgress, 1, RETRY_TIME), Some(CoordinatorLoadInProgress));
        assert_eq!(answer(CoordinatorNotAvailable, 1, RETRY_TIME), Some(CoordinatorLoadInProgress));
        assert_eq!(answer(NotCoordinator, 1, 2 * RETRY_TIME), None);
    }
}
