//! A durable, ordered log, replicated across a few machines. Agents discover each other by gossip, authenticate with
//! mutual TLS, form a Raft group automatically and replicate every record over QUIC.
//!
//! # Appending and reading
//!
//! Start a development cluster with `quorate agent --dev --data /tmp/quorate-dev`. The agent generates its own
//! certificate, which the example below also uses. In production, issue a client certificate instead:
//! `quorate certs issue client app --role append --out pki` writes it to the directory `pki/app`.
//!
//! ```toml
//! [dependencies]
//! quorate = { path = "../quorate/agent", default-features = false, features = ["client"] }
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! ```no_run
//! use quorate::{Client, ConnectOptions, Identity, Record, TailFrom};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let identity = Identity::load("/tmp/quorate-dev/identity".as_ref())?;
//!     let client = Client::connect(ConnectOptions::new(["127.0.0.1:7373"], identity)).await?;
//!
//!     // When this returns, the record is durable on a quorum and its offset is final.
//!     let appended = client.append(&[Record::of("hello")]).await?;
//!     println!("offset {}", appended.first);
//!
//!     let mut tail = client.tail(TailFrom::default());
//!     while let Some(item) = tail.next().await {
//!         let item = item?;
//!         println!("{}: {}", item.offset, String::from_utf8_lossy(&item.stored.record.value));
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Keys and locks
//!
//! [`Client::kv`] returns a linearizable key-value store with transactions and watches, and
//! [`Client::lock`] a lock with a fencing token. The [`kv`] module has their types and limits.
//!
//! # State machines
//!
//! [`Client::machine`] opens a replica of your own deterministic state machine. The [`state`]
//! module has an example.
//!
//! # Retries
//!
//! The client retries temporary failures (no quorum, a busy or unavailable agent, a lost connection) until its timeout
//! expires. It retries a plain append only if the append was certainly not applied; if the response is lost, the append
//! fails with an unknown outcome. It resends idempotent requests even if they may have been applied: these include
//! reads, and appends with an idempotency key, a precondition or a producer, which the log deduplicates. Other errors,
//! such as a full disk or a failed precondition, are returned at once.
//!
//! The [`client`] module has the exact rules, and explains cancel safety. [`Error`] is its `ClientError`.
//!
//! # Embedding an agent
//!
//! ```toml
//! quorate = { path = "../quorate/agent", default-features = false, features = ["agent"] }
//! ```
//!
//! For examples and tests, [`Agent::dev`] starts a single-node cluster in a temporary directory:
//!
//! ```no_run
//! use quorate::{Agent, Record};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let agent = Agent::dev()?;
//!     let client = agent.client()?;
//!     client.append(&[Record::of("hello")]).await?;
//!     Ok(())
//! }
//! ```
//!
//! A member of a real cluster takes the same settings as `quorate agent`, and has the same
//! [`client`](Agent::client) method:
//!
//! ```no_run
//! use quorate::Agent;
//! use quorate::config::Config;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let config = Config {
//!     data: Some("/var/lib/app/log".into()),
//!     certs: Some("/etc/app/certs".into()),
//!     join: vec!["10.73.0.2:7373".into(), "10.73.0.3:7373".into()],
//!     ..Config::default()
//! };
//! // The agent runs on its own thread. Dropping it stops it, but it remains a member of the cluster.
//! let agent = Agent::from_config(&config)?;
//! println!("{} listens on {}", agent.name(), agent.addr());
//! # Ok(()) }
//! ```
//!
//! # Feature flags
//!
//! | use case | features |
//! |---|---|
//! | append and read from a program | `client` |
//! | embed an agent in a program (includes the client) | `agent` |
//! | let an embedded agent serve the HTTP API and the web console (includes the agent) | `gateway` |
//! | let it serve Kafka clients (includes the gateway) | `kafka` |
//! | keep tables in PostgreSQL or SQLite up to date with the log (includes the client) | `postgres`, `sqlite` |
//! | build the `quorate` binary | the default features, with `cargo install --path agent` |
//!
//! The features `node`, `sim` and `mutants` serve this crate's own benchmarks and simulations, and add nothing to its API.
//!
//! # Stability
//!
//! Only the items in this documentation are public API. Do not depend directly on the internal crates, such as
//! `quorate-client`: any version may change them.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod access;
// Public only for the program `quorate`.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "client")]
pub mod client;
#[cfg(feature = "agent")]
pub mod config;
pub mod diagnostics;
pub mod events;
pub mod history;
pub mod kv;
pub mod record;
#[cfg(feature = "agent")]
pub mod server;
pub mod services;
#[cfg(feature = "client")]
pub mod state;
pub mod topics;
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub mod view;

#[cfg(feature = "client")]
pub use quorate_certs as certs;
/// Has the types of log entries and of storage errors.
pub use quorate_raft as raft;

#[cfg(feature = "client")]
#[doc(inline)]
pub use quorate_certs::Identity;
#[cfg(feature = "client")]
pub use quorate_client::client::{Client, ClientError as Error, ConnectOptions, Item, Tail};
#[cfg(feature = "client")]
pub use quorate_client::state::StateMachine;
pub use quorate_protocol::api::{Appended, ReadLevel, Start, TailFrom};
pub use quorate_protocol::record::{Record, Stored};
#[cfg(feature = "agent")]
pub use quorate_server::server::Agent;

/// Compiles the examples in the README and the manual as doctests.
#[cfg(all(doctest, feature = "client"))]
#[doc = include_str!("../README.md")]
#[doc = include_str!("../../docs/consumers.md")]
#[doc = include_str!("../../docs/embedding.md")]
#[doc = include_str!("../../docs/keys-and-locks.md")]
#[doc = include_str!("../../docs/reliable-appends.md")]
#[doc = include_str!("../../docs/services.md")]
#[doc = include_str!("../../docs/state-machines.md")]
pub struct Readme;

/// Compiles the example in the manual of views as a doctest.
#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../../docs/views.md")]
pub struct ViewsManual;
