//! The logs that an import appends to: one log, or all shards of a topic.

use crate::find::idempotent_error;
use crate::output::CliError;
use crate::shards::{in_shard, join_all};
use crate::target::Logs;
use quorate_client::client::{Client, ClientError, InputWriter, ProducerScope, Resumed, Topic};

/// The limit for the bytes that are buffered for all logs together, and for each of them.
const BUFFER_BYTES: usize = 64 << 20;
const LOG_BUFFER_BYTES_MAX: usize = 8 << 20;

pub(super) enum Destination {
    Log(Client),
    /// A topic with several shards.
    Topic(Topic),
}

impl From<Logs> for Destination {
    fn from(logs: Logs) -> Self {
        match logs {
            Logs::One(log) => Self::Log(log),
            Logs::Topic(shards) => {
                shards.only().map_or_else(|| Self::Topic(shards.topic().clone()), |only| Self::Log(only.clone()))
            }
        }
    }
}

impl Destination {
    pub(super) fn logs(&self) -> &[Client] {
        match self {
            Self::Log(log) => std::slice::from_ref(log),
            Self::Topic(topic) => topic.shards(),
        }
    }

    /// Sends an idempotent request to all logs concurrently. `request` also gets the index of the log.
    pub(super) async fn each<T>(
        &self,
        request: impl AsyncFn(usize, &Client) -> Result<T, ClientError>,
    ) -> Result<Vec<T>, CliError> {
        let results = join_all(self.logs().iter().enumerate().map(|(index, log)| request(index, log))).await;
        let results = self.logs().iter().map(Client::shard_number).zip(results);
        results.map(|(shard, result)| result.map_err(|error| self.in_log(shard, idempotent_error(error)))).collect()
    }

    /// Opens the producer `name` in every log.
    pub(super) async fn resume(&self, name: &str, scope: ProducerScope) -> Result<Vec<Resumed>, CliError> {
        match self {
            Self::Log(log) => Ok(vec![log.in_scope(scope).resume(name).await.map_err(idempotent_error)?]),
            Self::Topic(topic) => topic
                .resume(name, scope, "import")
                .await
                .map_err(|error| in_shard(error.shard, idempotent_error(error.cause))),
        }
    }

    /// Returns a writer for each of the `producers` that [`resume`](Self::resume) has returned.
    pub(super) fn writers(&self, producers: Vec<Resumed>) -> Vec<InputWriter> {
        let bytes = LOG_BUFFER_BYTES_MAX.min(BUFFER_BYTES / producers.len());
        self.logs().iter().zip(producers).map(|(log, producer)| log.input_writer_within(producer, bytes)).collect()
    }

    /// Names `shard` in `error`, if there are several logs.
    pub(super) fn in_log(&self, shard: u32, error: CliError) -> CliError {
        match self {
            Self::Log(_) => error,
            Self::Topic(_) => in_shard(shard, error),
        }
    }
}
