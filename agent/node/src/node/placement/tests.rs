//! Tests the placement rules on a model cluster in which moves finish in random order.

use super::initial::{Candidate, place};
use super::layout::{Agent, Availability, BATCH_MIB, BATCH_REPLICAS, Counts, Layout, Reason, Shard};
use super::rules::plan;
use crate::id_for_tests::node_id;
use quorate_raft::NodeId;
use std::collections::BTreeSet;

impl Candidate {
    /// Returns a stable agent without a zone that holds no replica.
    pub(crate) fn empty(node: NodeId, slots: u32) -> Self {
        Self { node, zone: None, slots, held: 0, led: 0, is_unstable: false }
    }
}

#[derive(Default)]
struct Cluster {
    layout: Layout,
    copies: usize,
    random: u64,
}

impl Cluster {
    /// Creates topics with these numbers of shards on `agents` agents.
    fn new(agents: usize, topics: &[u32], replicas: u32) -> Self {
        let mut cluster = Self::default();
        cluster.add(&vec![None; agents]);
        let candidates: Vec<_> = (1..=agents as u64).map(|node| Candidate::empty(node_id(node), 512)).collect();
        for (topic, shards) in topics.iter().enumerate() {
            for target in place(&candidates, *shards, replicas.min(agents as u32)).unwrap() {
                let (target, replicas) =
                    (target.into_iter().map(|node| node.get() as usize - 1).collect(), replicas as usize);
                cluster.layout.shards.push(Shard {
                    topic,
                    replicas,
                    size: 1,
                    target,
                    is_led: true,
                    ..Shard::default()
                });
            }
        }
        cluster
    }

    fn add(&mut self, zones: &[Option<usize>]) {
        let agent = |zone: &Option<usize>| Agent {
            node: NodeId::MIN,
            zone: *zone,
            availability: Availability::default(),
            held: 0,
            replicas_max: 512,
            space: 1,
        };
        self.layout.agents.extend(zones.iter().map(agent));
    }

    fn fail(&mut self, agent: usize, availability: Availability) {
        self.layout.agents[agent].availability = availability;
        for shard in self.layout.shards.iter_mut().filter(|shard| shard.target.contains(&agent)) {
            shard.impaired.push(agent);
            shard.failed.extend((availability != Availability::Soon).then_some(agent));
        }
    }

    /// Starts the planned changes, and returns their reasons.
    fn start(&mut self) -> Vec<Reason> {
        for (at, agent) in self.layout.agents.iter_mut().enumerate() {
            let holds = |shard: &&Shard| shard.target.contains(&at) || shard.previous.contains(&at);
            agent.held = self.layout.shards.iter().filter(holds).count() as u32;
        }
        let changes = plan(&self.layout);
        for change in &changes {
            let shard = &mut self.layout.shards[change.shard];
            assert_eq!(change.target.iter().collect::<BTreeSet<_>>().len(), change.target.len());
            self.copies += change.target.iter().filter(|agent| !shard.target.contains(agent)).count();
            if change.reason != Reason::Lead && !shard.is_moving() {
                shard.previous.clone_from(&shard.target);
            }
            shard.target.clone_from(&change.target);
            shard.failed.retain(|agent| change.target.contains(agent));
        }
        for agent in 0..self.layout.agents.len() {
            let receiving = self.layout.shards.iter().filter(|shard| shard.is_newcomer(agent)).count();
            // No replica is smaller than 1 MiB, so an agent with that much space receives one at a time.
            assert!(receiving <= self.layout.agents[agent].space.clamp(1, BATCH_REPLICAS) as usize);
        }
        changes.iter().map(|change| change.reason).collect()
    }

    /// Plans and finishes moves until nothing changes. Returns the number of replicas that were copied.
    fn settle(&mut self) -> usize {
        for _ in 0..10_000 {
            let is_quiet = self.start().is_empty();
            let mut moving: Vec<&mut Shard> = self.layout.shards.iter_mut().filter(|shard| shard.is_moving()).collect();
            if moving.is_empty() && is_quiet {
                return std::mem::take(&mut self.copies);
            }
            self.random = xxhash_rust::xxh3::xxh3_64(&self.random.to_le_bytes());
            let at = self.random as usize % moving.len().max(1);
            if let Some(Shard { previous, impaired, target, .. }) = moving.get_mut(at) {
                previous.clear();
                impaired.retain(|agent| target.contains(agent));
            }
        }
        panic!("the placement does not settle: {:?}", self.layout);
    }

    fn replicas(&self) -> Vec<i32> {
        let counts = Counts::new(&self.layout, usize::MAX);
        (0..self.layout.agents.len()).map(|agent| counts.total(agent)).collect()
    }

