//! Faults that change the retention policy, trim the log, or delete checkpoints. After a trim, only the checkpoints
//! still hold the effects of the trimmed entries.

use crate::sim::client::OperationKind;
use crate::sim::plan::letter;
use crate::sim::world::World;
use quorate_protocol::retention::Policy;

impl World {
    /// Sets a retention limit of `records` records, or no limit for 0.
    pub(super) fn set_record_limit(&mut self, records: u64) -> bool {
        let policy = Policy::new(None, None, (records > 0).then_some(records));
        self.send_operator_command(OperationKind::SetRetention { policy }).is_some()
    }

    pub(super) fn trim_records(&mut self, behind: u64) -> bool {
        let next =
            self.leader().and_then(|leader| Some(self.machines[leader].process.as_ref()?.main.published.readable));
        let before = next.unwrap_or(0).saturating_sub(behind);
        before > 0 && self.send_operator_command(OperationKind::Trim { before }).is_some()
    }

    /// Deletes the agent's checkpoints. An agent with a trimmed log must then fetch a snapshot from its peers. So this
    /// fault is injected only if no other voter is itself waiting for a snapshot.
    pub(super) fn lose_checkpoints(&mut self, agent: usize, down_us: u64) -> bool {
        let me = self.machines[agent].node;
        let has_state = |node: &quorate_raft::NodeId| {
            self.machines.iter().any(|m| m.node == *node && m.is_participant() && m.has_state())
        };
        let active = self.active_configurations();
        let mut voters = active.iter().flat_map(|c| c.voters.iter().chain(&c.outgoing));
        let are_enough = !active.is_empty() && active.iter().all(|c| c.voters.len() > 2);
        let is_tolerable = are_enough && voters.all(|voter| *voter == me || has_state(voter));
        if !is_tolerable || !self.machines[agent].is_participant() || self.machines.iter().any(|m| m.corrupted) {
            self.log(format_args!("the checkpoints of {} are not deleted: others may need them", letter(agent)));
            return false;
        }
        self.kill(agent, down_us);
        let disk = self.machines[agent].disk.attach();
        for name in
            self.machines[agent].disk.names().iter().filter(|name| name.ends_with(".ckpt") && !name.contains('/'))
        {
            let _ = disk.remove(name);
        }
        let _ = disk.sync_dir();
        self.machines[agent].disk.kill();
        true
    }
}
