//! Tests of consumers: a consumer's owner pauses, the leader fails, disks fill up, or ten thousand consumers run at
//! once.

use crate::node::{Reply, StorageInput};
use crate::sim::client::OperationKind;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::program::{Name, Owned, Step};
use crate::sim::programs::ownership_from;
use crate::sim::world::World;
use quorate_protocol::api::{Code, HolderKind, Policy};

const NAME: Name = Name::Consumer(1);

fn commit(consumer: Owned) -> OperationKind {
    OperationKind::Program(Step::Commit { consumer })
}

/// Builds a request to open `name` without taking it over. The request waits until the name has no owner.
fn open(name: Name) -> OperationKind {
    OperationKind::Program(Step::Open { name, claim: 1, takes_over: false })
}

impl World {
    /// Returns the kind and name of everything that is delaying retention, such as consumers and backups, as reported
    /// by the leader.
    pub(super) fn holders(&mut self, agent: usize) -> Vec<(HolderKind, String)> {
        let Ok(Reply::Kept(kept)) = self.request(agent, OperationKind::RetentionStatus) else { panic!("no answer") };
        kept.held_by.into_iter().map(|holder| (holder.kind, holder.name)).collect()
    }
}

/// A consumer's owner pauses for a minute. When it resumes, another program owns the consumer, and the old owner's
/// commits are rejected.
#[test]
fn paused_consumer_owner_is_fenced_after_lease_expires() {
    let mut w = World::formed(3);
    let (sleeper, producer) = (w.acquire(0, NAME), w.acquire(0, Name::Producer(0)));
    assert_eq!(w.request(w.leader().unwrap(), open(NAME)).unwrap_err().code, Code::Late);
    w.run_to(w.at + 60 * SECOND);
    let next = ownership_from(NAME, &w.request(1, open(NAME)).unwrap());
    w.request(1, commit(Owned { at: 5, ..next })).unwrap();
    let result =
        OperationKind::Program(Step::Produce { value: 1_000, producer, consumer: Some(Owned { at: 6, ..sleeper }) });
    for late in [commit(sleeper), commit(Owned { at: 9, ..sleeper })] {
        assert_eq!(w.request(2, late).unwrap_err().code, Code::Conflict);
    }
    assert_eq!(w.request(2, result).unwrap_err().code, Code::Refused);
    assert_eq!(w.acquire(0, NAME).at, 6);
}

/// An offset commit that is not durable yet is not acknowledged, and the next leader accepts a
/// retry.
#[test]
fn batched_offset_commit_is_not_acknowledged_if_leader_dies() {
    let mut w = World::formed(3);
    let leader = w.leader().unwrap();
    let agent = (leader + 1) % 3;
    let consumer = w.acquire(agent, NAME);
    for agent in 0..3 {
        w.act(&Action::SlowDisk { agent, sync_us: 100 * MS, for_us: SECOND });
    }
    let (committed, batched) = (w.checker.committed_len(), w.send_request(None, agent, commit(consumer), 5 * SECOND));
    w.run_to(w.at + 20 * MS);
    assert!(!w.is_finished(batched.unwrap()) && w.checker.committed_len() == committed);
    w.act(&Action::Kill { agent: leader, down_us: SECOND });
    assert!(w.wait_for_response(batched).is_err());
    w.wait_converged(20 * SECOND);
    w.request(agent, commit(consumer)).unwrap();
    assert_eq!(w.acquire(agent, NAME).at, 1);
}

/// All members are partitioned from each other for a minute, so no consumer lease can be renewed. The leases must not
/// expire, because time without a leader does not count toward them.
#[test]
fn consumer_leases_do_not_expire_without_leader() {
    let mut w = World::formed(3);
    let consumer = w.acquire(0, NAME);
    for agent in 0..3 {
        w.act(&Action::Isolate { agent });
    }
    w.run_to(w.at + 60 * SECOND);
    w.act(&Action::Heal);
    w.wait_for("a leader is elected", 30 * SECOND, |w| w.leader().is_some());
    let leader = w.leader().unwrap();
    w.append_ok(leader);
    assert_eq!(w.request(leader, open(NAME)).unwrap_err().code, Code::Late);
    w.request(leader, commit(consumer)).unwrap();
}

