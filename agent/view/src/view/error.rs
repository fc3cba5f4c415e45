//! The errors of views.

use quorate_client::client::{ClientError, Conflict};
use quorate_protocol::limits::{Illegal, printable};
use std::error::Error;

/// The error of a view's closure, or of a database driver.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// The reason why a view stopped. The message ends with a suggested next step.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.text())]
#[non_exhaustive]
pub enum ViewError {
    /// A name, a URL or a mapping is invalid. Nothing was written.
    Invalid {
        /// What is invalid, and the rule.
        why: String,
    },
    /// A request to the cluster failed.
    Client(ClientError),
    /// The database is unreachable or busy. Only the first connection of an operation that ends by itself fails in this
    /// way; all other attempts are retried.
    Unavailable {
        /// The driver's error.
        cause: BoxError,
    },
    /// The database cannot be opened, for example because of a wrong password or an untrusted certificate.
    Connect {
        /// The driver's error.
        cause: BoxError,
    },
    /// The database refused the schema, or another statement that belongs to no record.
    Database {
        /// The driver's error.
        cause: BoxError,
    },
    /// A statement or the closure failed for one of the records from `first` to `last`. None of them was applied.
    Rejected {
        /// The lowest offset that the record can have.
        first: u64,
        /// The highest offset that the record can have.
        last: u64,
        /// The error of the statement or the closure.
        cause: BoxError,
    },
    /// The database has no view with this name.
    NotFound,
    /// The view was made from another log, for example before a backup was restored.
    OtherLog {
        /// The id of the log that the view was made from.
        expected: String,
        /// The id of the cluster's log.
        current: String,
    },
    /// The view cannot resume in another log, because it may have applied records which that log does not have.
    NotInHistory {
        /// The view's next offset.
        offset: u64,
        /// The offset before which both logs are known to be the same, if there is one.
        common_end: Option<u64>,
    },
    /// The view was made from another topic. `None` is a single log. If the names are equal, the topic was deleted and
    /// created again.
    OtherTopic {
        /// The topic that the view was made from.
        stored: Option<String>,
        /// The topic that the caller asked for.
        requested: Option<String>,
    },
    /// The view was made for another stream. `None` is the whole log.
    OtherStream {
        /// The stream that the view was made for.
        stored: Option<String>,
        /// The stream that the caller asked for.
        requested: Option<String>,
    },
    /// The view's position does not exist in the log.
    AheadOfLog {
        /// The view's next offset.
        offset: u64,
    },
    /// Records were deleted before the view applied them.
    Trimmed {
        /// The view's next offset.
        offset: u64,
        /// The offset at which it could continue.
        first: u64,
    },
    /// A new view, a rebuild or a check needs all records, but the oldest were deleted.
    Incomplete {
        /// The first available offset.
        first: u64,
    },
    /// Another process has taken the view over.
    Fenced,
    /// The view was rebuilt or removed while this process ran.
    Rebuilt,
    /// An error that concerns one shard of a topic. Its offsets are those of that shard.
    Shard {
        /// The shard's number.
        shard: u32,
        /// The error, which is not of this variant.
        cause: Box<Self>,
    },
}

