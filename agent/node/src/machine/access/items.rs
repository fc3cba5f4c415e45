//! The forms in which the access table stores and indexes its rows.

use super::rows::{Credential, Revocation, Row};
use crate::machine::paged_map::{Item, NEVER, PagedMap};
use quorate_protocol::access::{CredentialId, Grant};
use std::sync::Arc;

/// The grants of one team in ascending order, each with the name that made it. A stored list is never empty.
pub(super) type TeamGrants = Vec<Arc<(Grant, String)>>;

/// A name whose certificates are refused.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ban {
    pub(super) name: String,
    pub(super) by: String,
}

impl Ban {
    pub(super) fn row(&self) -> Row {
        Row::Ban { name: self.name.clone(), by: self.by.clone() }
    }
}

/// A value that the versions of a table share.
pub(in crate::machine) trait SharedRow {
    fn sort_key(&self) -> &[u8];

    /// Returns how much it counts against its limit until it expires.
    fn counted_rows(&self) -> u64 {
        1
    }
}

impl SharedRow for TeamGrants {
    fn sort_key(&self) -> &[u8] {
        self[0].0.team.as_bytes()
    }

    fn counted_rows(&self) -> u64 {
        self.len() as u64
    }
}

impl SharedRow for Credential {
    fn sort_key(&self) -> &[u8] {
        &self.id.0
    }

    fn counted_rows(&self) -> u64 {
        self.successor().is_none().into()
    }
}

impl SharedRow for Revocation {
    fn sort_key(&self) -> &[u8] {
        &self.id.0
    }
}

impl SharedRow for Ban {
    fn sort_key(&self) -> &[u8] {
        self.name.as_bytes()
    }
}

impl<T: SharedRow> Item for Arc<T> {
    fn key(&self) -> &[u8] {
        self.sort_key()
    }

    fn weight(&self) -> u64 {
        self.counted_rows()
    }

    fn deadline(&self) -> u64 {
        NEVER
    }
}

/// An index of rows, ordered by expiry and then by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Expiries(Arc<PagedMap<Arc<Expiry>>>);

#[derive(Debug, PartialEq, Eq)]
struct Expiry {
    sort_key: Vec<u8>,
    expires: i64,
    id: CredentialId,
    counted_rows: u64,
}

impl SharedRow for Expiry {
    fn sort_key(&self) -> &[u8] {
        &self.sort_key
    }

    fn counted_rows(&self) -> u64 {
        self.counted_rows
    }
}

/// Returns bytes that sort like `(expires, id)`.
fn expiry_key(expires: i64, id: &[u8]) -> Vec<u8> {
    [&expires.abs_diff(i64::MIN).to_be_bytes(), id].concat()
}

impl Expiries {
    pub(super) fn insert(&mut self, expires: i64, id: CredentialId, counted_rows: u64) {
        let expiry = Expiry { sort_key: expiry_key(expires, &id.0), expires, id, counted_rows };
        Arc::make_mut(&mut self.0).insert(Arc::new(expiry));
    }

    pub(super) fn remove(&mut self, expires: i64, id: &CredentialId) {
        Arc::make_mut(&mut self.0).remove(&expiry_key(expires, &id.0));
    }

    /// Iterates over the rows that have expired at the time `now`, earliest first.
    pub(super) fn expired(&self, now: i64) -> impl Iterator<Item = (i64, CredentialId)> {
        self.0.iter().take_while(move |it| it.expires < now).map(|it| (it.expires, it.id))
    }

    pub(super) fn expired_count(&self, now: i64) -> usize {
        self.0.totals_below(&expiry_key(now, &[])).0
    }

    /// Returns the number of rows that count against their limit at the time `now`.
    pub(super) fn counted_rows(&self, now: i64) -> usize {
        (self.0.weight() - self.0.totals_below(&expiry_key(now, &[])).1) as usize
    }
}
