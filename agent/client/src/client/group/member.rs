//! A worker's background task for one shard. It sends heartbeats, and opens and closes the consumer as the leader
//! directs, however long the program takes for a record.

use super::slot::Slot;
use crate::client::consumer::{Consume, Consumer};
use crate::client::error::ClientError;
use crate::client::{Client, backoff};
use quorate_protocol::api::{Directive, ReadLevel, Start, WorkerRequest};
use quorate_protocol::log;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a worker waits for a lease that it has requested and no longer needs. If the process exited at once, the
/// leader could still grant it, and the shard would pause until it expires.
const OPEN_GRACE: Duration = Duration::from_secs(2);
/// The interval at which a worker with an end checks the progress of a shard that it does not own.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) stream: Option<String>,
    pub(super) begin: Option<Start>,
    pub(super) holds_back: bool,
    pub(super) lease: Duration,
    pub(super) until_end: bool,
}

/// A shard in which the group's consumer exists.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prepared {
    /// The offset before which the worker stops reading, if any.
    until: Option<u64>,
    /// Whether the consumer existed before.
    pub(super) existed: bool,
}

impl Settings {
    fn consumer(&self, shard: &Client) -> Consume {
        let mut builder = shard.consumer(&self.name).lease(self.lease);
        if let Some(stream) = &self.stream {
            builder = builder.stream(stream);
        }
        if let Some(start) = self.begin {
            builder = builder.begin(start);
        }
        if self.holds_back { builder.hold_back() } else { builder }
    }

    /// Creates the consumer if necessary. Leaving that to the first owner would resolve `Start::End` too late, and skip
    /// records that are appended after the worker has joined.
    pub(super) async fn prepare(&self, shard: &Client) -> Result<Prepared, ClientError> {
        let existing = shard.consumer_info(&self.name).await?;
        let existed = existing.is_some();
        // Opening a consumer of another stream fails, with the leader's explanation.
        if existing.is_none_or(|info| self.stream.is_some() && info.stream != self.stream) {
            match self.consumer(shard).try_open().await {
                Ok(consumer) => consumer.close().await?,
                // Another worker has created it meanwhile.
                Err(error) if error.is_late() && shard.consumer_info(&self.name).await?.is_some() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Prepared { until: if self.until_end { Some(shard.barrier().await?) } else { None }, existed })
    }
}

/// A worker's membership in one shard.
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) settings: Arc<Settings>,
    pub(super) slot: Arc<Slot>,
}

impl Member {
    /// Runs until the worker has left, and returns the result of the last commit. `admitted` receives the result of the
    /// first heartbeat.
    pub(super) async fn run(
        self,
        prepared: Option<Prepared>,
        admitted: oneshot::Sender<Result<(), ClientError>>,
    ) -> Result<(), ClientError> {
        let prepared = match prepared {
            Some(prepared) => Some(prepared),
            None => self.until_leaving(self.prepare()).await,
        };
        let Some(Prepared { until, .. }) = prepared else { return Ok(()) };
        let membership = async {
            self.until_leaving(self.send_heartbeats(admitted)).await;
            // If this fails, the membership expires.
            let request = WorkerRequest::Leave { group: self.settings.name.clone(), worker: self.id };
            let _ = self.slot.client.worker_request::<()>(request).await;
        };
        let progress = async {
            if let Some(until) = until
                && self.until_leaving(self.finished_by_others(until)).await.is_some()
            {
                self.slot.finish();
            }
        };
        tokio::join!(self.follow_directives(until), membership, progress).0
    }

    /// Runs `step` unless the worker leaves first. An error ends the worker.
    async fn until_leaving<T>(&self, step: impl Future<Output = Result<T, ClientError>>) -> Option<T> {
        let result = tokio::select! {
            biased;
            () = self.slot.wait_for(|state| state.is_leaving) => return None,
            error = self.slot.client.shared.closing.closed() => Err(error),
            result = step => result,
        };
        result.map_err(|error| self.slot.fail(error)).ok()
    }

