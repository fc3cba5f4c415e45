//! Finds the clients that rotations of the authority have locked out.

use super::rows::Credential;
use super::table::AccessTable;
use quorate_protocol::access::CredentialInfo;
use std::collections::BTreeSet;

impl AccessTable {
    /// Returns the oldest generation whose `ca.pem` verifies the certificates of the open authority.
    pub(crate) fn oldest_linked_generation(&self) -> Option<u32> {
        Some(self.authority()?.generation.saturating_sub(self.links().count() as u32))
    }

    /// Returns whether `credential` is the current key of a client whose `ca.pem` cannot verify the agents.
    fn is_locked_out(&self, credential: &Credential, now_secs: i64) -> bool {
        let Some(key) = credential.key().filter(|_| !credential.owner.is_agent()) else { return false };
        let is_current = key.successor.is_none() && credential.expires >= now_secs;
        is_current && Some(key.generation) < self.oldest_linked_generation()
    }

    /// Returns how `credential` is listed.
    pub(crate) fn info_of(&self, credential: &Credential, now_secs: i64) -> CredentialInfo {
        let mut info = credential.info(now_secs);
        info.is_locked_out = self.is_locked_out(credential, now_secs);
        info
    }

    /// Returns the sorted names of the clients that have a locked-out key. It reads all credentials.
    pub fn locked_out_clients(&self, now_secs: i64) -> Vec<String> {
        let keys = self.credentials().filter(|it| self.is_locked_out(it, now_secs));
        let names: BTreeSet<&String> = keys.map(|it| &it.owner.name).collect();
        names.into_iter().cloned().collect()
    }
}