    /// Asserts that the available agents differ by at most one in replicas and leaders, by topic and in all.
    fn assert_balanced(&self) {
        let agents =
            (0..self.layout.agents.len()).filter(|at| self.layout.agents[*at].availability == Availability::Now);
        for counts in [Counts::new(&self.layout, usize::MAX), Counts::new(&self.layout, 1)] {
            for topic in self.layout.shards.iter().map(|shard| Some(shard.topic)).chain([None]) {
                let all = agents.clone().map(|at| topic.map_or(counts.total(at), |topic| counts.in_topic(topic, at)));
                assert!(all.clone().max() <= all.min().map(|min| min + 1), "{topic:?} in {counts:?}");
            }
        }
    }
}

#[test]
fn failed_member_is_dropped_if_a_late_cancellation_has_restored_it() {
    let mut cluster = Cluster::new(3, &[1], 3);
    cluster.fail(0, Availability::No);
    cluster.layout.shards[0].previous = vec![0, 1, 2];
    assert_eq!(cluster.start(), [], "it is still a voter");
    cluster.layout.shards[0].lagging = vec![0];
    assert_eq!(cluster.start(), [Reason::Replace]);
    assert!(!cluster.layout.shards[0].target.contains(&0));
}

#[test]
fn move_that_cannot_finish_does_not_block_its_new_member() {
    let shard = |target: &[usize], previous: &[usize], failed: &[usize]| Shard {
        replicas: 3,
        is_led: true,
        target: target.to_vec(),
        previous: previous.to_vec(),
        failed: failed.to_vec(),
        ..Shard::default()
    };
    let mut cluster = Cluster::default();
    cluster.add(&[None; 3]);
    cluster.layout.shards = vec![Shard { is_led: false, ..shard(&[0, 1, 2], &[0], &[]) }, shard(&[0], &[], &[])];
    assert_eq!(plan(&cluster.layout).iter().map(|change| change.reason).collect::<Vec<_>>(), [Reason::Fill]);

    // Each shard needs the agent that has failed to receive the other.
    cluster.add(&[None]);
    cluster.layout.shards = vec![shard(&[0, 1, 2], &[0, 1], &[2]), shard(&[0, 1, 3], &[0, 1], &[3])];
    assert_eq!(cluster.start(), [Reason::Replace; 2]);
}

#[test]
fn growth_from_three_to_six_agents_copies_few_replicas_and_shrinking_keeps_the_balance() {
    for random in 0..50 {
        let mut cluster = Cluster { random, ..Cluster::new(3, &[12], 3) };
        assert!(cluster.start().is_empty());
        cluster.add(&[None; 3]);
        assert_eq!(cluster.settle(), 18, "{random}");
        cluster.assert_balanced();
        for agent in [0, 4, 2] {
            cluster.layout.agents[agent].availability = Availability::Retiring;
            cluster.settle();
            cluster.assert_balanced();
        }
        assert_eq!(cluster.replicas(), [0, 12, 0, 12, 0, 12]);
    }
}

#[test]
fn topics_of_any_size_become_balanced() {
    for (topics, replicas) in [(&[1; 9][..], 3), (&[7, 2, 5], 3), (&[2, 2, 2, 2, 13], 5), (&[16, 16], 3)] {
        let mut cluster = Cluster::new(replicas as usize, topics, replicas);
        for _ in 0..5 {
            cluster.add(&[None]);
            cluster.settle();
            cluster.assert_balanced();
        }
    }
}

#[test]
fn replicas_spread_over_zones_and_stay_there() {
    let mut cluster = Cluster::new(3, &[6], 3);
    cluster.layout.agents.iter_mut().for_each(|agent| agent.zone = Some(0));
    cluster.add(&[Some(1), Some(2)]);
    cluster.settle();
    assert_eq!(cluster.replicas(), [2, 2, 2, 6, 6]);
    cluster.add(&[Some(1)]);
    cluster.fail(3, Availability::No);
    assert_eq!((cluster.settle(), cluster.replicas()), (6, vec![2, 2, 2, 0, 6, 6]));
}

#[test]
fn short_outage_moves_nothing_and_a_dead_agent_is_replaced() {
    let mut cluster = Cluster::new(4, &[8], 3);
    cluster.fail(1, Availability::Soon);
    assert_eq!(cluster.settle(), 0);
    cluster.fail(1, Availability::No);
    assert_eq!((cluster.settle(), cluster.replicas()), (6, vec![8, 0, 8, 8]));
}

#[test]
fn shard_shrinks_only_for_a_departure_without_a_taker_and_with_a_majority() {
    let mut dead = Cluster::new(3, &[2], 3);
    dead.fail(0, Availability::No);
    assert!(dead.start().is_empty());
    dead.layout.agents[1].availability = Availability::Retiring;
    assert!(dead.start().is_empty(), "the dead agent would be one of two voters");

    let mut cluster = Cluster::new(3, &[2], 3);
    cluster.add(&[None]);
    cluster.fail(0, Availability::Gone);
    cluster.layout.agents[3].availability = Availability::Soon;
    assert!(cluster.start().is_empty());
    cluster.layout.agents[3].availability = Availability::No;
    cluster.settle();
    assert_eq!(cluster.replicas(), [0, 2, 2, 0]);
}

