//! Starts a replica's snapshots, and reports their results.

use super::Replica;
use crate::state::error::Error;
use crate::state::interpreter::Counters;
use crate::state::machine::StateMachine;
use crate::state::snapshots::{self, Draft};
use crate::state::task::Task;
use quorate_protocol::api::SnapshotInfo;
use quorate_protocol::log;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

impl<M: StateMachine> Replica<M> {
    /// Returns why this replica must not save its state.
    fn refusal(&self) -> Option<String> {
        if self.publisher.is_unable() {
            return Some("this replica is read-only".into());
        }
        if self.info.divergence.is_some() {
            return Some("a replica has diverged; see `quorate machine show`".into());
        }
        let guarded = self.shared.read();
        let lost = guarded.core.dropped_field.as_ref().filter(|_| !self.shared.accepts_loss.load(Ordering::Relaxed))?;
        Some(format!("it would lose data for good, {lost}, or call `Machine::accept_loss`"))
    }

    pub(super) async fn consider_snapshot(&mut self, counters: &Counters) {
        let is_due = self.policy.should_write(&self.info, counters, Instant::now());
        if !is_due && self.snapshot_requests.is_empty() {
            return;
        }
        if let Some(why) = self.refusal() {
            let error = Error::Snapshot { why };
            return self.snapshot_requests.drain(..).for_each(|reply| drop(reply.send(Err(error.clone()))));
        }
        let resume = self.cursor.command_position.min(self.cursor.event_position);
        let is_behind =
            resume < self.info.pin || self.info.snapshot.is_some_and(|last| last.commands > counters.commands);
        if is_behind {
            return;
        }
        self.snapshot_replies = std::mem::take(&mut self.snapshot_requests);
        let chunks_before = self.snapshot_replies.is_empty().then(|| {
            let (client, name) = (self.shared.client.clone(), self.info.name.clone());
            Task::spawn(async move { snapshots::count_chunks(&client, &name).await })
        });
        let shared = Arc::clone(&self.shared);
        // No command is applied meanwhile, but reads go on.
        let saved = snapshots::blocking(move || shared.read().core.save()).await;
        let (client, info, counters) = (self.shared.client.clone(), self.info.clone(), *counters);
        self.snapshot = Some(Task::spawn(async move {
            let bytes = saved.map_err(|why| Error::Snapshot { why: format!("the state cannot be saved ({why})") })?;
            let chunks_before = match chunks_before {
                Some(count) => Some(count.await?),
                None => None,
            };
            snapshots::write::<M>(&client, &info, Draft { bytes: bytes.into(), counters, resume, chunks_before }).await
        }));
    }

    pub(super) fn snapshot_finished(&mut self, written: Result<Option<SnapshotInfo>, Error>) {
        if let Err(error) = &written {
            log::warn!(machine = self.info.name, "a snapshot has failed: {error}");
        }
        if let Err(Error::Client(error)) = &written {
            self.publisher.check_permission(error);
        }
        // A poll in flight may not show this snapshot yet, and would cause another one.
        self.poll = None;
        self.policy.finished(written.as_ref().ok().and_then(|own| Some(own.as_ref()?.id)), Instant::now());
        let error = written.clone().err().filter(|_| !self.publisher.is_unable());
        self.shared.status.send_modify(|status| status.snapshot_error = error);
        if let Some(written) = written.transpose() {
            self.snapshot_replies.drain(..).for_each(|reply| drop(reply.send(written.clone())));
        }
    }
}
