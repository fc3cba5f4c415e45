//! Operator commands that rotate the authority or revoke an agent, and faults that destroy a copy of the access table.

use crate::sim::access_files;
use crate::sim::agent_identity::TablePromises;
use crate::sim::client::OperationKind;
use crate::sim::world::World;
use quorate_protocol::access::AccessRequest;

impl World {
    pub(super) fn rotate_authority(&mut self) -> bool {
        let Some(open) = self.checker.access_table().authority() else { return false };
        self.send_access_request(AccessRequest::Rotate { generation: open.generation }).is_some()
    }

    /// Has an operator revoke the agent and, once it is removed, let it join again with an empty disk.
    pub(super) fn revoke_agent(&mut self, agent: usize) -> bool {
        if self.has_recent_disk_loss() || self.machines[agent].identity.certified.is_none() {
            return false;
        }
        self.await_removal(agent);
        self.send_operator_command(OperationKind::RevokeAgent { agent }).is_some()
    }

    /// Kills the agent, and removes or corrupts the file of its access table.
    pub(super) fn lose_access_table(&mut self, agent: usize, is_removed: bool, down_us: u64) -> bool {
        self.kill(agent, down_us);
        let machine = &mut self.machines[agent];
        machine.promises = TablePromises { since_us: self.at, ..TablePromises::default() };
        access_files::destroy_table(&machine.disk, is_removed)
    }
}
