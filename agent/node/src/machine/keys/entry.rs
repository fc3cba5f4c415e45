//! One key with its value, as it is stored in memory.

use crate::machine::paged_map::{Item, NEVER};
use quorate_protocol::kv::KEY_OVERHEAD_BYTES;
use std::sync::Arc;

/// Joins a store and a name with a zero byte, which neither contains. The names of one store then sort together.
pub(crate) fn qualified(store: &str, name: &str) -> Vec<u8> {
    [store.as_bytes(), &[0], name.as_bytes()].concat()
}

/// A borrowed version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version<'a> {
    pub(crate) key: &'a str,
    pub(crate) value: &'a [u8],
    pub(crate) revision: u64,
    /// When the key expires, in microseconds of the lease clock.
    pub(crate) deadline_us: Option<u64>,
}

impl Version<'_> {
    /// Returns the bytes that the key counts towards the limit of all stores.
    pub(crate) fn weight(&self) -> u64 {
        (self.key.len() + self.value.len()) as u64 + KEY_OVERHEAD_BYTES
    }
}

/// A key and its value in one allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyEntry {
    /// The qualified key, followed by the value.
    data: Arc<[u8]>,
    key_start: u16,
    key_end: u16,
    revision: u64,
    deadline_us: u64,
}

impl KeyEntry {
    /// Returns `None` if the names are longer than any that the leader accepts.
    pub(super) fn new(store: &str, version: Version<'_>) -> Option<Self> {
        let Version { key, value, revision, deadline_us } = version;
        Some(Self {
            data: [store.as_bytes(), &[0], key.as_bytes(), value].concat().into(),
            key_start: u16::try_from(store.len() + 1).ok()?,
            key_end: u16::try_from(store.len() + 1 + key.len()).ok()?,
            revision,
            deadline_us: deadline_us.unwrap_or(NEVER),
        })
    }

    fn text(&self, from: u16, to: u16) -> &str {
        std::str::from_utf8(&self.data[from.into()..to.into()]).expect("stores and keys are built from text")
    }

    pub(super) fn store(&self) -> &str {
        self.text(0, self.key_start - 1)
    }

    pub(super) fn version(&self) -> Version<'_> {
        Version {
            key: self.text(self.key_start, self.key_end),
            value: &self.data[self.key_end.into()..],
            revision: self.revision,
            deadline_us: Some(self.deadline_us).filter(|deadline| *deadline != NEVER),
        }
    }
}

impl Item for KeyEntry {
    fn key(&self) -> &[u8] {
        &self.data[..self.key_end.into()]
    }

    fn weight(&self) -> u64 {
        (self.data.len() - usize::from(self.key_start)) as u64 + KEY_OVERHEAD_BYTES
    }

    fn deadline(&self) -> u64 {
        self.deadline_us
    }
}
