//! A durable, ordered log, replicated across a few machines. Agents discover each other by gossip, authenticate with
//! mutual TLS, form a Raft group automatically and replicate every record over QUIC.
//!
//! # Appending and reading
//!
//! Start a development cluster with `quorate agent --dev --data /tmp/quorate-a`. The agent generates its own
//! certificate, which the example below also uses. In production, issue a client certificate instead:
//! `quorate certs issue client app --role append --out pki` writes it to the directory `pki/app`.
//!
//! ```toml
//! [dependencies]
//! quorate = { version = "0.1", default-features = false, features = ["client"] }
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! ```no_run
//! use quorate::certs::Identity;
//! use quorate::client::{Client, ConnectOptions, TailFrom};
//! use quorate::record::Record;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let identity = Identity::load("/tmp/quorate-a/identity".as_ref())?;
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
//! [`Client::kv`](client::Client::kv) returns a linearizable key-value store with transactions and watches, and
//! [`Client::lock`](client::Client::lock) a lock with a fencing token. The [`kv`] module has their types and limits.
//!
//! # State machines
//!
//! [`Client::machine`](client::Client::machine) opens a replica of your own deterministic state machine. The [`state`]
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
//! The [`client`] module has the exact rules, and explains errors and cancel safety.
//!
//! # Embedding an agent
//!
//! ```toml
//! quorate = { version = "0.1", default-features = false, features = ["agent"] }
//! ```
//!
//! For examples and tests, [`Agent::dev`](server::Agent::dev) starts a single-node cluster in a temporary directory:
//!
//! ```no_run
//! use quorate::record::Record;
//! use quorate::server::Agent;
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
//! [`client`](server::Agent::client) method:
//!
//! ```no_run
//! use quorate::config::Config;
//! use quorate::server::Agent;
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
//! | keep tables in PostgreSQL or SQLite up to date with the log (includes the client) | `postgres`, `sqlite` |
//! | use the agent's core without sockets, threads, clocks or files | `node` |
//! | build the `quorate` binary | the default features, with `cargo install quorate` |
//!
//! `sim` enables a cluster simulator for this crate's tests. `mutants` adds deliberate bugs that the simulator must
//! catch.
//!
//! # Module overview
//!
//! Except for [`cli`], the modules re-export the stable items of internal crates. Do not depend on those directly.
//!
//! | module | responsibility | does not |
//! |---|---|---|
//! | [`cli`] | the command line, a stable interface for operators and scripts | interpret what a response means for the cluster |
//! | [`history`] | checks what clients observed against the final log | contact a cluster |
//! | [`state`] | replicas of users' state machines | run in an agent |
//! | [`view`] | SQL tables that follow the log | store its position outside the database |
//! | [`client`] | a connection to the cluster, with retries and failover | import the node |
//! | [`server`] | the I/O layer of one node: sockets, threads, files, signals | make protocol decisions |
//! | [`wire`] | frame encoding and decoding | use sockets |
//! | [`node`] | Raft, gossip and policies as one sans-I/O core | own a clock, a thread, I/O or entropy |
//! | [`bootstrap`] | the sans-I/O protocol by which several agents bootstrap one log | depend on Raft |
//! | [`checkpoint`] | stores the state of the state machines in a file | decide when to write one |
//! | [`diagnosis`] | derives causes from diagnostics, for `quorate doctor` | send requests or read files |
//! | [`machine`] | the state machines of the log and the member registry | reject an appended entry |
//! | `sim` | runs the node on a virtual clock, network and disk | ship in a release |

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod access;
pub mod api;
pub mod append_options;
#[cfg(feature = "node")]
pub mod bootstrap;
#[cfg(feature = "node")]
pub mod checkpoint;
#[cfg(feature = "cli")]
pub mod cli;
#[cfg(feature = "client")]
pub mod client;
pub mod codec;
#[cfg(feature = "agent")]
pub mod config;
pub mod consumers;
#[cfg(feature = "agent")]
pub mod descriptor;
pub mod diagnosis;
pub mod diagnostics;
pub mod duration;
pub mod events;
pub mod history;
pub mod kv;
pub mod limits;
#[cfg(feature = "node")]
pub mod machine;
#[cfg(feature = "node")]
pub mod node;
pub mod offsets;
pub mod record;
pub mod retention;
#[cfg(feature = "agent")]
pub mod server;
pub mod services;
pub mod shared_facts;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(feature = "client")]
pub mod state;
pub mod streams;
pub mod topics;
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub mod view;
pub mod wire;

#[cfg(feature = "client")]
pub use quorate_certs as certs;
#[cfg(feature = "node")]
pub use quorate_membership as membership;
pub use quorate_raft as raft;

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

// Aliases that keep the module names of earlier releases working.
#[cfg(feature = "node")]
#[doc(hidden)]
pub use self::bootstrap as pledge;
#[doc(hidden)]
pub use self::{append_options as terms, diagnostics as facts};
