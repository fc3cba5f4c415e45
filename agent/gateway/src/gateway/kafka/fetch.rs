//! Serves Fetch. A connection keeps following its partitions between requests.

use super::backend::KafkaBackend;
use super::codec::request::{ByTopic, Fetch, FetchFrom};
use super::codec::response::Fetched;
use super::error::{Error, ErrorCode};
use super::follower::Follower;
use super::names::check_name;
use super::partition::{has_default_grant, map_partitions};
use crate::gateway::caller::Caller;
use crate::gateway::quota::Permit;
use futures_util::future::join_all;
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// The maximum size of the records in a response. The first batch is sent even if it is larger.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a request without records waits for those that are being read, even if it asks for a shorter wait.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);
/// How long a response that is not full waits for further records of a backlog.
const BACKLOG_WAIT: Duration = Duration::from_millis(20);
/// How long a partition is followed after its last fetch. Clients leave out the partitions whose records they still have.
const UNUSED_MAX: Duration = Duration::from_secs(10);
/// How long a partition that is not fetched keeps the records that it has read ahead, if others wait for their memory.
const UNUSED_MAX_IF_SHORT: Duration = Duration::from_millis(100);

/// The partitions that a connection follows, except those of the fetch that is being served.
#[derive(Default)]
pub(super) struct Followers {
    resting: Mutex<HashMap<(String, i32), Follower>>,
    has_fetched: Notify,
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0).min(RESPONSE_BYTES_MAX)
}

impl Followers {
    fn resting(&self) -> MutexGuard<'_, HashMap<(String, i32), Follower>> {
        self.resting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the partitions that are no longer fetched, whatever else the connection is doing.
    pub(super) async fn close_unused(&self, caller: &Caller) -> ! {
        loop {
            if self.resting().is_empty() {
                self.has_fetched.notified().await;
            }
            sleep(UNUSED_MAX_IF_SHORT).await;
            let is_short = caller.quota.read_ahead.is_exhausted();
            self.resting().retain(|_, follower| {
                follower.used_at.elapsed()
                    < if is_short && follower.has_read_ahead() { UNUSED_MAX_IF_SHORT } else { UNUSED_MAX }
            });
        }
    }

    /// Waits for records as `request` asks. The permit accounts for the memory of the response.
    pub(super) async fn fetch(
        &self,
        caller: &Arc<Caller>,
        request: Fetch,
        backend: &dyn KafkaBackend,
    ) -> (ByTopic<Result<Fetched, Error>>, Permit) {
        let has_grant = has_default_grant(backend, caller);
        let mut resumed =
            map_partitions(request.partitions, |name, index, from| (self.resume(name, index, &from, has_grant), from));
        drop_replaced(caller, &mut resumed).await;
        let mut partitions = map_partitions(resumed, |name, index, (follower, from)| {
            let follower = follower.map_or_else(|| self.start(caller, (name, index), &from, has_grant), Ok)?;
            Ok((follower, size(from.bytes_max)))
        });
        let (mut bytes_left, wait) =
            (size(request.bytes_max), Duration::from_millis(request.wait_ms_max.max(0) as u64));
        let buffered =
            wait_for_records(&mut partitions, size(request.bytes_min).min(bytes_left.max(1)), wait.min(WAIT_MAX)).await;
        let permit = caller.quota.pages.wait_for(buffered.min(RESPONSE_BYTES_MAX)).await;
        let mut is_empty = true;
        let response = map_partitions(partitions, |name, index, partition| {
            let (mut follower, bytes_max) = partition?;
            let fetched = follower.take(bytes_max.min(bytes_left), is_empty, backend)?;
            let taken: usize = fetched.batches.iter().map(|batch| batch.len()).sum();
            (bytes_left, is_empty) = (bytes_left.saturating_sub(taken), is_empty && taken == 0);
            follower.used_at = Instant::now();
            self.resting().insert((name.into(), index), follower);
            Ok(fetched)
        });
        self.has_fetched.notify_one();
        (response, permit)
    }