    async fn prepare(&self) -> Result<Prepared, ClientError> {
        loop {
            match self.settings.prepare(&self.slot.client).await {
                Err(error) if error.is_transient() => {
                    self.slot.retries_after(error);
                    sleep(HEARTBEAT_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    /// Sends heartbeats until one fails permanently.
    async fn send_heartbeats(&self, admitted: oneshot::Sender<Result<(), ClientError>>) -> Result<(), ClientError> {
        let mut admitted = Some(admitted);
        loop {
            let token = self.slot.read(|state| state.token);
            let (group, client) = (self.settings.name.clone(), String::new());
            let request = WorkerRequest::Heartbeat { group, worker: self.id, token, client };
            let result = match self.slot.client.worker_request(request).await {
                Err(error) if error.is_transient() => Ok(None),
                result => result.map(Some),
            };
            if let Some(admitted) = admitted.take() {
                let _ = admitted.send(result.clone().map(drop));
            }
            let directive: Option<Directive> = result?;
            directive.into_iter().for_each(|directive| self.slot.direct(directive));
            let is_urgent = directive.is_none_or(|directive| directive == Directive::Next);
            let interval = if is_urgent { HEARTBEAT_INTERVAL / 5 } else { HEARTBEAT_INTERVAL };
            // A new token is reported at once, so that the leader can name the owner.
            let _ = timeout(interval, self.slot.wait_for(|state| state.token.is_some() && state.token != token)).await;
        }
    }

    /// Opens and closes the consumer until the worker leaves.
    async fn follow_directives(&self, until: Option<u64>) -> Result<(), ClientError> {
        loop {
            self.slot.wait_for(|state| state.is_leaving || state.should_open()).await;
            if self.slot.read(|state| state.is_leaving) {
                return Ok(());
            }
            let mut closed = Ok(());
            if let Some(consumer) = self.open().await {
                let (group, shard) = (&self.settings.name, self.slot.client.shard_number());
                log::debug!(group, shard, offset = consumer.position(), "the worker has opened a shard");
                self.slot.opened(consumer.until(until));
                closed = self.slot.take_for_close().await.close().await;
                log::debug!(group, shard, result = ?closed, "the worker has closed a shard");
            }
            self.slot.closed();
            if self.slot.read(|state| state.is_leaving) {
                return closed;
            }
            // A consumer that fails at once must not be reopened in a tight loop.
            backoff::pause().await;
        }
    }

    async fn open(&self) -> Option<Consumer> {
        let unwanted = async {
            self.slot.wait_for(|state| state.is_leaving || state.directive == Directive::Wait).await;
            sleep(OPEN_GRACE).await;
        };
        let opened = tokio::select! {
            opened = self.settings.consumer(&self.slot.client).open() => opened,
            () = unwanted => return None,
        };
        match opened {
            Err(error) if error.is_transient() => {
                self.slot.retries_after(error);
                None
            }
            opened => opened.map_err(|error| self.slot.fail(error)).ok(),
        }
    }

    /// Waits until other workers have processed the records before `until`.
    async fn finished_by_others(&self, until: u64) -> Result<(), ClientError> {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            if self.slot.read(|state| state.token.is_some() || state.directive == Directive::Yours) {
                continue;
            }
            match self.is_processed(until).await {
                Ok(true) => return Ok(()),
                Err(error) if !error.is_transient() && !self.slot.client.is_trim(&error) => return Err(error),
                Ok(false) | Err(_) => {}
            }
        }
    }

    async fn is_processed(&self, until: u64) -> Result<bool, ClientError> {
        let shard = &self.slot.client;
        let Some(info) = shard.consumer_info(&self.settings.name).await? else { return Ok(false) };
        let until = until.max(shard.base_info(info.stream.as_deref(), ReadLevel::Linear).await?.boundary);
        if info.position >= until {
            return Ok(true);
        }
        // The position stays behind the end if the last records belong to other streams or are hidden.
        shard.barrier().await?;
        let next = match shard.first_from(Start::Offset(info.position), info.stream.as_deref()).await {
            Err(error) if shard.is_trim(&error) => shard.first_from(Start::First, info.stream.as_deref()).await,
            next => next,
        };
        Ok(next?.is_none_or(|item| item.offset >= until))
    }
}
