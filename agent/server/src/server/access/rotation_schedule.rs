//! Decides when an agent renews its certificate after a rotation of the authority.
//!
//! Each renewal costs a log entry, a change of every agent's access table, and a signature check at each peer. All at
//! once, they can delay heartbeats until the voters start an election. The agents therefore renew one after another, in
//! an order that each derives from the table.

use quorate_node::machine::access::AccessTable;
use quorate_protocol::access::CredentialId;
use quorate_protocol::cluster_size::TESTED_MAX;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The time between the renewals of two agents.
const INTERVAL: Duration = Duration::from_millis(100);

/// The renewal that a rotation has made necessary, if any.
#[derive(Debug, Default)]
pub(super) struct RotationSchedule(Option<PendingRenewal>);

#[derive(Debug)]
struct PendingRenewal {
    /// The generation of the open authority when the renewal was scheduled.
    generation: u32,
    due: Instant,
}

impl RotationSchedule {
    /// Returns when to renew `key`, or `None` unless `table` lists it under a closed authority.
    pub(super) fn due(&mut self, table: Option<&AccessTable>, key: &CredentialId, now: Instant) -> Option<Instant> {
        let previous = self.0.take();
        let table = table?;
        let (open, row) = (table.authority()?, table.credential(key)?);
        let generations_behind = open.generation.checked_sub(row.key()?.generation).filter(|behind| *behind > 0)?;
        let due = match previous {
            Some(previous) if previous.generation == open.generation => previous.due,
            // The table drops old authorities. Without a link, no client can verify the certificates of both.
            _ if generations_behind > 1 || open.link.is_empty() => now,
            _ => now + INTERVAL * agents_ahead(table, &row.owner.name, open.generation),
        };
        self.0 = Some(PendingRenewal { generation: open.generation, due });
        Some(due)
    }

    /// Makes a pending renewal due at `now`.
    pub(super) fn expedite(&mut self, now: Instant) {
        if let Some(pending) = &mut self.0 {
            pending.due = now;
        }
    }
}

/// Returns the number of renewals to `generation` that the agent `name` waits for.
///
/// The signing agents come first, because most clients connect to the voters. Finished renewals are subtracted, so that an
/// agent that learns of the rotation late does not wait.
fn agents_ahead(table: &AccessTable, name: &str, generation: u32) -> u32 {
    let comes_later = |name: &str| !table.head().holders.values().any(|holder| holder == name);
    let mut has_renewed = BTreeMap::<(bool, &str), bool>::new();
    for row in table.agent_keys() {
        let position = (comes_later(&row.owner.name), row.owner.name.as_str());
        *has_renewed.entry(position).or_default() |= row.key().is_some_and(|key| key.generation == generation);
    }
    let earlier = has_renewed.range(..(comes_later(name), name)).count();
    let finished = has_renewed.values().filter(|has_renewed| **has_renewed).count();
    // The table also lists agents that are gone for good. The remainder bounds the wait, which clients rely on.
    (earlier.saturating_sub(finished) % TESTED_MAX) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_node::machine::access::{Authority, Credential, Detail, Row};
    use quorate_protocol::access::{Owner, OwnerRole};

    /// Returns the id of the key of this generation of the agent or client `number`.
    fn id(number: u16, generation: u8) -> CredentialId {
        let mut bytes = [generation; 32];
        bytes[..2].copy_from_slice(&number.to_be_bytes());
        CredentialId(bytes)
    }

    fn add_key(table: &mut AccessTable, number: u16, generation: u8, role: OwnerRole) {
        let key = serde_json::json!({"generation": generation, "cert_ttl_secs": 60, "is_reused": false});
        table.insert(Row::Credential(Credential {
            id: id(number, generation),
            owner: Owner::new(format!("n{number:04}"), role),
            by: String::new(),
            created: 0,
            expires: 60,
            detail: Detail::Key(serde_json::from_value(key).unwrap()),
        }));
    }

    fn rotate(table: &mut AccessTable, generation: u32, link: &[u8]) {
        let (key, certificate) = (CredentialId([0; 32]), Vec::new());
        table.head_mut().authorities.push(Authority { generation, key, certificate, link: link.to_vec(), expires: 0 });
    }

    /// Returns a table of generation 2, whose agents have keys of generation 1.
    fn rotated(agents: u16) -> AccessTable {
        let mut table = AccessTable::default();
        (0..agents).for_each(|number| add_key(&mut table, number, 1, OwnerRole::Agent));
        rotate(&mut table, 2, b"link");
        table
    }

    fn delay_ms(table: &AccessTable, key: CredentialId) -> Option<u128> {
        let now = Instant::now();
        Some((RotationSchedule::default().due(Some(table), &key, now)? - now).as_millis())
    }

    #[test]
    fn agents_renew_100_ms_apart_and_signing_agents_first() {
        let mut table = rotated(80);
        table.head_mut().holders = [(quorate_raft::NodeId::MIN, "n0079".to_owned())].into();
        add_key(&mut table, 80, 2, OwnerRole::Admin);
        let delays: Vec<_> = [79].into_iter().chain(0..79).map(|number| delay_ms(&table, id(number, 1))).collect();
        assert_eq!(delays, Vec::from_iter((0..80).map(|position| Some(100 * position))));
    }

    #[test]
    fn no_agent_waits_for_100_seconds() {
        assert!(delay_ms(&rotated(1_500), id(1_499, 1)).unwrap() < 100_000);
    }

    #[test]
    fn agent_that_learns_of_a_rotation_late_waits_only_for_the_remaining_renewals() {
        let mut table = rotated(80);
        (0..50).for_each(|number| add_key(&mut table, number, 2, OwnerRole::Agent));
        assert_eq!([id(60, 1), id(50, 1), id(49, 2)].map(|key| delay_ms(&table, key)), [Some(1_000), Some(0), None]);
    }

    #[test]
    fn renewal_stays_scheduled_until_a_second_rotation_makes_it_due() {
        let (mut table, mut schedule, start) = (rotated(80), RotationSchedule::default(), Instant::now());
        let (key, later) = (id(70, 1), start + INTERVAL);
        assert_eq!(schedule.due(Some(&table), &key, start), Some(start + 70 * INTERVAL));
        (0..50).for_each(|number| add_key(&mut table, number, 2, OwnerRole::Agent));
        assert_eq!(schedule.due(Some(&table), &key, later), Some(start + 70 * INTERVAL));
        rotate(&mut table, 3, b"link");
        assert_eq!(schedule.due(Some(&table), &key, later), Some(later));
        assert_eq!(delay_ms(&table, id(49, 2)), Some(4_900), "one generation behind");
    }

    #[test]
    fn renewal_is_due_at_once_if_the_previous_signing_key_was_lost() {
        let mut table = rotated(80);
        table.head_mut().authorities[0].link.clear();
        assert_eq!(delay_ms(&table, id(70, 1)), Some(0));
    }
}