impl ViewError {
    /// Returns the error description and a suggested next step, which may be empty.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        let scope = |stream: &Option<String>| {
            stream.as_ref().map_or("the whole log".into(), |stream| format!("the stream {}", printable(stream)))
        };
        let source = |topic: &Option<String>| {
            topic.as_ref().map_or("a single log".into(), |topic| format!("the topic {}", printable(topic)))
        };
        let (what, next) = match self {
            Self::Shard { shard, cause } => {
                let [what, next] = cause.what_and_next();
                return [format!("shard {shard}: {what}"), next];
            }
            Self::OtherTopic { stored, requested } if stored == requested => (
                format!("{} was deleted and created again since the view was made", source(stored)),
                "to replace its tables with the new records, rebuild the view (--rebuild)",
            ),
            Self::OtherTopic { stored, requested } => (
                format!("the view was made from {}, not from {}", source(stored), source(requested)),
                "give the same --topic and --shard as before, use another name, or rebuild the view (--rebuild)",
            ),
            Self::Invalid { why } => (why.clone(), ""),
            Self::Client(error) => return error.what_and_next(),
            Self::Unavailable { cause } => (
                format!("the database is unavailable ({})", describe(cause)),
                "check the URL, and that the database is running",
            ),
            Self::Connect { cause } => {
                (format!("cannot open the database ({})", describe(cause)), "check the URL and the credentials")
            }
            Self::Database { cause } => (
                format!("the database operation failed ({})", describe(cause)),
                "correct the cause and try again; a changed schema takes effect only with a rebuild (--rebuild), or if you alter the tables yourself",
            ),
            Self::Rejected { first, last, cause } => (
                if first == last {
                    format!("the record at offset {first} cannot be applied ({})", describe(cause))
                } else {
                    format!("a record at the offsets {first} to {last} cannot be applied ({})", describe(cause))
                },
                "nothing was skipped: correct the statement or the table, and start the view again",
            ),
            Self::NotFound => ("the database has no view with this name".into(), "check the URL and the name"),
            Self::OtherLog { expected, current } => (
                format!(
                    "the view was made from the log {}, but the cluster has the log {current}",
                    printable(expected)
                ),
                "if the log was recovered or restored, keep the tables (--resume), or replace them (--rebuild)",
            ),
            Self::NotInHistory { offset, common_end } => (
                match common_end {
                    Some(end) => format!(
                        "the view has reached offset {offset}, but both logs are known to agree only before offset {end}"
                    ),
                    None => format!(
                        "the view has reached offset {offset}, and nothing shows that both logs agree up to there"
                    ),
                },
                "if the restored or recovered history ended at or after the view's offset, state its end (--resume=OFFSET, or \
                 SHARD/OFFSET for a topic); otherwise restore an earlier backup of the database, or rebuild the view (--rebuild)",
            ),
            Self::OtherStream { stored, requested } => (
                format!("the view was made for {}, not for {}", scope(stored), scope(requested)),
                "give the same stream as before, use another name, or rebuild the view (--rebuild)",
            ),
            Self::AheadOfLog { offset } => {
                (format!("the view's position at offset {offset} is ahead of the log"), "rebuild the view (--rebuild)")
            }
            Self::Trimmed { offset, first } => (
                format!("records between the offsets {offset} and {first} were trimmed before the view applied them"),
                "continue without them (--skip-trimmed), and prevent it with a pin (--pin); if they may include tombstones, \
                 also give --rebuild, or deleted keys stay in the tables",
            ),
            Self::Incomplete { first } => (
                format!(
                    "the view's records before offset {first} were trimmed or hidden, so the log cannot reproduce its tables"
                ),
                "to change the schema and keep the rows, stop the view, alter its tables, edit its mapping and start it again; a \
                 new view or a rebuild can begin at that offset (--skip-trimmed); a check needs all records",
            ),
            Self::Fenced => ("another process has taken over the view".into(), "start it again to wait as a standby"),
            Self::Rebuilt => ("the view was rebuilt or removed".into(), "start it again with its current definition"),
        };
        [what, next.into()]
    }

    fn text(&self) -> String {
        match self.what_and_next() {
            [what, next] if next.is_empty() => what,
            both => both.join("; "),
        }
    }

    pub(super) fn invalid(why: impl Into<String>) -> Self {
        Self::Invalid { why: why.into() }
    }

    /// Names the shard, if there is one and the error does not concern the whole view.
    pub(super) fn in_shard(self, shard: Option<u32>) -> Self {
        match (shard, &self) {
            (None, _)
            | (_, Self::Unavailable { .. } | Self::Connect { .. } | Self::Database { .. })
            | (_, Self::Invalid { .. } | Self::Fenced | Self::Rebuilt | Self::Shard { .. }) => self,
            (Some(shard), _) => Self::Shard { shard, cause: Box::new(self) },
        }
    }

    /// Returns whether the same operation may succeed later without intervention.
    pub(super) fn is_temporary(&self) -> bool {
        match self {
            Self::Unavailable { .. } => true,
            Self::Client(error) => error.is_temporary(),
            Self::Shard { cause, .. } => cause.is_temporary(),
            _ => false,
        }
    }
}

impl From<ClientError> for ViewError {
    fn from(error: ClientError) -> Self {
        match (error.conflict(), error) {
            (Some(Conflict::OtherLog { expected, current, .. }), _) => Self::OtherLog { expected, current },
            (_, ClientError::Fenced { .. }) => Self::Fenced,
            (_, error) => Self::Client(error),
        }
    }
}

impl From<Illegal> for ViewError {
    fn from(illegal: Illegal) -> Self {
        Self::invalid(illegal.to_string())
    }
}

/// Returns `error` and its sources.
pub(super) fn causes(error: &BoxError) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(&**error as &(dyn Error + 'static)), |&error| error.source())
}

/// Describes an error and its sources in one line that is safe to print. A database's message may quote a record.
pub(super) fn describe(error: &BoxError) -> String {
    const CHARS_MAX: usize = 2000;
    let mut text = String::new();
    // tokio-postgres wraps the server's message in "db error", and rusqlite repeats its message with a code.
    for part in causes(error).map(ToString::to_string).filter(|part| part != "db error") {
        if text.is_empty() {
            text = part;
        } else if !text.contains(&part) && !part.starts_with("Error code ") {
            text = format!("{text}: {part}");
        }
    }
    printable(&text.replace('\n', " ").chars().take(CHARS_MAX).collect::<String>())
}
