//! Network faults: partitions, connection resets, slow readers and replayed gossip.
//! No partitions are injected while a second process runs on a disk copy (see "Limits" in the `sim` module).

use crate::node::Input;
use crate::sim::event::{Event, ProcessEvent};
use crate::sim::plan::{Action, SECOND};
use crate::sim::world::World;

/// The age from which a replayed gossip packet counts as old.
const OLD_US: u64 = 60 * SECOND;

impl World {
    /// Blocks each (sender, receiver) direction in `paths`.
    pub(super) fn cut(&mut self, paths: impl IntoIterator<Item = (usize, usize)>) -> bool {
        if self.machines.iter().any(|m| m.retired && m.is_up() && !m.lineage.is_clone) {
            self.log(format_args!("no partition is injected while a disk copy runs"));
            return false;
        }
        let before = self.network.cut.len();
        self.network.cut.extend(paths.into_iter().filter(|(from, to)| from != to));
        self.network.cut.len() > before
    }

    fn others(&self, agent: usize) -> Vec<usize> {
        (0..self.machines.len()).filter(|other| *other != agent).collect()
    }

    pub(super) fn block_inbound(&mut self, agent: usize) -> bool {
        let others = self.others(agent);
        self.cut(others.into_iter().map(|other| (other, agent)))
    }

    pub(super) fn block_outbound(&mut self, agent: usize) -> bool {
        let others = self.others(agent);
        self.cut(others.into_iter().map(|other| (agent, other)))
    }

    /// Partitions the machines in `left` from all others.
    pub(super) fn isolate(&mut self, left: &[usize]) -> bool {
        let right: Vec<usize> = (0..self.machines.len()).filter(|m| !left.contains(m)).collect();
        self.partition(left, &right)
    }

    fn partition(&mut self, left: &[usize], right: &[usize]) -> bool {
        let paths: Vec<_> = left.iter().flat_map(|a| right.iter().flat_map(|b| [(*a, *b), (*b, *a)])).collect();
        self.cut(paths)
    }

    pub(super) fn unplug(&mut self, agent: usize, for_us: u64) -> bool {
        self.network.unplugged.insert(agent);
        self.push(self.at + for_us, Event::PlugIn { machine: agent });
        self.isolate(&[agent])
    }

    pub(in crate::sim) fn plug_in(&mut self, machine: usize) {
        self.network.unplugged.remove(&machine);
        let unplugged = &self.network.unplugged;
        let stays_cut = |ends: [usize; 2]| !ends.contains(&machine) || ends.iter().any(|end| unplugged.contains(end));
        self.network.cut.retain(|(from, to)| stays_cut([*from, *to]));
        self.unstall();
    }

    pub(super) fn bridge(&mut self, agent: usize) -> bool {
        let others = self.others(agent);
        let (left, right) = others.split_at(others.len() / 2);
        self.partition(left, right)
    }

    pub(super) fn ring(&mut self) -> bool {
        let n = self.machines.len();
        let are_neighbors = |a: usize, b: usize| (a + 1) % n == b || (b + 1) % n == a;
        let paths: Vec<_> =
            (0..n).flat_map(|a| (0..n).map(move |b| (a, b))).filter(|(a, b)| !are_neighbors(*a, *b)).collect();
        self.cut(paths)
    }

    /// Alternately isolates and reconnects the agent.
    pub(super) fn flap(&mut self, agent: usize, times: u64, every_us: u64) -> bool {
        if times > 1 && self.clients_run {
            self.push(self.at + every_us, Event::Act { action: Action::Flap { agent, times: times - 1, every_us } });
        }
        if times.is_multiple_of(2) {
            return self.isolate(&[agent]);
        }
        let before = self.network.cut.len();
        self.network.cut.retain(|(from, to)| *from != agent && *to != agent);
        self.unstall();
        self.network.cut.len() < before
    }

    pub(in crate::sim) fn heal(&mut self) -> bool {
        let any = !self.network.cut.is_empty();
        let unplugged = &self.network.unplugged;
        self.network.cut.retain(|(from, to)| unplugged.contains(from) || unplugged.contains(to));
        self.unstall();
        any
    }

    pub(super) fn reset(&mut self, agent: usize) -> bool {
        let Some(run_id) = self.machines[agent].process.as_ref().map(|p| p.run_id) else { return false };
        let links = self.network.links_of(agent, run_id);
        for (link, side) in &links {
            self.link_down(*link, *side, "reset");
        }
        !links.is_empty()
    }

    pub(super) fn lose_bulk(&mut self, agent: usize) -> bool {
        let mut affected = Vec::new();
        for link in self.network.links.values_mut().filter(|l| l.ends.iter().any(|e| e.machine == agent)) {
            link.bulk_epoch += 1;
            let ends = [(&link.ends[0], &link.ends[1]), (&link.ends[1], &link.ends[0])];
            affected.extend(ends.map(|(mine, other)| (mine.machine, mine.run_id, mine.up, other.node)));
        }
        for (machine, run_id, up, node) in &affected {
            if *up && self.is_alive(*machine, *run_id) {
                self.counters.count("frames lost");
                self.feed(*machine, Input::FramesLost { node: *node });
            }
        }
        !affected.is_empty()
    }

    /// Stops the agent from reading for `for_us`. Frames queue up on its connections, which stay open.
    pub(super) fn slow_reader(&mut self, agent: usize, for_us: u64) -> bool {
        let begins = self.machines[agent].is_up() && self.network.not_reading.insert(agent);
        if begins {
            self.push(self.at + for_us, Event::ResumeReading { machine: agent });
        }
        begins
    }

    pub(in crate::sim) fn resume_reading(&mut self, agent: usize) {
        if self.network.not_reading.remove(&agent) {
            self.unstall();
        }
    }

    /// Redelivers all recorded gossip of the agent to its original receivers, over the current connections.
    pub(super) fn replay_gossip(&mut self, agent: usize) -> bool {
        let Some(run_id) = self.machines[agent].process.as_ref().map(|p| p.run_id) else { return false };
        let from = self.machines[agent].node;
        let old: Vec<_> = (0..self.machines.len())
            .filter_map(|to| Some((to, self.network.recorded_gossip.get(&(agent, to))?.clone())))
            .collect();
        let mut any = false;
        for (to, packets) in old {
            let Some((link, side)) = self.network.route(agent, run_id, self.machines[to].node) else { continue };
            let end = self.network.links[&link].ends[side].clone();
            for packet in packets.into_iter().filter(|packet| packet.node == from) {
                any = true;
                self.counters.count("gossip replayed");
                self.counters.add("gossip replayed after a minute", u64::from(self.at > packet.sent + OLD_US));
                let arrives = self.at + self.network.delay(&mut self.streams.network[agent]);
                self.push_to(
                    arrives,
                    end.machine,
                    end.run_id,
                    ProcessEvent::Datagram { link, from, bytes: packet.bytes },
                );
            }
        }
        any
    }
}
