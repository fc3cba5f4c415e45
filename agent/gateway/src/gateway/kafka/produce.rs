//! Serves Produce. The batches that a connection sends to one partition form a [`Lane`], and lanes proceed concurrently.

use super::codec::batch::Batch;
use super::codec::request::{ByTopic, Produce};
use super::codec::response::Produced;
use super::error::{Error, ErrorCode};
use super::lane::Lane;
use super::partition::{map_partitions, serve_partitions};
use super::port::Port;
use super::submission::{Origin, Submission};
use crate::gateway::caller::Caller;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The bounds of an append's timeout.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// The number of lanes above which a connection forgets the idle ones.
const LANES_KEPT: usize = 1024;

/// The lanes of a connection, by a hash of the topic's name and the partition's index.
#[derive(Default)]
pub(super) struct Lanes(HashMap<u128, Arc<Lane>>);

impl Lanes {
    /// Queues the batches of `request` in their lanes. The returned future appends them. `delay` is how long a pause
    /// of the agent may have kept the request from being read.
    pub(super) fn queue(
        &mut self,
        caller: &Arc<Caller>,
        (request, version): (Produce, i16),
        delay: Duration,
        port: &Arc<Port>,
    ) -> impl Future<Output = ByTopic<Result<Produced, Error>>> + use<> {
        if self.0.len() > LANES_KEPT {
            self.0.retain(|_, lane| Arc::strong_count(lane) > 1);
        }
        let timeout = Duration::from_millis(request.timeout_ms.max(0) as u64);
        let origin = Arc::new(Origin {
            caller: Arc::clone(caller),
            port: Arc::clone(port),
            arrived_at: Instant::now(),
            timeout: timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX),
            is_stale: delay > timeout,
        });
        let queued = map_partitions(request.batches, |name, index, bytes| {
            if version < 3 {
                return Err(Error::old_format());
            }
            if !(-1..=1).contains(&request.acks) {
                return Err(Error::new(ErrorCode::InvalidRequiredAcks, "acks must be 0, 1 or all"));
            }
            let (submission, result) = Submission::new(Arc::clone(&origin), Batch::decode(bytes)?);
            let lane = self.0.entry(xxh3_128_with_seed(name.as_bytes(), index as u64)).or_default();
            lane.push(submission);
            Ok((Arc::clone(lane), result))
        });
        // Lanes start only here, so that a request with thousands of partitions runs few of them at a time.
        serve_partitions(queued, |name, index, queued| async move {
            let (lane, result) = queued?;
            lane.start((name, index));
            result.await.unwrap_or(Err(ErrorCode::RequestTimedOut.into()))
        })
    }
}
