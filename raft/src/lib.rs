//! A sans-IO Raft core that acknowledges only durable state, and a write-ahead log for it.
//!
//! The caller owns the event loop, the clock, the disk and the network, and the core returns the actions to perform.
//! This example runs a single-node group with a vector as its disk:
//!
//! ```
//! use quorate_raft::*;
//!
//! let id = NodeId::new(1).unwrap();
//! let now = |ms: u64| Now { mono: Mono(ms * 1_000), wall: Wall(0) };
//!
//! // The first entry of a log is the initial configuration.
//! let first = Position { index: LogIndex(1), term: Term(1) };
//! let voters = Configuration { voters: [id].into(), ..Configuration::default() };
//! let saved = Saved {
//!     hard_state: HardState { term: Term(1), vote: None },
//!     runs: vec![Run { first: first.index, term: first.term }],
//!     last: first.index,
//!     configurations: vec![(first.index, voters)],
//!     ..Saved::default()
//! };
//! let seed = 7;
//! let mut raft = Raft::restore(Options::default(), id, BootId(1), saved, seed, now(0));
//!
//! let mut disk = Vec::new();
//! let mut done = None;
//! let mut proposed = false;
//! for ms in 1..10_000 {
//!     if raft.poll_timeout().is_some_and(|at| at <= now(ms).mono) {
//!         raft.handle(now(ms), Input::Timeout);
//!     }
//!     if raft.is_leader() && !proposed {
//!         proposed = true;
//!         raft.handle(now(ms), Input::Propose { ticket: Ticket(1), bytes: 5, term: None });
//!     }
//!     while let Some(output) = raft.poll_output() {
//!         match output {
//!             // Write and fsync before reporting completion. Nothing is committed until then.
//!             Output::Persist(write) => {
//!                 disk.extend(write.append);
//!                 raft.handle(now(ms), Input::Persisted { ticket: write.ticket });
//!             }
//!             // With peers, also transmit each `Output::Send` with the payloads of its entries.
//!             Output::Done { ticket, outcome } => done = Some((ticket, outcome)),
//!             _ => {}
//!         }
//!     }
//! }
//! assert_eq!(done.map(|(ticket, _)| ticket), Some(Ticket(1)));
//! assert_eq!(disk.len(), 2, "the leader's first entry, and ours");
//! ```
//!
//! `examples/three_cores.rs` in the repository extends this to three members, a network and a crash. For a ready-made
//! replicated log, see the `quorate` crate.
//!
//! | feature | provides |
//! |---|---|
//! | `wal` (default) | [`wal`]: checksummed segments, a single writer, reports of corrupt ranges |
//! | none | the core alone, `no_std` with `alloc` |
//!
//! # Overview
//! [`Raft`] is the state machine of one member of a Raft group. It follows Ongaro's dissertation (cited as `§3.5`,
//! `Figure 3.2`). It is driven by four methods: [`handle`](Raft::handle) processes an [`Input`],
//! [`poll_output`](Raft::poll_output) returns the next action, [`poll_timeout`](Raft::poll_timeout) returns the next
//! deadline, and [`status`](Raft::status) reports the current state.
//!
//! # No I/O
//! The core uses no clock, I/O, threads, entropy or logging, and never sees payloads. It tracks only the *shape* of the
//! log (first index, last index, runs of equal term) and refers to entries by index range, while the caller stores the
//! bytes. Input from a peer or from the disk never causes a panic. Invalid input is rejected with an [`Output::Alarm`].
//! If this node's own state can no longer be trusted, the core stops with [`Output::Halted`].
//!
//! # Lifecycle of a proposal
//! [`Input::Propose`] → the leader appends the entry's metadata → [`Output::Persist`] and [`Output::Accepted`] → the leader replicates the entry in parallel with its own fsync → [`Input::Persisted`]: the leader counts itself toward the quorum → peers acknowledge their durable entries → a majority stores an entry of this term → [`Output::Committed`] → [`Output::Done`].
//!
//! # Persist before send
//! All writes form one ordered stream of [`Persist`]s. Every vote, vote request, acknowledgement and
//! self-acknowledgement waits for [`Input::Persisted`], and an acknowledgement reports the index that is durable when
//! it is sent. The caller may therefore send each [`Output::Send`] immediately, reorder it or drop it.
//!
//! There is one exception to the write order. On a full disk, the term and vote of a write may become durable before
//! the entries of earlier writes ([`Input::HardStatePersisted`]). After a crash, the disk then looks like that of a
//! node that voted and never received those entries, which is consistent with every message that the node sent.
//!
//! # Slow disks and links
//! The timeouts in [`Options`] say how soon a silent leader counts as failed. They need not cover a sync or a round
//! trip: elections wait for the syncs of their votes and back off on slow links, and a leader allows for the delays that
//! it measures.
//!
//! # Limits
//! All limits are fields of [`Options`]. A peer that needs entries before the log start receives only heartbeats and is
//! listed by [`Raft::behind`]. There is no `InstallSnapshot` message, so the caller must transfer the snapshot and the
//! new log start to that peer.
//!
//! # Sources
//! Diego Ongaro, *Consensus: Bridging Theory and Practice* (2014). Conflict responses are based on etcd's fast log
//! backtracking, but carry all recent term runs in one message.
// The core is `no_std`, which `cargo check --no-default-features` verifies. Only the write-ahead log and the `mutants`
// feature need `std`.
#![allow(clippy::disallowed_macros, reason = "the dev profile enables debug assertions for this crate")]
#![cfg_attr(not(any(feature = "wal", feature = "mutants")), no_std)]
extern crate alloc;

mod candidate;
mod compaction;
mod configuration;
mod data_loss;
mod disk_full;
mod election_timer;
mod follower;
mod frontier;
#[cfg(test)]
mod fuzz;
mod invariants;
mod io;
mod leader;
mod log;
mod membership_change;
mod message;
pub mod mutants;
mod options;
mod outbox;
mod peer_delays;
mod pipeline;
mod prng;
mod progress;
mod proposals;
mod quorum;
mod raft;
mod read_index;
mod reads;
mod replication;
mod rest;
mod restore;
mod role;
mod status;
mod transfer;
mod types;
mod validate;
mod vote_floor;
mod voting;
mod window;
mod write_times;

pub use configuration::Configuration;
pub use io::*;
pub(crate) use log::Log;
pub use message::Message;
pub use options::Options;
#[doc(hidden)]
pub use pipeline::PipelineLimits;
pub use raft::Raft;
pub use status::{PeerStatus, Role, Status};
pub use types::*;
pub use window::SendLimits;
#[doc(hidden)]
pub use {progress::Contact, rest::Activity};

#[cfg(feature = "wal")]
pub mod wal;
