//! The encodings of the access table: the difference between two versions, and the checkpoint section.

use super::rows::{Credential, Head, Revocation, Row};
use super::table::AccessTable;
use crate::machine::traits::{ApplyContext, Machine};
use quorate_protocol::access::{Grant, RowKey};
use quorate_protocol::codec::{self, Malformed};
use quorate_raft::wal::Entry;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The changes from one version of the table to another. Those from the empty table are the whole table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The version that the changes apply to.
    pub(crate) base: u64,
    head: Head,
    removed: Vec<RowKey>,
    rows: Vec<Row>,
}

impl Delta {
    /// Returns the changes that turn `old` into `new`.
    pub fn between(old: &AccessTable, new: &AccessTable) -> Self {
        let mut delta = Self::compare(old, new, |_| true);
        delta.removed.retain(|_| !quorate_raft::mutant!(RemovedRowsNotSent));
        delta
    }

    /// Like [`between`](Self::between), for a light agent. Its copy omits the dropped keys.
    pub(crate) fn for_light_agent(old: &AccessTable, new: &AccessTable) -> Self {
        Self::compare(old, new, |it| !it.is_dropped())
    }

    /// Compares only the pages of rows that the tables do not share, and only the credentials that `includes` accepts.
    fn compare(old: &AccessTable, new: &AccessTable, includes: fn(&Credential) -> bool) -> Self {
        let mut delta = Self { base: old.version(), head: new.head().clone(), removed: Vec::new(), rows: Vec::new() };
        for (old, new) in old.grants.differences(&new.grants) {
            delta.add_grants(old.map_or(&[], |all| all.as_slice()), new.map_or(&[], |all| all.as_slice()));
        }
        let credentials = new.credentials_changed_since(old);
        let credentials = credentials.map(|(old, new)| (old.filter(|it| includes(it)), new.filter(|it| includes(it))));
        delta.add_rows(credentials, |it| Row::Credential(Credential::clone(it)));
        delta.add_rows(old.revocations.differences(&new.revocations), |it| Row::Revocation(Revocation::clone(it)));
        delta.add_rows(old.bans.differences(&new.bans), |it| it.row());
        delta
    }

    fn add_rows<'a, T: 'a>(
        &mut self,
        changes: impl IntoIterator<Item = (Option<&'a T>, Option<&'a T>)>,
        row: fn(&T) -> Row,
    ) {
        for versions in changes {
            match versions {
                (_, Some(new)) => self.rows.push(row(new)),
                (old, None) => self.removed.extend(old.map(|it| row(it).key())),
            }
        }
    }

    /// Adds the differences between two lists of one team's grants.
    fn add_grants(&mut self, old: &[Arc<(Grant, String)>], new: &[Arc<(Grant, String)>]) {
        let mut old = old.iter().peekable();
        for row in new {
            if old.next_if_eq(&row).is_some() {
                continue;
            }
            while let Some(gone) = old.next_if(|it| it.0 < row.0) {
                self.removed.push(RowKey::Grant(gone.0.clone()));
            }
            if old.next_if(|it| it.0 == row.0) != Some(row) {
                self.rows.push(Row::Grant { grant: row.0.clone(), by: row.1.clone() });
            }
        }
        self.removed.extend(old.map(|gone| RowKey::Grant(gone.0.clone())));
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
    /// Iterates over the earlier and the present version of each credential that has changed since `old`.
    pub(crate) fn credentials_changed_since<'a>(
        &'a self,
        old: &'a Self,
    ) -> impl Iterator<Item = (Option<&'a Credential>, Option<&'a Credential>)> {
        let changes = old.credentials.differences(&self.credentials).into_iter();
        changes.map(|(old, new)| (old.map(AsRef::as_ref), new.map(AsRef::as_ref)))
    }

    /// Returns `self != old`, without reading the rows that the two share.
    pub(super) fn has_changed_since(&self, old: &Self) -> bool {
        let Delta { head, removed, rows, .. } = Delta::compare(old, self, |_| true);
        head != *old.head() || !removed.is_empty() || !rows.is_empty()
    }

    /// Returns whether only the keys and join tokens of agents have changed since `old`, and none was removed except
    /// dropped keys. Agents accept each other by their certificates, so they can learn of that late.
    pub(crate) fn only_enrols_agents_since(&self, old: &Self) -> bool {
        let Delta { head, removed, rows, .. } = Delta::between(old, self);
        let is_of_agent = |row: &Row| matches!(row, Row::Credential(it) if it.owner.is_agent());
        let was_dropped = |key: &RowKey| matches!(key, RowKey::Credential(id) if old.credential(id).is_some_and(Credential::is_dropped));
        removed.iter().all(was_dropped)
            && rows.iter().all(is_of_agent)
            && Head { version: old.version(), ..head } == *old.head()
    }

    /// Encodes the whole table as MessagePack with field names.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_changes_since(&Self::default())
    }

    /// Encodes the changes that turn `old` into this table, as MessagePack with field names.
    pub fn encode_changes_since(&self, old: &Self) -> Vec<u8> {
        codec::encode_named(&Delta::between(old, self))
    }

    /// Decodes the result of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        Self::default().with_changes(bytes)
    }

    /// Returns the table after the changes that [`encode_changes_since`](Self::encode_changes_since) has encoded.
    pub fn with_changes(&self, bytes: &[u8]) -> Result<Self, Malformed> {
        let delta: Delta = codec::decode(bytes, "access table")?;
        delta.apply_to(self).ok_or(Malformed("access table"))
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
