//! Worker groups: programs that share the shards of a topic, with one owner for each shard at a time.

mod member;
mod request;
mod slot;
mod worker;

pub use worker::SHARD_PAUSE;
pub use worker::Worker;

use super::consumer::runtime_ended;
use super::error::ClientError;
use super::nonce::new_nonce;
use super::topic::{ShardError, Topic};
use member::{Member, Settings};
use quorate_protocol::api::Start;
use quorate_protocol::consumers::LEASE_DEFAULT;
use quorate_protocol::duration::DURATION_MAX;
use slot::Slot;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// How long the join of an existing group waits for the remaining shards after the first has responded.
const SLOW_SHARD_TIMEOUT: Duration = Duration::from_secs(2);

/// A builder that adds a [`Worker`] to a group. Created by [`Topic::group`].
#[derive(Clone, Debug)]
#[must_use = "the worker is started with `join`"]
pub struct WorkerGroup {
    topic: Topic,
    settings: Settings,
}

impl Topic {
    /// Returns a builder that joins the worker group `name`. The group stores its positions in a consumer of that name
    /// in each shard.
    pub fn group(&self, name: &str) -> WorkerGroup {
        let settings = Settings {
            name: name.into(),
            stream: None,
            begin: None,
            holds_back: false,
            lease: LEASE_DEFAULT,
            until_end: false,
        };
        WorkerGroup { topic: self.clone(), settings }
    }
}

impl WorkerGroup {
    /// Restricts a new group to the records of `stream`.
    pub fn stream(mut self, stream: &str) -> Self {
        self.settings.stream = Some(stream.into());
        self
    }

    /// Sets the start position of a new group, which applies to each shard. Without this, the group must already exist.
    pub fn begin(mut self, start: Start) -> Self {
        self.settings.begin = Some(start);
        self
    }

    /// Stops the retention policy from deleting records that the group has not processed, as
    /// [`Consume::hold_back`](super::Consume::hold_back) does.
    pub fn hold_back(mut self) -> Self {
        self.settings.holds_back = true;
        self
    }

    /// Sets how long this worker keeps its shards without a renewal, as [`Consume::lease`](super::Consume::lease) does.
    /// A silent worker remains in its group for 10 s, so a shorter lease does not speed up a failover.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.settings.lease = lease;
        self
    }

    /// Limits the worker to the records that are in the topic when it joins. It reaches the end once it has returned
    /// those of its own shards, and other workers have processed the rest.
    pub fn until_end(mut self) -> Self {
        self.settings.until_end = true;
        self
    }

    /// Creates the group if necessary, and adds a worker to it. The worker acquires its shards in the background.
    ///
    /// A shard without a leader is joined when it has one again. It delays this call by two seconds, or by the client's
    /// timeout if the group is new.
    ///
    /// # Errors
    /// Fails if the group is new and has no start position, reads another stream, or has 128 workers already, or if no
    /// shard responds.
    ///
    /// # Cancel safety
    /// If the future is dropped, the group may still be created. The worker leaves it in the background.
    pub async fn join(self) -> Result<Worker, ShardError> {
        let (shards, settings) = (self.topic.shards(), Arc::new(self.settings));
        let error_in = |index: usize, cause: ClientError| ShardError { shard: shards[index].shard_number(), cause };
        let id = new_nonce().map_err(|cause| error_in(0, cause))?;

        // No heartbeat is sent before this ends, because other workers would release shards that this one cannot serve
        // yet.
        let mut preparations = JoinSet::new();
        for (index, client) in shards.iter().cloned().enumerate() {
            let settings = Arc::clone(&settings);
            preparations.spawn(async move { (index, settings.prepare(&client).await) });
        }
        let (mut prepared, mut failure) = (vec![None; shards.len()], None);
        // A new group waits for all shards, so that its start position refers to this moment in each of them.
        let mut deadline = Instant::now() + DURATION_MAX;
        while let Ok(Some(joined)) = timeout_at(deadline, preparations.join_next()).await {
            match joined.map_err(|_| error_in(0, runtime_ended()))? {
                (index, Ok(shard)) => {
                    prepared[index] = Some(shard);
                    if shard.existed {
                        deadline = deadline.min(Instant::now() + SLOW_SHARD_TIMEOUT);
                    }
                }
                (index, Err(cause)) if cause.is_transient() => failure = Some(error_in(index, cause)),
                (index, Err(cause)) => {
                    // Wait for the other shards, so that they release the leases of the consumers that they create.
                    let _ = timeout(SLOW_SHARD_TIMEOUT, preparations.join_all()).await;
                    return Err(error_in(index, cause));
                }
            }
        }
        drop(preparations);
        if let Some(error) = failure.filter(|_| prepared.iter().all(Option::is_none)) {
            return Err(error);
        }

        let (wake, mut admissions) = (Arc::new(Notify::new()), Vec::new());
        let (mut slots, mut tasks) = (Vec::new(), Vec::new());
        for (index, prepared) in prepared.into_iter().enumerate() {
            let slot = Arc::new(Slot::new(shards[index].clone(), Arc::clone(&wake)));
            let (admitted, admission) = oneshot::channel();
            admissions.extend(prepared.is_some().then_some((index, admission)));
            let member = Member { id, settings: Arc::clone(&settings), slot: Arc::clone(&slot) };
            tasks.push(tokio::spawn(member.run(prepared, admitted)));
            slots.push(slot);
        }
        let worker = Worker::new(id, settings.name.clone(), slots, tasks, wake);
        for (index, admission) in admissions {
            if let Err(cause) = admission.await.unwrap_or_else(|_| Err(runtime_ended())) {
                let _ = worker.close().await;
                return Err(error_in(index, cause));
            }
        }
        Ok(worker)
    }
}
