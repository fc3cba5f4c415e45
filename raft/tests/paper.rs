//! One test for each guarantee in Figure 3.2 and §3–§6 of the Raft dissertation.
//!
//! Guarantees that other test files cover in full are not repeated: elections, replication, reads, leadership transfers
//! and membership changes.

use quorate_raft::*;

use crate::cluster::*;
use crate::machine::*;

/// Election Safety (Figure 3.2): each term has at most one leader. The invariant checker also verifies this in all
/// other tests.
#[test]
fn at_most_one_leader_per_term() {
    for seed in 0..30 {
        let mut c = Cluster::of(5).seed(seed);
        for id in 1..=5 {
            c.time_out(node(id));
            c.run(c.random.clone().below(2 * MS));
        }
        c.elect();
        let leaders = c.machines.values().filter_map(|m| m.raft.as_ref()).filter(|r| r.is_leader());
        let terms: Vec<_> = leaders.map(Raft::term).collect();
        assert!(terms.windows(2).all(|pair| pair[0] != pair[1]), "{terms:?}");
    }
}

/// Figure 3.2, Leader Append-Only: a leader never overwrites or deletes entries in its log.
#[test]
fn leader_never_overwrites_its_own_entries() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    let mut before = c.terms(leader);
    for _ in 0..20 {
        c.propose(leader);
        c.run(10 * MS);
        let after = c.terms(leader);
        assert!(after.starts_with(&before));
        before = after;
    }
}

/// Log Matching (Figure 3.2): logs that share an entry are identical up to it. Terms never decrease along a log.
#[test]
fn logs_sharing_an_entry_have_identical_prefixes() {
    let mut c = Cluster::of(5).seed(3);
    for _ in 0..6 {
        let leader = c.elect();
        c.propose(leader);
        c.isolate(leader);
        c.propose(leader);
        c.until("another", |c| c.stable_leader().is_some_and(|new| new != leader));
        c.heal();
        c.run(30 * MS);
        for a in 1..=5 {
            for b in 1..=5 {
                let (a, b) = (&c.machines[&node(a)].log, &c.machines[&node(b)].log);
                let agree = (0..a.len().min(b.len())).rev().find(|i| a[*i].term == b[*i].term);
                assert!(agree.is_none_or(|i| a[..=i] == b[..=i]));
                assert!(a.windows(2).all(|pair| pair[0].term <= pair[1].term));
            }
        }
    }
}

/// Leader Completeness (Figure 3.2): a committed entry is in the log of every later leader.
#[test]
fn new_leader_has_all_committed_entries() {
    let mut c = Cluster::of(3).seed(11);
    let mut acked = Vec::new();
    for _ in 0..8 {
        let leader = c.elect();
        let ticket = c.propose(leader);
        c.until("acked", |c| c.is_committed(ticket));
        acked.push(ticket);
        c.crash(leader);
        let new = c.elect();
        assert_eq!(c.committed(new), acked);
        c.restart(leader);
        c.settle();
    }
}

/// Figure 3.2, State Machine Safety: no two nodes commit different entries at one index.
#[test]
fn all_nodes_commit_same_entries_on_lossy_network() {
    let mut c = Cluster::of(5).seed(2);
    c.network_faults = NetworkFaults { drop: 200, duplicate: 100, replay: 50, latency: 0, delay_max: 30 * MS };
    for _ in 0..200 {
        if let Some(leader) = c.leader() {
            c.propose(leader);
        }
        c.run(20 * MS);
    }
    c.network_faults = NetworkFaults { delay_max: MS, ..NetworkFaults::default() };
    c.settle();
    let of = |n| c.committed(node(n));
    assert!((2..=5).all(|n| of(n) == of(1)) && !of(1).is_empty());
}

/// Terms act as a logical clock: a node in any role adopts a later term when it sees one (§3.3).
#[test]
fn higher_term_is_adopted_in_every_role() {
    for role in [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader] {
        let mut c = Cluster::of(3);
        let subject = node(1);
        if role == Role::Leader {
            c.time_out(subject);
            c.until("it leads", |c| c.raft(subject).is_leader());
        }
        let term = c.term(subject);
        c.isolate(subject);
        match role {
            Role::PreCandidate => c.time_out(subject),
            Role::Candidate => {
                c.heal();
                c.set_disk_stalled(subject, true);
                c.time_out(subject);
                c.run(10 * MS);
                c.isolate(subject);
            }
            Role::Follower | Role::Leader => {}
        }
        assert_eq!(c.raft(subject).role(), role);
        c.time_out(node(2));
        c.run(600 * MS);
        c.until("another leads a later term", |c| {
            c.leader().is_some_and(|l| l != subject && c.term(l) > term.max(2) && c.stable_leader() == Some(l))
                || c.leader().is_some_and(|l| l != subject && c.term(l) > term)
        });
        c.set_disk_stalled(subject, false);
        c.heal().settle();
        assert_eq!(c.term(subject), c.term(c.leader().expect("settled")));
    }
}

