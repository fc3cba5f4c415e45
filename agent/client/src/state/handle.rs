//! The handle through which a program submits commands and reads a replica's state.

use super::encoding::{self, activation_record, command_record};
use super::error::{Error, StopReason};
use super::interpreter::{Constants, Outcome};
use super::machine::StateMachine;
use super::replica::Replica;
use super::shared::{Guarded, ReplicaStatus, Shared, SnapshotReply};
use super::submitter::{BATCH_COMMANDS_MAX, Queued, Sent, Submitter};
use super::task::Task;
use super::{reports, snapshots};
use crate::client::{Client, ClientError, ReadLevel, new_nonce};
use quorate_protocol::api::{MachineInfo, SnapshotInfo};
use quorate_protocol::limits::check_id;
use quorate_protocol::record::Record;
use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLock, RwLockReadGuard};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

/// How long a read after an offset waits for a command at that offset, before it asks the cluster what the offset is.
const AFTER_LOOKUP_DELAY: Duration = Duration::from_millis(20);

/// A replica of a state machine, opened by [`Client::machine`].
///
/// Cloning is cheap, and clones share the replica. It runs on background tasks until the last clone is dropped, or the
/// runtime on which it was opened shuts down.
pub struct Machine<M: StateMachine>(Arc<Handle<M>>);

struct Handle<M: StateMachine> {
    shared: Arc<Shared<M>>,
    /// The machine's information when it was opened.
    info: MachineInfo,
    is_read_only: bool,
    commands: mpsc::Sender<Queued<M::Output>>,
    snapshots: mpsc::Sender<SnapshotReply>,
    _tasks: [Task<()>; 2],
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied<O> {
    /// What [`StateMachine::apply`] returned.
    pub output: O,
    /// The command's offset. Pass it to [`ReadLevel::After`] to see the command's effect on another replica.
    pub offset: u64,
    /// Whether a command with the same id was applied before. `output` and `offset` are then those of that command.
    pub is_duplicate: bool,
}

impl<M: StateMachine> Clone for Machine<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M: StateMachine> std::fmt::Debug for Machine<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Machine").field("name", &self.name()).field("status", &self.status()).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Machine<M> {
    /// Loads the machine's snapshot, starts the replica, and waits until it has passed the records that `info` counts.
    pub(super) async fn start(client: Client, mut info: MachineInfo, is_read_only: bool) -> Result<Self, Error> {
        let core = snapshots::load(&client, &mut info).await;
        if !is_read_only && let Err(Error::Stopped(reason)) = &core {
            reports::stop(&client, &info, reason).await;
        }
        let core = core?;
        let random = new_nonce()?;
        let shared = Arc::new(Shared {
            client,
            streams: encoding::Streams::of(&info.name),
            status: watch::Sender::default(),
            accepts_loss: false.into(),
            sent: Arc::new(Sent::new(random)),
            interpreter: RwLock::new(Guarded { core, stopped: None, readable_from: 0 }),
        });
        let ((commands, queue), (snapshots, requests)) = (mpsc::channel(BATCH_COMMANDS_MAX), mpsc::channel(1));
        let replica = Replica::new(Arc::clone(&shared), info.clone(), is_read_only, random);
        let tasks = [
            Task::spawn(Arc::clone(&shared).supervise(replica.run(requests))),
            Task::spawn(Submitter::new(shared.client.clone(), info.clone(), Arc::clone(&shared.sent)).run(queue)),
        ];
        let machine = Self(Arc::new(Handle { shared, info, is_read_only, commands, snapshots, _tasks: tasks }));
        // A program that disagrees with the published events must not get a usable replica.
        let MachineInfo { commands, events, .. } = machine.0.info;
        let is_reached = |status: &ReplicaStatus| status.commands >= commands && status.compared >= events;
        machine.reach_by("the end of the log", |status| status.commands + status.compared, is_reached).await?;
        // A program that exits within a second would not get to report this from its poll.
        if !is_read_only {
            reports::progress(&machine.0.shared.client, &machine.0.info, u64::MAX).await;
        }
        Ok(machine)
    }