/// Consumer leases do not expire while the Raft leader is unable to apply entries.
#[test]
fn consumer_leases_do_not_expire_while_leader_cannot_apply_entries() {
    let mut w = World::formed(1);
    let consumer = w.acquire(0, NAME);
    w.feed_log(0, LogName::Main, StorageInput::WriteRefused { why: "a story".into() });
    let lease_clock = |w: &World| w.machines[0].process.as_ref().unwrap().node.lease_clock_us();
    let before = lease_clock(&w);
    w.run_to(w.at + 60 * SECOND);
    assert!(w.machines[0].process.as_ref().unwrap().node.is_leader());
    assert_eq!(lease_clock(&w), before);
    w.act(&Action::Kill { agent: 0, down_us: 100 * MS });
    w.wait_converged(20 * SECOND);
    assert_eq!(w.request(0, open(NAME)).unwrap_err().code, Code::Late);
    w.request(0, commit(consumer)).unwrap();
}

impl World {
    /// Runs until the leader's lease clock reads `us`. Consumer leases are measured on that clock.
    fn run_to_lease_clock(&mut self, us: u64) {
        self.wait_for("the lease clock advances", 20 * SECOND, |w| w.lease_clock() >= us);
    }

    fn lease_clock(&self) -> u64 {
        self.leader().map_or(0, |leader| self.machines[leader].process.as_ref().unwrap().node.lease_clock_us())
    }

    fn change_leader(&mut self) {
        self.request(self.leader().unwrap(), OperationKind::Transfer { to: None }).unwrap();
        self.append_ok(self.leader().unwrap());
    }

    /// Whether a standby application can open the consumer without waiting. A standby application does not take the
    /// consumer over from a current owner.
    fn standby_opens(&mut self, name: Name) -> bool {
        let operation = self.send_request(None, self.leader().unwrap(), open(name), 300 * MS);
        self.wait_for_response(operation).is_ok()
    }
}

#[test]
fn new_leader_extends_expiring_leases_once() {
    let mut w = World::formed(3);
    let expired = w.acquire(0, Name::Consumer(0)).name;
    w.run_to(w.at + 5 * SECOND);
    let (alive, dead) = (w.acquire(0, Name::Consumer(1)), w.acquire(0, Name::Consumer(2)).name);
    let expiry = w.lease_clock() + 10 * SECOND;
    w.run_to_lease_clock(expiry - 200 * MS);
    w.change_leader();
    assert!(w.standby_opens(expired), "a lease that expired long ago stays expired");
    w.run_to_lease_clock(expiry + SECOND);
    assert!(!w.standby_opens(alive.name) && !w.standby_opens(dead));
    w.request(0, commit(alive)).unwrap();

    w.run_to_lease_clock(expiry + 2_500 * MS);
    w.change_leader();
    w.run_to_lease_clock(expiry + 3 * SECOND);
    assert!(w.standby_opens(dead), "the next leader does not extend it again");
    assert!(!w.standby_opens(alive.name));
}

#[test]
fn established_leader_expires_leases_without_grace_period() {
    let mut w = World::formed(1);
    w.acquire(0, NAME);
    w.run_to_lease_clock(w.lease_clock() + 10 * SECOND);
    assert!(w.standby_opens(NAME));
}

#[test]
fn early_renewal_lasts_the_whole_lease() {
    let mut w = World::formed(1);
    let consumer = w.acquire(0, NAME);
    w.request(0, commit(consumer)).unwrap();
    w.run_to(w.at + 1_500 * MS);
    let sent = w.at;
    w.request(0, commit(consumer)).unwrap();
    w.run_to(sent + 9_600 * MS);
    assert!(!w.standby_opens(NAME));
}

/// Released clients give each attempt 1.75 s.
#[test]
fn renewal_with_short_attempts_is_confirmed_on_slow_disks() {
    let mut w = World::formed(1);
    let consumer = w.acquire(0, NAME);
    w.act(&Action::SlowDisk { agent: 0, sync_us: 2 * SECOND, for_us: 60 * SECOND });
    assert!((0..10).any(|_| {
        let attempt = w.send_request(None, 0, commit(consumer), 1_750 * MS);
        w.wait_for_response(attempt).is_ok()
    }));
}

#[test]
fn open_that_waits_behind_a_slow_commit_does_not_report_an_owner() {
    let mut w = World::formed(1);
    let other = w.acquire(0, Name::Consumer(0));
    w.act(&Action::SlowDisk { agent: 0, sync_us: 2 * SECOND, for_us: 10 * SECOND });
    w.send_request(None, 0, commit(other), 5 * SECOND);
    w.run_to(w.at + 200 * MS);
    let opening = w.send_request(None, 0, open(NAME), 300 * MS);
    assert_eq!(w.wait_for_response(opening).unwrap_err().code, Code::Busy);
}

