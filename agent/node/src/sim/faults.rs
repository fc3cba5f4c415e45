//! Fault injection: applies the steps of a plan to the simulation.
//! A step is skipped, and counted as having no effect, if it has no target or would cause more damage than any cluster
//! can tolerate.

mod access;
mod clones;
mod corruption;
mod disks;
mod members;
mod moves;
mod network;
mod operators;
mod processes;
mod renumbering;
mod retention;
mod topics;

use super::client::OperationKind;
use super::counters::Role;
use super::event::Event;
use super::plan::Action;
use super::world::World;

impl World {
    pub(super) fn act(&mut self, action: &Action) {
        self.log(format_args!("--- {action:?}"));
        let role = action.agent().map(|agent| self.role(agent));
        let took_effect = match *action {
            Action::Crash { agent, down_us } => self.crash(agent, down_us),
            Action::Kill { agent, down_us } => self.kill(agent, down_us),
            Action::Tear { agent, calls, torn, down_us } => self.tear(agent, calls, torn, down_us),
            Action::CrashLeader { down_us } => self.leader().is_some_and(|agent| self.crash(agent, down_us)),
            Action::CrashAll { down_us } => self.for_each_machine(|w, agent| w.crash(agent, down_us)),
            Action::CrashLoop { agent, times, up_us } => self.crash_loop(agent, times, up_us),
            Action::Pause { agent, for_us } => self.pause(agent, for_us),
            Action::Stop { agent, down_us } => self.stop(agent, down_us),
            Action::Cut { from, to } => self.cut([(from, to)]),
            Action::Deaf { agent } => self.block_inbound(agent),
            Action::Mute { agent } => self.block_outbound(agent),
            Action::Isolate { agent } => self.isolate(&[agent]),
            Action::IsolateLeader => self.leader().is_some_and(|agent| self.isolate(&[agent])),
            Action::Halves { ref left } => self.isolate(left),
            Action::Bridge { agent } => self.bridge(agent),
            Action::Ring => self.ring(),
            Action::Flap { agent, times, every_us } => self.flap(agent, times, every_us),
            Action::Unplug { agent, for_us } => self.unplug(agent, for_us),
            Action::Heal => self.heal(),
            Action::Reset { agent } => self.reset(agent),
            Action::ResetInFrame { agent } => self.machines[agent].is_up() && self.network.breaking.insert(agent),
            Action::LoseBulk { agent } => self.lose_bulk(agent),
            Action::SlowReader { agent, for_us } => self.slow_reader(agent, for_us),
            Action::Weather { loss, duplicate, reorder, delay_us_max } => {
                let network = &mut self.network;
                (network.loss, network.duplicate, network.reorder) = (loss, duplicate, reorder);
                network.delay_us_max = delay_us_max.max(network.delay_us_min);
                true
            }
            Action::ReplayGossip { agent } => self.replay_gossip(agent),
            Action::LoseGossip { agent, for_us } => self.gossip_lost.insert(agent, self.at + for_us).is_none(),
            Action::Clock { agent, by_us } => self.jump_clock(agent, by_us),
            Action::Pace { agent, pace } => self.set_clock_rate(agent, pace),
            Action::SlowDisk { agent, sync_us, for_us } => {
                self.machines[agent].slow_disk = Some((sync_us, self.at + for_us));
                true
            }
            Action::DiskSpeed { agent, sync_us_min, sync_us_max } => {
                self.machines[agent].sync_us = Some((sync_us_min, sync_us_max));
                true
            }
            Action::HangDisk { agent, for_us } => self.machines[agent].hangs_us.replace(for_us).is_none(),
            Action::FailSync { agent } => self.fail_sync(agent),
            Action::FailRead { agent } => self.fail_read(agent),
            Action::FullDisk { agent, free, for_us } => self.full_disk(agent, free, for_us),
            Action::Rot { agent, file, place, bit } => self.flip_bit(agent, file, place, bit),
            Action::LoseWrite { agent } => self.lose_write(agent),
            Action::MisdirectWrite { agent, sectors, by, down_us } => self.misdirect_write(agent, sectors, by, down_us),
            Action::StaleTail { agent, sectors, down_us } => self.stale_tail(agent, sectors, down_us),
            Action::StartClone { agent, is_stopped, for_us } => self.start_clone(agent, is_stopped, for_us),
            Action::RestartClones { times } => self.restart_clones(times),
            Action::Clone { agent, for_us } => self.clone_disk(agent, for_us),
            Action::Backup { agent } => self.back_up(agent),
            Action::Restore { agent, down_us } => self.restore(agent, down_us),
            Action::Keep { records } => self.set_record_limit(records),
            Action::Trim { behind } => self.trim_records(behind),
            Action::LoseStates { agent, down_us } => self.lose_checkpoints(agent, down_us),
            Action::Wipe { agent, down_us } => self.wipe(agent, down_us),
            Action::WipeAfterVote { agent, down_us } => self.wipes_after_vote.insert(agent, down_us).is_none(),
            Action::Leave { agent, down_us } => self.leave(agent, down_us),
            Action::Forget { agent } => self.forget(agent),
            Action::Drain { agent, for_us } => self.drain_for(agent, for_us),
            Action::Remove { agent, heir } => self.remove(agent, heir),
            Action::Promote { agent, for_us } => {
                self.pin_for(agent, OperationKind::Promote { agent, even: false }, for_us)
            }
            Action::Demote { agent, for_us } => {
                self.pin_for(agent, OperationKind::Demote { agent, even: false }, for_us)
            }
            Action::Retire { agent } => self.retire(agent),
            Action::Upgrade { agent, down_us } => self.upgrade(agent, down_us),
            Action::Move { agent, down_us } => self.move_to_another_address(agent, down_us),
            Action::Renumber { agent } => self.renumber(agent),
            Action::TakeAddress { agent, from, down_us } => self.take_address(agent, from, down_us),
            Action::MoveAll { down_us } => self.for_each_machine(|w, agent| w.move_to_another_address(agent, down_us)),
            Action::SlowLinks { bytes_per_second } => {
                self.network.bytes_per_second = bytes_per_second.filter(|rate| *rate > 0);
                self.network.bytes_per_second.is_some()
            }
            Action::CreateTopic { topic, shards, replicas } => self.create_topic(topic, shards, replicas),
            Action::DeleteTopic { topic } => self.delete_topic(topic),
            Action::TrimShard { shard, behind } => self.trim_shard(shard, behind),
            Action::CrashAtFolderStep { agent, steps, down_us } => {
                self.machines[agent].crash_at_folder_step.replace((steps, down_us)).is_none()
            }
            Action::Rebuild { agent } => self.rebuild_replicas(agent),
            Action::LoseShardFolder { agent, shard, down_us } => self.lose_shard_folder(agent, shard, down_us),
            Action::LoseCatalog { agent, down_us } => self.lose_catalog(agent, down_us),
            Action::Lossy { agent, loss } => self.network.lossy.insert(agent, loss) != Some(loss),
            Action::SlowNames { delay_us, fail } => {
                (self.network.lookup_us, self.network.names_fail) = (delay_us, fail);
                true
            }
            Action::EditTokens { agent, tokens } => self.edit_tokens(agent, tokens),
            Action::RemoveStranger { agent } => self.remove_stranger(agent),
            Action::RotateAuthority => self.rotate_authority(),
            Action::RevokeAgent { agent } => self.revoke_agent(agent),
            Action::LoseAccessTable { agent, is_removed, down_us } => {
                self.lose_access_table(agent, is_removed, down_us)
            }
            Action::DuringMove { .. } => return self.push(self.at, Event::MoveFault { action: action.clone() }),
        };
        match role {
            Some(role) if took_effect => self.counters.count_for(action.kind(), role),
            None if took_effect => self.counters.count(action.kind()),
            _ => self.counters.count("steps without effect"),
        }
    }