/// A node starts as a follower, and remains one as long as it hears from a leader (§3.4).
#[test]
fn node_starts_as_follower_and_stays_follower_under_live_leader() {
    let mut c = Cluster::of(3);
    assert!(c.machines.keys().all(|id| c.raft(*id).role() == Role::Follower));
    let leader = c.elect();
    let term = c.term(leader);
    c.run(20_000 * MS);
    assert_eq!((c.leader(), c.term(leader)), (Some(leader), term));
}

/// An idle leader sends its peers nothing but heartbeats, and uses a longer heartbeat interval than a busy leader
/// (§3.4).
#[test]
fn idle_leader_sends_only_heartbeats() {
    let mut c = Cluster::of(3);
    c.elect();
    c.settle();
    let (heartbeats, appends) = (c.sent("heartbeat"), c.sent("append"));
    c.run(1_000 * MS);
    let heartbeats = c.sent("heartbeat") - heartbeats;
    assert!((18..=22).contains(&heartbeats), "{heartbeats} heartbeats to two peers in a second");
    assert_eq!(c.sent("append"), appends);
}

/// Two consecutive lost heartbeats start no election, even though an idle leader's heartbeat interval is close to the
/// election timeout. This works because the leader switches to a shorter interval after an unanswered heartbeat (§3.4).
#[test]
fn two_lost_idle_heartbeats_do_not_trigger_election() {
    for seed in 0..50 {
        let mut c = Cluster::of(3).seed(seed);
        let leader = c.elect();
        c.settle();
        c.run(seed * 7 * MS);
        let (lost, pre_votes) = (c.sent("heartbeat"), c.sent("pre-vote"));
        c.dropped_kinds.insert("heartbeat");
        c.until("two to each are lost", |c| c.sent("heartbeat") >= lost + 4);
        c.heal();
        c.run(1_000 * MS);
        assert_eq!((c.leader(), c.sent("pre-vote")), (Some(leader), pre_votes), "seed {seed}");
    }
}

/// When a follower stops responding, the leader sends it heartbeats more often for a while. Once the follower is
/// presumed down, the leader returns to the normal idle interval.
#[test]
fn unresponsive_follower_temporarily_gets_faster_heartbeats() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let unreachable = c.others(leader)[0];
    c.isolate(unreachable);
    let before = c.sent("heartbeat");
    c.run(500 * MS);
    let quick = c.sent("heartbeat") - before;
    assert!((13..=16).contains(&quick), "{quick} heartbeats: five to whom is well, twice as many to whom is not");
    c.run(500 * MS);
    let before = c.sent("heartbeat");
    c.run(1_000 * MS);
    let slow = c.sent("heartbeat") - before;
    assert!((18..=22).contains(&slow), "{slow} heartbeats to two peers in a second");
}

/// After its process has stalled, an idle leader sends heartbeats more often for a while. The long heartbeat interval
/// of an idle leader leaves less margin before the followers' election timeout.
#[test]
fn leader_temporarily_sends_faster_heartbeats_after_stall() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    c.run(200 * MS);
    // Skip time without handling any event, but not enough for an election timeout.
    c.now += 140 * MS;
    c.run(10 * MS);
    assert_eq!(c.leader(), Some(leader));
    let before = c.sent("heartbeat");
    c.run(1_000 * MS);
    let quick = c.sent("heartbeat") - before;
    assert!((36..=44).contains(&quick), "{quick} heartbeats to two peers in a second");
    c.run(10_000 * MS);
    let before = c.sent("heartbeat");
    c.run(1_000 * MS);
    let idle = c.sent("heartbeat") - before;
    assert!((18..=22).contains(&idle), "{idle} heartbeats to two peers in a second");
}

/// Election timeouts are randomized within the configured bounds (§3.4).
#[test]
fn election_timeouts_are_randomized_within_bounds() {
    let options = Options::default();
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let saved = Cluster::of(3).machines[&node(1)].disk.saved(LogIndex::ZERO);
        let raft = Raft::restore(options.clone(), node(1), BootId(1), saved, seed, Now::default());
        let due = raft.poll_timeout().expect("a voter waits").since(Mono(0));
        assert!(due >= options.election_timeout_min && due <= options.election_timeout_max);
        seen.insert(due);
    }
    assert!(seen.len() > 150, "only {} of 200 differ", seen.len());
}

/// The leader appends and replicates a proposal, commits it once a majority stores it, and informs the followers
/// (§3.5).
#[test]
fn proposal_is_committed_on_all_nodes() {
    let mut c = Cluster::of(5);
    let leader = c.elect();
    let ticket = c.propose(leader);
    c.settle();
    assert!(c.machines.keys().all(|id| c.committed(*id) == [ticket]));
}

