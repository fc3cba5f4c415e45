//! The trait that a state machine implements, and the context in which it applies a command.

use super::nested_options;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::{Duration, SystemTime};

/// The error of [`StateMachine::save`] and [`StateMachine::load`].
pub type SnapshotError = Box<dyn std::error::Error + Send + Sync>;

/// A deterministic state machine. Its initial state is its [`Default`].
///
/// Every replica applies the same commands in the same order, and must get the same state, outputs and events.
/// [`check`](super::check) tests that.
pub trait StateMachine: Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A request to change the state. It is stored in the log as JSON.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command, which its submitter receives.
    type Output: Serialize + DeserializeOwned + Send + 'static;
    /// A fact for other programs. It is published as JSON. Use `()` if there are none.
    type Event: Serialize;

    /// The highest version that this program implements. A machine runs version 1 until
    /// [`Machine::activate`](super::Machine::activate) is called.
    const VERSION: u32 = 1;

    /// Applies one command.
    ///
    /// The result may depend only on `self`, `cx` and `command`: not on a clock, a random number generator, I/O, or the
    /// iteration order of a `HashMap`. Report a refused command in the output. A panic stops every replica at this
    /// command.
    ///
    /// This runs on the async runtime, so it must not block.
    fn apply(&mut self, cx: &mut Context<Self::Event>, command: Self::Command) -> Self::Output;

    /// Returns the version that introduced `command`. Replicas reject it until that version is active.
    fn command_version(_command: &Self::Command) -> u32 {
        1
    }

    /// Returns the type of an event's record, by which readers and SQL views select it.
    fn event_type(_event: &Self::Event) -> &str {
        ""
    }

    /// Returns the key of an event's record.
    fn event_key(_event: &Self::Event) -> String {
        String::new()
    }

    /// Returns the limits for the ids of [`Machine::submit_once`](super::Machine::submit_once) while `version` is
    /// active. They decide which commands are applied, so change them only with a new version.
    fn id_limits(_version: u32) -> IdLimits {
        IdLimits::default()
    }

    /// Serializes the state in the format of `version`, which is the active version. Programs that implement only that
    /// version must be able to load the result. The default is MessagePack with field names.
    ///
    /// # Errors
    /// After an error, no snapshot is written. The replica goes on, and tries again later.
    fn save(&self, _version: u32) -> Result<Vec<u8>, SnapshotError> {
        Ok(nested_options::encode(self)?)
    }

    /// Deserializes what [`save`](Self::save) returned for `version`. Override this to migrate an older format; the
    /// default is [`from_snapshot`].
    ///
    /// # Errors
    /// An error stops the replica.
    fn load(_version: u32, bytes: &[u8]) -> Result<Self, SnapshotError> {
        from_snapshot(bytes)
    }
}

/// Deserializes what the default [`StateMachine::save`] wrote, for example into the state type of an older version.
///
/// # Errors
/// Fails if `bytes` is not a `T`.
pub fn from_snapshot<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SnapshotError> {
    Ok(nested_options::decode(bytes)?)
}

/// How many ids of [`Machine::submit_once`](super::Machine::submit_once) a machine remembers, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdLimits {
    /// How long an id is remembered, in log time. The default is 24 hours.
    pub retention: Duration,
    /// The maximum number of ids. While there are that many, commands with a new id are rejected. The default is one
    /// million, which take about 100 MB of memory plus their outputs.
    pub capacity: usize,
}

impl Default for IdLimits {
    fn default() -> Self {
        Self { retention: Duration::from_hours(24), capacity: 1_000_000 }
    }
}

/// What [`StateMachine::apply`] may know about a command. It is the same on every replica.
#[derive(Debug)]
pub struct Context<E> {
    pub(super) machine: u64,
    pub(super) offset: u64,
    pub(super) time_us: i64,
    pub(super) version: u32,
    pub(super) events: Vec<E>,
}

impl<E> Context<E> {
    /// Returns the command's offset in the log. It is unique and increases with each command.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the time at which the leader appended the command. It never decreases.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_micros(self.time_us.try_into().unwrap_or(0))
    }

    /// Returns a pseudorandom number that differs for each command. Every reader of the log can compute it, so it is not
    /// a secret.
    #[must_use]
    pub fn seed(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.offset.to_le_bytes(), self.machine)
    }

    /// Returns the active version.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Emits an event, which is published once in the stream `NAME/events`.
    ///
    /// An event that cannot be appended, such as one above the log's size limit, is replaced by a record of the type
    /// [`DROPPED_EVENT`](super::DROPPED_EVENT).
    pub fn emit(&mut self, event: E) {
        self.events.push(event);
    }
}
