//! The simulated disk thread: writes queued batches as one group, which is durable once its fsync returns.
//!
//! `World`, not this module, notifies the node when the fsync completes.

use super::exit_reason::ExitReason;
use super::logs::LogName;
use super::machine::Machine;
use quorate_raft::PersistTicket;
use quorate_raft::wal::{Batch, Entry, Group, Space, WriteBlocked};

impl Machine {
    /// Writes all queued batches as one group. An fsync follows if anything was written.
    pub(super) fn write_group(&mut self, log: LogName) -> Result<Group, ExitReason> {
        let Some((stored, open)) = self.replica_mut(log).filter(|(_, open)| open.syncing.is_none()) else {
            return Ok(Group::default());
        };
        let group = open.queue.write_group(&mut open.writer);
        for (_, batch) in &group.written {
            if let Some(hard_state) = batch.hard_state {
                open.earlier_hard_state.get_or_insert(stored.durable.hard_state);
                stored.durable.hard_state = hard_state;
            }
            if let Some(remaining) = len_after_truncation(batch) {
                stored.durable.log.truncate(remaining);
                open.written.retain(|(index, _, _)| *index <= remaining as u64);
                open.on_disk.truncate(remaining);
            }
            let headers = batch.append.iter().map(Entry::header);
            open.written.extend(headers.map(|header| (header.index.0, header.term, header.chain)));
            open.on_disk.extend_from_slice(&batch.append);
        }
        if let Some((_, hard_state)) = group.ahead {
            open.earlier_hard_state = None;
            stored.durable.hard_state = hard_state;
        }
        open.waits_for_space = matches!(group.held, Some(WriteBlocked::NoSpace(_)));
        open.syncing = group.newest();
        match group.held {
            Some(WriteBlocked::Refused(error) | WriteBlocked::Failed(error)) => {
                // The failed write may still have truncated the log, so the truncated entries no longer count as
                // durable. The write may also have added data. That data was never synced, so recovery does not report
                // it as corruption.
                if let Some(remaining) = open.queue.front().and_then(len_after_truncation) {
                    stored.durable.log.truncate(remaining);
                }
                Err(ExitReason::Log(error))
            }
            _ => Ok(group),
        }
    }

    /// Returns the disk's free space and whether a write is waiting for space, if either has changed since the last
    /// report.
    pub(super) fn space_update(&mut self, log: LogName, at: u64) -> Option<(Space, bool)> {
        self.process.as_ref().filter(|p| p.paused_until <= at)?;
        let (_, open) = self.replica_mut(log)?;
        let current = (open.writer.space().ok()?, open.waits_for_space);
        (open.reported_space.replace(current) != Some(current)).then_some(current)
    }

    /// Completes the pending fsync. Returns the `PersistTicket` that identifies the newest write that is now durable.
    pub(super) fn sync_group(&mut self, log: LogName) -> Result<Option<PersistTicket>, ExitReason> {
        let Some((stored, open)) = self.replica_mut(log) else { return Ok(None) };
        let Some(ticket) = open.syncing.take() else { return Ok(None) };
        open.writer.sync().map_err(ExitReason::Log)?;
        open.earlier_hard_state = None;
        for (index, term, chain) in open.written.drain(..) {
            let at = index.saturating_sub(1) as usize;
            if at != stored.durable.log.len() {
                return Err(ExitReason::DataLost(format!(
                    "entry {index} was written after {} entries",
                    stored.durable.log.len()
                )));
            }
            stored.durable.log.push((term, chain));
        }
        // The log records when it has been idle for a while. Occasionally simulate such an idle period.
        if open.queue.is_empty() && ticket.0.is_multiple_of(4) {
            open.writer.mark_idle();
        }
        Ok(Some(ticket))
    }
}

/// Returns the number of entries that remain after the batch's truncation, if it has one.
fn len_after_truncation(batch: &Batch) -> Option<usize> {
    batch.truncate_from.map(|from| from.0.saturating_sub(1) as usize)
}
