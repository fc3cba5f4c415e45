//! `consume --dead-letter`: copies a record that cannot be processed to another stream, and moves the consumer's
//! position past that record.

use quorate_client::client::{Client, ClientError, Consumer, Item};
use quorate_protocol::limits::{HEADERS_MAX, RECORD_BYTES_MAX_CEILING};
use quorate_protocol::record::Record;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::time::sleep;

/// The names of the four headers added to a record that is copied to the dead-letter stream. Their values are the
/// consumer's name, the original record's stream and offset, and the command's exit status.
const CONSUMER_HEADER: &str = "dead-letter-consumer";
const STREAM_HEADER: &str = "dead-letter-stream";
const OFFSET_HEADER: &str = "dead-letter-offset";
const REASON_HEADER: &str = "dead-letter-reason";
/// The pause between attempts while the cluster is unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The dead-letter stream of a consumer.
pub(super) struct DeadLetters {
    pub(super) client: Client,
    pub(super) stream: String,
}

impl DeadLetters {
    /// Returns whether `item` is a record that was copied to this dead-letter stream. A consumer that reads all streams
    /// must skip such copies, or its command would fail on them again.
    pub(super) fn contains(&self, item: &Item) -> bool {
        let record = &item.stored.record;
        record.stream == self.stream && record.headers.iter().any(|(name, _)| name == CONSUMER_HEADER)
    }

    /// Copies `item` to the dead-letter stream and commits the offset after it. Returns a description for the warning.
    pub(super) async fn add(
        &self,
        consumer: &mut Consumer,
        item: &Item,
        status: ExitStatus,
    ) -> Result<String, ClientError> {
        if item.stored.record.stream == self.stream {
            consumer.done(item);
            return Ok(format!("it is in the stream {} already, and was skipped", self.stream));
        }
        let copy = [self.copy_of(item, consumer.name(), &status.to_string())];
        let appended = if copy[0].headers.len() < HEADERS_MAX {
            // The producer name is a prefix plus a hash of the consumer name. The unhashed consumer name would not
            // always fit after the prefix, because producer names and consumer names have the same maximum length.
            let name = format!("dead-letter/{:032x}", xxhash_rust::xxh3::xxh3_128(consumer.name().as_bytes()));
            let mut producer = retry(async || self.client.producer(&name).await).await?;
            retry(async || consumer.commit_with(item, &mut producer, &copy).await).await?
        } else {
            // Appending the copy and committing the consumer's position in one atomic step needs one more header, but
            // the copy already has the maximum number. So do the two steps separately. A crash or a lost response may
            // then duplicate the copy.
            let appended = retry(async || self.client.append(&copy).await).await?;
            consumer.done(item);
            appended
        };
        Ok(format!("it was copied to the stream {} (offset {}) and skipped", self.stream, appended.first))
    }

    /// Builds the copy of `item` for the dead-letter stream. The `dead-letter-*` headers are omitted if adding them
    /// would exceed a record limit.
    fn copy_of(&self, item: &Item, consumer: &str, reason: &str) -> Record {
        let plain = Record { stream: self.stream.clone(), ..item.stored.record.clone() };
        let origin = [
            (CONSUMER_HEADER, consumer),
            (STREAM_HEADER, &item.stored.record.stream),
            (OFFSET_HEADER, &item.offset.to_string()),
            (REASON_HEADER, reason),
        ];
        let mut copy = plain.clone();
        copy.headers.extend(origin.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let fits = copy.headers.len() < HEADERS_MAX && copy.check(RECORD_BYTES_MAX_CEILING).is_ok();
        if fits { copy } else { plain }
    }
}

/// Retries `request` for as long as it fails with a temporary error, as the consumer's reads do.
async fn retry<T>(mut request: impl AsyncFnMut() -> Result<T, ClientError>) -> Result<T, ClientError> {
    loop {
        match request().await {
            Err(error) if error.is_temporary() => sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
