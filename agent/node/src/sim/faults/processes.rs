//! Process and clock faults: crashes, pauses, shutdowns, clock jumps and clock drift.
//!
//! The simulated disk decides which writes of a crashed process survive.

use crate::node::Input;
use crate::sim::event::{Event, ProcessEvent};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;

/// The downtime between two crashes of a crash loop.
const RESTART_US: u64 = 50 * MS;
/// A clock jump larger than this is also counted as "clock off by 74 years", the extreme jump that generated plans
/// contain.
const HUGE_JUMP_US: u64 = 70 * 365 * 86_400 * SECOND;

impl World {
    pub(in crate::sim) fn crash(&mut self, agent: usize, down_us: u64) -> bool {
        let up = self.machines[agent].is_up();
        if up {
            if self.has_bootstrap_vote(agent) && self.log_ids.is_empty() {
                self.counters.count("crashed with a bootstrap vote");
            }
            self.pending_power_loss.remove(&agent);
            self.power_off(agent, down_us);
        }
        up
    }

    pub(super) fn kill(&mut self, agent: usize, down_us: u64) -> bool {
        let up = self.machines[agent].is_up();
        if up {
            self.end_process(agent);
            self.machines[agent].disk.kill();
            self.start_at(agent, self.at + down_us);
        }
        up
    }

    pub(super) fn tear(&mut self, agent: usize, calls: u64, torn: bool, down_us: u64) -> bool {
        let up = self.machines[agent].is_up();
        if up && torn && self.machines.iter().all(|m| !m.corrupted) && self.may_wipe(agent) {
            // Torn (partly written) sectors can destroy acknowledged entries, so they are enabled only if the other
            // voters have those entries.
            self.machines[agent].disk.set_torn_sectors(true);
            self.machines[agent].corrupted = true;
            self.machines[agent].was_corrupted = true;
            self.machines[agent].corruption_known_at_start = self.machines[agent].start_count + 1;
        }
        if up {
            self.machines[agent].disk.power_off_after(calls);
            self.pending_power_loss.insert(agent, down_us);
        }
        up
    }

    /// Crashes the agent now, and again each time it has been up for `up_us`.
    pub(super) fn crash_loop(&mut self, agent: usize, times: u64, up_us: u64) -> bool {
        if times > 1 && self.clients_run {
            let action = Action::CrashLoop { agent, times: times - 1, up_us };
            self.push(self.at + RESTART_US + up_us, Event::Act { action });
        }
        self.crash(agent, RESTART_US)
    }

    pub(super) fn pause(&mut self, agent: usize, for_us: u64) -> bool {
        let until = self.at + for_us;
        let Some(process) = &mut self.machines[agent].process else { return false };
        if process.paused_until > until {
            return false;
        }
        process.paused_until = until;
        let run_id = process.run_id;
        self.push_to(until, agent, run_id, ProcessEvent::Resume);
        true
    }

    /// Requests a graceful shutdown, as a supervisor does. A suspended process does not react until it resumes.
    pub(super) fn stop(&mut self, agent: usize, down_us: u64) -> bool {
        let Some(process) = &self.machines[agent].process else { return false };
        let run_id = process.run_id;
        self.machines[agent].restart_delay_us = Some(down_us);
        self.push_to(self.at, agent, run_id, ProcessEvent::Input(Input::Stop));
        true
    }

    pub(super) fn jump_clock(&mut self, agent: usize, by_us: i64) -> bool {
        let machine = &mut self.machines[agent];
        machine.wall_us = machine.wall_us.saturating_add(by_us);
        self.count_fault(if by_us < 0 { "clock back" } else { "clock ahead" }, agent);
        if by_us.unsigned_abs() > HUGE_JUMP_US {
            self.count_fault("clock off by 74 years", agent);
        }
        true
    }

    /// Changes the rate of the agent's monotonic clock and reschedules its timer accordingly.
    pub(in crate::sim) fn set_clock_rate(&mut self, agent: usize, rate: u64) -> bool {
        self.machines[agent].clock_rate = rate;
        let at = self.at;
        let Some(process) = &mut self.machines[agent].process else { return false };
        process.clock.set_rate(at, rate);
        process.wake_at = None;
        let run_id = process.run_id;
        self.push_to(at, agent, run_id, ProcessEvent::DrainOutputs);
        true
    }
}