    /// Takes the follower that has stopped at the requested offset, unless the grants have changed since.
    fn resume(&self, name: &str, index: i32, from: &FetchFrom, has_grant: bool) -> Option<Follower> {
        let mut follower = self.resting().remove(&(name.into(), index))?;
        follower.mark_used();
        (Ok(follower.offset) == u64::try_from(from.offset) && follower.has_grant == has_grant).then_some(follower)
    }

    fn start(
        &self,
        caller: &Arc<Caller>,
        (name, index): (&str, i32),
        from: &FetchFrom,
        has_grant: bool,
    ) -> Result<Follower, Error> {
        check_name(caller, name).map_err(|_| ErrorCode::UnknownTopicOrPartition)?;
        let offset = u64::try_from(from.offset).map_err(|_| ErrorCode::OffsetOutOfRange)?;
        let reader = caller.quota.try_reader().or_else(|_| {
            // The partitions that this request does not name may hold the readers that it lacks.
            self.resting().clear();
            caller.quota.try_reader()
        });
        // Clients would retry a temporary error without reporting it.
        let reader = reader.map_err(|why| Error::new(ErrorCode::PolicyViolation, why))?;
        Ok(Follower::start(caller, (name, index), offset, has_grant, reader))
    }
}

/// Drops the followers that have read ahead in a topic which was deleted or hidden since.
async fn drop_replaced(caller: &Caller, resumed: &mut ByTopic<(Option<Follower>, FetchFrom)>) {
    let mut checks = Vec::new();
    for (name, partitions) in resumed {
        let name = name.as_str();
        for (index, (slot, _)) in partitions {
            let Some(follower) = slot.take_if(|follower| follower.has_read_ahead()) else { continue };
            checks.push(async move {
                let is_replaced = follower.is_replaced(caller, name, *index).await;
                *slot = (!is_replaced).then_some(follower);
            });
        }
    }
    join_all(checks).await;
}

/// Waits until `bytes_min` are buffered, a partition has failed for good, or `wait` has passed. Returns the buffered size.
///
/// A temporary error does not end the wait, because clients would repeat the request at once.
async fn wait_for_records(
    partitions: &mut ByTopic<Result<(Follower, usize), Error>>,
    bytes_min: usize,
    wait: Duration,
) -> usize {
    let (mut waited, mut caught_up, mut gathered) =
        (pin!(sleep(wait)), pin!(sleep(CATCH_UP_WAIT)), pin!(sleep(BACKLOG_WAIT)));
    poll_fn(|context| {
        let (mut bytes, mut is_catching_up, mut has_failed, mut is_full) = (0, false, false, true);
        for (_, partition) in partitions.iter_mut().flat_map(|(_, all)| all) {
            let error = match partition {
                Ok((follower, bytes_max)) => {
                    let buffered =
                        follower.poll_fill(context, RESPONSE_BYTES_MAX.saturating_sub(bytes).min(*bytes_max));
                    bytes += buffered;
                    let has_space = buffered < (*bytes_max).max(1);
                    is_full &= !has_space;
                    is_catching_up |= has_space && follower.is_catching_up() || follower.awaits_watermark();
                    follower.error()
                }
                Err(error) => Some(&*error),
            };
            has_failed |= error.is_some_and(|error| error.code != ErrorCode::NotLeaderOrFollower);
        }
        let is_due =
            has_failed || bytes >= bytes_min || is_full && bytes > 0 || waited.as_mut().poll(context).is_ready();
        let timer = if bytes == 0 { &mut caught_up } else { &mut gathered };
        let awaits_read = is_catching_up && bytes < RESPONSE_BYTES_MAX && timer.as_mut().poll(context).is_pending();
        if is_due && !awaits_read { Poll::Ready(bytes) } else { Poll::Pending }
    })
    .await
}