    /// Counts a fault that took effect on `machine`, under the machine's current role.
    pub(super) fn count_fault(&mut self, kind: &'static str, machine: usize) {
        let role = self.role(machine);
        self.counters.count_for(kind, role);
    }

    /// Returns the machine's current role in the Raft group.
    pub(super) fn role(&self, machine: usize) -> Role {
        let machine = &self.machines[machine];
        let Some(process) = machine.process.as_ref().filter(|_| machine.is_participant()) else { return Role::Outside };
        if process.node.is_leader() {
            return Role::Leader;
        }
        match self.checker.configuration() {
            Some(c) if c.voters.contains(&machine.node) || c.outgoing.contains(&machine.node) => Role::Follower,
            Some(c) if c.is_member(machine.node) => Role::Learner,
            _ => Role::Outside,
        }
    }

    /// Applies `act` to every machine. Returns whether it took effect on any.
    fn for_each_machine(&mut self, mut act: impl FnMut(&mut Self, usize) -> bool) -> bool {
        let results: Vec<bool> = (0..self.machines.len()).map(|agent| act(self, agent)).collect();
        results.contains(&true)
    }

    /// Returns the current leader. If several nodes claim leadership, returns the one with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |m: &usize| {
            let machine = &self.machines[*m];
            machine.is_participant() && machine.process.as_ref().is_some_and(|p| p.node.is_leader())
        };
        (0..self.machines.len()).filter(leads).max_by_key(|m| self.machines[*m].main.durable.hard_state.term)
    }
}