    /// Returns the machine's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.info.name
    }

    /// Returns this replica's progress.
    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        self.0.shared.status.borrow().clone()
    }

    /// Appends `command` to the log, and returns its output once this replica has applied it.
    ///
    /// The command is never applied twice, although the client resends it after a failure. Concurrent calls share an
    /// append.
    ///
    /// # Errors
    /// A command that cannot be decoded from its own JSON is not sent. Once the machine is dropped, every command fails.
    ///
    /// If the cluster stays unavailable until the client's timeout, the command may or may not be in the log; see
    /// [`Error::is_safe_to_repeat`]. Use [`submit_once`](Self::submit_once) to retry safely in that case.
    ///
    /// # Cancel safety
    /// If the future is dropped, the command is applied once or not at all. Other commands are not affected.
    pub async fn submit(&self, command: &M::Command) -> Result<Applied<M::Output>, Error> {
        applied(self.send(self.record(command, None)?).await?)
    }

    /// Like [`submit`](Self::submit), but applies at most one command with this `id`, whichever process submits it.
    ///
    /// A later command with the same id is not applied, even if it differs, and gets the first one's output. Ids are
    /// remembered within the machine's [`IdLimits`](super::IdLimits), by default for 24 hours.
    ///
    /// # Errors
    /// It is safe to repeat the call after any error.
    ///
    /// # Cancel safety
    /// If the future is dropped, the command may still be applied. Retry with the same id.
    pub async fn submit_once(&self, id: &str, command: &M::Command) -> Result<Applied<M::Output>, Error> {
        check_id("id", id).map_err(|illegal| invalid(illegal.to_string()))?;
        applied(self.send(self.record(command, Some(id))?).await?)
    }

    /// Calls `read` with the state, once it is as recent as `level` requires.
    ///
    /// | level | the state includes | cost |
    /// |---|---|---|
    /// | [`Committed`](ReadLevel::Committed) | what this replica has applied, including its own commands | none; works without a cluster |
    /// | [`After`](ReadLevel::After) | all commands up to that offset | none if the replica has them |
    /// | [`Linear`](ReadLevel::Linear) | all commands that were acknowledged before this call | a round trip to the leader |
    ///
    /// No command is applied while `read` runs, so it should be short.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn read<T>(&self, level: ReadLevel, read: impl FnOnce(&M) -> T) -> Result<T, Error> {
        self.check_running()?;
        match level {
            ReadLevel::Committed => {}
            ReadLevel::Linear | ReadLevel::Auto => self.catch_up().await?,
            ReadLevel::After(offset) => self.pass(offset).await?,
        }
        loop {
            if let Some(guarded) = self.readable()? {
                return Ok(read(&guarded.core.state));
            }
            let commands = self.0.shared.read().readable_from;
            self.reach("its earlier position", |status| status.commands >= commands).await?;
        }
    }

    /// Calls `check` with the state, and again after it changes, until it returns a value. There is no timeout. One call
    /// may follow several commands, so `check` does not see every state.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_until<T>(&self, mut check: impl FnMut(&M) -> Option<T>) -> Result<T, Error> {
        let mut changes = self.0.shared.status.subscribe();
        loop {
            if let Some(value) = self.readable()?.and_then(|guarded| check(&guarded.core.state)) {
                return Ok(value);
            }
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// Makes `version` the active version on all replicas, from this point in the log on. An earlier version stays
    /// inactive. Upgrade all replicas first: those that do not implement `version` stop.
    ///
    /// # Cancel safety
    /// If the future is dropped, the version may still be activated. It is safe to repeat the call.
    pub async fn activate(&self, version: u32) -> Result<(), Error> {
        if !(1..=M::VERSION).contains(&version) {
            return Err(invalid(format!("this program implements the versions 1 to {}, not {version}", M::VERSION)));
        }
        if self.status().version < version {
            self.send(activation_record(version, self.0.info.id)).await?;
            self.reach("the activation", |status| status.version >= version).await?;
        }
        Ok(())
    }

    /// Waits until the events of all commands that this replica has applied are published.
    ///
    /// Call this before the last replica exits. Otherwise its last events are published when a replica runs again.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn flush(&self) -> Result<(), Error> {
        let events = self.0.shared.read().core.outbox.end() - 1;
        let is_published = |status: &ReplicaStatus| status.published >= events;
        self.reach_by("the publication of its events", |status| status.published, is_published).await
    }

    /// Lets this replica save snapshots although it has dropped fields, which makes their loss permanent.
    ///
    /// Call this if you have removed a field on purpose, and [`ReplicaStatus::loss`] names it.
    pub fn accept_loss(&self) {
        self.0.shared.accepts_loss.store(true, Ordering::Relaxed);
    }

    /// Writes a snapshot of this replica's state now. Replicas do that by themselves when it is due.
    ///
    /// # Cancel safety
    /// If the future is dropped, the snapshot may still be written.
    pub async fn snapshot(&self) -> Result<SnapshotInfo, Error> {
        let (reply, written) = oneshot::channel();
        let _ = self.0.snapshots.send(reply).await;
        match written.await {
            Ok(result) => result,
            Err(_) => Err(self.stopped().await.into()),
        }
    }

    /// Waits until the replica stops for good, and returns the reason. An unavailable cluster does not stop it.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn stopped(&self) -> StopReason {
        let mut changes = self.0.shared.status.subscribe();
        loop {
            if let Some(reason) = changes.borrow_and_update().stopped.clone() {
                return reason;
            }
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    fn check_running(&self) -> Result<(), StopReason> {
        self.0.shared.status.borrow().stopped.clone().map_or(Ok(()), Err)
    }

    /// Locks the state for reading. Returns `None` while it is older than what readers have seen.
    fn readable(&self) -> Result<Option<RwLockReadGuard<'_, Guarded<M>>>, StopReason> {
        self.check_running()?;
        let guarded = self.0.shared.read();
        match &guarded.stopped {
            None => Ok((guarded.core.counters.commands >= guarded.readable_from).then_some(guarded)),
            Some(reason) => Err(reason.clone()),
        }
    }

    fn record(&self, command: &M::Command, id: Option<&str>) -> Result<Record, Error> {
        let record = command_record(command, M::command_version(command), id).map_err(invalid)?;
        let (bytes, limit) = (record.value.len(), Constants::of(&self.0.info).event_bytes_max);
        if bytes > limit {
            return Err(invalid(format!("the command has {bytes} bytes as JSON, but the log's limit is {limit}")));
        }
        Ok(record)
    }

    async fn send(&self, mut record: Record) -> Result<(u64, Outcome<M::Output>), Error> {
        if self.0.is_read_only {
            return Err(invalid("this replica is read-only; open the machine without `read_only`".into()));
        }
        self.check_running()?;
        record.stream.clone_from(&self.0.shared.streams.commands);
        let (reply, outcome) = oneshot::channel();
        let _ = self.0.commands.send((record, reply)).await;
        match outcome.await {
            Ok(result) => result,
            Err(_) => Err(Error::Interrupted(self.stopped().await)),
        }
    }

    /// Waits for the last command in the log. The log's last offset would not do, because it may belong to another stream.
    async fn catch_up(&self) -> Result<(), Error> {
        let commands = snapshots::refresh(&self.0.shared.client, &self.0.info).await?.commands;
        self.reach("the end of the log", |status| status.commands >= commands).await
    }

    /// Waits until all commands up to `offset` are applied.
    async fn pass(&self, offset: u64) -> Result<(), Error> {
        let look_up = async {
            sleep(AFTER_LOOKUP_DELAY).await;
            self.0.shared.client.wait_for(offset.saturating_add(1)).await?;
            self.catch_up().await
        };
        tokio::select! {
            biased;
            reached = self.reach("that offset", |status| status.position > offset) => reached,
            // Other streams may move the position for ever, so this branch also enforces the timeout.
            looked_up = look_up => looked_up,
        }
    }

    /// Waits until the replica's status satisfies `is_reached`. Fails if the replica applies no command for the client's
    /// timeout.
    async fn reach(&self, what: &str, is_reached: impl Fn(&ReplicaStatus) -> bool) -> Result<(), Error> {
        self.reach_by(what, |status| status.commands, is_reached).await
    }

    /// Waits until the replica's status satisfies `is_reached`. Fails if `progress` is constant for the client's timeout.
    async fn reach_by(
        &self,
        what: &str,
        progress: fn(&ReplicaStatus) -> u64,
        is_reached: impl Fn(&ReplicaStatus) -> bool,
    ) -> Result<(), Error> {
        let mut changes = self.0.shared.status.subscribe();
        loop {
            let before = progress(&changes.borrow());
            let done = changes.wait_for(|status| status.stopped.is_some() || is_reached(status));
            if timeout(self.0.shared.client.timeout(), done).await.is_ok() {
                return Ok(self.check_running()?);
            }
            let status = self.status();
            if before == progress(&status) {
                let cause = status.trouble.map(|error| format!(": {}", error.what())).unwrap_or_default();
                return Err(ClientError::TimedOut { why: format!("the replica has not reached {what}{cause}") }.into());
            }
        }
    }
}

fn applied<O: serde::de::DeserializeOwned>((offset, outcome): (u64, Outcome<O>)) -> Result<Applied<O>, Error> {
    match outcome {
        Outcome::Applied(output) => Ok(Applied { output, offset, is_duplicate: false }),
        Outcome::Duplicate(first) => match encoding::decode(&first.output) {
            Ok(output) => Ok(Applied { output, offset: first.offset, is_duplicate: true }),
            Err(error) => Err(invalid(format!(
                "a command with this id was applied at offset {}, but its output cannot be decoded ({error})",
                first.offset
            ))),
        },
        Outcome::Rejected(reason) => Err(Error::Rejected { offset, reason }),
        Outcome::Activated => Err(Error::OutputUnknown { offset }),
    }
}

fn invalid(why: String) -> Error {
    ClientError::Invalid { why }.into()
}
