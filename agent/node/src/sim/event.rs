//! The events in the simulator's queue.
//!
//! An event only describes what happens. Other modules implement its effects.

use super::action::Action;
use super::client::OperationKind;
use super::logs::LogName;
use super::script::Call;
use crate::node::{AccessCopy, Class, Input, ShardInput, ShardKey, SigningKey, StorageInput, StoredCatalog};
use bytes::Bytes;
use quorate_protocol::kv::locks::LockCommand;
use quorate_protocol::kv::request::KeysRequest;
use quorate_raft::wal::{Batch, Entry, Proven, Start};
use quorate_raft::{LogIndex, NodeId};
use std::fmt;
use std::net::SocketAddr;

/// An event scheduled for one instant of simulated time.
#[derive(Debug)]
#[rustfmt::skip]
pub(super) enum Event {
    /// A process starts on `machine`.
    Start { machine: usize },
    /// An event for one run of the agent's process on `machine`, identified by `run_id`. The event is dropped if that
    /// process has exited.
    To { machine: usize, run_id: u64, what: ProcessEvent },
    /// The accepting side receives the last message of a handshake.
    HandshakeDone { link: u64 },
    /// The peer has closed the connection.
    Closed { link: u64, side: usize },
    /// A frame arrives.
    Frame { link: u64, to: usize, class: Class, bytes: Bytes, bulk_epoch: u64 },
    /// A client sends a request.
    Call { client: usize, call: Call },
    /// A client retries an idempotent append.
    Retry { client: usize, call: Call, number: usize },
    /// A step of the plan is due.
    Act { action: Action },
    /// A fault that waits for a phase of a move looks for one.
    MoveFault { action: Action },
    /// An agent broadcasts a user event, a query, or a fact (a gossiped key-value pair).
    Broadcast,
    /// The periodic checks of a run from `fleet_plan` are due.
    CheckFleet,
    /// An unplugged machine is connected again.
    PlugIn {
        machine: usize,
    },
    /// A consumer reads its next batch.
    Consume { consumer: usize },
    /// A simulated application takes its next step. Each such application uses a producer and a consumer.
    Program { program: usize },
    /// A client of keys starts its next calls.
    KeyClient { client: usize },
    /// A client of keys sends the next attempt of a call.
    KeyAttempt { call: usize },
    /// A write that its client has given up on reaches an agent.
    DelayedWrite { machine: usize, request: Box<KeysRequest> },
    /// A client of locks takes its next step.
    LockClient { client: usize },
    /// A command that its client has given up on reaches an agent.
    DelayedCommand { machine: usize, command: Box<LockCommand> },
    /// The clients of users' state machines and pins take their step with this number.
    PinClients { step: usize },
    /// The clients of producer epochs and conditional commits take their step with this number.
    FenceClients { step: usize },
    /// A client of topics takes its next step.
    TopicClient { client: usize },
    /// An operator checks whether an attempt to create or delete a topic has succeeded. `operation` is `None` if the
    /// agent was down.
    PollTopicCommand { kind: OperationKind, operation: Option<usize>, attempts_left: u64 },
    /// An operator learns that the topic with this first shard is deleted.
    TopicDeleted { first_shard: u32 },
    /// The admins, clients and agents that use the own authority take their next step.
    Access,
    /// A full disk has free space again.
    DiskSpaceRestored { machine: usize },
    /// An agent resumes reading from its connections.
    ResumeReading { machine: usize },
    /// An operator retries the request to forget a dead agent.
    RetryForget { machine: usize, tries: u64 },
    /// An operator undoes a drain, a promotion or a demotion.
    Undo { kind: OperationKind },
    /// An operator checks whether a removal has completed.
    PollRemoval { machine: usize, node: NodeId, polls_left: u64 },
    /// The process running on a disk copy exits permanently.
    StopCopy { copy: usize },
    /// The transport's timers fire.
    Housekeeping,
}

