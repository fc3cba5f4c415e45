//! Randomized tests: thousands of seeded runs of small clusters, each with a fault phase followed by recovery.
//!
//! The invariant checker verifies safety after every step. After all faults are healed, the cluster must converge and
//! every request must complete. A failing seed is printed, and `QUORATE_SEEDS=A..B` runs a chosen range.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_raft::*;

use crate::cluster::*;
use crate::machine::*;

/// Counts of faults and outcomes over many seeds, to verify that each kind actually occurred.
#[derive(Debug, Default)]
struct Coverage {
    elections: u64,
    crashes: u64,
    crashes_that_lost_writes: u64,
    truncations: u64,
    committed: u64,
    lost: u64,
    refused: u64,
    reads: u64,
    changes: u64,
    transfers: u64,
    conflicts: u64,
    replays: u64,
    ranges_lost: u64,
    ranges_repaired: u64,
    tails_lost: u64,
}

/// Time allowed for a healed cluster to converge: ten maximum election timeouts.
const CONVERGENCE_TIMEOUT: Micros = 5_000 * MS;
const SEEDS: u64 = 10_000;
const SHARDS: u64 = 8;
/// Prefix of the alarm that a leader correctly raises for a peer that lost acknowledged entries.
const DATA_LOSS_ALARM: &str = "its log has lost entries";

fn run_shard(shard: u64) {
    let per_shard = SEEDS / SHARDS;
    let seeds = match std::env::var("QUORATE_SEEDS") {
        Ok(_) if shard > 0 => return,
        Ok(chosen) => {
            let (from, to) = chosen.split_once("..").expect("QUORATE_SEEDS=A..B");
            from.parse().expect("a number")..to.parse().expect("a number")
        }
        Err(_) => shard * per_shard..(shard + 1) * per_shard,
    };
    let enough = seeds.end - seeds.start >= per_shard;
    let mut coverage = Coverage::default();
    for seed in seeds {
        let _reporter = SeedReporter(seed);
        run_seed(seed, &mut coverage);
    }
    println!("{coverage:?}");
    let Coverage { elections, crashes, crashes_that_lost_writes, truncations, committed, lost, refused, .. } = coverage;
    let Coverage { reads, changes, transfers, conflicts, replays, ranges_lost, ranges_repaired, tails_lost, .. } =
        coverage;
    let all = [elections, crashes, crashes_that_lost_writes, truncations, committed, lost, refused, reads, changes];
    let fired = all
        .iter()
        .chain(&[transfers, conflicts, replays, ranges_lost, ranges_repaired, tails_lost])
        .all(|count| *count > 0);
    assert!(fired || !enough, "some fault or some success never happened: {coverage:?}");
}

/// Prints the seed if the run panics.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "seed {0} failed; again: QUORATE_SEEDS={0}..{1} cargo test -p quorate-raft schedules",
                self.0,
                self.0 + 1
            );
        }
    }
}

fn run_seed(seed: u64, coverage: &mut Coverage) {
    let mut c = random_cluster(seed);
    if c.random.chance(850) {
        // In most runs, let the cluster elect a leader before the faults begin. Faults before the first election are
        // only a special case.
        c.run(800 * MS);
    }
    let actions = 25 + c.random.below(25);
    // The seed directly decides whether nodes lose log tails in this run. Drawing a random number for that decision
    // would shift all later draws, and so change the fault schedules of all other seeds.
    let loses_tails = seed % 5 == 3;
    for _ in 0..actions {
        random_action(&mut c, loses_tails, coverage);
        let time = if c.random.chance(300) { c.random.below(400 * MS) } else { c.random.below(15 * MS) };
        c.run(time);
    }
    converge(&mut c, coverage);
    count(&c, coverage);
}

