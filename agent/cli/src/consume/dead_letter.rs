//! `consume --dead-letter`: copies a record that cannot be processed to another stream, and moves the consumer's
//! position past that record.

use quorate_client::client::{Client, ClientError, Consumer, Item};
use quorate_protocol::limits::{HEADERS_MAX, RECORD_BYTES_MAX_CEILING};
use quorate_protocol::record::Record;
use quorate_protocol::record::dead_letter::{self, LOCATION_HEADER, STREAM_HEADER};
use std::process::ExitStatus;
use std::time::Duration;
use tokio::time::sleep;

/// The headers of a copy that hold the consumer's name, the original's offset, and the command's exit status.
const CONSUMER_HEADER: &str = "dead-letter-consumer";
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
    /// Returns whether `item` is a copy in this stream without a location, as released versions write them. The
    /// consumer returns such copies, and its command would fail on them again.
    pub(super) fn contains(&self, item: &Item) -> bool {
        let has = |header: &str| item.stored.record.headers.iter().any(|(name, _)| name == header);
        item.stored.record.stream == self.stream && has(CONSUMER_HEADER) && !has(LOCATION_HEADER)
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
        let unmarked = "; the copy has too many headers to be marked, so other readers get it as a new record";
        let caveat = if dead_letter::is_in(&copy[0], item.shard) { "" } else { unmarked };
        Ok(format!("it was copied to the stream {} (offset {}) and skipped{caveat}", self.stream, appended.first))
    }

    /// Builds the copy of `item`, with as many of the `dead-letter-*` headers as the limits of a record allow.
    fn copy_of(&self, item: &Item, consumer: &str, reason: &str) -> Record {
        let mut copy = Record { stream: self.stream.clone(), ..item.stored.record.clone() };
        let origin = [
            (CONSUMER_HEADER, consumer),
            (STREAM_HEADER, &item.stored.record.stream),
            (OFFSET_HEADER, &item.offset.to_string()),
            (REASON_HEADER, reason),
        ];
        dead_letter::mark(&mut copy, item.shard);
        copy.headers.extend(origin.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let fits = |copy: &Record| copy.headers.len() < HEADERS_MAX && copy.check(RECORD_BYTES_MAX_CEILING).is_ok();
        while copy.headers.len() > item.stored.record.headers.len() && !fits(&copy) {
            copy.headers.pop();
        }
        copy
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
