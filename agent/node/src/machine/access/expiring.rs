//! Finds the API tokens that must be replaced soon.

use super::rows::{Credential, Detail};
use super::table::AccessTable;
use std::collections::BTreeMap;

/// The longest notice of an expiry, in seconds. A token with a short lifetime gets a third of that lifetime.
const NOTICE_SECS_MAX: i64 = 30 * 86_400;

impl AccessTable {
    /// Returns the API tokens that expire soon after the time `now`, the earliest first.
    ///
    /// A token counts as replaced once its owner has got a later one during the notice. A token from before the notice
    /// may belong to another application with the same name.
    pub fn expiring_tokens(&self, now: i64) -> Vec<&Credential> {
        let tokens = || self.credentials().filter(|it| it.detail == Detail::ApiToken && it.expires >= now);
        let mut expiring: Vec<&Credential> = tokens().filter(|it| notice_start(it) <= now).collect();
        let mut newest: BTreeMap<_, &Credential> = expiring.iter().map(|it| (owner_key(it), *it)).collect();
        for token in tokens() {
            if let Some(known) = newest.get_mut(&owner_key(token)).filter(|known| known.created < token.created) {
                *known = token;
            }
        }
        expiring.retain(|token| {
            let newest = newest[&owner_key(token)];
            newest.expires <= token.expires || newest.created < notice_start(token)
        });
        expiring.sort_by_key(|token| token.expires);
        expiring
    }
}

fn notice_start(token: &Credential) -> i64 {
    token.expires.saturating_sub(NOTICE_SECS_MAX.min(token.expires.saturating_sub(token.created) / 3))
}

fn owner_key(token: &Credential) -> (&str, u8) {
    (&token.owner.name, token.owner.role as u8)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::access::rows::Row;
    use quorate_protocol::access::{CredentialId, Owner, OwnerRole};

    const DAY: i64 = 86_400;

    #[test]
    fn token_is_announced_until_it_expires_or_is_replaced() {
        let mut table = AccessTable::default();
        let tokens = [
            ("yearly", OwnerRole::Append, 0..365),
            ("yearly", OwnerRole::Append, 100..900),
            ("yearly", OwnerRole::Read, 335..900),
            ("weekly", OwnerRole::Read, 0..6),
            ("replaced", OwnerRole::Read, 0..365),
            ("replaced", OwnerRole::Read, 335..700),
        ];
        for (id, (name, role, days)) in (0..).zip(tokens) {
            table.insert(Row::Credential(Credential {
                id: CredentialId([id; 32]),
                owner: Owner::new(name, role),
                by: "admin".into(),
                created: days.start * DAY,
                expires: days.end * DAY,
                detail: Detail::ApiToken,
            }));
        }
        let names = |day| table.expiring_tokens(day * DAY).iter().map(|it| &*it.owner.name).collect::<String>();
        assert_eq!([3, 4, 7, 334, 335, 366, 690].map(names), ["", "weekly", "", "", "yearly", "", "replaced"]);
    }
}
