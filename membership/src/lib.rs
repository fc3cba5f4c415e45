//! Cluster membership as a sans-I/O state machine: SWIM gossip built on `foca`, with Serf's semantics.
//!
//! The caller owns the sockets and the clock. The state machine returns what to send and when to call it again. This
//! example connects two members:
//!
//! ```
//! use quorate_membership::{Input, Local, Membership, Mono, Now, Options, Output};
//!
//! # fn main() -> Result<(), quorate_membership::Error> {
//! let now = |ms: u64| Now { mono: Mono(ms * 1_000), wall_us: 0 };
//! let local = |node: u64| Local {
//!     node,
//!     name: format!("n{node}"),
//!     addr: ([10, 0, 0, node as u8], 7373).into(),
//!     epoch: 1,
//!     boot: node,
//!     version: "1.0".into(),
//!     tags: Default::default(),
//! };
//! let mut cores = [1, 2].map(|node| Membership::new(Options::default(), local(node), node, now(0)).unwrap());
//!
//! // The members are connected, and each has authenticated the other.
//! for (at, with) in [(0, 2), (1, 1)] {
//!     let Local { node, name, addr, epoch, boot, version, .. } = local(with);
//!     cores[at].handle(now(1), Input::Contact { node, name, addr, epoch, boot, version });
//! }
//! for ms in 2..2_000 {
//!     for at in 0..2 {
//!         if cores[at].poll_timeout().is_some_and(|due| due <= now(ms).mono) {
//!             cores[at].handle(now(ms), Input::Timeout);
//!         }
//!         while let Some(output) = cores[at].poll_output() {
//!             // Send `Output::Exchange` over a stream in the same way. `Output::Event` reports membership changes.
//!             if let Output::Datagram { bytes, .. } = output {
//!                 cores[1 - at].handle(now(ms), Input::Datagram { from: at as u64 + 1, bytes });
//!             }
//!         }
//!     }
//! }
//! assert_eq!(cores[0].alive_count(), 2);
//! # Ok(()) }
//! ```
//!
//! For a complete agent that includes the I/O, see the `quorate` crate.
//!
//! This crate uses no sockets, clock, entropy or logging, and is independent of Raft. Time and random seeds are
//! arguments and maps are ordered, so the same inputs and seed produce the same outputs.
//!
//! ```text
//!    Input ──► Membership::handle ──► poll_output ──► Output
//!              poll_timeout ──► when to pass Input::Timeout
//! ```
//!
//! `foca` provides probes, suspicion and dissemination. This crate adds:
//!
//! - **member records** with names, versions and tags, piggybacked on foca's updates, and a leave intent that
//!   distinguishes **left** from **failed**;
//! - **push/pull synchronization** of member tables over a stream, on connection and periodically, because gossip alone
//!   may miss members. Equal tables are detected with a few hundred bytes of hashes;
//! - **tags** of up to 64 KiB, gossiped as deltas and fetched over a stream if they do not fit in a packet;
//! - **fallback probes over a stream** when a datagram probe times out, so that packet loss is not mistaken for
//!   failure;
//! - **reconnection**, because foca stops all timers when no peers remain, so two partitioned nodes would never rejoin;
//! - **no resurrection**: a node remembers the members that it has dropped, and after a long pause or isolation it does
//!   not spread members that it has not heard of since;
//! - at least eight transmissions of each update, however small the cluster;
//! - the Lifeguard extensions: a stalled process suspects no member because of the stall, an unhealthy node probes more
//!   slowly, and the suspicion timeout is long unless other members independently confirm the suspicion;
//! - a regular probe of the next member in node id order, so that failure detection does not depend on a random probe;
//! - detection of network paths that drop datagrams while streams work.
//!
//! The caller's handshake authenticates peers ([`Input::Contact`]). A datagram is attributed to the connection that it
//! arrived on, and what it says about other members is unverified. [`Member::proven`] shows whether a member was
//! authenticated.

#![warn(missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

#[macro_use]
mod bugs;

mod alarms;
mod broadcast;
mod codec;
mod compact_addr;
mod connections;
mod datagram_paths;
mod digest;
mod dropped;
mod effects;
mod entry;
mod error;
mod events;
mod failure_detector;
mod failure_report;
mod health;
#[cfg(test)]
mod hint_loop_tests;
mod identity;
mod in_flight;
mod io;
mod member;
mod membership;
mod neighbour_probes;
mod neighbours;
mod options;
mod packet;
mod periodic;
mod pool;
mod push_pull;
mod quota;
mod reaper;
mod receive;
mod record;
mod record_gossip;
mod record_merge;
mod relayed_failures;
mod ring_probe;
mod roster;
mod silence;
mod status;
mod stream_message;
mod suspicion;
mod swim;
mod table_merge;
mod tag_fetch;
mod tag_limits;
mod tag_store;
mod tags;
mod text;
mod timers;
mod topology;
mod trust;
mod types;
mod violation;
mod wire;

#[cfg(any(test, feature = "mutants"))]
#[doc(hidden)]
pub use bugs::Bug;
pub use error::Error;
pub use health::HEALTH_MAX;
pub use io::{Event, Input, Output};
pub use member::{Member, NAME_BYTES_MAX, State, VERSION_BYTES_MAX};
pub use membership::{Local, Membership};
pub use options::Options;
pub use packet::{PACKET_BYTES_MAX, is_pure_gossip};
pub use pool::Pool;
pub use status::{Counters, Counts, Load, Loads, Phase, Queue, Status};
pub use tag_limits::{KEY_BYTES_MAX, TAGS_BYTES_MAX, TAGS_MAX, VALUE_BYTES_MAX};
pub use tags::Tags;
pub use text::Text;
#[doc(hidden)]
pub use topology::Topology;
pub use types::{Mono, Now};
pub use violation::ProtocolViolation;
