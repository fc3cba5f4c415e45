//! Checks that the access table, the signing key and the agents' certificates converge after the fault phase.

use super::access_files;
use super::invariant::Invariant;
use super::plan::{MS, SECOND};
use super::world::World;
use crate::machine::access::{AccessTable, Delta};
use crate::node::AccessFile;

/// The time for a rotation that is due, and for all agents to renew after it.
const WITHIN_US: u64 = 30 * SECOND;

impl World {
    pub(super) fn check_access_converges(&mut self) {
        let until = self.at + WITHIN_US;
        while self.checker.violation().is_none()
            && let Err(why) = self.access_convergence()
        {
            if self.at > until {
                return self.checker.report_violation(Invariant::AccessConverges, why);
            }
            self.run_operator();
            self.run_to(self.at + 200 * MS);
        }
    }

    fn access_convergence(&self) -> Result<(), String> {
        let table = self.checker.access_table();
        let (head, open) = (table.head(), table.authority().ok_or("the table has no authority")?);
        if head.is_rotation_due || !head.departed.is_empty() || !self.access_clients.sent.is_empty() {
            return Err(format!("a rotation, the keys of a departed agent or a request are pending: {head:?}"));
        }
        let empty = AccessTable::default();
        let light_table =
            Delta::for_light_agent(&empty, table).apply_to(&empty).ok_or("the table has no light form")?;
        for machine in self.machines.iter().filter(|machine| machine.is_participant()) {
            let is_voter = self.checker.configuration().is_some_and(|c| c.voters.contains(&machine.node));
            let is_renewed = machine.identity.certified.is_some_and(|(key, generation)| {
                generation == open.generation && table.credential(&key).is_some_and(|it| it.successor().is_none())
            });
            let table = if machine.is_light { &light_table } else { table };
            let is_stored =
                matches!(access_files::load_table(&machine.disk), AccessFile::Valid(copy) if copy.table == *table);
            let lacks = match () {
                () if machine.access_table() != Some(table) => "does not enforce the committed table",
                () if !is_stored => "has not stored the committed table",
                () if !is_renewed => "has no listed certificate from the open authority",
                () if access_files::has_key(&machine.disk, open.key) == is_voter => continue,
                () if is_voter => "is a voter without the signing key",
                () => "has the signing key, but is no voter",
            };
            return Err(format!("{} {lacks}", machine.name));
        }
        Ok(())
    }
}
