//! Routes the results of disk operations, peer messages and signals to the components of a replica.

use super::Replica;
use super::confirmations::Waiter;
use super::leadership::Leadership;
use super::leadership::RoleChange;
use super::requests::PeerRequest;
use crate::node::context::{NodeSignal, ReplicaSignal, SnapshotSpace};
use crate::node::host::Host;
use crate::node::io::StorageInput;
use crate::node::message::{LogMessage, RaftMessage};
use crate::node::state_message::StateMessage;
use quorate_raft::wal::Space;
use quorate_raft::{BootId, Input, LogIndex, NodeId, Now, Outcome};

impl Replica {
    /// Handles the result of a disk operation, as reported by the disk threads.
    #[inline]
    pub(crate) fn handle_storage(&mut self, host: &Host, now: Now, input: StorageInput) {
        let cx = &mut self.cx;
        match input {
            StorageInput::Written { ticket } => self.log.written(cx, now, ticket),
            StorageInput::HardStateWritten { ticket } => cx.raft.handle(now, Input::HardStatePersisted { ticket }),
            StorageInput::Space { free, total, waits } => {
                self.leadership.on_space_report(host, cx, now, Space { free, total }, waits);
            }
            StorageInput::WriteRefused { why } => self.log.write_refused(cx, &why),
            StorageInput::Fetched { token, entries } => self.log.fetched(host, cx, now, token, entries),
            StorageInput::Compacted { token, job, result } => self.log.job_stepped(cx, now, token, job, result),
            StorageInput::Erasable(found) => self.log.erasable_found(cx, now, found),
            StorageInput::FileRestored(result) => self.log.lost_files.report(cx, now.mono, result),
            StorageInput::Damaged { ranges } => self.log.repair.update_damage(cx, now, ranges),
            StorageInput::Repaired { id, result } => self.log.repair_written(host, cx, now, id, result),
            StorageInput::Checkpointed { index, result } => self.log.checkpoint_saved(host, cx, now, index, result),
            StorageInput::StateRead { token, found } => self.log.snapshots.chunk_read(host, cx, token, found),
            StorageInput::StateChecked { id, result } => self.log.snapshot_decoded(host, cx, now, id, result),
            StorageInput::StatesDamaged { kept, damaged } => self.log.checkpoints.damaged(cx, kept, &damaged),
        }
    }

    // ---- peers ----

    /// Handles a message from the agent `node` about this log. Returns a request that a replica does not serve.
    #[inline]
    pub(crate) fn handle_message(
        &mut self,
        host: &Host,
        now: Now,
        node: NodeId,
        message: LogMessage,
    ) -> Option<PeerRequest> {
        let cx = &mut self.cx;
        match message {
            LogMessage::Raft(message) => self.handle_raft(host, now, node, *message),
            LogMessage::Forward { id, append } => {
                self.appends.accept_forwarded(host, cx, now, (node, id), append, None);
            }
            LogMessage::ForwardOnTerms { id, append, terms: options } => {
                self.appends.accept_forwarded(host, cx, now, (node, id), append, Some(options));
            }
            LogMessage::Forwarded { id, result } => self.appends.handle_response(cx, now, node, id, result),
            LogMessage::Ask { id, timeout_ms, ask } => {
                return self.handle_peer_request(host, now, (node, id, timeout_ms), ask);
            }
            LogMessage::Answered { id, result } => self.leader_requests.handle_response(cx, node, id, result),
            LogMessage::RepairRequest { id, seed, first, last } => {
                self.log.handle_repair_request(host, cx, now, (node, id, seed), (first, last));
            }
            LogMessage::RepairReply { id, has } => self.log.handle_repair_response(host, cx, now, node, id, has),
            LogMessage::Chain { seed, mark } => self.log.handle_chain_hash(host, cx, now, node, seed, mark),
            LogMessage::State { seed, message } => match *message {
                StateMessage::Take { until, bytes } => {
                    self.leadership.on_use_reserve_request(cx, now, node, until, bytes)
                }
                StateMessage::SnapshotSpace { after, bytes } if cx.log_seed() == Some(seed) => {
                    Leadership::on_snapshot_space(cx, node, SnapshotSpace { after, bytes, received_at: now.mono });
                }
                StateMessage::Unreachable { voters } => {
                    self.tolerance.unreachable.received(host, cx, now, node, voters)
                }
                message => self.log.handle_state_message(host, cx, now, node, seed, message),
            },
        }
        None
    }

