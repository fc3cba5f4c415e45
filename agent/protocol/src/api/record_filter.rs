//! Record filters that a reader can apply in addition to the stream and key.

use crate::record::{Record, kv};
use serde::{Deserialize, Serialize};

/// A filter on a record's type, correlation id and headers. Unset fields match every record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecordFilter {
    /// Matches only records of this type.
    #[serde(default)]
    pub kind: Option<String>,
    /// Matches only records with this correlation id.
    #[serde(default)]
    pub correlation: Option<String>,
    /// Matches only records that have all of these headers.
    #[serde(default)]
    pub headers: Vec<(String, String)>,
    /// Matches only the records of a key-value store that change a key with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub key_prefix: Option<String>,
    /// Requests a placeholder for the last of each run of hidden records in an entry. It has only the record's
    /// position and stream, and the sequence number 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[doc(hidden)]
    pub placeholders: bool,
    /// Requests a frame that describes the base of a compacted shard, at the start and whenever it changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[doc(hidden)]
    pub reports_base: bool,
    /// Whether a reader of all streams also gets the records of the internal ones. The client applies this.
    #[serde(skip)]
    #[doc(hidden)]
    pub includes_internal: bool,
}

impl RecordFilter {
    /// Creates a filter from a record type, a correlation id and required headers.
    #[must_use]
    pub fn new(kind: Option<String>, correlation: Option<String>, headers: Vec<(String, String)>) -> Self {
        Self { kind, correlation, headers, ..Self::default() }
    }

    /// Creates a filter that matches every record, and requests placeholders for hidden ones.
    #[doc(hidden)]
    #[must_use]
    pub fn with_placeholders() -> Self {
        Self { placeholders: true, ..Self::default() }
    }

    /// Creates a filter that matches every record, including those of internal streams.
    #[doc(hidden)]
    #[must_use]
    pub fn with_internal() -> Self {
        Self { includes_internal: true, ..Self::default() }
    }

    /// Returns a filter that selects the changes of the keys with `prefix`, or of all keys if it is empty.
    #[doc(hidden)]
    #[must_use]
    pub fn with_key_prefix(prefix: &str) -> Self {
        Self { key_prefix: (!prefix.is_empty()).then(|| prefix.to_owned()), ..Self::default() }
    }

    /// Returns `true` if the filter matches every record.
    #[must_use]
    pub fn is_all(&self) -> bool {
        matches!(self, Self { kind: None, correlation: None, headers, key_prefix: None, placeholders: _, reports_base: _, includes_internal: _ } if headers.is_empty())
    }

    /// Returns `true` if the filter matches `record`.
    #[must_use]
    pub fn takes(&self, record: &Record) -> bool {
        let matches = |wanted: &Option<String>, has: &str| wanted.as_ref().is_none_or(|wanted| wanted == has);
        matches(&self.kind, &record.kind)
            && matches(&self.correlation, &record.correlation)
            && self.headers.iter().all(|header| record.headers.contains(header))
            && self.key_prefix.as_ref().is_none_or(|prefix| kv::affects(&record.kind, &record.key, prefix))
    }
}
