//! The keys of light agents that have vanished. They stay listed, so that their names revoke them, but expire.

use super::index::Field;
use super::rows::Credential;
use super::table::AccessTable;
use crate::machine::access_command::Rejection;
use quorate_protocol::access::{Owner, OwnerRole, ROWS_MAX};

/// A light token is refused above this number of rows. The rest is reserved for servers and clients.
const LIGHT_ROWS_MAX: usize = ROWS_MAX - 1_024;

impl Credential {
    pub(crate) fn is_dropped(&self) -> bool {
        self.key().is_some_and(|key| key.is_dropped)
    }

    /// Returns whether this is the key of an agent that can renew however long it was away. A light key qualifies only once
    /// its agent has registered, because otherwise nothing would ever drop it.
    pub(super) fn is_member_key(&self) -> bool {
        let is_unregistered_light = self.is_light() && self.key().is_some_and(|key| key.node.is_none());
        self.is_agent_key() && !self.is_dropped() && !is_unregistered_light
    }
}

impl AccessTable {
    /// Returns the owner of a key that a light token enrols, and drops the earlier keys of its `name`. A fleet that reuses
    /// its names would otherwise fill the list of revocations.
    pub(super) fn admit_light_owner(&mut self, name: &str, now: i64) -> Result<Owner, Rejection> {
        let owner = Owner::new(name, OwnerRole::Agent);
        owner.check().map_err(Rejection::Invalid)?;
        if self.keys_of_agent(name).any(|it| !it.is_light() && !it.is_dropped()) {
            return Err(Rejection::Invalid(
                "a light token cannot take the name of an agent that may store data".into(),
            ));
        }
        if self.row_count(now) >= LIGHT_ROWS_MAX {
            return Err(Rejection::Full);
        }
        self.drop_keys(Field::Owner(name), Credential::is_agent_key);
        Ok(owner)
    }

    /// Marks the keys that have `field` and that `selects` accepts as dropped. Returns whether that has changed any.
    pub(super) fn drop_keys(&mut self, field: Field<'_>, selects: impl Fn(&Credential) -> bool) -> bool {
        let ids = self.ids_by(field, |it| selects(it) && !it.is_dropped());
        ids.iter().for_each(|id| self.update_key(id, |key| key.is_dropped = true));
        !ids.is_empty()
    }
}
