//! The task of a replica: it applies commands, compares and publishes events, and writes snapshots.
//!
//! The replica reads its commands and its events as two independent streams. It learns of other replicas' snapshots,
//! and of what the agents and operators want, by polling the machine's information.

mod recovery;
mod saving;

use super::error::{Error, StopReason, stop_reason};
use super::feed::Feed;
use super::hashes::HashHistory;
use super::interpreter::{Counters, Outcome};
use super::machine::StateMachine;
use super::outbox::Comparison;
use super::publisher::Publisher;
use super::shared::{Shared, SnapshotReply};
use super::snapshot_policy::SnapshotPolicy;
use super::submitter::Callers;
use super::task::{Task, finished};
use super::{reports, snapshots};
use crate::client::{ClientError, Item};
use quorate_protocol::api::{MachineInfo, SnapshotInfo};
use quorate_protocol::log;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// The interval at which a replica polls the machine's information.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of commands that are applied under one lock, and the time after which no further one is. Readers
/// and the thread's other tasks wait for that long.
const COMMANDS_PER_LOCK: usize = 1024;
const LOCK_DURATION: Duration = Duration::from_millis(5);

/// The reason why a replica cannot continue from its current state.
enum Interruption {
    Stop(StopReason),
    /// A record that the replica needs is missing. The reason applies unless a snapshot covers it.
    Gap(StopReason),
    /// The event or snapshot at `offset` differs from this replica's results.
    Difference {
        offset: u64,
        detail: String,
        is_event: bool,
    },
}

/// The replica's position in the log, which a loaded snapshot replaces.
struct Cursor {
    commands: Feed,
    events: Feed,
    /// The offsets before which all commands are applied, and all events compared.
    command_position: u64,
    event_position: u64,
    hashes: HashHistory,
    /// The id of the snapshot that the state was loaded from.
    loaded: Option<u64>,
    /// Whether the replica has passed a difference that an operator has accepted, and has not agreed with a later
    /// snapshot yet.
    has_adopted: bool,
}

impl Cursor {
    fn at_pin<M: StateMachine>(shared: &Shared<M>, info: &MachineInfo) -> Self {
        let Counters { commands, next_offset, output_hash, .. } = shared.read().core.counters;
        let command_position = info.pin.max(next_offset);
        Self {
            commands: Feed::new(&shared.client, &shared.streams.commands, command_position),
            events: Feed::new(&shared.client, &shared.streams.events, info.pin),
            command_position,
            event_position: info.pin,
            hashes: HashHistory::new(commands, output_hash),
            loaded: info.snapshot.map(|snapshot| snapshot.id),
            has_adopted: false,
        }
    }
}

/// The background task of one replica.
pub(super) struct Replica<M: StateMachine> {
    shared: Arc<Shared<M>>,
    info: MachineInfo,
    cursor: Cursor,
    callers: Callers<M::Output>,
    publisher: Publisher,
    policy: SnapshotPolicy,
    poll: Option<Task<Result<MachineInfo, Error>>>,
    snapshot: Option<Task<Result<Option<SnapshotInfo>, Error>>>,
    /// The callers that wait for the next snapshot, and for the one that is being written.
    snapshot_requests: Vec<SnapshotReply>,
    snapshot_replies: Vec<SnapshotReply>,
    snapshots_loaded: u64,
}

