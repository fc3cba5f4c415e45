//! Reports sent and lost packets to the agents, as the transport does.

use super::plan::SECOND;
use super::world::World;
use crate::node::Input;

/// About the number of packets that a leader and an idle follower send to each other in a second.
const PACKETS_PER_SECOND: u64 = 20;

impl World {
    /// Reports one second on each link, if `interval_us` has completed one and any machine was ever lossy.
    pub(super) fn count_packets(&mut self, interval_us: u64) {
        if self.at % SECOND >= interval_us || self.network.lossy.is_empty() && !self.plan.knobs.boots {
            return;
        }
        for machine in 0..self.machines.len() {
            let Some(process) = self.machines[machine].process.as_ref().filter(|it| it.paused_until <= self.at) else {
                continue;
            };
            let other_end = |(link, side): (u64, usize)| &self.network.links[&link].ends[1 - side];
            let ends = self.network.links_of(machine, process.run_id).into_iter().map(other_end);
            let peers = std::collections::BTreeMap::from_iter(ends.map(|end| (end.node, end.machine)));
            for (node, other) in peers {
                let (loss, random) = (self.network.loss_between([machine, other]), &mut self.streams.network[machine]);
                let lost = (0..PACKETS_PER_SECOND).filter(|_| random.chance(loss)).count() as u64;
                self.feed(machine, Input::Packets { node, sent: PACKETS_PER_SECOND, lost });
            }
        }
    }
}
