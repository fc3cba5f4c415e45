//! The members of worker groups, which the leader of a shard keeps in memory, and its responses to their heartbeats.
//!
//! A new leader starts with no members. Leaders of one topic that know different members cause only an uneven load,
//! because a worker must still acquire the consumer's lease.

mod assignment;

use super::validator::Validator;
use crate::machine::consumers::id_of;
use crate::machine::teams::TeamCounts;
use crate::node::failures::not_applied;
use crate::node::replica::shares::{Scope, Share};
use quorate_protocol::api::{Code, Directive, Failure, WorkerRequest};
use quorate_protocol::codec;
use quorate_protocol::limits::{check_id, printable};
use std::collections::BTreeMap;

/// The maximum number of workers in a group. It equals the maximum number of shards in a topic.
const GROUP_WORKERS_MAX: usize = 128;
/// The maximum numbers of groups and of their workers in one shard. Together they take less than 2 MiB.
const GROUPS_MAX: usize = 1_024;
const WORKERS_MAX: usize = 16_384;
/// A worker is removed this long after its last heartbeat. All times are microseconds of the lease clock, so that a
/// pause of the leader removes no worker.
const MEMBERSHIP_US: u64 = 10_000_000;
/// The interval at which expired workers are removed.
const SWEEP_INTERVAL_US: u64 = 100_000;
/// A new leader requests no release for this long, because it may not know all workers yet.
const GRACE_US: u64 = 3_000_000;

/// The worker groups of one shard.
#[derive(Debug, Default)]
pub(super) struct WorkerGroups {
    /// The groups by the id of their consumer. None is empty.
    groups: BTreeMap<u128, Group>,
    /// The number of workers in all groups.
    workers: usize,
    /// The number of groups that each team has started, and of its workers.
    team_groups: TeamCounts,
    team_workers: TeamCounts,
    next_sweep_us: u64,
}

#[derive(Debug, Default)]
struct Group {
    members: BTreeMap<u64, Member>,
    /// The worker that should own this shard. `None` if the members have changed since it was computed.
    assignee: Option<u64>,
    /// The client of the first worker, if it is a team's member.
    client: String,
}

#[derive(Debug)]
struct Member {
    expires_us: u64,
    token: Option<u64>,
    /// The worker's client, if it is a team's member.
    client: String,
}

impl WorkerGroups {
    /// Returns the encoded response to `request`.
    pub(super) fn serve(&mut self, validator: &Validator<'_>, request: &WorkerRequest) -> Result<Vec<u8>, Failure> {
        let cx = validator.cx;
        let Some(shard) = &cx.shard else {
            return Err(not_applied(Code::Invalid, "the main log has no worker groups", "use a topic or a consumer"));
        };
        let now_us = cx.lease_clock.us();
        self.expire(now_us);
        match request {
            WorkerRequest::Heartbeat { group: name, worker, token, client } => {
                check_id("consumer name", name)
                    .map_err(|error| not_applied(Code::Invalid, error.to_string(), "correct it"))?;
                if let Some(share) = Share::of(validator.host, client) {
                    self.check_share(&share, name, *worker)?;
                }
                let group = self.renew(name, (*worker, client), *token, now_us)?;
                let is_assigned = group.assignee(shard.number - shard.first_shard, shard.shards) == Some(*worker);
                let lease = cx.state.consumers.named(name).filter(|consumer| validator.is_owned(consumer));
                let is_new_leader = cx.led_for_us() < GRACE_US;
                Ok(codec::encode(&directive(is_assigned, *token, lease.map(|lease| lease.token), is_new_leader)))
            }
            WorkerRequest::Leave { group, worker } => {
                self.remove(group, *worker);
                Ok(codec::encode(&()))
            }
            WorkerRequest::Owners => {
                let owner = |(id, group): (&u128, &Group)| {
                    let token = cx.state.consumers.get(*id)?.token;
                    let (worker, _) = group.members.iter().find(|(_, member)| member.token == Some(token))?;
                    Some((token, *worker))
                };
                Ok(codec::encode(&self.groups.iter().filter_map(owner).collect::<Vec<_>>()))
            }
        }
    }

