//! When each Kafka group last had a member or a commit. A member need not commit, so its offsets do not show that.

use super::command::{CommandContext, CommandMachine, StateView};
use super::consumers::{CONSUMERS_MAX, id_of};
use super::paged_map::{Item, PagedMap};
use super::traits::{ApplyContext, Machine};
use quorate_protocol::api::NoError;
use quorate_protocol::api::idle::{GroupUseProtocol, MEMBERS_LEASE};
use quorate_protocol::codec;
use quorate_raft::wal::Entry;

/// The maximum number of groups: one for each consumer, and as many that never commit. A further one evicts the least
/// recently used.
const GROUPS_MAX: usize = 2 * CONSUMERS_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Group {
    id: [u8; 16],
    used_until_us: u64,
}

impl Item for Group {
    fn key(&self) -> &[u8] {
        &self.id
    }

    fn weight(&self) -> u64 {
        0
    }

    fn deadline(&self) -> u64 {
        self.used_until_us
    }
}

/// The last use of each Kafka group, on the lease clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupUse {
    groups: PagedMap<Group>,
    /// The last use of any evicted group. It applies to all unknown groups, so that none appears idle for too long.
    evicted_us: Option<u64>,
}

impl GroupUse {
    pub(super) fn used_until_us(&self, group: &str) -> Option<u64> {
        self.groups.get(&id_of(group).to_be_bytes()).map(|group| group.used_until_us).or(self.evicted_us)
    }

    fn record(&mut self, group: &str, used_until_us: u64) {
        self.groups.insert(Group { id: id_of(group).to_be_bytes(), used_until_us });
        if self.groups.len() > GROUPS_MAX {
            let oldest = self.groups.due(self.groups.deadline()).next().cloned().expect("the table is not empty");
            self.groups.remove(&oldest.id);
            self.evicted_us = self.evicted_us.max(Some(oldest.used_until_us));
        }
    }
}

impl CommandMachine for GroupUse {
    type Protocol = GroupUseProtocol;

    fn validate(&self, _: &StateView<'_>, _: &(String, bool)) -> Result<(), NoError> {
        Ok(())
    }

    fn execute(&mut self, _: &StateView<'_>, at: &CommandContext<'_>, report: (String, bool)) -> Result<(), NoError> {
        let (group, has_members) = report;
        let lease_us = if has_members { MEMBERS_LEASE.as_micros() as u64 } else { 0 };
        self.record(&group, at.lease_clock_us.saturating_add(lease_us));
        Ok(())
    }

    /// A group with members must not appear idle while the disks are full.
    fn is_allowed_on_full_disks(&self, (_, has_members): &(String, bool)) -> bool {
        *has_members
    }
}

/// An item is a MessagePack pair: the hash of a group's name, or nil for the evicted groups, and the last use.
impl Machine for GroupUse {
    const SECTION: u16 = 0x8016;

    fn apply(&mut self, _: &ApplyContext, _: &Entry) -> Result<(), String> {
        Ok(())
    }

    fn items(&self) -> usize {
        self.groups.len() + usize::from(self.evicted_us.is_some())
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let groups = self.groups.iter().map(|group| (Some(u128::from_be_bytes(group.id)), group.used_until_us));
        groups.chain(self.evicted_us.map(|us| (None, us))).try_for_each(|item| sink(&codec::encode(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode::<(Option<u128>, u64)>(item, "use of a group").ok()? {
            (Some(id), used_until_us) => self.groups.insert(Group { id: id.to_be_bytes(), used_until_us }),
            (None, evicted_us) => self.evicted_us = Some(evicted_us),
        }
        (self.groups.len() <= GROUPS_MAX).then_some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicted_group_never_appears_older_than_it_is() {
        let mut all = GroupUse::default();
        assert_eq!(all.used_until_us("0"), None);
        (0..GROUPS_MAX as u64 + 3).for_each(|n| all.record(&n.to_string(), n));
        assert_eq!(["0", "2", "3"].map(|group| all.used_until_us(group)), [Some(2), Some(2), Some(3)]);
        let mut loaded = GroupUse::default();
        all.save(&mut |item| loaded.load(item).ok_or(())).unwrap();
        assert!(loaded == all);
    }
}
