//! Decodes the keys and null values that the Kafka port stores in headers.

use crate::codec::from_base64;
use crate::record::{Outline, Record};
use std::borrow::Cow;

/// Holds a key that is UTF-8, but is not stored as the native key.
pub const KEY: &str = "kafka.key";
/// Holds any other key, in base64.
pub const KEY_BASE64: &str = "kafka.key64";
/// Marks an empty value as null.
pub const NULL_VALUE: &str = "kafka.null";
/// Holds the producer's timestamp in milliseconds. It is reserved only in topics that keep those.
pub const TIMESTAMP: &str = "kafka.timestamp";

impl Record {
    /// Creates a tombstone in the default stream: a record without a value, which deletes `key` from a compacted topic.
    #[must_use]
    pub fn tombstone(key: impl Into<String>) -> Self {
        Self { key: key.into(), ..Self::of("") }.into_tombstone()
    }

    /// Replaces the value by the mark of a tombstone.
    #[doc(hidden)]
    #[must_use]
    pub fn into_tombstone(mut self) -> Self {
        self.value.clear();
        if self.effective_value().is_some() {
            self.headers.push((NULL_VALUE.into(), String::new()));
        }
        self
    }

    /// Returns the key that the writer gave: the field `key`, or a Kafka producer's key, which may be empty or binary.
    pub fn effective_key(&self) -> Option<Cow<'_, [u8]>> {
        let mut headers = self.headers.iter().filter(|(name, _)| name == KEY || name == KEY_BASE64);
        if !self.key.is_empty() {
            return Some(self.key.as_bytes().into());
        }
        let (name, key) = headers.next().filter(|_| headers.next().is_none())?;
        if name == KEY { Some(key.as_bytes().into()) } else { from_base64(key).map(Cow::Owned) }
    }

    /// Returns the [effective key](Self::effective_key) as text. A binary key, or one with NUL, is `\x` and hex digits.
    pub fn key_text(&self) -> Option<Cow<'_, str>> {
        Some(match self.effective_key()? {
            Cow::Borrowed(text) if !text.contains(&0) => String::from_utf8_lossy(text),
            binary => format!("\\x{}", hex::encode(binary)).into(),
        })
    }

    /// Returns the value, or `None` for a tombstone: the deletion of its key, which Kafka writes as a null value.
    pub fn effective_value(&self) -> Option<&[u8]> {
        (!self.value.is_empty() || self.headers.iter().all(|(name, _)| name != NULL_VALUE)).then_some(&self.value)
    }

    /// Returns whether a read by `key` selects the record.
    #[doc(hidden)]
    pub fn has_key(&self, key: &str) -> bool {
        self.key == key || self.effective_key().is_some_and(|own| *own == *key.as_bytes())
    }

    /// Returns whether the effective key comes from a header.
    #[doc(hidden)]
    pub fn has_kafka_key(&self) -> bool {
        self.key.is_empty() && self.effective_key().is_some()
    }
}

impl Outline<'_> {
    /// Like [`Record::has_key`].
    pub fn has_key(&self, key: &str) -> bool {
        self.key().is_ok_and(|own| own == key) || self.kafka_key() == Some((KEY.as_bytes(), key.as_bytes()))
    }

    /// Returns the name and the value of the header that holds the record's key, if it has no native one.
    pub fn kafka_key(&self) -> Option<(&[u8], &[u8])> {
        if self.lens[1] > 0 {
            return None;
        }
        self.raw_headers().find(|(name, _)| *name == KEY.as_bytes() || *name == KEY_BASE64.as_bytes())
    }
}
