//! The access table, a state machine of the main log: authorities, issued keys, tokens, revocations and grants.
//!
//! It holds no secret, only public keys and hashes. Every agent needs it, also one without the log, so the leader sends
//! its changes as a [`Delta`]. Its commands are registry entries, which full disks accept.

mod apply;
mod cluster_tokens;
mod delta;
mod dropped;
mod expiring;
mod handover;
mod index;
mod items;
mod limits;
mod lockout;
mod revoke;
mod rows;
mod table;

pub use super::access_command::{AccessChange, AccessCommand, Authority, Founder, Issue, Rejection};
pub use delta::Delta;
pub(crate) use index::Field;
pub use rows::{Credential, Detail, IssuedKey, Revocation, Row};
pub use table::AccessTable;

#[cfg(test)]
mod tests;