    fn handle_raft(&mut self, host: &Host, now: Now, node: NodeId, message: RaftMessage) {
        let cx = &mut self.cx;
        if cx.raft.leader() == Some(node) || cx.leading.is_transferring {
            self.recent.record_leader_contact(now.mono);
        }
        self.log.received(host, cx, now, node, message);
        self.observe_term(host, now, node);
    }

    /// Records for diagnostics that `by` has advanced the term, if it has changed.
    fn observe_term(&mut self, host: &Host, now: Now, by: NodeId) {
        if self.recent.observe_term(now.mono, self.cx.raft.term(), by, host.leader_silence_timeout())
            && let Some(from) = self.recent.last_leader()
        {
            self.leadership.handovers.record(host, &self.cx, now.mono, from);
        }
    }

    /// Handles the first connection to `node`. The peer must already be in `host.peers`.
    pub(crate) fn handle_peer_up(&mut self, host: &Host, now: Now, node: NodeId) {
        self.restart_replication(host, now, node);
        self.log.repair.peer_up(host, &self.cx, now, node);
        self.log.snapshots.peer_up(host, &mut self.cx, node);
    }

    /// Handles the loss of the last connection to `node`.
    pub(crate) fn handle_peer_down(&mut self, host: &Host, now: Now, node: NodeId) {
        self.cx.clocks.forget(node);
        self.cx.raft.handle(now, Input::PeerDown { peer: node });
        self.log.peer_down(host, &self.cx, node);
        self.abandon_forwarded(host, now, node);
    }

    /// Handles the loss of one of several connections to `node`. Messages in flight on that connection are lost too.
    /// Raft retransmits its own messages. A forwarded append cannot safely be sent again, so the client is informed at
    /// once that the outcome is unknown.
    pub(crate) fn handle_frames_lost(&mut self, host: &Host, now: Now, node: NodeId) {
        // Restart replication now. Otherwise, if a large entry was lost, the leader would resend it only after its long
        // send timeout.
        self.restart_replication(host, now, node);
        self.log.frames_lost(host, &self.cx, node);
        self.abandon_forwarded(host, now, node);
    }

    /// On the leader, sends `node` all entries again that it has not acknowledged.
    pub(crate) fn restart_replication(&mut self, host: &Host, now: Now, node: NodeId) {
        if let Some(connected) = host.peers.get(node) {
            self.cx.raft.handle(now, Input::PeerUp { peer: node, boot: BootId(connected.boot) });
        }
    }

    fn abandon_forwarded(&mut self, host: &Host, now: Now, node: NodeId) {
        self.appends.peer_lost(host, &mut self.cx, now, node);
        self.leader_requests.peer_lost(&mut self.cx, node);
        self.cx.request_tick(now);
    }

    // ---- signals ----

    #[inline]
    pub(crate) fn handle_signal(&mut self, host: &Host, now: Now, signal: ReplicaSignal) {
        let cx = &mut self.cx;
        match signal {
            ReplicaSignal::Ended { ticket, outcome } => self.handle_outcome(host, now, ticket, outcome),
            ReplicaSignal::Applied { control } => self.handle_applied(host, now, control),
            ReplicaSignal::RoleChanged => drop(self.handle_role_change(host, now)),
            ReplicaSignal::KeyBarrier { id, result } => self.keys.barrier_ended(cx, now, id, result),
            ReplicaSignal::ReadReady { ticket, index } => self.handle_read_ready(host, now, ticket, index),
            ReplicaSignal::LeaderChanged => self.handle_leader_change(host, now),
            ReplicaSignal::Bootstrap => self.log.bootstrap(host, cx, now),
            ReplicaSignal::BootstrapJointly(proposal) => self.log.bootstrap_jointly(host, cx, now, &proposal),
            ReplicaSignal::Transfer(reason) => self.leadership.transfer(host, cx, now, reason),
            ReplicaSignal::TransferToOneOf(successors, reason) => {
                self.leadership.transfer_to_one_of(host, cx, now, &successors, reason);
            }
            ReplicaSignal::Checkpoint { durable } => self.log.checkpoints.save_soon(host, cx, now.mono, durable),
        }
    }