/// Returns a cluster in which all disks are full, and the log holds 1.5 times as many records as the retention limit
/// allows. A consumer, and optionally a backup, keep the old records from being deleted.
fn held_back_on_full_disks(has_backup: bool) -> (World, Owned) {
    let mut small = super::plan(3);
    (small.knobs.segment_bytes, small.knobs.disk_reserve_bytes, small.knobs.uncommitted_bytes_max) =
        (8 << 10, 160 << 10, 16 << 10);
    let mut w = World::new(small);
    w.wait_converged(20 * SECOND);
    let consumer = w.acquire(0, NAME);
    if has_backup {
        w.request(0, OperationKind::Hold).unwrap();
    }
    w.request(0, OperationKind::SetRetention { policy: Policy::new(None, None, Some(200)) }).unwrap();
    for first in 1_000..1_300 {
        let append = w.send_sized_request(None, 0, OperationKind::Append { first, count: 1 }, 5 * SECOND, 4_000);
        w.wait_for_response(append).unwrap();
    }
    w.run_to(w.at + 10 * SECOND);
    assert_eq!(w.checker.first_offset(), 0);
    for agent in 0..3 {
        w.act(&Action::FullDisk { agent, free: 100 << 10, for_us: 3_600 * SECOND });
    }
    (w, consumer)
}

/// Agents with full disks reject offset commits, so the lagging consumer cannot advance. As long as retention waits for
/// that consumer, no space can be freed. Retention therefore stops waiting for the consumer.
#[test]
fn lagging_consumer_stops_blocking_retention_when_disks_are_full() {
    let (mut w, consumer) = held_back_on_full_disks(false);
    w.wait_for("old records go", 5 * SECOND, |w| w.checker.first_offset() > 0);
    assert!(w.checker.first_offset() <= 100, "retention trims no more than the policy allows");
    w.wait_for("there is free space for the consumer's commit", 30 * SECOND, |w| {
        w.request(0, commit(Owned { at: 150, ..consumer })).is_ok()
    });
    w.run_to(w.at + 5 * SECOND);
    w.append_ok(0);
}

/// A consumer and a backup both delay retention, and the retention status lists both. When the disks are full,
/// retention stops waiting for the consumer first, and for the backup only later.
#[test]
fn retention_on_full_disks_waits_longer_for_backup_than_for_consumer() {
    let (mut w, consumer) = held_back_on_full_disks(true);
    w.run_to(w.at + 10 * SECOND);
    assert_eq!(w.holders(1), [(HolderKind::Consumer, "c1".into()), (HolderKind::Backup, "monday".into())]);
    assert_eq!((w.request(0, commit(consumer)).unwrap_err().code, w.checker.first_offset()), (Code::NoSpace, 0));
    w.wait_for("old records go", 10 * SECOND, |w| w.checker.first_offset() > 0);
    w.run_to(w.at + 10 * SECOND);
    w.append_ok(0);
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn commits_of_10000_consumers_share_a_bounded_number_of_entries() {
    let mut w = World::formed(1);
    let names = (0..10_000).map(Name::Consumer);
    let opening: Vec<_> = names.map(|name| (name, w.send_request(None, 0, open(name), 5 * SECOND))).collect();
    let all: Vec<Owned> = opening
        .into_iter()
        .map(|(name, pending)| ownership_from(name, &w.wait_for_response(pending).unwrap()))
        .collect();
    w.run_to(w.at + 2 * SECOND);
    let (before, mut pending) = (w.checker.committed_len(), Vec::new());
    for at in 0..10 {
        // Each commit must be acknowledged within two batch intervals.
        pending.extend(all.iter().map(|consumer| w.send_request(None, 0, commit(Owned { at, ..*consumer }), 200 * MS)));
        w.run_to(w.at + 100 * MS);
    }
    let commits = pending.into_iter().filter(|pending| w.wait_for_response(*pending).is_ok()).count();
    let log = &w.machines[0].process.as_ref().unwrap().main.entries[before as usize..];
    let entries = log.iter().filter(|entry| entry.header().kind == quorate_raft::wal::EntryKind::Normal).count();
    println!("figure: {commits} commits of one second in {entries} entries");
    // The token bucket holds 200 entries, and gains 200 in the second.
    assert!(commits == 100_000 && entries <= 401);
}

#[test]
fn commits_are_proposed_at_once_until_the_token_bucket_is_empty() {
    let mut w = World::formed(1);
    let consumer = w.acquire(0, NAME);
    w.run_to(w.at + SECOND);
    let mut commit_all = |positions: std::ops::Range<u64>| {
        let start = w.at;
        for at in positions {
            let pending = w.send_request(None, 0, commit(Owned { at, ..consumer }), SECOND);
            while !w.is_finished(pending.unwrap()) {
                w.run_to(w.at + MS / 10);
            }
            w.wait_for_response(pending).unwrap();
        }
        w.at - start
    };
    assert!(commit_all(0..10) < 100 * MS);
    assert!(commit_all(10..1_010) >= 3_950 * MS);
}
