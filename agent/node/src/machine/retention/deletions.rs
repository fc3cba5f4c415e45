//! The last record that trims have deleted from each stream, from feature level 11 on.
//!
//! A reader that has only an offset needs it to know whether it has missed a record. The state does not say which
//! streams a trim affects, so the leader reads the deleted entries afterwards, and writes a [`DeletionReport`].

use crate::machine::cow_map::CowMap;
use crate::machine::internal_command::DeletionReport;
use crate::machine::sections::ExtraSection;
use quorate_protocol::codec;
use quorate_protocol::limits::STREAMS_MAX;
use quorate_raft::mutant;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deletions {
    /// The offset after the last deleted record of each stream that has lost one.
    ends: Arc<CowMap<Box<str>, u64>>,
    /// The first deleted record that no report covers.
    pub(crate) unreported: Option<u64>,
}

/// An item of the checkpoint section.
#[derive(Serialize, Deserialize)]
enum Item {
    Unreported(u64),
    End(Box<str>, u64),
}

impl Deletions {
    /// Returns the offset after the last reported deletion in `stream`, or 0.
    pub(crate) fn end(&self, stream: &str) -> u64 {
        self.ends.get(stream).copied().unwrap_or(0)
    }

    fn raise(&mut self, stream: Box<str>, end: u64) {
        if end > self.end(&stream) {
            Arc::make_mut(&mut self.ends).set::<str>(stream, end);
        }
    }

    /// Applies a report in a log whose first readable offset is `first`.
    pub(super) fn apply_report(&mut self, report: DeletionReport, first: u64) {
        if !mutant!(TrimForgetsLastDeleted) {
            report.ends.into_iter().for_each(|(stream, end)| self.raise(stream, end));
        }
        self.unreported = self.unreported.map(|from| from.max(report.until)).filter(|from| *from < first);
    }

    /// Returns the table for a restored log that starts at `first`. A chain of backups can bring deleted records back.
    pub(super) fn restored(&self, first: u64) -> Self {
        let mut restored = Self { unreported: self.unreported.filter(|from| *from < first), ..Self::default() };
        self.ends.iter().for_each(|(stream, end)| restored.raise(stream.clone(), first.min(*end)));
        restored
    }
}

impl ExtraSection<0x8011> for Deletions {
    fn items(&self) -> usize {
        usize::from(self.unreported.is_some()) + self.ends.len()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let ends = self.ends.iter().map(|(stream, end)| Item::End(stream.clone(), *end));
        self.unreported.map(Item::Unreported).into_iter().chain(ends).try_for_each(|item| sink(&codec::encode(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "deletion").ok()? {
            Item::Unreported(from) => self.unreported = Some(from),
            Item::End(stream, end) if self.ends.len() < STREAMS_MAX => self.raise(stream, end),
            Item::End(..) => return None,
        }
        Some(())
    }
}
