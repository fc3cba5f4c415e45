//! Resume logic shared by `append - --id` and `import`: verifies and reports the input that earlier runs already
//! appended.

use super::output::Ui;
use super::shards::join_all;
use quorate_client::client::{
    Client, ClientError, Code, Failure, InputRoute, Item, ReadLevel, Resumed, Start, TailFrom,
};
use quorate_protocol::api::progress::{ProducerState, Progress};

/// The part of an input that earlier runs appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Prefix {
    pub(crate) lines: u64,
    /// The hash of the prefix, or `None` if the log stores only a line count, as it did below feature level 5.
    pub(crate) hash: Option<u128>,
    /// The offset of the prefix's first record, if the log stores it.
    pub(crate) first_offset: Option<u64>,
}

impl From<ProducerState> for Prefix {
    fn from(state: ProducerState) -> Self {
        Self {
            lines: state.stored.map_or(state.appended, |stored| stored.progress.lines),
            hash: state.stored.map(|stored| stored.progress.hash),
            first_offset: state.stored.map(|stored| stored.first_offset),
        }
    }
}

impl Prefix {
    /// Returns whether the input read so far (`read`) has as many lines as this prefix but a different hash.
    pub(crate) fn contradicts(&self, read: Progress) -> bool {
        read.lines == self.lines && self.hash.is_some_and(|hash| hash != read.hash)
    }
}

/// How far earlier runs appended an input to one log, or to each shard of a topic. A shard has those lines of its
/// prefix that are routed to it.
#[derive(Clone, Debug)]
pub(crate) struct Prefixes {
    route: InputRoute,
    by_log: Vec<Prefix>,
    lines: u64,
}

impl Prefixes {
    /// Combines the prefixes that the logs store for the producer `name`. There is at least one.
    pub(crate) fn new(name: &str, by_log: Vec<Prefix>) -> Self {
        let lines = by_log.iter().map(|prefix| prefix.lines).max().unwrap_or(0);
        Self { route: InputRoute::new(name, by_log.len()), by_log, lines }
    }

    pub(crate) fn of(name: &str, producers: &[Resumed]) -> Self {
        Self::new(name, producers.iter().map(|producer| producer.state.into()).collect())
    }

    /// Returns the number of the last line that any log has.
    pub(crate) fn lines(&self) -> u64 {
        self.lines
    }

    pub(crate) fn route(&self) -> InputRoute {
        self.route
    }

    pub(crate) fn by_log(&self) -> &[Prefix] {
        &self.by_log
    }

    /// Returns whether line `number`, which is routed to the log with the index `log`, was appended.
    pub(crate) fn contains(&self, log: usize, number: u64) -> bool {
        number <= self.by_log[log].lines
    }

    /// Returns whether the input read so far (`read`) differs from a prefix of the same length.
    pub(crate) fn contradicts(&self, read: Progress) -> bool {
        self.by_log.iter().any(|prefix| prefix.contradicts(read))
    }

    /// Returns whether a log stores a line count without a hash.
    pub(crate) fn lacks_hash(&self) -> bool {
        self.by_log.iter().any(|prefix| prefix.lines > 0 && prefix.hash.is_none())
    }
}

/// Warns that `parts` of the input were skipped because earlier runs appended them to `logs`. Adds a second warning if
/// their records have since been deleted.
/// If the log stores no hash for a prefix and `--id` was given (`has_id`), the warning says that the contents were not
/// compared. Without `--id`, that remark is unnecessary: a prefix without a hash is then stored under a name derived
/// from the entire input, so a matching name proves matching contents.
pub(crate) async fn warn_skipped(logs: &[Client], ui: &Ui, what: &str, parts: &[Prefixes], has_id: bool) {
    let has_hashes = !parts.iter().any(Prefixes::lacks_hash);
    let caveat =
        if has_hashes || !has_id { "" } else { " (only their number is stored, so their contents were not compared)" };
    ui.warn("skipped", &format!("{what}{caveat}"));
    let verbs = logs.iter().enumerate().map(|(index, log)| async move {
        match parts.iter().filter_map(|part| part.by_log[index].first_offset).min() {
            Some(offset) if is_deleted(log, offset).await => Some("were"),
            _ if !has_hashes && log.status().await.is_ok_and(|status| status.first > 0) => Some("may have been"),
            _ => None,
        }
    });
    let Some(verb) = join_all(verbs).await.into_iter().flatten().next() else { return };
    let what = format!("some or all of the skipped records {verb} deleted by a trim or a retention policy since");
    ui.warn("deleted", &format!("{what}; to append the whole input again, give it a new --id"));
}

async fn is_deleted(client: &Client, offset: u64) -> bool {
    record_at(client, offset).await.is_ok_and(|record| record.is_none())
}

/// Reads the record at `offset`. Returns `None` if it was deleted, or if its stream's retention policy hides it.
pub(crate) async fn record_at(client: &Client, offset: u64) -> Result<Option<Item>, ClientError> {
    let (start, until) = (Start::Offset(offset), Some(offset + 1));
    match client.tail(TailFrom { start, until, read: ReadLevel::Linear, ..TailFrom::default() }).next().await {
        Some(Err(ClientError::Trimmed { .. } | ClientError::Failed(Failure { code: Code::NotFound, .. }))) => Ok(None),
        read => read.transpose(),
    }
}