    /// Removes the workers whose heartbeats have stopped.
    pub(super) fn expire(&mut self, now_us: u64) {
        if self.groups.is_empty() || now_us < self.next_sweep_us {
            return;
        }
        self.next_sweep_us = now_us + SWEEP_INTERVAL_US;
        self.groups.retain(|_, group| {
            let before = group.members.len();
            group.members.retain(|_, member| {
                if member.expires_us <= now_us {
                    self.team_workers.remove(&member.client);
                }
                member.expires_us > now_us
            });
            if group.members.len() < before {
                self.workers -= before - group.members.len();
                group.assignee = None;
            }
            if group.members.is_empty() {
                self.team_groups.remove(&group.client);
            }
            !group.members.is_empty()
        });
    }

    /// Checks that the team's share allows the worker, and the group `name` if that is new.
    fn check_share(&self, share: &Share<'_>, name: &str, worker: u64) -> Result<(), Failure> {
        let is_full = |counts: &TeamCounts, max: usize| counts.get(share.team) >= share.limit(max as u64);
        let (max, rows) = match self.groups.get(&id_of(name)) {
            Some(group) if group.members.contains_key(&worker) => return Ok(()),
            None if is_full(&self.team_groups, GROUPS_MAX) => (GROUPS_MAX, "running groups"),
            _ if is_full(&self.team_workers, WORKERS_MAX) => (WORKERS_MAX, "workers"),
            _ => return Ok(()),
        };
        Err(share.used_up(Code::Refused, Scope::Own, (max as u64, rows), "stop some workers"))
    }

    /// Adds a worker to the group `name`, or extends its membership.
    fn renew(
        &mut self,
        name: &str,
        (worker, client): (u64, &str),
        token: Option<u64>,
        now_us: u64,
    ) -> Result<&mut Group, Failure> {
        let id = id_of(name);
        let full = match self.groups.get(&id) {
            Some(group) if group.members.contains_key(&worker) => None,
            Some(group) if group.members.len() >= GROUP_WORKERS_MAX => {
                Some(format!("the group {} already has the maximum of {GROUP_WORKERS_MAX} workers", printable(name)))
            }
            None if self.groups.len() >= GROUPS_MAX => {
                Some(format!("the topic already has the maximum of {GROUPS_MAX} running groups"))
            }
            _ if self.workers >= WORKERS_MAX => {
                Some(format!("the groups of the topic already have the maximum of {WORKERS_MAX} workers"))
            }
            _ => None,
        };
        if let Some(what) = full {
            return Err(not_applied(Code::Refused, what, "stop some workers; a killed one counts for ten seconds"));
        }
        let group = self.groups.entry(id).or_insert_with(|| {
            self.team_groups.add(client);
            Group { client: client.into(), ..Group::default() }
        });
        let member = group.members.entry(worker).or_insert_with(|| {
            self.workers += 1;
            self.team_workers.add(client);
            group.assignee = None;
            Member { expires_us: 0, token, client: client.into() }
        });
        (member.expires_us, member.token) = (now_us + MEMBERSHIP_US, token);
        Ok(group)
    }

    fn remove(&mut self, name: &str, worker: u64) {
        let id = id_of(name);
        let Some(group) = self.groups.get_mut(&id) else { return };
        if let Some(member) = group.members.remove(&worker) {
            self.team_workers.remove(&member.client);
            self.workers -= 1;
            group.assignee = None;
        }
        if group.members.is_empty() {
            self.team_groups.remove(&group.client);
            self.groups.remove(&id);
        }
    }
}

impl Group {
    /// Returns the worker that should own the shard with this index in a topic of `shards` shards.
    fn assignee(&mut self, index: u32, shards: u32) -> Option<u64> {
        if self.assignee.is_none() {
            let workers: Vec<u64> = self.members.keys().copied().collect();
            self.assignee = assignment::assign(&workers, shards).get(index as usize).copied().flatten();
        }
        self.assignee
    }
}