    fn handle_read_ready(&mut self, host: &Host, now: Now, ticket: u64, index: LogIndex) {
        self.leader_requests.check_read_index(host, &mut self.cx, ticket, index);
        self.cx.confirmations.on_read_index(ticket, index);
        self.end_applied_confirmations(now);
    }

    #[inline]
    fn end_applied_confirmations(&mut self, now: Now) {
        while let Some((ticket, waiter, is_confirmed)) =
            self.cx.confirmations.next_applied(&self.cx.raft, self.cx.applied.index)
        {
            self.end_confirmation(now, ticket, waiter, is_confirmed);
        }
    }

    /// Passes the outcome of a confirmation of the leader to the component that waits for it.
    fn end_confirmation(&mut self, now: Now, ticket: u64, waiter: Waiter, is_confirmed: bool) {
        let cx = &mut self.cx;
        match waiter {
            Waiter::Read => self.leader_requests.on_confirmation(cx, ticket, is_confirmed),
            Waiter::Append => self.appends.on_confirmation(cx, now, ticket, is_confirmed),
            Waiter::KeyWrites(_) => self.keys.writes.on_confirmation(cx, ticket, is_confirmed),
            Waiter::Command(id) => self.commands.on_confirmation(cx, now, (id, ticket), is_confirmed),
            Waiter::Access => cx.signal(NodeSignal::AccessConfirmation { ticket, is_confirmed }),
        }
    }

    /// Passes the outcome of a Raft operation to the component that is waiting for `ticket`. The outcome is dropped if
    /// that request has already timed out.
    #[inline]
    fn handle_outcome(&mut self, host: &Host, now: Now, ticket: u64, outcome: Outcome) {
        let cx = &mut self.cx;
        if self.appends.handle_outcome(cx, now, ticket, outcome)
            || self.log.handle_marker_outcome(cx, now, ticket, outcome)
        {
            return;
        }
        if self.leadership.on_outcome(host, cx, now, ticket, outcome) {
            // The leadership transfer has ended, so retry the appends that were held back during it.
            self.appends.retry(host, cx, now);
        } else if let Some((waiter, _)) = cx.confirmations.remove(ticket) {
            self.end_confirmation(now, ticket, waiter, false);
        }
    }

    /// Completes the requests that were waiting for the entries just applied.
    #[inline]
    pub(crate) fn handle_applied(&mut self, host: &Host, now: Now, control: bool) {
        self.end_applied_confirmations(now);
        self.leader_requests.complete_awaits(host, &mut self.cx);
        self.appends.applied(host, &mut self.cx, now);
        self.keys.writes.applied(&mut self.cx);
        self.commands.applied(&mut self.cx, now);
        // Request an early tick only for control entries. The other entries are record batches, which change neither
        // the member registry nor the Raft group.
        if control {
            self.cx.request_tick(now);
        }
    }

    /// Handles a change of term, leader or role. Returns `None` if none of them differs from the last call.
    pub(crate) fn handle_role_change(&mut self, host: &Host, now: Now) -> Option<RoleChange> {
        let change = self.leadership.role_changed(host, &mut self.cx, now)?;
        self.observe_term(host, now, host.me);
        let cx = &mut self.cx;
        self.appends.role_changed(host, cx, change.lost_leadership);
        // Fail all queued commands, because a command must not outlive the Raft term in which it was accepted.
        self.commands.leadership_lost(cx);
        self.keys.writes.leadership_lost(cx);
        self.handle_leader_change(host, now);
        self.cx.request_tick(now);
        Some(change)
    }

    fn handle_leader_change(&mut self, host: &Host, now: Now) {
        self.appends.leader_changed(host, &mut self.cx, now);
        self.leader_requests.leader_changed(host, &mut self.cx, now);
    }
}