/// Commits continue while a minority is down, and stop when a majority is down (§3.5).
#[test]
fn commits_continue_while_minority_is_down() {
    let mut c = Cluster::of(5);
    let leader = c.elect();
    let others = c.others(leader);
    c.crash(others[0]);
    c.crash(others[1]);
    let ticket = c.propose(leader);
    c.until("committed", |c| c.is_committed(ticket));
    c.crash(others[2]);
    let pending = c.propose(leader);
    c.run(200 * MS);
    assert_eq!(c.outcome(pending), None);
}

/// A partitioned leader discards the entries that it could not commit (§3.5).
#[test]
fn partitioned_leader_truncates_uncommitted_entries() {
    let mut c = Cluster::of(5).seed(7);
    let old = c.elect();
    c.settle();
    c.isolate(old);
    let uncommitted = c.propose(old);
    c.until("another", |c| c.stable_leader().is_some_and(|new| new != old));
    let new = c.elect();
    let committed = c.propose(new);
    c.heal().settle();
    assert_eq!(c.committed(old), [committed]);
    assert_eq!(c.outcome(uncommitted), Some(Outcome::Lost));
}

/// Entries of earlier terms are committed together with the first entry of the leader's own term (§3.6.2).
#[test]
fn earlier_term_entries_commit_with_new_leaders_noop() {
    let mut c = Cluster::of(3);
    let old = c.elect();
    c.settle();
    c.dropped_kinds.insert("append-reply");
    let ticket = c.propose(old);
    c.run(20 * MS);
    c.crash(old);
    c.heal();
    c.network_faults.drop = 0;
    let new = c.elect();
    assert_eq!(c.committed(new), [ticket]);
    assert!(c.raft(new).own_term_committed());
}

/// Term, vote and log are durable, so acknowledged entries survive a crash of all nodes (§3.8, scenario D4).
#[test]
fn crash_of_all_nodes_loses_no_acked_entry() {
    for seed in 0..10 {
        let mut c = Cluster::of(3).seed(seed);
        let leader = c.elect();
        let tickets: Vec<_> = (0..20).map(|_| c.propose(leader)).collect();
        c.run(seed * MS / 2);
        let acked: Vec<_> = tickets.into_iter().filter(|ticket| c.is_committed(*ticket)).collect();
        let all: Vec<_> = c.machines.keys().copied().collect();
        for &id in &all {
            c.crash(id);
        }
        for &id in &all {
            c.restart(id);
        }
        c.settle();
        assert!(c.committed(node(1)).starts_with(&acked));
    }
}

/// A configuration becomes active when it is appended, and is reverted if its entry is overwritten (§4.1, scenario M7).
#[test]
fn configuration_activates_on_append_and_reverts_on_truncation() {
    let mut c = Cluster::of(3);
    let old = c.elect();
    c.settle();
    let before = c.raft(old).configuration().clone();
    c.add(4);
    c.isolate(old);
    let change = c.change(old, &[1, 2, 3, 4], &[]);
    assert!(c.raft(old).configuration().is_joint());
    c.until("another", |c| c.stable_leader().is_some_and(|new| new != old));
    c.heal().settle();
    assert_eq!(c.raft(old).configuration(), &before);
    assert_eq!(c.outcome(change), Some(Outcome::Lost));
}

/// A Raft core can be restored from a compacted log. It knows the term of the last compacted entry, but not the terms
/// of earlier entries (§5).
#[test]
fn compacted_log_is_restored_with_term_of_log_start() {
    let start = Position { index: LogIndex(10), term: Term(3) };
    let configuration = Configuration { voters: set(&[1, 2, 3]), ..Configuration::default() };
    let saved = Saved {
        hard_state: HardState { term: Term(5), vote: None },
        start,
        runs: vec![Run { first: LogIndex(11), term: Term(3) }, Run { first: LogIndex(13), term: Term(5) }],
        last: LogIndex(14),
        configurations: vec![(LogIndex(7), configuration.clone())],
        committed: LogIndex(12),
        suspect: None,
    };
    let raft = Raft::restore(Options::default(), node(1), BootId(1), saved, 1, Now::default());
    assert_eq!(raft.halted(), None);
    assert_eq!(
        (raft.last().index, raft.committed(), raft.configuration()),
        (LogIndex(14), LogIndex(12), &configuration)
    );
    let at = |i| raft.term_at(LogIndex(i));
    assert_eq!([at(9), at(10), at(12), at(13), at(15)], [None, Some(Term(3)), Some(Term(3)), Some(Term(5)), None]);
}

/// A new leader first appends a no-op entry, so that it can determine the commit index (§6.4).
#[test]
fn new_leader_first_appends_noop_entry() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    assert_eq!(c.machines[&leader].log[1].kind, EntryKind::Noop);
}
