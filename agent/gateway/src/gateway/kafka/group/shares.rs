//! Limits each team to its share of a coordinator's groups and of their memory.

use quorate_protocol::access::{share_of, team_of};
use quorate_protocol::capacity::{Table, TableUsage};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Existing groups and members may exceed their team's share until the resource is this full, in percent.
const OVERDRAFT_PERCENT: u8 = 75;

/// How far a group or member may exceed its team's share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// Not at all.
    New,
    /// While enough remains for other teams.
    Existing,
    /// Without a limit, because members are waiting for their next coordinator.
    Running,
}

/// The use of one resource by each team. The empty name stands for all clients without a team.
type Usage = Arc<Mutex<HashMap<String, u64>>>;

/// A resource of which each team has a share. Its owner enforces the limit on the total.
pub(super) struct Shared {
    capacity: u64,
    unit: &'static str,
    usage: Usage,
}

/// A team's part of a resource. Dropping it returns that part.
pub(super) struct Charge {
    usage: Usage,
    team: String,
    amount: u64,
}

impl Shared {
    pub(super) fn new(capacity: usize, unit: &'static str) -> Self {
        Self { capacity: capacity as u64, unit, usage: Usage::default() }
    }

    /// Charges `amount` to the team of `client`, or returns why its share of `percent` does not allow that.
    pub(super) fn charge(
        &self,
        client: &str,
        amount: usize,
        percent: u8,
        priority: Priority,
    ) -> Result<Charge, String> {
        let Self { capacity, unit, .. } = *self;
        let team = team_of(client).unwrap_or_default();
        let amount = amount as u64;
        let limit = share_of(capacity, percent);
        let mut usage = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        let used = usage.get(team).unwrap_or(&0) + amount;
        let may_exceed = || match priority {
            Priority::New => false,
            Priority::Existing => usage.values().sum::<u64>() + amount <= share_of(capacity, OVERDRAFT_PERCENT),
            Priority::Running => true,
        };
        if !team.is_empty() && used > limit && !may_exceed() {
            return Err(format!(
                "this exceeds the share of the team {team}: {limit} {unit} at one agent, {percent}% of {capacity}; \
                 use fewer groups at a time, or ask an admin to raise the share with `quorate access share`"
            ));
        }
        usage.insert(team.into(), used);
        Ok(Charge { usage: Arc::clone(&self.usage), team: team.into(), amount })
    }

    /// Returns the use of the whole resource as `table`, and of the shares of `percent` that are nearly full.
    pub(super) fn measure(&self, table: Table, percent: u8) -> Vec<TableUsage> {
        let limit = share_of(self.capacity, percent);
        let usage = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        let teams = usage.iter().filter(|(team, _)| !team.is_empty() && limit < self.capacity);
        let shares = teams.map(|(team, used)| TableUsage { team: Some(team.clone()), ..table.usage(*used, limit) });
        let total = table.usage(usage.values().sum(), self.capacity);
        shares.filter(TableUsage::is_nearly_full).chain([total]).collect()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut usage = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        match usage.get_mut(&self.team) {
            Some(used) if *used > self.amount => *used -= self.amount,
            _ => drop(usage.remove(&self.team)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Priority::{Existing, New, Running};
    use super::*;

    #[test]
    fn only_existing_groups_exceed_a_share_and_leave_capacity_for_other_teams() {
        let shared = Shared::new(100, "groups");
        let fits = |client, amount, priority| shared.charge(client, amount, 25, priority).is_ok();
        let held = shared.charge("red/a", 25, 25, New).unwrap();
        assert!(!fits("red/b", 1, New) && fits("blue/a", 25, New) && fits("admin", 75, New));
        assert!(fits("red/b", 50, Existing) && !fits("red/b", 51, Existing) && fits("red/b", 75, Running));
        drop(held);
        assert!(fits("red/b", 25, New));
        assert!(shared.usage.lock().unwrap().is_empty());
    }
}
