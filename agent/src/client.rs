//! An async client that appends to and reads from the log through any agent of the cluster.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::{Client, ConnectOptions, Identity, Record, Start, TailFrom};
//!
//! // The directory created by `quorate certs issue client app --role append`.
//! let identity = Identity::load("certs/app".as_ref())?;
//! let client = Client::connect(ConnectOptions::new(["10.73.0.1:7373", "10.73.0.2:7373"], identity)).await?;
//!
//! // When this returns, the record is durable on a quorum.
//! let appended = client.append(&[Record::of("hello")]).await?;
//!
//! // Follow the log from that record on, across agent and network failures.
//! let from = TailFrom { start: Start::Offset(appended.first), follow: true, ..TailFrom::default() };
//! let mut tail = client.tail(from).persistent();
//! while let Some(item) = tail.next().await {
//!     let item = item?;
//!     println!("{}: {}", item.offset, String::from_utf8_lossy(&item.stored.record.value));
//!     // Save this position with the result of processing the record, to resume after a restart.
//!     let _resume_at = tail.position();
//! }
//! # Ok(()) }
//! ```
//!
//! To spread records over several logs, see [`Topic`].
//!
//! # Retries
//!
//! The client retries a request until [`ConnectOptions::timeout`] expires, and connects to another agent if necessary.
//!
//! - A request is retried if it was never sent, or if an agent rejected it with [`Code::NoQuorum`], [`Code::Busy`] or
//!   [`Code::Unavailable`] and [`Effect::NotApplied`].
//! - An idempotent request is also resent if its response was lost, although it may have been applied. This covers
//!   reads of the log and of an agent's state; appends with an idempotency key, a precondition or a producer; consumer,
//!   retention, topic, access and autopilot requests; writes of gossiped key-value facts; `forget`; and
//!   [`operate`](Client::operate), except when it removes an agent.
//! - A plain [`append`](Client::append), an event, `leave`, `transfer`, the removal of an agent and a tag change are
//!   never resent once they may have been applied.
//! - Writes of keys and requests for locks are resent, and take effect at most once.
//! - Queries and service changes are sent only once.
//! - Other errors, such as [`Code::NoSpace`] or a failed precondition, are returned at once.
//!
//! A request that needs a leader moves to another agent if its own has had none for about a second. Once any attempt
//! of a write may have been applied, its error has [`Effect::Unknown`], whatever the later attempts report.
//!
//! # Errors
//!
//! If a request still fails, the [`ClientError`] shows whether it is safe to retry:
//!
//! ```
//! use quorate::client::{ClientError, Code, Effect};
//!
//! fn next_step(error: &ClientError) -> &'static str {
//!     match error {
//!         _ if !error.is_safe_to_repeat() => "it may be committed: read the log before retrying",
//!         ClientError::Failed(failure) if failure.code == Code::NoSpace => "free disk space, then retry",
//!         _ if error.is_temporary() => "retry after a delay",
//!         _ => "retrying will not help",
//!     }
//! }
//!
//! let lost = ClientError::Unknown { why: "the connection ended".into() };
//! assert_eq!(lost.effect(), Effect::Unknown);
//! assert!(next_step(&lost).starts_with("it may be committed"));
//! ```
//!
//! # Cancel safety
//!
//! Dropping a future (in `select!`, through a timeout, or by aborting its task) does not cancel a request that was
//! already sent. For a write (`append`, `leave`, `forget`, `transfer`, `operate`, a change of tags or autopilot
//! settings), the outcome is then unknown, as with [`ClientError::Unknown`]: it may be applied, possibly a moment
//! later. A request that was still queued in the client is not sent. Prefer [`ConnectOptions::timeout`] to an external
//! timeout, because its error distinguishes these cases.
//!
//! Reads are cancel safe: dropping [`Tail::next`] loses no record. The client remains usable in all cases. Each async
//! method documents its cancel safety.

pub use quorate_client::client::{
    AccessList, AppendBuilder, Client, ClientError, CompactionRound, ConnectOptions, Consume, Consumer, CreatedToken,
    CreatedTopic, EntryTail, Item, JoinTokenOptions, KeyWatch, Kv, ListBuilder, Lock, LockBuilder, Monitor,
    OrderedWriter, Pending, Produced, Producer, PutBuilder, Query, Replies, ServiceWatch, ShardAppended, ShardError,
    ShardPending, ShardStopped, StartError, Stopped, TIMEOUT_DEFAULT, Tail, Topic, TopicProducer, TopicProducerError,
    TopicStopped, TopicTail, TopicWriter, Txn, Watch, Worker, WorkerGroup,
};
pub use quorate_protocol::api::{
    Appended, AutopilotDecision, AutopilotExplained, AutopilotMember, AutopilotState, Code, Conflict, Effect, Failure,
    MachineInfo, Member, Operated, PinInfo, ReadLevel, RecordFilter, Start, Status, TagsChange, TagsOf, TailFrom,
    Transferred, Verb,
};
pub use quorate_protocol::append_options::{AppendOptions, Expect, Idempotency};
pub use quorate_protocol::consumers::{Commit, ConsumerInfo};
pub use quorate_protocol::listing::{Completeness, Listing};
pub use quorate_protocol::retention::{DedupRetention, Holder, HolderKind, Policy, RetentionRequest, RetentionStatus};
pub use quorate_protocol::shared_facts::{Fact, FactValue};
pub use quorate_protocol::streams::{StreamInfo, StreamsRequest};