/// Creates a random cluster. Its limits are usually so small that send windows fill, batches are split, and conflict
/// responses can list only some of the follower's terms.
fn random_cluster(seed: u64) -> Cluster {
    let mut random = Random::new(seed ^ 0x5eed_5eed);
    let initial_voters = [1, 2, 3, 3, 3, 3, 4, 5][random.below(8) as usize];
    let mut c = Cluster::of(initial_voters);
    c.random = random;
    if c.random.chance(800) {
        c.options.append_entries_max = 1 + c.random.below(4) as u32;
        c.options.append_bytes_max = 100 + c.random.below(400) as u32;
        c.options.window_bytes = 100 + c.random.below(1000) as u32;
        c.options.conflict_runs_max = 1 + c.random.below(3) as usize;
        c.options.uncommitted_bytes_max = 500 + c.random.below(5_000);
        c.options.proposals_max = 2 + c.random.below(30) as usize;
    }
    let mut random_rate = |chance: u64, up_to: u64| if c.random.chance(chance) { c.random.below(up_to) } else { 0 };
    let faults = NetworkFaults {
        latency: 0,
        drop: random_rate(500, 300),
        duplicate: random_rate(500, 200),
        replay: random_rate(500, 60),
        delay_max: 1 + random_rate(500, 40) * MS,
    };
    c.network_faults = faults;
    c.fsync = MS + if c.random.chance(500) { c.random.below(20 * MS) } else { 0 };
    // Restart all nodes so that they use these options.
    c.restart_all()
}

fn random_action(c: &mut Cluster, loses_tails: bool, coverage: &mut Coverage) {
    let all: Vec<_> = c.machines.keys().copied().collect();
    let any = c.random.pick(&all).expect("machines");
    let leader = c.leader().unwrap_or(any);
    let target = if c.random.chance(800) { leader } else { any };
    match c.random.below(100) {
        0..=30 => {
            let bytes = 1 + c.random.below(200) as u32;
            for _ in 0..=c.random.below(4) {
                c.propose_bytes(target, bytes);
            }
        }
        31..=32 => {
            let has_disk_space = c.random.chance(500);
            c.input(any, Input::HasDiskSpace(has_disk_space));
        }
        33 if c.random.chance(300) => c.input(any, Input::StepDown),
        33 => c.persist_hard_states_only(any),
        34..=44 => {
            c.read(any);
        }
        45..=51 => {
            let victim = if c.random.chance(600) { leader } else { any };
            if c.machines[&victim].raft.is_some() {
                coverage.crashes += 1;
                coverage.crashes_that_lost_writes += u64::from(c.machines[&victim].log != c.machines[&victim].disk.log);
                c.crash(victim);
            }
        }
        52..=66 => {
            let down: Vec<_> = all.iter().copied().filter(|id| c.machines[id].raft.is_none()).collect();
            if let Some(down) = c.random.pick(&down) {
                c.restart(down);
            }
        }
        67..=68 => c.isolate(leader),
        69..=70 => {
            let island: Vec<_> = all.iter().copied().filter(|_| c.random.chance(500)).collect();
            c.partition(&island);
        }
        71..=73 => {
            let other = c.random.pick(&all).expect("machines");
            c.cut.insert((any, other));
        }
        74..=81 => {
            c.heal();
        }
        82 => c.set_disk_stalled(any, true),
        83..=86 => c.set_disk_stalled(any, false),
        87..=93 => random_membership_change(c, leader),
        94..=95 => {
            let successor = c.random.chance(700).then_some(any);
            c.transfer(leader, successor);
        }
        96 if c.random.chance(500) => c.time_out(any),
        96 => corrupt_log(c, any, loses_tails, coverage),
        97 => {
            let peer = c.random.pick(&all).expect("machines");
            c.input(any, Input::PeerDown { peer });
        }
        _ => {
            let fsync = 1 + c.random.below(80 * MS);
            if c.machines[&any].fsync.is_some() {
                c.machine(any).fsync = Some(fsync);
            }
        }
    }
}

/// Corrupts a few entries in the log of `victim`, or removes the log's tail if `to_end` is set. Does so only if
/// recovery is possible: every configuration has at least three voters, and another node has the affected committed
/// entries.
fn corrupt_log(c: &mut Cluster, victim: NodeId, to_end: bool, coverage: &mut Coverage) {
    let is_large = |voters: &BTreeSet<NodeId>| voters.is_empty() || voters.len() > 2;
    let are_large = |entry: &Entry| match &entry.kind {
        EntryKind::Configuration(c) => is_large(&c.voters) && is_large(&c.outgoing),
        _ => true,
    };
    let is_only_fault = c.machines.values().all(|m| m.disk.unreadable.is_empty() && m.disk.vote_floor.is_none());
    let len = c.machines[&victim].disk.log.len() as u64;
    if !is_only_fault || len < 3 || !c.machines.values().all(|m| m.log.iter().all(are_large)) {
        return;
    }
    let first = 2 + c.random.below(len - 2);
    let last = if to_end { len } else { (first + c.random.below(6)).min(len) };
    let committed = c.checker.committed_log.get(first as usize - 1..).unwrap_or_default();
    let committed = &committed[..committed.len().min((last + 1 - first) as usize)];
    let holds = |m: &Machine| m.disk.log.iter().skip(first as usize - 1).take(committed.len()).eq(committed);
    if !c.machines.iter().any(|(id, m)| *id != victim && holds(m)) {
        return;
    }
    if to_end {
        c.lose_tail(victim, first);
        coverage.tails_lost += 1;
    } else {
        c.corrupt_range(victim, first, last);
        coverage.ranges_lost += 1;
    }
    c.restart(victim);
}

