//! Requests rounds of compaction, and the description of a compacted shard's base.

use super::entries::EntryTail;
use super::error::ClientError;
use super::retries::Retries;
use super::{Client, unexpected};
use quorate_protocol::api::{ReadLevel, RecordFilter, Start, TailFrom};
use quorate_protocol::compaction::{
    BaseInfo, BaseVerdict, Compaction, CompactionStatus, ReadGuard, RoundProtocol, not_compacted,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A requested round of compaction in one shard. The round runs even if this is dropped.
#[derive(Clone, Debug)]
pub struct CompactionRound {
    client: Client,
    request: u64,
}

impl CompactionRound {
    /// Waits until all records from before the request are compacted.
    ///
    /// It has no timeout: the round waits for the topic's minimum lag, and for pins and running backups.
    ///
    /// # Errors
    /// Fails if the shard has no leader for the client's timeout. The round continues under the next leader.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn finished(&self) -> Result<CompactionStatus, ClientError> {
        loop {
            if let Some(status) = self.client.query_machine::<RoundProtocol>(&self.request).await? {
                return Ok(status);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Client {
    /// Starts a round of compaction in this client's shard, although none is due. It needs the role `admin`.
    ///
    /// # Errors
    /// Fails if the client is not that of a shard of a compacted topic. A failed request can be repeated.
    ///
    /// # Cancel safety
    /// If this is cancelled, the round may still start.
    pub async fn compact(&self) -> Result<CompactionRound, ClientError> {
        if !self.is_compacted() {
            return Err(ClientError::Failed(not_compacted()));
        }
        let mut retries = Retries::idempotent(Instant::now() + self.timeout);
        let result = self.submit::<RoundProtocol>(&(), &mut retries).await;
        let Ok(request) = result.map_err(|error| error.after(retries.effect))?;
        Ok(CompactionRound { client: self.clone(), request })
    }

    /// Returns whether this client's log is a shard of a compacted topic.
    #[doc(hidden)]
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        self.compaction().is_some()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn compaction(&self) -> Option<Compaction> {
        self.shared.route()?.routes.compaction
    }

    /// Returns a client whose tails are checked by `read_guard`. Their caller must see to it that a read which stops at
    /// a given offset also reaches the boundary.
    #[doc(hidden)]
    #[must_use]
    pub fn guarded(&self, read_guard: ReadGuard) -> Self {
        Self { read_guard, ..self.clone() }
    }

    /// Describes the base for a reader of `stream`. All its offsets are 0 if the log is not compacted.
    #[doc(hidden)]
    pub async fn base_info(&self, stream: Option<&str>, read: ReadLevel) -> Result<BaseInfo, ClientError> {
        if !self.is_compacted() {
            return Ok(BaseInfo::default());
        }
        let stream = stream.map(Into::into);
        let from = TailFrom { start: Start::First, until: Some(0), stream, read, ..TailFrom::default() };
        let mut tail =
            Box::new(EntryTail::new(self.guarded(ReadGuard::Unchecked), from, Some(RecordFilter::default())));
        Box::pin(tail.next()).await.transpose()?;
        tail.first_base.ok_or_else(|| unexpected("tail"))
    }

    /// Fails if a reader of `stream` at `position` has missed a tombstone. Otherwise returns the log's first offset.
    pub(super) async fn check_tombstones(&self, stream: Option<&str>, position: u64) -> Result<u64, ClientError> {
        let base = self.base_info(stream, ReadLevel::Linear).await?;
        let since = match self.read_guard {
            ReadGuard::Undecided => base.boundary_for(Some(position)),
            ReadGuard::Since(boundary) => boundary,
            ReadGuard::Fresh | ReadGuard::Unchecked => base.boundary,
        };
        match base.check(since, position) {
            BaseVerdict::Missed(failure) => Err(ClientError::Failed(failure)),
            BaseVerdict::Readable | BaseVerdict::Outdated => Ok(base.first),
        }
    }
}