impl<M: StateMachine> Replica<M> {
    /// Creates the task for a state that was loaded at the pin of `info`.
    pub(super) fn new(shared: Arc<Shared<M>>, info: MachineInfo, is_read_only: bool, random: u64) -> Self {
        let mut replica = Self {
            cursor: Cursor::at_pin(&shared, &info),
            callers: Callers::new(),
            publisher: Publisher::new(is_read_only, random),
            policy: SnapshotPolicy::new(random >> 32, Instant::now()),
            poll: None,
            snapshot: None,
            snapshot_requests: Vec::new(),
            snapshot_replies: Vec::new(),
            snapshots_loaded: info.snapshot.is_some().into(),
            shared,
            info,
        };
        replica.publisher.observe(replica.info.events + 1);
        replica.report_status();
        replica
    }

    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<SnapshotReply>) {
        let reason = loop {
            let handled = match self.follow(&mut requests).await {
                Interruption::Stop(reason) => Err(reason),
                Interruption::Gap(reason) => self.reload(reason).await,
                Interruption::Difference { offset, detail, is_event } => self.resolve(offset, detail, is_event).await,
            };
            if let Err(reason) = handled {
                break reason;
            }
        };
        log::error!(machine = self.info.name, "the replica has stopped: {reason}");
        // Report first if possible, because a program may exit as soon as its replica stops.
        let mut is_reported = self.report_stop(&reason).await;
        self.shared.stop(&reason);
        drop(requests);
        self.callers = Callers::new();
        self.snapshot_requests.clear();
        self.snapshot_replies.clear();
        self.snapshot = None;
        while !is_reported {
            sleep(POLL_INTERVAL).await;
            is_reported = self.report_stop(&reason).await;
        }
    }

    async fn follow(&mut self, requests: &mut mpsc::Receiver<SnapshotReply>) -> Interruption {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let has_more = match self.advance() {
                Ok(has_more) => has_more,
                Err(interruption) => return interruption,
            };
            let result = tokio::select! {
                received = self.cursor.commands.receive() => received.map_err(|error| self.unreadable(error, false)),
                received = self.cursor.events.receive() => received.map_err(|error| self.unreadable(error, true)),
                () = self.publisher.changed() => Ok(()),
                () = tokio::task::yield_now(), if has_more => Ok(()),
                _ = ticks.tick() => {
                    self.expire_callers();
                    self.start_poll();
                    Ok(())
                }
                Some(reply) = requests.recv() => {
                    self.snapshot_requests.push(reply);
                    self.poll = None;
                    self.start_poll();
                    Ok(())
                }
                polled = finished(&mut self.poll) => self.polled(polled).await,
                written = finished(&mut self.snapshot) => {
                    self.snapshot_finished(written);
                    Ok(())
                }
            };
            if let Err(interruption) = result {
                return interruption;
            }
        }
    }

    /// Processes the records that have arrived. Returns whether more can be processed without waiting.
    fn advance(&mut self) -> Result<bool, Interruption> {
        let result = self.apply_commands().and_then(|()| self.compare_events()).and_then(|()| self.compare_snapshot());
        self.report_status();
        // The status includes a command by the time that its caller continues.
        self.callers.answer();
        result?;
        let shared = Arc::clone(&self.shared);
        let outbox = &shared.read().core.outbox;
        self.publisher.schedule(&shared.client, &self.info, outbox);
        let is_blocked = outbox.is_full() && !self.may_forget_events(outbox.first());
        Ok(!self.cursor.commands.ready.is_empty() && !is_blocked)
    }

    /// Returns whether a full outbox can only be emptied by dropping its events. A replica that cannot publish them
    /// cannot write a snapshot either, so the events are not lost for the others.
    fn may_forget_events(&self, first: u64) -> bool {
        self.publisher.is_unable() && self.publisher.published_end() <= first
    }

    fn apply_commands(&mut self) -> Result<(), Interruption> {
        if self.cursor.commands.ready.is_empty() {
            return Ok(());
        }
        let shared = Arc::clone(&self.shared);
        let mut guarded = shared.write();
        let deadline = Instant::now() + LOCK_DURATION;
        for _ in 0..COMMANDS_PER_LOCK {
            let core = &mut guarded.core;
            if core.outbox.is_full() {
                if !self.may_forget_events(core.outbox.first()) {
                    break;
                }
                core.outbox.take();
            }
            let Some(item) = self.cursor.commands.ready.pop_front() else { break };
            let before = core.counters;
            if item.stored.seq != before.commands + 1 {
                let stream = shared.streams.commands.clone();
                return Err(Interruption::Gap(StopReason::Gap { stream, expected: before.commands + 1 }));
            }
            if let Some(replies) = shared.sent.claim(&item) {
                self.callers.begin_batch(replies);
            }
            let outcome = core
                .apply(&item, self.info.accepted_before)
                .inspect_err(|reason| guarded.stopped = Some(reason.clone()));
            let outcome = outcome.map_err(Interruption::Stop)?;
            warn_of_losses(&item, &outcome, &before, &guarded.core.counters);
            self.cursor.hashes.push(guarded.core.counters.output_hash);
            self.cursor.command_position = item.offset + 1;
            self.callers.push(item.offset, outcome);
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(())
    }

    fn compare_events(&mut self) -> Result<(), Interruption> {
        let Cursor { events, command_position, event_position, has_adopted, .. } = &mut self.cursor;
        if events.ready.is_empty() {
            return Ok(());
        }
        let outbox = &mut self.shared.write().core.outbox;
        while let Some(event) = events.ready.front() {
            self.publisher.confirm(event.stored.seq + 1);
            match outbox.compare(event, *command_position) {
                Comparison::Done => {}
                Comparison::Early => break,
                Comparison::Different(_) if event.offset < self.info.accepted_before => {
                    *has_adopted = true;
                    if !outbox.adopt(event, *command_position) {
                        break;
                    }
                }
                Comparison::Different(detail) => {
                    return Err(Interruption::Difference { offset: event.offset, detail, is_event: true });
                }
                Comparison::Gap => {
                    let stream = self.shared.streams.events.clone();
                    return Err(Interruption::Gap(StopReason::Gap { stream, expected: outbox.first() }));
                }
            }
            *event_position = event.offset + 1;
            events.ready.pop_front();
        }
        Ok(())
    }

    fn compare_snapshot(&mut self) -> Result<(), Interruption> {
        let Some(snapshot) = &self.info.snapshot else { return Ok(()) };
        let Some(own) = self.cursor.hashes.advance_to(snapshot.commands) else { return Ok(()) };
        if own == snapshot.output_hash {
            // The accepted difference cannot explain one from a later snapshot.
            self.cursor.has_adopted &= snapshot.offset < self.info.accepted_before;
            return Ok(());
        }
        let detail = format!("the outputs up to command {} differ from those in a snapshot", snapshot.commands);
        Err(Interruption::Difference { offset: snapshot.offset, detail, is_event: false })
    }

    fn report_status(&self) {
        let guarded = self.shared.read();
        let (counters, events) = (guarded.core.counters, guarded.core.outbox.end() - 1);
        let compared = guarded.core.outbox.first() - 1;
        let is_first_loss = guarded.stopped.is_none() && self.shared.status.borrow().loss.is_none();
        let loss = guarded.core.loss.as_ref().filter(|_| is_first_loss).cloned();
        drop(guarded);
        let trouble = self.cursor.commands.trouble().or_else(|| self.cursor.events.trouble());
        self.shared.status.send_if_modified(|status| {
            let (position, published) = (self.cursor.command_position, self.publisher.published_end().max(1) - 1);
            let is_modified = (status.position, status.published, status.events) != (position, published, events);
            let is_modified = std::mem::replace(&mut status.compared, compared) != compared || is_modified;
            if let (None, Some(error)) = (&status.trouble, &trouble) {
                log::warn!(machine = self.info.name, "the replica receives no records, and keeps trying: {error}");
            }
            status.trouble = trouble;
            if let Some(loss) = loss {
                log::warn!(machine = self.info.name, "the replica continues, but lacks data {loss}");
                status.loss = Some(loss);
            }
            (status.position, status.published, status.events) = (position, published, events);
            (status.commands, status.version) = (counters.commands, counters.version);
            (status.skipped, status.dropped_events) = (counters.skipped, counters.dropped_events);
            std::mem::replace(&mut status.snapshots_loaded, self.snapshots_loaded) != self.snapshots_loaded
                || is_modified
        });
    }

    /// Answers the callers whose commands a snapshot has skipped, or that have waited for the client's timeout.
    fn expire_callers(&mut self) {
        let (position, timeout) = (self.cursor.command_position, self.shared.client.timeout());
        self.shared.sent.expire(position, timeout);
        self.callers.expire(position, timeout);
    }

    fn unreadable(&self, error: ClientError, is_event: bool) -> Interruption {
        if !self.shared.client.is_trim(&error) {
            return Interruption::Stop(error.into());
        }
        let (core, streams) = (&self.shared.read().core, &self.shared.streams);
        Interruption::Gap(match is_event {
            true => StopReason::Gap { stream: streams.events.clone(), expected: core.outbox.first() },
            false => StopReason::Gap { stream: streams.commands.clone(), expected: core.counters.commands + 1 },
        })
    }

    fn start_poll(&mut self) {
        if self.poll.is_none() {
            let (client, info) = (self.shared.client.clone(), self.info.clone());
            let passed = if self.publisher.is_unable() { 0 } else { self.cursor.command_position };
            self.poll = Some(Task::spawn(async move {
                let info = snapshots::refresh(&client, &info).await?;
                reports::progress(&client, &info, passed).await;
                Ok(info)
            }));
        }
    }

    async fn polled(&mut self, polled: Result<MachineInfo, Error>) -> Result<(), Interruption> {
        match polled {
            Ok(info) => self.info = info,
            Err(error) if error.is_temporary() => {
                self.snapshot_requests.drain(..).for_each(|reply| drop(reply.send(Err(error.clone()))));
                return Ok(());
            }
            Err(error) => return Err(Interruption::Stop(stop_reason(error))),
        }
        self.publisher.observe(self.info.events + 1);
        let (counters, first_event) = {
            let core = &self.shared.read().core;
            (core.counters, core.outbox.first())
        };
        self.publisher.check_identity(&self.shared.client, first_event);
        // An idle stream does not move its position, and would keep the pin where it is.
        if self.info.commands <= counters.commands {
            self.cursor.command_position = self.cursor.command_position.max(self.info.log_end);
        }
        if self.info.events < first_event {
            self.cursor.event_position = self.cursor.event_position.max(self.info.log_end);
        }
        // A replica must not replace a snapshot that it disagrees with.
        self.compare_snapshot()?;
        if self.snapshot.is_none() {
            self.consider_snapshot(&counters).await;
        }
        Ok(())
    }
}

/// Logs skipped commands and dropped events. The warnings become rarer as their number grows.
fn warn_of_losses<O>(item: &Item, outcome: &Outcome<O>, before: &Counters, after: &Counters) {
    let (stream, offset) = (&item.stored.record.stream, item.offset);
    if let Outcome::Rejected(reason) = outcome
        && after.skipped.is_power_of_two()
    {
        log::warn!(stream, offset, total = after.skipped, "a command was skipped: {reason}");
    }
    if after.dropped_events.leading_zeros() < before.dropped_events.leading_zeros() {
        log::warn!(stream, offset, total = after.dropped_events, "an event cannot be appended, and was dropped");
    }
}