/// Proposes a random membership change: adds, removes, promotes or demotes nodes, or replaces all voters.
fn random_membership_change(c: &mut Cluster, leader: NodeId) {
    let Some(raft) = c.machines[&leader].raft.as_ref() else { return };
    let (mut voters, mut learners) = (raft.configuration().voters.clone(), raft.configuration().learners.clone());
    let one = node(1 + c.random.below(6));
    match c.random.below(6) {
        0 => {
            voters.insert(one);
            learners.remove(&one);
        }
        1 => {
            voters.remove(&one);
            learners.remove(&one);
        }
        2 | 3 => {
            voters.remove(&one);
            learners.insert(one);
        }
        4 => {
            voters.append(&mut learners);
        }
        _ => {
            voters = (1..=6).filter(|_| c.random.chance(500)).map(node).collect();
            learners = (1..=6).filter(|_| c.random.chance(300)).map(node).filter(|n| !voters.contains(n)).collect();
        }
    }
    for &new in voters.union(&learners) {
        if !c.machines.contains_key(&new) {
            c.add(new.get());
        }
    }
    let numbers = |set: &BTreeSet<NodeId>| set.iter().map(|n| n.get()).collect::<Vec<_>>();
    c.change(leader, &numbers(&voters), &numbers(&learners));
}

/// Heals all faults and asserts that, within the timeout, there is a leader, all logs are equal and every request has
/// completed.
fn converge(c: &mut Cluster, coverage: &mut Coverage) {
    c.heal();
    c.network_faults = NetworkFaults { delay_max: MS, ..NetworkFaults::default() };
    let all: Vec<_> = c.machines.keys().copied().collect();
    for id in all {
        c.machine(id).fsync = Some(MS);
        c.set_disk_stalled(id, false);
        c.input(id, Input::HasDiskSpace(true));
        if c.machines[&id].raft.is_none() {
            c.restart(id);
        }
    }
    // Allow extra time for old messages that the network replays late. A member with an outdated configuration cannot
    // distinguish a former leader from the current one. A replayed message can therefore make that member follow the
    // former leader for a while.
    let replay_grace = if c.replays > 0 { REPLAY_DELAY_MAX } else { 0 };
    let deadline = c.now + replay_grace + CONVERGENCE_TIMEOUT;
    let mut final_proposal = None;
    loop {
        if let (None, Some(leader)) = (final_proposal, c.stable_leader()) {
            final_proposal = Some(c.propose(leader)).filter(|ticket| c.checker.accepted_at(*ticket).is_some());
        }
        if final_proposal.is_some() && are_logs_intact(c) && c.is_settled() && pending_requests(c).is_empty() {
            break;
        }
        let damaged = c.machines.iter().find(|(_, m)| !m.disk.unreadable.is_empty()).map(|(id, _)| *id);
        coverage.ranges_repaired += u64::from(damaged.is_some_and(|id| c.random.chance(50) && c.repair(id)));
        assert!(c.now < deadline, "a healed world did not converge; open {:?}\n{}", pending_requests(c), c.describe());
        c.run(5 * MS);
    }
    c.checker.check_final_outcomes();
    for (id, machine) in &c.machines {
        let is_unexpected =
            |alarm: &&&str| coverage.ranges_lost + coverage.tails_lost == 0 || !alarm.starts_with(DATA_LOSS_ALARM);
        let alarms: Vec<_> = machine.alarms.iter().filter(is_unexpected).collect();
        assert!(alarms.is_empty(), "{id:?} accused an honest peer: {alarms:?}");
        assert_eq!(machine.halted, None, "{id:?} halted");
    }
}

/// Returns whether all members have complete and readable logs. Removed nodes are ignored because they are never
/// repaired.
fn are_logs_intact(c: &Cluster) -> bool {
    let Some(leader) = c.leader() else { return false };
    let members = c.raft(leader).configuration().members();
    members
        .iter()
        .filter_map(|id| c.machines.get(id))
        .all(|m| m.disk.unreadable.is_empty() && m.disk.vote_floor.is_none())
}