/// Returns the directive for a worker that reports `token`. `lease` is the token of the valid lease, if there is one.
fn directive(is_assigned: bool, token: Option<u64>, lease: Option<u64>, is_new_leader: bool) -> Directive {
    match token {
        _ if is_assigned && (lease.is_none() || lease == token) => Directive::Yours,
        _ if is_assigned => Directive::Next,
        None => Directive::Wait,
        Some(_) if is_new_leader && lease == token => Directive::Yours,
        Some(_) => Directive::Release,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignee_waits_for_valid_lease_and_new_leader_requests_no_release() {
        assert_eq!(directive(true, None, None, false), Directive::Yours);
        assert_eq!(directive(true, Some(7), Some(7), false), Directive::Yours);
        assert_eq!(directive(true, None, Some(7), false), Directive::Next);
        assert_eq!(directive(false, None, None, false), Directive::Wait);
        assert_eq!(directive(false, Some(7), Some(7), false), Directive::Release);
        assert_eq!(directive(false, Some(7), Some(7), true), Directive::Yours);
        assert_eq!(directive(false, Some(6), Some(7), true), Directive::Release, "this worker is fenced");
    }

    #[test]
    fn shard_is_reassigned_when_its_worker_expires_or_leaves() {
        let mut groups = WorkerGroups::default();
        let heartbeat = |groups: &mut WorkerGroups, worker, now_us| {
            groups.expire(now_us);
            groups.renew("g", (worker, ""), None, now_us).unwrap().assignee(0, 1).unwrap()
        };
        heartbeat(&mut groups, 1, 0);
        let first = heartbeat(&mut groups, 2, 0);
        let second = 3 - first;
        assert_eq!(heartbeat(&mut groups, second, MEMBERSHIP_US / 2), first);
        assert_eq!(heartbeat(&mut groups, second, MEMBERSHIP_US), second);
        assert_eq!(heartbeat(&mut groups, first, MEMBERSHIP_US), first);
        groups.remove("g", first);
        assert_eq!(heartbeat(&mut groups, second, MEMBERSHIP_US), second);
        groups.remove("g", second);
        assert_eq!((groups.groups.len(), groups.workers), (0, 0));
    }

    #[test]
    fn team_has_a_share_of_groups_and_workers_which_leaving_and_expiry_free() {
        let mut groups = WorkerGroups::default();
        let join = |groups: &mut WorkerGroups, team: &str, names: usize, workers: u64| {
            let (share, client) = (Share::without_grants(team, 1), format!("{team}/app"));
            let pairs = (0..names).flat_map(|name| (0..workers).map(move |worker| (format!("{team}/{name}"), worker)));
            let is_admitted = |(name, worker): &(String, u64)| {
                groups.check_share(&share, name, *worker).is_ok()
                    && groups.renew(name, (*worker, &client), None, 0).is_ok()
            };
            pairs.filter(is_admitted).count()
        };
        assert_eq!([join(&mut groups, "a", 20, 1), join(&mut groups, "b", 2, 100)], [10, 163]);
        groups.remove("a/0", 0);
        assert_eq!((groups.team_groups.get("a"), groups.team_workers.get("a")), (9, 9));
        groups.expire(MEMBERSHIP_US);
        assert_eq!((groups.team_groups, groups.team_workers), Default::default());
    }

    #[test]
    fn workers_and_groups_are_bounded() {
        let mut groups = WorkerGroups::default();
        let mut admitted = |names: usize, workers: u64| {
            groups.expire(groups.next_sweep_us + MEMBERSHIP_US);
            assert_eq!((groups.groups.len(), groups.workers), (0, 0));
            let pairs = (0..names).flat_map(|name| (0..workers).map(move |worker| (name.to_string(), worker)));
            let count = pairs.filter(|(name, worker)| groups.renew(name, (*worker, ""), None, 0).is_ok()).count();
            assert!(groups.renew("0", (0, ""), None, 0).is_ok(), "a member can renew when a limit is reached");
            count
        };
        assert_eq!(admitted(1, 200), GROUP_WORKERS_MAX);
        assert_eq!(admitted(2_000, 1), GROUPS_MAX);
        assert_eq!(admitted(200, 100), WORKERS_MAX);
    }
}
