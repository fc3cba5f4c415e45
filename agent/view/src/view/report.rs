//! What a view reports to its caller: notices while it runs, and the result of a check.

use super::cursor::Position;
use quorate_client::mutex::lock;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

/// A change in the state of a running view. See [`View::on_notice`](super::View::on_notice).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// Another process runs the view, and this one waits to take over.
    Standby,
    /// This process has connected or reconnected to the database, and applies records.
    Started {
        /// The next offset to read.
        offset: u64,
    },
    /// The database or the cluster is unavailable, and the view retries.
    Retrying {
        /// The cause.
        why: String,
    },
    /// Records were deleted before the view read them, and it continues without them.
    Skipped {
        /// The offset that the view had reached.
        from: u64,
        /// The offset at which it continues.
        to: u64,
    },
    /// A notice that concerns one shard of a topic.
    Shard {
        /// The shard's number.
        shard: u32,
        /// The notice, which is not of this variant.
        notice: Box<Self>,
    },
    /// The view continues, but not as its user may expect. Each code is reported once.
    Warning {
        /// `view_plain_text`, `view_setting_ignored`, `view_value_changed`, `view_lossy_column`, `view_compacted`,
        /// `view_rule_unused` or `view_not_rebuildable`.
        code: &'static str,
        /// The cause, and what to do.
        text: String,
    },
}

impl Notice {
    /// Returns the code under which the notice is a warning, or `None` if it is only information.
    #[doc(hidden)]
    pub fn warning_code(&self) -> Option<&'static str> {
        match self {
            Self::Standby | Self::Started { .. } => None,
            Self::Retrying { .. } => Some("view_retrying"),
            Self::Skipped { .. } => Some("view_skipped"),
            Self::Warning { code, .. } => Some(code),
            Self::Shard { notice, .. } => notice.warning_code(),
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Standby => write!(f, "another process runs a view with this name; waiting as a standby"),
            Self::Started { offset } => write!(f, "applying records from offset {offset}"),
            Self::Retrying { why } => write!(f, "{why}; retrying"),
            Self::Skipped { from, to } => write!(f, "records from offset {from} on were trimmed; continuing at {to}"),
            Self::Warning { text, .. } => f.write_str(text),
            Self::Shard { shard, notice } => write!(f, "shard {shard}: {notice}"),
        }
    }
}

/// The warnings of a database driver by code, each with its text until that is reported. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Warnings(Arc<Mutex<BTreeMap<&'static str, Option<String>>>>);

impl Warnings {
    /// Adds a warning, unless there has been one with this code.
    pub(super) fn add(&self, code: &'static str, text: impl FnOnce() -> String) {
        lock(&self.0).entry(code).or_insert_with(|| Some(text()));
    }

    pub(super) fn add_lossy_columns(&self, columns: Option<String>, exact: &str) {
        let Some(columns) = columns.as_deref().map(quorate_protocol::limits::printable) else { return };
        self.add("view_lossy_column", || format!("values may be rounded or converted in {columns}; use {exact}"));
    }

    /// Returns the warnings that were added since the last call.
    pub(super) fn take(&self) -> Vec<Notice> {
        let mut all = lock(&self.0);
        all.iter_mut().filter_map(|(code, text)| Some(Notice::Warning { code, text: text.take()? })).collect()
    }
}

/// The result of [`View::check`](super::View::check).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The view's position at the moment of the comparison.
    pub position: Position,
    /// The result for each table, sorted by name.
    pub tables: Vec<TableComparison>,
}

impl Comparison {
    /// Returns `true` if every table has exactly the rows that the log produces.
    #[must_use]
    pub fn is_equal(&self) -> bool {
        self.tables.iter().all(TableComparison::is_equal)
    }
}

/// The result of [`TopicView::check`](super::TopicView::check).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicComparison {
    /// The view's positions at the moment of the comparison, by shard number.
    pub positions: BTreeMap<u32, Position>,
    /// The result for each table, sorted by name.
    pub tables: Vec<TableComparison>,
}

impl TopicComparison {
    /// Returns `true` if every table has exactly the rows that the topic produces.
    #[must_use]
    pub fn is_equal(&self) -> bool {
        self.tables.iter().all(TableComparison::is_equal)
    }
}

/// The comparison of a live table with its replay. A changed row counts as both missing and unexpected.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableComparison {
    /// The table's name.
    pub name: String,
    /// Whether the live table exists, and has the same column names as the replay. If not, all rows count as missing.
    pub has_same_columns: bool,
    /// The number of rows in the replay.
    pub rows: u64,
    /// The number of rows that only the replay has.
    pub missing: u64,
    /// The number of rows that only the live table has.
    pub unexpected: u64,
}

impl TableComparison {
    /// Creates a result from the number of rows and, if the tables are comparable, the missing and unexpected rows.
    pub(super) fn new(name: String, rows: i64, differences: Option<(i64, i64)>) -> Self {
        let (missing, unexpected) = differences.unwrap_or((rows, 0));
        let [rows, missing, unexpected] = [rows, missing, unexpected].map(i64::cast_unsigned);
        Self { name, has_same_columns: differences.is_some(), rows, missing, unexpected }
    }

    /// Returns `true` if the live table equals the replay.
    #[must_use]
    pub fn is_equal(&self) -> bool {
        self.has_same_columns && self.missing == 0 && self.unexpected == 0
    }
}