/// Returns the pending requests on current members. A removed node may never learn the outcome of its requests.
fn pending_requests(c: &Cluster) -> Vec<(NodeId, Ticket)> {
    let Some(leader) = c.leader() else { return Vec::new() };
    let is_member = |id: &NodeId| c.raft(leader).configuration().is_member(*id);
    c.checker.pending().filter(|(id, _)| is_member(id)).collect()
}

fn count(c: &Cluster, coverage: &mut Coverage) {
    coverage.elections += c.checker.elections;
    coverage.truncations += c.truncations;
    coverage.reads += c.checker.reads_served;
    coverage.conflicts += c.sent("conflict");
    coverage.transfers += c.sent("timeout-now");
    coverage.replays += c.replays;
    coverage.changes +=
        c.checker.committed_log.iter().filter(|e| matches!(e.kind, EntryKind::Configuration(_))).count() as u64 - 1;
    for outcome in c.checker.outcomes() {
        match outcome {
            Outcome::Committed { .. } => coverage.committed += 1,
            Outcome::Lost => coverage.lost += 1,
            Outcome::Rejected(_) => coverage.refused += 1,
        }
    }
}

macro_rules! shares {
    ($($name:ident: $share:expr),*) => { $(
        #[test]
        fn $name() {
            run_shard($share);
        }
    )* };
}

shares!(random_fault_schedules_shard_0: 0, random_fault_schedules_shard_1: 1, random_fault_schedules_shard_2: 2, random_fault_schedules_shard_3: 3,
        random_fault_schedules_shard_4: 4, random_fault_schedules_shard_5: 5, random_fault_schedules_shard_6: 6, random_fault_schedules_shard_7: 7);

/// A busy cluster loses no entries while the network drops 10% of messages, duplicates 10% and reorders all of them
/// (scenario R5).
#[test]
fn busy_cluster_loses_no_entries_on_lossy_reordering_network() {
    let mut c = Cluster::of(5).seed(5);
    c.options.append_bytes_max = 1000;
    c.options.window_bytes = 4000;
    c = c.seed(6);
    c.network_faults = NetworkFaults { drop: 100, duplicate: 100, replay: 10, latency: 0, delay_max: 20 * MS };
    let mut tickets = Vec::new();
    for _ in 0..2_000 {
        if let Some(leader) = c.leader() {
            tickets.push(c.propose(leader));
        }
        c.run(3 * MS);
    }
    converge(&mut c, &mut Coverage::default());
    let committed = tickets.iter().filter(|t| matches!(c.outcome(**t), Some(Outcome::Committed { .. }))).count();
    assert!(committed > 1_000, "only {committed} of 2000 were committed");
    assert!(Duration::from_micros(c.now) < Duration::from_mins(1));
}

/// Randomized version of Figure 3.7: five nodes, one entry per message, and leaders that crash soon after appending.
/// Entries of older terms reach majorities under later leaders, and must not be committed by counting replicas.
#[test]
fn short_lived_leaders_never_commit_old_term_entries_by_counting_replicas() {
    for seed in 0..300 {
        let _reporter = SeedReporter(seed);
        let mut c = Cluster::of(5);
        c.options.append_entries_max = 1;
        c.options.append_bytes_max = 1;
        c.options.window_bytes = 1;
        c = c.seed(seed);
        c.network_faults = NetworkFaults { drop: 100, delay_max: 10 * MS, ..NetworkFaults::default() };
        for _ in 0..25 {
            let deadline = c.now + 1_500 * MS;
            while c.leader().is_none() && c.step(deadline) {}
            if let Some(leader) = c.leader() {
                if c.random.chance(400) {
                    // The leader's first entry reaches no other node.
                    c.isolate(leader);
                    c.run(5 * MS);
                } else {
                    c.propose(leader);
                    let time = c.random.below(30 * MS);
                    c.run(time);
                }
                c.crash(leader);
                c.heal();
            }
            let down: Vec<_> = c.machines.keys().copied().filter(|id| c.machines[id].raft.is_none()).collect();
            if (down.len() > 2 || c.random.chance(400))
                && let Some(id) = c.random.pick(&down)
            {
                c.restart(id);
            }
        }
        converge(&mut c, &mut Coverage::default());
    }
}
