//! Counts the rows of the access table against its limits, and evicts expired ones.

use super::table::AccessTable;
use crate::machine::access_command::Rejection;
use quorate_protocol::access::{REVOCATIONS_MAX, RowKey};

impl AccessTable {
    /// Returns the number of rows that count against `ROWS_MAX` at the time `now`. A renewal does not raise it.
    pub fn row_count(&self, now: i64) -> usize {
        // The newest key of an agent never expires.
        (self.grants.weight() + self.agent_keys.weight()) as usize + self.credential_expiries.counted_rows(now)
    }

    /// Returns the number of revocations and bans that count against [`REVOCATIONS_MAX`] at the time `now`.
    pub fn revocation_count(&self, now: i64) -> usize {
        self.bans.len() + self.revocation_expiries.counted_rows(now)
    }

    /// Removes the expired credentials that exceed `kept_max`, earliest expiry first.
    pub(super) fn remove_expired(&mut self, now: i64, kept_max: usize) {
        let excess = self.credential_expiries.expired_count(now).saturating_sub(kept_max);
        let expired: Vec<_> = self.credential_expiries.expired(now).take(excess).collect();
        expired.into_iter().for_each(|(_, id)| self.remove(&RowKey::Credential(id)));
    }

    /// Removes as many revocations of expired credentials as the limit requires, oldest first.
    pub(super) fn limit_revocations(&mut self, now: i64) -> Result<(), Rejection> {
        let excess = (self.revocations.len() + self.bans.len()).saturating_sub(REVOCATIONS_MAX);
        let expired: Vec<_> = self.revocation_expiries.expired(now).take(excess).collect();
        if expired.len() < excess {
            return Err(Rejection::TooManyRevocations);
        }
        expired.into_iter().for_each(|(_, id)| self.remove(&RowKey::Revocation(id)));
        Ok(())
    }
}
