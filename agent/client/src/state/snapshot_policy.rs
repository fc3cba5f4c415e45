//! Decides when a replica writes a snapshot.

use super::interpreter::Counters;
use crate::client::backoff;
use quorate_primitives::Backoff;
use quorate_protocol::api::MachineInfo;
use std::time::Duration;
use tokio::time::Instant;

/// Commands of less than this size since the last snapshot cause a new one only after [`SMALL_INTERVAL`]. Otherwise a
/// tiny state would be saved after every few commands.
const COMMAND_BYTES_MIN: u64 = 1 << 20;
const SMALL_INTERVAL: Duration = Duration::from_mins(1);
/// How long a replica leaves a snapshot to the replica that wrote the last one, at least. Each adds up to the same again.
const TAKEOVER_DELAY: Duration = Duration::from_millis(1500);
/// The assumed speed of writing a snapshot, which extends that delay for large states.
const BYTES_PER_SECOND: u64 = 10 << 20;

/// The state from which a replica decides about its next snapshot.
#[derive(Debug)]
pub(super) struct SnapshotPolicy {
    takeover_delay: Duration,
    /// The id of the last snapshot that this replica has written.
    own: Option<u64>,
    /// The id of the newest snapshot, and when this replica learned of it.
    newest: (Option<u64>, Instant),
    due_since: Option<Instant>,
    backoff: Backoff,
    not_before: Instant,
}

impl SnapshotPolicy {
    pub(super) fn new(random: u64, now: Instant) -> Self {
        Self {
            takeover_delay: TAKEOVER_DELAY + TAKEOVER_DELAY * (random % 1000) as u32 / 1000,
            own: None,
            newest: (None, now),
            due_since: None,
            backoff: backoff::SNAPSHOT,
            not_before: now,
        }
    }

    /// Returns whether to write a snapshot now. `info` must have been fetched after this replica's last snapshot.
    pub(super) fn should_write(&mut self, info: &MachineInfo, own: &Counters, now: Instant) -> bool {
        let (id, last) = (info.snapshot.map(|snapshot| snapshot.id), info.snapshot.unwrap_or_default());
        if id != self.newest.0 {
            (self.newest, self.due_since, self.backoff) = ((id, now), None, backoff::SNAPSHOT);
        }
        let since = own.command_bytes.saturating_sub(last.command_bytes);
        let is_worthwhile = since >= COMMAND_BYTES_MIN || now - self.newest.1 >= SMALL_INTERVAL;
        let is_wanted = since > 2 * last.bytes && is_worthwhile || info.blocks_retention || info.is_snapshot_requested;
        if !is_wanted || info.divergence.is_some() || own.commands < last.commands {
            self.due_since = None;
            return false;
        }
        let delay = self.takeover_delay + Duration::from_secs(last.bytes / BYTES_PER_SECOND);
        let waited = now - *self.due_since.get_or_insert(now);
        now >= self.not_before && (id.is_some() && id == self.own || waited >= delay)
    }

    /// Records the id of a snapshot that was written, or that none was.
    pub(super) fn finished(&mut self, id: Option<u64>, now: Instant) {
        (self.own, self.due_since) = (id, None);
        if id.is_none() {
            self.not_before = now + self.backoff.advance();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::api::SnapshotInfo;

    const LATER: Duration = Duration::from_secs(10);

    fn machine(snapshot_bytes: u64) -> MachineInfo {
        let snapshot = SnapshotInfo { id: 7, bytes: snapshot_bytes, ..Default::default() };
        MachineInfo { snapshot: Some(snapshot), ..Default::default() }
    }

    fn after(command_bytes: u64) -> Counters {
        Counters { command_bytes, ..Counters::default() }
    }

    #[test]
    fn last_writer_continues_once_commands_exceed_twice_the_snapshot() {
        let (now, info) = (Instant::now(), machine(5 << 20));
        let (mut writer, mut other) = (SnapshotPolicy::new(1, now), SnapshotPolicy::new(2, now));
        writer.finished(Some(7), now);
        assert!(!writer.should_write(&info, &after(10 << 20), now));
        assert!(writer.should_write(&info, &after(11 << 20), now));
        assert!(!other.should_write(&info, &after(11 << 20), now));
        assert!(other.should_write(&info, &after(11 << 20), now + LATER));
    }

    #[test]
    fn tiny_state_is_saved_once_a_minute_and_never_without_commands() {
        let (now, info) = (Instant::now(), machine(10));
        let mut policy = SnapshotPolicy::new(1, now);
        policy.finished(Some(7), now);
        assert!(!policy.should_write(&info, &after(100), now));
        assert!(!policy.should_write(&info, &after(0), now + SMALL_INTERVAL));
        assert!(policy.should_write(&info, &after(100), now + SMALL_INTERVAL));
    }
}
