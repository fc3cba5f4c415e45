//! Runs in which writers update and delete the keys of a compacted shard, and faults strike at each step of its rounds.

use super::base_readers::TableReader;
use super::checker::compaction_model::{ORIGIN_HEADER, round_step};
use super::client::{OperationKind, topic_name, topic_request};
use super::counters::STRUCK_STEPS;
use super::invariant::Invariant;
use super::logs::{LogName, OpenLog};
use super::plan::{Action, Knobs, MS, Plan, SECOND};
use super::random::{Random, random_index};
use super::world::World;
use crate::machine::round_step::RoundStep;
use crate::node::{RequestBody, ShardKey};
use quorate_protocol::api::pins::{PinCommand, PinProtocol};
use quorate_protocol::api::{Append, MachineRequest, RequestKind};
use quorate_protocol::compaction::{Compaction, RoundProtocol};
use quorate_protocol::record::{Record, encode_batch};
use quorate_protocol::topics::{TopicOptions, TopicRequest};
use std::time::Duration;

/// The size after which these runs save a checkpoint. It is also the least growth that starts a round.
pub(super) const CHECKPOINT_BYTES: u64 = 4 << 10;
/// The time limit for forming the cluster, and for compaction to catch up once the faults have ended.
const SETTLE_WITHIN_US: u64 = 200 * SECOND;
/// The interval at which the clients act, and the faults look for their step.
const TURN_US: u64 = 4 * MS;
const TIMEOUT_MS: u32 = 3_000;
const TIMEOUT_US: u64 = TIMEOUT_MS as u64 * MS;
const STREAMS: [&str; 2] = ["left", "right"];
const VALUE_BYTES_MAX: u64 = 200;
/// The free space of a disk that is full for shards, but still has its reserve.
const RESERVE_BYTES: u64 = 4 << 20;

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "compaction", 0);
    let mut knobs = Knobs { compacts: true, stabilization_us: SECOND, flap_window_us: 10 * SECOND, ..Knobs::calm() };
    knobs.delay_us_max = random.log_between(MS, 20 * MS);
    knobs.checkpoint_entries = random.log_between(20, 2_000);
    knobs.replace_after_us = random.pick(&[10 * SECOND, 3_600 * SECOND]).unwrap_or(knobs.replace_after_us);
    Plan::without_steps(seed, random.between(3, 5) as usize, knobs)
}

/// The clients of the shard.
struct Workload {
    shard: ShardKey,
    log: LogName,
    random: Random,
    keys: u64,
    /// Each reader with the chance, in thousandths, that it reads in a turn.
    readers: [(TableReader, u64); 3],
}

impl World {
    pub(super) fn check_compacted_topic(&mut self) {
        let Some(mut load) = self.create_compacted_topic() else { return };
        for _ in 0..load.random.between(2, 8) {
            self.operate(&mut load);
            self.strike_round(&mut load);
            let for_us = load.random.log_between(100 * MS, 15 * SECOND);
            self.work(&mut load, for_us, |_| false);
            self.act(&Action::Heal);
        }
        self.machines.iter_mut().for_each(|machine| machine.wall_us = 0);
        self.work(&mut load, 20 * SECOND, |_| false);
        self.check_disk_use(&mut load);
        self.check_log(load.log, |checker, _| checker.check_all_acked_committed());
    }

    fn create_compacted_topic(&mut self) -> Option<Workload> {
        let mut random = Random::of(self.plan.seed, "compaction checks", 0);
        let mut seconds = |choices: &[u64]| Duration::from_secs(random.pick(choices).unwrap_or(0));
        let settings = Compaction::default()
            .min_lag(seconds(&[0, 0, 1, 4]))
            .max_lag(seconds(&[2, 3_600, 3_600]))
            .tombstone_retention(seconds(&[0, 2, 10, 3_600]));
        self.expect_within(SETTLE_WITHIN_US, Invariant::Converges, |w| w.check_converged().err());
        let kind = OperationKind::CreateTopic { topic: 0, shards: 1, replicas: 3, nonce: 1 };
        let options = TopicOptions::new(1).compact(settings);
        self.expect_success(|w| {
            let create = TopicRequest::Create { name: topic_name(0), options, nonce: [1; 16] };
            w.send_body(None, 0, kind, TIMEOUT_US, topic_request(create, TIMEOUT_US))
        });
        let shard = self.live_shards().first()?.key;
        let log = LogName::Shard(shard);
        self.check_log(log, |checker, _| checker.compaction.settings = Some(settings));
        let readers = [1, 4, 30].map(|chance| (TableReader::default(), chance));
        Some(Workload { shard, log, keys: random.log_between(1, 40), random, readers })
    }

