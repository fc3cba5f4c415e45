//! A sans-IO Raft core that cannot promise what is not on disk, and the write-ahead log beneath it.
//!
//! You own the loop, the clock, the disk and the network; the core says what to do with them. Here it is alone in its group, and
//! the disk is a vector:
//!
//! ```
//! use quorate_raft::*;
//!
//! let id = NodeId::new(1).unwrap();
//! let now = |ms: u64| Now { mono: Mono(ms * 1_000), wall: Wall(0) };
//!
//! // A log begins with an entry that says who votes.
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
//!             // Write, sync, and only then say so: nothing is committed before.
//!             Output::Persist(write) => {
//!                 disk.extend(write.append);
//!                 raft.handle(now(ms), Input::Persisted { ticket: write.ticket });
//!             }
//!             // With other members, `Output::Send` goes to the network, with the bytes of the entries that it names.
//!             Output::Done { ticket, outcome } => done = Some((ticket, outcome)),
//!             _ => {}
//!         }
//!     }
//! }
//! assert_eq!(done.map(|(ticket, _)| ticket), Some(Ticket(1)));
//! assert_eq!(disk.len(), 2, "the leader's first entry, and ours");
//! ```
//!
//! `examples/three_cores.rs` in the repository is the same with three members, a network and a death. For a log that is
//! replicated already, see the crate [quorate](https://docs.rs/quorate).
//!
//! | feature | brings |
//! |---|---|
//! | `wal` (default) | [`wal`]: segments with checksums, one writer, damage that is named |
//! | none | the core alone, `no_std` with `alloc` |
//!
//! # What it is
//! [`Raft`] is one member of a Raft group as a machine of inputs and outputs, after Ongaro's dissertation (cited as
//! `§3.5`, `Figure 3.2`). Four verbs: [`handle`](Raft::handle) an [`Input`], drain [`poll_output`](Raft::poll_output),
//! wait until [`poll_timeout`](Raft::poll_timeout), look at the [`status`](Raft::status).
//!
//! # What it never does
//! No clock, no IO, no threads, no entropy, no log lines; and no payload bytes: the core knows the *shape* of the log
//! (first, last, runs of equal term) and names ranges, the caller keeps the bytes. Input from a peer or a disk never
//! panics: it is refused with an [`Output::Alarm`], or, where this node's own state can no longer be trusted, Raft of
//! this node stops with [`Output::Halted`].
//!
//! # Life of a proposal
//! [`Input::Propose`] → the leader appends the shape → [`Output::Persist`] and [`Output::Accepted`] → appends to the
//! peers at once, beside its own fsync → [`Input::Persisted`]: the leader counts itself → peers acknowledge what is
//! durable with them → a majority holds an entry of this term → [`Output::Committed`] → [`Output::Done`].
//!
//! # Persist before send
//! There is one ordered stream of [`Persist`]s. Every vote, vote request, acknowledgement and self-acknowledgement
//! depends on [`Input::Persisted`], and an acknowledged index is computed from the durable frontier at the moment it is
//! sent. So whatever [`Output::Send`] hands out may be sent at once, in any order, or be lost.
//!
//! One thing may overtake: on a full disk the term and vote of a write may become durable before entries of earlier writes
//! ([`Input::HardStatePersisted`]). A crash then leaves the disk of a node that voted and never received those entries,
//! and nothing was said that such a node could not say.
//!
//! # Limits
//! Every bound is a field of [`Options`]. A peer that needs entries from before the start of the log gets heartbeats only,
//! and shows in [`Raft::behind`]: no message carries a start or a state, so its agent has to bring it both.
//!
//! # Sources
//! Diego Ongaro, *Consensus: Bridging Theory and Practice* (2014); the term runs in conflicts after etcd's fast log
//! backtracking, told all at once.
// The core is `no_std`: `cargo check --no-default-features` proves it. Only the wal beside it needs `std`.
#![cfg_attr(not(any(feature = "wal", feature = "mutants")), no_std)]
extern crate alloc;

mod bar;
mod begin;
mod candidate;
mod change;
mod configuration;
mod examine;
mod follower;
mod frontier;
#[cfg(test)]
mod fuzz;
mod invariants;
mod io;
mod leader;
mod log;
mod message;
mod missing;
pub mod mutants;
mod options;
mod outbox;
mod prng;
mod progress;
mod proposals;
mod quorum;
mod raft;
mod read_index;
mod reads;
mod replication;
mod restore;
mod role;
mod room;
mod status;
mod transfer;
mod types;
mod voting;
mod window;

pub use configuration::Configuration;
pub use io::*;
pub(crate) use log::Log;
pub use message::Message;
pub use options::Options;
pub use raft::Raft;
pub use status::{PeerStatus, Role, Status};
pub use types::*;
pub use window::SendLimits;

#[cfg(feature = "wal")]
pub mod wal;
