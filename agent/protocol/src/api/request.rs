//! All requests other than appends and tails.

use super::autopilot::AutopilotRequest;
use super::control::ControlRequest;
use super::machine::MachineRequest;
use super::members::{TagsChange, Verb};
use super::progress::ProducerLookup;
use super::workers::WorkerRequest;
use crate::access::AccessCall;
use crate::append_options::OpenProducerRequest;
use crate::consumers::ConsumerRequest;
use crate::kv::request::KeysRequest;
use crate::retention::RetentionRequest;
use crate::streams::StreamsRequest;
use crate::topics::TopicRequest;
use serde::{Deserialize, Serialize};
#[cfg(doc)]
use {
    super::Overview, crate::append_options::OpenProducerResponse, crate::consumers::ConsumerInfo,
    crate::retention::RetentionStatus, crate::streams::StreamInfo,
};

/// A request to an agent, other than an append or a tail. New variants are added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestKind {
    /// Lists the cluster members, as seen by the agent.
    Members,
    /// Returns the status of the agent, its Raft state and its log.
    Status,
    /// Makes the agent leave the cluster permanently. The removal is first committed and then gossiped. Finally the
    /// agent stops.
    Leave {
        /// The requester's timeout, in milliseconds. If the timeout expires before the agent has responded, the agent
        /// stays in the cluster.
        timeout_ms: u32,
    },
    /// A linearizable read barrier. The response is the log's next offset. The agent delays the response until it can
    /// serve all records before that offset.
    Barrier,
    /// Waits until the agent can serve all records before the offset `next`.
    Await {
        /// The end offset (exclusive) to wait for.
        next: u64,
    },
    /// Transfers leadership to another voter.
    Transfer {
        /// The name of the new leader. `None` selects the most up-to-date healthy voter.
        to: Option<String>,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Removes a failed agent from the cluster permanently.
    Forget {
        /// The name of the failed agent.
        name: String,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Changes an agent's role in the Raft group: drains, removes, promotes or demotes it.
    Operate {
        /// The target agent's name.
        name: String,
        /// The operation to perform.
        verb: Verb,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Reads or changes the autopilot's settings, or reads its state. Only the leader has this information.
    Autopilot {
        /// The autopilot request.
        ask: AutopilotRequest,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Applies an optional change to an agent's tags and returns the resulting tags.
    Tags {
        /// The name of the target agent. `None` means the agent that receives the request.
        name: Option<String>,
        /// The tags to set and delete.
        change: TagsChange,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Collects diagnostics that may explain why the cluster is unavailable.
    Facts {
        /// Whether to also collect the diagnostics of the other agents, waiting up to two seconds.
        others: bool,
    },
    /// Broadcasts an event to all members. The response is [`Notification::Sent`](crate::events::Notification).
    Event {
        /// The event name.
        name: String,
        /// The event payload.
        #[serde(with = "serde_bytes")]
        payload: Vec<u8>,
        /// Whether handlers receive only the last of several events with this name that arrive in quick succession.
        coalesce: bool,
    },
    /// Sends a query to members. Each reply arrives as a [`Notification::Reply`](crate::events::Notification) or a
    /// `Notification::PartialReply`, and `Notification::Asked` ends the query.
    #[serde(rename = "QueryWithFailures")]
    Query {
        /// The query name.
        name: String,
        /// The query payload.
        #[serde(with = "serde_bytes")]
        payload: Vec<u8>,
        /// The names of the members to query. Empty means all members.
        members: Vec<String>,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Reads all facts (gossiped key-value pairs), or changes one fact and returns that fact. The response is
    /// [`Notification::Facts`](crate::events::Notification).
    SharedFacts {
        /// The key to change and its new value. A value of `None` deletes the key.
        change: Option<(String, Option<String>)>,
    },
    /// Subscribes to the agent's log output on a dedicated stream. The agent sends `Notification::Watching`, then a
    /// `Notification::Line` for each new line.
    Monitor {
        /// The minimum severity: `error`, `warn`, `info`, `debug` or `trace`.
        level: String,
    },
    /// Subscribes to events on a dedicated stream. The agent sends
    /// [`Notification::Watching`](crate::events::Notification), then a `Notification::Event` for each new event.
    Watch {
        /// The event kinds to receive, as named by [`Event::kind`](crate::events::Event::kind). Empty means all kinds.
        kinds: Vec<String>,
    },
    /// Returns the agent's status, counters and latency histograms as an [`Overview`].
    Overview,
    /// Downloads a snapshot of the applied state on a dedicated stream, for a backup.
    SavedState,
    /// Reads or changes the retention of old records. The response is a [`RetentionStatus`].
    Keep {
        /// The retention request.
        ask: RetentionRequest,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Lists, opens or changes consumers. The response is a list of [`ConsumerInfo`].
    Consume {
        /// The consumer request.
        ask: ConsumerRequest,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Opens a named producer, and fences off its previous owner. The response is an [`OpenProducerResponse`].
    Open {
        /// The producer to open. The agent fills in the client's name.
        opening: OpenProducerRequest,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Lists streams. The response is a page of [`StreamInfo`].
    Streams(StreamsRequest),
    /// Looks up the state of this client's producers.
    Producers {
        /// The producers to look up.
        lookup: ProducerLookup,
        /// The requester's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// A command or query for a replicated state machine.
    Machine {
        /// The encoded command or query.
        request: MachineRequest,
        /// The client's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Reads or writes keys.
    Keys {
        /// The read or write.
        request: Box<KeysRequest>,
        /// The client's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Lists, creates or deletes topics.
    Topics {
        /// The request.
        request: TopicRequest,
        /// The client's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// A request about the worker groups of a shard.
    Workers {
        /// The request.
        request: WorkerRequest,
        /// The client's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Reads or changes the access table.
    Access {
        /// The request.
        call: AccessCall,
        /// The client's timeout, in milliseconds.
        timeout_ms: u32,
    },
    /// Like [`Members`](Self::Members), but the response says whether the list is complete.
    #[doc(hidden)]
    MemberListing,
    /// Lists service instances on a dedicated stream. The response is `Notification::Directory`.
    ServiceListing {
        /// If set, lists only the instances of the service with this name.
        name: Option<String>,
        /// Whether to send each later change too.
        follow: bool,
        /// Whether to send the whole directory, with the members that have no instances.
        is_whole: bool,
    },
    /// Changes the services that are registered with the receiving agent. The request uses a dedicated stream, and the
    /// response is `Notification::Directory`.
    ChangeInstances {
        /// A `ServiceRequest`, encoded as MessagePack with field names.
        #[serde(with = "serde_bytes")]
        request: Vec<u8>,
    },
    /// Makes the receiving agent join others or reload its files. The request uses a dedicated stream.
    Control {
        /// The request.
        request: ControlRequest,
        /// The client's timeout, in milliseconds.
        timeout_ms: u32,
    },
}

/// Whether the caller may repeat a request whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Repeat {
    Read,
    Safe,
    /// The request could take effect twice. The text says what to check first.
    Unsafe(&'static str),
}

impl Repeat {
    pub const APPEND: Self =
        Self::Unsafe("before you retry, check with `quorate tail` whether the record is in the log");
    pub const HANDLERS_MAY_RUN_TWICE: &str = "members may have received it; if you repeat it, handlers may run twice";
    pub const EVENT: Self = Self::Unsafe(Self::HANDLERS_MAY_RUN_TWICE);
    pub const TRANSFER: Self = Self::Unsafe("`quorate status` shows who leads");

    pub fn of_operation(verb: &Verb) -> Self {
        let check = "check with `quorate members` that no new agent has taken the name, then repeat the command";
        if matches!(verb, Verb::Remove { .. }) { Self::Unsafe(check) } else { Self::Safe }
    }
}