    /// Repeats the request that `send` makes until it succeeds.
    fn expect_success(&mut self, mut send: impl FnMut(&mut Self) -> Option<usize>) {
        self.expect_within(SETTLE_WITHIN_US, Invariant::Serves, |w| {
            let Some(operation) = send(w) else { return Some("the shard has no leader".into()) };
            w.run_until(TIMEOUT_US + SECOND, |w| w.operations[operation].outcome.is_some());
            let operation = &w.operations[operation];
            operation.outcome.as_ref().is_none_or(|it| it.label() != "ok").then(|| format!("{operation:?}"))
        });
    }

    /// Lets the clients work until `is_done`, but at most for `for_us`. Returns whether it is done.
    fn work(&mut self, load: &mut Workload, for_us: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        let (until, write_chance) = (self.at + for_us, load.random.pick(&[0, 30, 60, 100]).unwrap_or(0));
        while self.at < until && self.checker.violation().is_none() && !is_done(self) {
            let machine = random_index(&mut load.random, self.machines.len());
            if load.random.chance(write_chance) {
                let keys: Vec<u64> = (0..load.random.between(1, 3)).map(|_| load.random.below(2 * load.keys)).collect();
                self.update(load, machine, &keys);
            }
            for (reader, _) in load.readers.iter_mut().filter(|(_, chance)| load.random.chance(*chance)) {
                self.advance_reader(reader, machine, load.log);
            }
            if load.random.chance(20) {
                self.check_base(machine, load.log);
            }
            self.run_to(self.at + TURN_US);
        }
        is_done(self)
    }

    /// Appends a value or a tombstone for each of `keys`. Both streams have keys with the same names.
    fn update(&mut self, load: &mut Workload, machine: usize, keys: &[u64]) -> Option<usize> {
        let (first, count) = (self.next_value, keys.len() as u64);
        self.next_value += count;
        let records = Vec::from_iter(keys.iter().zip(first..).map(|(key, number)| {
            let record = Record {
                stream: STREAMS[*key as usize % 2].into(),
                key: (key / 2).to_string(),
                headers: vec![(ORIGIN_HEADER.into(), format!("{number}.{}", self.at))],
                ..Record::of("x".repeat(load.random.below(VALUE_BYTES_MAX) as usize))
            };
            if load.random.chance(250) { record.into_tombstone() } else { record }
        }));
        // The writers do not wait for each other, so their records have no order.
        self.check_log(load.log, |checker, _| checker.on_abandoned(first, count));
        let batch = encode_batch(records.iter()).ok()?;
        let body = RequestBody::Append(Append { timeout_ms: TIMEOUT_MS, hops: 0, on_behalf_of: "".into(), batch });
        self.send_body_to_log(machine, load.log, OperationKind::Append { first, count }, TIMEOUT_US, body)
    }

    fn command_leader(&mut self, load: &Workload, request: MachineRequest) -> Option<usize> {
        let (_, leader) = self.shard_leader_among(load.shard, None)?;
        let body = RequestBody::Ask(RequestKind::Machine { request, timeout_ms: TIMEOUT_MS });
        self.send_body_to_log(leader, load.log, OperationKind::Pins, TIMEOUT_US, body)
    }

    /// Does what an operator may do at any time.
    fn operate(&mut self, load: &mut Workload) {
        let behind = load.random.log_between(1, 200) - 1;
        let offset = self.checker_of(load.log).map_or(0, |checker| checker.acked_next()).saturating_sub(behind);
        let request = match load.random.below(8) {
            0 => return self.act(&Action::TrimShard { shard: 0, behind }),
            1 | 2 => MachineRequest::command::<PinProtocol>(&PinCommand::Pin { name: "pin".into(), offset }),
            3..6 => unpin(),
            _ => MachineRequest::command::<RoundProtocol>(&()),
        };
        self.command_leader(load, request);
    }

