//! A view's position in the log, and the row of the table `quorate_views` that stores it.

/// How far a view has applied the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Position {
    /// The next offset to read. All of the view's records before it are applied.
    pub offset: u64,
    /// The sequence number of the last applied record in the view's stream. It is 0 before the first record, and for a
    /// view of the whole log.
    pub number: u64,
    /// While the view reads the base of a compacted shard: the boundary under which it has begun. Otherwise 0.
    pub(super) boundary: u64,
}

impl Position {
    /// Returns this position as the table can hold it: the column `number` has either that field or the boundary.
    pub(super) fn storable(self) -> Self {
        if self.offset < self.boundary { Self { number: 0, ..self } } else { Self { boundary: 0, ..self } }
    }

    /// Returns the value of the column `number`, in which a boundary is negative.
    pub(super) fn number_column(self) -> i64 {
        if self.boundary > 0 { -self.boundary.cast_signed() } else { self.number.cast_signed() }
    }
}

/// The start of the `log_id` in the own row of a view of a topic. The topic's name follows.
const TOPIC_PREFIX: &str = "topic:";

/// The column `stream` of a view of all streams except the internal ones. It is null in views from before version 0.2.0,
/// which read those too.
const ALL_STREAMS: &str = "*";

/// A view's row in `quorate_views`. A view of a topic has its own row, which holds no position, and the row `NAME/SHARD`
/// for each shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    /// `None` in the view's own row.
    pub(super) shard: Option<u32>,
    pub(super) log_id: String,
    pub(super) stream: Option<String>,
    /// Whether a view of all streams applies the records of the internal ones without naming them.
    pub(super) includes_internal: bool,
    pub(super) position: Position,
    /// The fencing token of the view's consumer at the time when the current owner opened it.
    pub(super) token: u64,
    /// A random number that identifies the tables. A rebuild changes it, which fences every process that knows the old
    /// one.
    pub(super) build: u64,
}

impl Cursor {
    /// The statement that creates the table, after its name. `objects` lists what the view's schema created, as JSON.
    pub(super) const TABLE: &str = "(name text PRIMARY KEY, log_id text NOT NULL, stream text, next_offset bigint NOT \
        NULL, number bigint NOT NULL, token bigint NOT NULL, build bigint NOT NULL, objects text NOT NULL)";
    /// The columns that [`from_columns`](Self::from_columns) takes.
    pub(super) const COLUMNS: &str = "name, log_id, stream, next_offset, number, token, build";
    /// The condition for all rows of the view whose name is the parameter `$1`.
    pub(super) const ALL_ROWS: &str = "substr(name || '/', 1, length(CAST($1 AS text)) + 1) = CAST($1 AS text) || '/'";

    /// The statement for [`Live::rebind`](super::database::Live::rebind), after the table's name.
    pub(super) const REBIND: &str =
        "SET log_id = $1, build = $2, token = 0 WHERE name = $3 AND build = $4 AND next_offset = $5";

    pub(super) fn from_columns(row: &str, log_id: String, stream: Option<String>, numbers: [i64; 4]) -> Self {
        let [offset, _, token, build] = numbers.map(i64::cast_unsigned);
        let [number, boundary] = [numbers[1].max(0), numbers[1].min(0)].map(i64::unsigned_abs);
        let shard = row.split_once('/').map(|(_, shard)| shard.parse().unwrap_or(0));
        let includes_internal = stream.is_none();
        let stream = stream.filter(|stream| stream != ALL_STREAMS);
        Self { shard, log_id, stream, includes_internal, position: Position { offset, number, boundary }, token, build }
    }

    /// Returns the name of a row of the view `view`.
    pub(super) fn row(view: &str, shard: Option<u32>) -> String {
        shard.map_or_else(|| view.into(), |shard| format!("{view}/{shard}"))
    }

    /// Converts the cursor into the own row of a view of `topic`.
    pub(super) fn of_topic(self, topic: &str) -> Self {
        Self { shard: None, log_id: format!("{TOPIC_PREFIX}{topic}"), ..self }
    }

    /// Returns the topic, if this is the own row of a view of one.
    pub(super) fn topic(&self) -> Option<&str> {
        self.log_id.strip_prefix(TOPIC_PREFIX)
    }

    /// Returns the value of the column `stream`.
    pub(super) fn stream_column(&self) -> Option<&str> {
        self.stream.as_deref().or((!self.includes_internal).then_some(ALL_STREAMS))
    }

    /// Returns the columns from `next_offset` to `build`.
    pub(super) fn numbers(&self) -> [i64; 4] {
        [self.position.offset, self.position.number_column().cast_unsigned(), self.token, self.build]
            .map(u64::cast_signed)
    }
}