/// An event for a single process.
#[derive(Debug)]
#[rustfmt::skip]
pub(super) enum ProcessEvent {
    /// The node's timer fires.
    Wake,
    /// The event loop processes the node's outputs.
    DrainOutputs,
    /// A dialed address responds with `Welcome` or a rejection.
    Dialled { dial: Dial, addr: SocketAddr },
    /// Retransmits the first packet of an unanswered connection attempt that began at `started`.
    RetransmitDial { dial: Dial, addr: SocketAddr, started: u64 },
    /// A connection attempt times out.
    DialTimeout { dial: Dial, addr: SocketAddr },
    /// The delay before redialing `node` has elapsed. The agent keeps a permanent connection to this peer.
    Redial { node: NodeId },
    /// A gossip packet arrives.
    Datagram { link: u64, from: NodeId, bytes: Vec<u8> },
    /// A request to exchange membership tables arrives.
    ExchangeRequest { from: usize, from_run_id: u64, from_node: NodeId, bytes: Vec<u8> },
    /// The response to a membership table exchange arrives.
    ExchangeResponse { from: NodeId, bytes: Vec<u8> },
    /// An event for the opening of `log` that has this epoch. The event is dropped if the log is closed first.
    Log { log: LogName, epoch: u64, what: LogEvent },
    /// An operation on the catalog file or on the folder of a shard takes its next step.
    Folder(FolderStep),
    /// The node's bootstrap vote is written.
    WriteBootstrapVote { change: u64, bytes: Vec<u8> },
    /// The file of the access table is replaced.
    SaveAccessTable(AccessCopy),
    /// The file of the signing keys is replaced.
    SaveSigningKeys(Vec<SigningKey>),
    /// The transport checks its connections against a new access table.
    CloseRevoked,
    /// Any other input that the server passes to the node.
    Input(Input),
    /// A suspended process resumes.
    Resume,
}

/// An event for a single open log.
#[derive(Debug)]
#[rustfmt::skip]
pub(super) enum LogEvent {
    /// An fsync completes.
    Synced,
    /// The pending checkpoint is written.
    SaveCheckpoint,
    /// The disk thread retries a blocked write.
    RetryWrite,
    /// The reader thread completes a read.
    Fetched { token: u64, from: LogIndex, to: LogIndex, bytes_max: usize },
    /// The repair thread receives entries for a damaged range.
    Repair { id: u64, entries: Vec<Entry> },
    /// The disk thread installs a verified repair.
    InstallRepair { id: u64, proven: Proven },
    /// The disk thread trims old entries.
    TrimLog(Start),
    /// The writer looks for the segments whose records all precede this offset.
    FindErasable(u64),
    /// Any other result of the log's storage.
    Input(StorageInput),
    /// One step of a round of compaction is read.
    Compact { token: u64, job: Box<crate::compaction::Job> },
}

/// One step of an operation on the catalog file or on the folder of a shard.
#[derive(Debug)]
pub(super) enum FolderStep {
    SaveCatalog(StoredCatalog),
    /// Writes a new log into a temporary folder.
    Build(ShardKey, Batch),
    RenameIntoPlace(ShardKey),
    /// Records that the log with this id must be replaced by an empty one before it is opened.
    Reset(ShardKey, [u8; 16], Start),
    Open(ShardKey),
    /// Turns the folder into a temporary one.
    RenameAway(ShardKey),
    RemoveFiles(ShardKey),
    /// Passes the result to the node.
    Answer(ShardInput),
}

impl fmt::Display for FolderStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SaveCatalog(saved) => write!(f, "saves version {} of the catalog", saved.catalog.version()),
            Self::Build(key, _) => write!(f, "builds the folder {key}"),
            Self::RenameIntoPlace(key) => write!(f, "renames the folder {key} into place"),
            Self::Reset(key, _, start) => write!(f, "resets {key} to start after entry {}", start.position.index),
            Self::Open(key) => write!(f, "opens the folder {key}"),
            Self::RenameAway(key) => write!(f, "renames the folder {key} for deletion"),
            Self::RemoveFiles(key) => write!(f, "removes the files of {key}"),
            Self::Answer(_) => f.write_str("reports the result of a folder operation"),
        }
    }
}

/// The purpose of a connection attempt.
#[derive(Clone, Debug)]
pub(super) enum Dial {
    /// Connects to a join address.
    Seed(String),
    /// Connects to a peer to which the agent keeps a permanent connection. The peer is redialed when the connection is
    /// lost.
    Persistent(NodeId),
    /// Connects to a node once, without retries.
    Once(NodeId),
}