    /// Waits until the leader has written a certain step of a round, and then injects a fault.
    fn strike_round(&mut self, load: &mut Workload) {
        let (shard, step) = (load.shard, random_index(&mut load.random, STRUCK_STEPS.len()));
        let has_step = self.work(load, 10 * SECOND, |w| w.last_step(shard) == Some(step));
        if load.random.chance(300) {
            self.operate(load);
        }
        let random = &mut load.random;
        self.run_to(self.at + random.log_between(100, 30 * MS));
        let leader = self.shard_leader_among(shard, None).map(|(_, leader)| leader).filter(|_| random.chance(600));
        let agent = leader.unwrap_or(random_index(random, self.machines.len()));
        self.counters.add(STRUCK_STEPS[step], u64::from(has_step && leader.is_some()));
        let down_us = random.log_between(200 * MS, 20 * SECOND);
        self.act(&match random.below(12) {
            0 | 1 => Action::Crash { agent, down_us },
            2 => Action::Kill { agent, down_us },
            3 => Action::CrashAll { down_us },
            4 => Action::Isolate { agent },
            5 => Action::Pause { agent, for_us: down_us },
            6 => Action::Remove { agent, heir: None },
            7 => Action::Clock { agent, by_us: (random.below(2_000) as i64 - 1_000) * 100 * SECOND as i64 },
            8 => Action::FailRead { agent },
            9 => Action::FullDisk { agent, free: random.log_between(1, RESERVE_BYTES), for_us: down_us },
            _ => Action::FullDisk { agent, free: RESERVE_BYTES, for_us: down_us },
        });
    }

    /// Returns the place in [`STRUCK_STEPS`] of the leader's last entry.
    fn last_step(&self, shard: ShardKey) -> Option<usize> {
        let (_, leader) = self.shard_leader_among(shard, None)?;
        Some(match round_step(self.machines[leader].replica(LogName::Shard(shard))?.1.entries.last()?)? {
            RoundStep::Begin(_) => 0,
            RoundStep::Carry(_) => 1,
            RoundStep::Seal { .. } | RoundStep::Skip { .. } | RoundStep::Postpone { .. } => 2,
        })
    }

    /// Checks that the disks hold a small multiple of the live records, and nothing else after a round that is requested
    /// or that full disks start.
    fn check_disk_use(&mut self, load: &mut Workload) {
        self.expect_success(|w| w.command_leader(load, unpin()));
        let bytes_max = 3 * (2 * load.keys * (VALUE_BYTES_MAX + 100) + CHECKPOINT_BYTES);
        self.expect_of_replicas(load, |open| {
            let kept = open.entries.iter().skip(open.reader.first_index().0 as usize - 1);
            let with_records = kept.filter(|it| it.header().count > 0 || round_step(it).is_some());
            with_records.map(|entry| entry.header().encoded_len() as u64).sum::<u64>() <= bytes_max
        });
        // A round that finds nothing to erase leaves no base, so the last one gets a key with two records.
        self.run_to(self.at + 10 * SECOND);
        let shard = load.shard;
        self.expect_success(|w| w.update(load, w.shard_leader_among(shard, None)?.1, &[0; 2]));
        if load.random.chance(500) {
            self.counters.count("rounds on full disks");
            self.machines.iter().for_each(|it| it.disk.set_capacity(Some(it.disk.used() + RESERVE_BYTES)));
        } else {
            self.expect_success(|w| w.command_leader(load, MachineRequest::command::<RoundProtocol>(&())));
        }
        let next = self.checker_of(load.log).map_or(0, |checker| checker.acked_next());
        self.expect_of_replicas(load, |OpenLog { published, reader, .. }| {
            published.base.boundary >= next && reader.first_index() >= published.base.plan.marker
        });
        self.machines.iter().for_each(|machine| machine.disk.set_capacity(None));
        self.expect_within(SETTLE_WITHIN_US, Invariant::BaseKept, |w| {
            let unread = w.intact_holders(shard).into_iter().find(|machine| !w.check_base(*machine, load.log))?;
            Some(format!("{} does not serve its base", load.log.on(unread)))
        });
        self.expect_success(|w| w.update(load, w.shard_leader_among(shard, None)?.1, &[0]));
    }

    fn expect_of_replicas(&mut self, load: &Workload, is_compact: impl Fn(&OpenLog) -> bool) {
        self.expect_within(SETTLE_WITHIN_US, Invariant::DiskBounded, |w| {
            w.intact_holders(load.shard).into_iter().find_map(|machine| {
                let open = w.machines[machine].replica(load.log).map(|(_, open)| open);
                let state = open.map(|it| (it.reader.first_index()..it.reader.last_index(), &it.published.base));
                (!open.is_some_and(&is_compact)).then(|| format!("{} keeps {state:?}", load.log.on(machine)))
            })
        });
    }

    fn intact_holders(&self, shard: ShardKey) -> Vec<usize> {
        self.checker.known_shard(shard).map(|known| self.expected_holders(known)).unwrap_or_default()
    }
}

fn unpin() -> MachineRequest {
    MachineRequest::command::<PinProtocol>(&PinCommand::Unpin { name: "pin".into() })
}
