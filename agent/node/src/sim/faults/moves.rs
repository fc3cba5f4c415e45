//! Faults that wait for a phase of a move, and then strike one of the agents that take part in it.

use crate::machine::catalog::Shard;
use crate::node::ShardKey;
use crate::sim::action::{MoveFault, MovePhase, MoveVictim};
use crate::sim::event::Event;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS};
use crate::sim::shard_files;
use crate::sim::world::World;
use quorate_raft::NodeId;

/// The interval at which a waiting fault looks for a move, and then for its phase. A phase may last only one fsync.
const IDLE_POLL_US: u64 = 10 * MS;
const MOVING_POLL_US: u64 = MS;

impl World {
    /// Applies an [`Action::DuringMove`] if a move is in its phase, and otherwise looks again later.
    pub(in crate::sim) fn poll_move_fault(&mut self, action: Action) {
        let Action::DuringMove { phase, victim, fault, for_us } = action else { return };
        let shards = self.checker.catalog().live_shards();
        let moving = shards.filter(|(_, shard)| !shard.previous.is_empty() || !shard.former.is_empty());
        let moving: Vec<_> = moving.map(|(number, shard)| (ShardKey { number, seed: shard.seed() }, shard)).collect();
        let mut in_phase = moving.iter().filter(|(key, shard)| self.is_in_phase(*key, shard, phase));
        let Some((key, agent)) = in_phase.find_map(|(key, shard)| Some((*key, self.victim(*key, shard, victim)?)))
        else {
            let later_us = if moving.is_empty() { IDLE_POLL_US } else { MOVING_POLL_US };
            return self.push(self.at + later_us, Event::MoveFault { action });
        };
        self.counters.count("faults during a move");
        let down_us = for_us;
        self.act(&match fault {
            MoveFault::Crash => Action::Crash { agent, down_us },
            MoveFault::CrashAll => Action::CrashAll { down_us: down_us / 4 },
            MoveFault::Isolate => Action::Isolate { agent },
            MoveFault::Deaf => Action::Deaf { agent },
            MoveFault::Pause => Action::Pause { agent, for_us },
            MoveFault::Wipe => Action::Wipe { agent, down_us },
            MoveFault::Remove => Action::Remove { agent, heir: None },
            MoveFault::LoseCatalog => Action::LoseCatalog { agent, down_us },
            MoveFault::LoseFolder => {
                let shard = shard_files::list(&self.machines[agent].disk).range(..key).count();
                Action::LoseShardFolder { agent, shard, down_us }
            }
        });
        if matches!(fault, MoveFault::Isolate | MoveFault::Deaf) {
            self.push(self.at + for_us, Event::Act { action: Action::Heal });
        }
    }

    fn is_in_phase(&self, key: ShardKey, shard: &Shard, phase: MovePhase) -> bool {
        let replicas = self.machines.iter().filter_map(|m| m.replica(LogName::Shard(key)));
        let mut newest = replicas.filter_map(|(stored, _)| stored.configurations.values().next_back());
        match phase {
            MovePhase::Planned => !shard.previous.is_empty(),
            MovePhase::Learning => !shard.previous.is_empty() && newest.any(|c| !c.learners.is_empty()),
            MovePhase::Joint => !shard.previous.is_empty() && newest.any(|c| !c.outgoing.is_empty()),
            MovePhase::Releasing => !shard.former.is_empty(),
        }
    }

    fn victim(&self, key: ShardKey, shard: &Shard, victim: MoveVictim) -> Option<usize> {
        let running =
            |is_victim: &dyn Fn(&NodeId) -> bool| self.machines.iter().position(|m| m.is_up() && is_victim(&m.node));
        let (target, previous) = (&shard.target, &shard.previous);
        match victim {
            MoveVictim::Newcomer => running(&|node| target.contains(node) && !previous.contains(node)),
            MoveVictim::Outgoing => {
                running(&|node| shard.former.contains(node) || previous.contains(node) && !target.contains(node))
            }
            MoveVictim::ShardLeader => {
                let leader = self.checker_of(LogName::Shard(key))?.last_leader()?;
                running(&|node| *node == leader)
            }
            MoveVictim::MainLeader => self.leader(),
        }
    }
}