#[test]
fn shard_does_not_shrink_while_a_former_holder_restarts() {
    let mut cluster = Cluster::new(3, &[1], 3);
    cluster.add(&[None]);
    cluster.layout.shards[0].former.push(3);
    cluster.layout.agents[0].availability = Availability::Retiring;
    cluster.fail(3, Availability::Soon);
    assert!(cluster.start().is_empty());
    cluster.fail(3, Availability::No);
    assert_eq!(cluster.start(), [Reason::Retire]);
}

#[test]
fn new_agent_takes_replicas_from_full_disks_but_not_from_a_shard_with_another_fault() {
    let mut cluster = Cluster::new(3, &[1], 3);
    cluster.layout.shards = vec![Shard { impaired: vec![1, 2], full: vec![2], ..cluster.layout.shards[0].clone() }; 4];
    cluster.add(&[None]);
    assert!(!cluster.start().contains(&Reason::Spread));
    cluster.layout.shards.iter_mut().for_each(|shard| shard.impaired = vec![2]);
    assert_eq!((cluster.start(), cluster.replicas()), (vec![Reason::Spread], vec![4, 4, 3, 1]));
}

#[test]
fn shards_fill_to_odd_sizes() {
    let mut cluster = Cluster::new(1, &[3], 5);
    for size in [1, 3, 3, 5, 5] {
        cluster.add(&[None]);
        cluster.settle();
        assert!(cluster.layout.shards.iter().all(|shard| shard.target.len() == size), "{:?}", cluster.layout);
    }
}

#[test]
fn agent_gets_no_replica_that_it_has_lost_or_has_no_capacity_for() {
    let mut cluster = Cluster::new(3, &[6], 3);
    cluster.add(&[None; 3]);
    (cluster.layout.agents[3].replicas_max, cluster.layout.agents[4].space) = (1, 0);
    cluster.layout.shards[1..].iter_mut().for_each(|shard| shard.lost.push(5));
    cluster.settle();
    assert_eq!(cluster.replicas()[3..], [1, 0, 1]);
    cluster.layout.agents[3].replicas_max = 0;
    cluster.settle();
    assert_eq!(cluster.replicas()[3], 0);
}

#[test]
fn failed_move_gets_another_target_or_is_cancelled() {
    let mut cluster = Cluster::new(3, &[1], 3);
    cluster.add(&[None; 2]);
    cluster.fail(0, Availability::No);
    assert_eq!(cluster.start(), [Reason::Replace]);
    cluster.fail(3, Availability::No);
    assert_eq!((cluster.start(), cluster.replicas()), (vec![Reason::Replace], vec![0, 1, 1, 0, 1]));
    cluster.fail(4, Availability::No);
    assert_eq!((cluster.start(), cluster.replicas()), (vec![Reason::Cancel], vec![1, 1, 1, 0, 0]));
}

#[test]
fn shard_without_a_leader_never_moves() {
    let mut cluster = Cluster::new(3, &[2], 3);
    cluster.add(&[None; 3]);
    (0..3).for_each(|agent| cluster.fail(agent, Availability::Gone));
    cluster.layout.shards.iter_mut().for_each(|shard| shard.is_led = false);
    assert_eq!(cluster.settle(), 0);
}

#[test]
fn new_agent_receives_small_replicas_in_batches_and_large_ones_singly() {
    for (size, batch) in [(1, BATCH_REPLICAS), (BATCH_MIB / 4, 4), (BATCH_MIB + 1, 1)] {
        let mut cluster = Cluster::new(3, &[100, 60], 3);
        cluster.add(&[None]);
        cluster.layout.agents.iter_mut().for_each(|agent| agent.space = 1 << 20);
        cluster.layout.shards.iter_mut().for_each(|shard| shard.size = size);
        assert_eq!(cluster.start(), vec![Reason::Spread; batch as usize]);
        assert_eq!(cluster.settle(), 120);
        cluster.assert_balanced();
    }
}

#[test]
fn unstable_agent_takes_only_replicas_that_must_move_and_have_no_other_destination() {
    let mut cluster = Cluster::new(3, &[1], 3);
    cluster.add(&[None, None]);
    cluster.layout.agents[3].availability = Availability::Unstable;
    cluster.fail(0, Availability::No);
    let newcomers = |cluster: &Cluster| {
        let targets = plan(&cluster.layout).into_iter().flat_map(|change| change.target);
        targets.filter(|agent| *agent > 2).collect::<Vec<_>>()
    };
    assert_eq!(newcomers(&cluster), [4]);
    cluster.layout.agents[4].availability = Availability::No;
    assert_eq!(newcomers(&cluster), [3]);

    let mut healthy = Cluster::new(3, &[6], 3);
    healthy.add(&[None]);
    healthy.layout.agents[3].availability = Availability::Unstable;
    assert_eq!(plan(&healthy.layout), []);
}
