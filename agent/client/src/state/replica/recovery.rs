//! Decides whether a replica continues after a gap or a difference, and reports its stop to the agents.

use super::{Cursor, Replica};
use crate::client::backoff;
use crate::state::error::{StopReason, stop_reason};
use crate::state::interpreter::Interpreter;
use crate::state::machine::StateMachine;
use crate::state::{reports, snapshots};
use quorate_protocol::log;

impl<M: StateMachine> Replica<M> {
    /// Continues from the newest snapshot. Fails with `otherwise` if the state was loaded from that snapshot already.
    pub(super) async fn reload(&mut self, otherwise: StopReason) -> Result<(), StopReason> {
        let loaded: Interpreter<M> = loop {
            self.refresh().await?;
            if self.info.snapshot.map(|snapshot| snapshot.id) == self.cursor.loaded {
                return Err(otherwise);
            }
            match snapshots::load(&self.shared.client, &mut self.info).await {
                Err(error) if error.is_temporary() => backoff::pause().await,
                loaded => break loaded.map_err(stop_reason)?,
            }
        };
        let mut guarded = self.shared.write();
        if matches!(otherwise, StopReason::Gap { .. }) && guarded.core.counters.commands >= loaded.counters.commands {
            // Only events were trimmed. Keep the state, so that no read goes back in time.
            guarded.core.outbox.skip_to(loaded.outbox.first());
        } else {
            log::info!(machine = self.info.name, "the replica continues from a snapshot at offset {}", self.info.pin);
            guarded.readable_from = guarded.readable_from.max(guarded.core.counters.commands);
            guarded.core = loaded;
            self.snapshots_loaded += 1;
            self.callers.abandon(self.cursor.command_position);
        }
        drop(guarded);
        self.cursor = Cursor::at_pin(&self.shared, &self.info);
        self.report_status();
        Ok(())
    }

    /// Decides whether a difference stops the replica. An operator may have accepted it.
    pub(super) async fn resolve(&mut self, offset: u64, detail: String, is_event: bool) -> Result<(), StopReason> {
        self.refresh().await?;
        let (is_accepted, diverged) = (offset < self.info.accepted_before, StopReason::Diverged { offset, detail });
        match is_event {
            true if is_accepted => Ok(()),
            false if is_accepted || self.cursor.has_adopted => self.reload(diverged).await,
            _ => Err(diverged),
        }
    }

    /// Fetches the machine's information, however long the cluster is unavailable.
    async fn refresh(&mut self) -> Result<(), StopReason> {
        self.poll = None;
        loop {
            self.expire_callers();
            match snapshots::refresh(&self.shared.client, &self.info).await {
                Err(error) if error.is_temporary() => backoff::pause().await,
                result => return result.map(|info| self.info = info).map_err(stop_reason),
            }
        }
    }

    /// Reports why the replica has stopped, unless it is read-only. Returns `false` if the report must be repeated.
    pub(super) async fn report_stop(&mut self, reason: &StopReason) -> bool {
        self.publisher.is_unable() || reports::stop(&self.shared.client, &self.info, reason).await
    }
}
