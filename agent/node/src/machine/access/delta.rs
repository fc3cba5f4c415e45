//! The encodings of the access table: the difference between two versions, and the checkpoint section.

use super::rows::{Head, Row};
use super::table::AccessTable;
use crate::machine::traits::{ApplyContext, Machine};
use quorate_protocol::access::RowKey;
use quorate_protocol::codec::{self, Malformed};
use quorate_raft::wal::Entry;
use serde::{Deserialize, Serialize};

/// The changes from one version of the table to another. Those from the empty table are the whole table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The version that the changes apply to.
    pub(crate) base: u64,
    head: Head,
    removed: Vec<RowKey>,
    rows: Vec<Row>,
}

#[doc(hidden)]
impl Delta {
    pub fn between(old: &AccessTable, new: &AccessTable) -> Self {
        let (mut removed, mut rows) = (Vec::new(), Vec::new());
        let mut old_rows = old.rows().peekable();
        for row in new.rows() {
            if old_rows.next_if_eq(&row).is_some() {
                continue;
            }
            let key = row.key();
            while let Some(gone) = old_rows.next_if(|old| old.key() < key) {
                removed.push(gone.key());
            }
            if old_rows.next_if(|old| old.key() == key).as_ref() != Some(&row) {
                rows.push(row);
            }
        }
        removed.extend(old_rows.map(|gone| gone.key()));
        removed.retain(|_| !quorate_raft::mutant!(RemovedRowsNotSent));
        Self { base: old.version(), head: new.head().clone(), removed, rows }
    }

    /// Returns the new table, or `None` if the changes apply to another version than that of `table`.
    pub(crate) fn apply_to(self, table: &AccessTable) -> Option<AccessTable> {
        let mut table = match self.base {
            0 => AccessTable::default(),
            base if base == table.version() => table.clone(),
            _ => return None,
        };
        self.overlay(&mut table);
        Some(table)
    }

    /// Applies the changes to `table`, whatever its version.
    pub(super) fn overlay(self, table: &mut AccessTable) {
        *table.head_mut() = self.head;
        self.removed.iter().for_each(|key| table.remove(key));
        self.rows.into_iter().for_each(|row| table.insert(row));
    }

    /// Splits the changes into at least one part, each with at most `rows_max` rows.
    pub fn split(&self, rows_max: usize) -> Vec<Self> {
        let part = |removed: &[RowKey], rows: &[Row]| Self {
            base: self.base,
            head: self.head.clone(),
            removed: removed.to_vec(),
            rows: rows.to_vec(),
        };
        let removals = self.removed.chunks(rows_max).map(|removed| part(removed, &[]));
        let parts: Vec<Self> = removals.chain(self.rows.chunks(rows_max).map(|rows| part(&[], rows))).collect();
        if parts.is_empty() { vec![self.clone()] } else { parts }
    }
}

impl AccessTable {
    /// Returns whether only the keys and join tokens of agents have changed since `old`, and none was removed. Agents
    /// accept each other by their certificates, so they can learn of that late.
    pub(crate) fn only_enrols_agents_since(&self, old: &Self) -> bool {
        let Delta { head, removed, rows, .. } = Delta::between(old, self);
        let is_of_agent = |row: &Row| matches!(row, Row::Credential(it) if it.owner.is_agent());
        removed.is_empty() && rows.iter().all(is_of_agent) && Head { version: old.version(), ..head } == *old.head()
    }

    /// Encodes the whole table as MessagePack with field names.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_named(&Delta::between(&Self::default(), self))
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let delta: Delta = codec::decode(bytes, "access table")?;
        delta.apply_to(&Self::default()).ok_or(Malformed("access table"))
    }
}

/// An item of the checkpoint section.
#[derive(Serialize, Deserialize)]
enum Item {
    Head(Head),
    Row(Row),
}

impl Machine for AccessTable {
    /// Older releases skip this section, so that their `backup` works. The feature level keeps their agents out.
    const SECTION: u16 = 0x800D;

    /// Does nothing. [`State`](crate::machine::State) decodes registry entries once, and applies them separately.
    fn apply(&mut self, _at: &ApplyContext, _entry: &Entry) -> Result<(), String> {
        Ok(())
    }

    fn items(&self) -> usize {
        if self.version() == 0 { 0 } else { 1 + self.rows().count() }
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut items = std::iter::once(Item::Head(self.head().clone())).chain(self.rows().map(Item::Row));
        items.try_for_each(|item| sink(&codec::encode_named(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "item of the access table").ok()? {
            Item::Head(head) => *self.head_mut() = head,
            Item::Row(row) => self.insert(row),
        }
        Some(())
    }
}
