//! The id types of `quorate_raft`, which are plain integers on the wire, and a log position.

use serde::{Deserialize, Serialize};

pub(super) type NodeId = std::num::NonZeroU64;
pub(super) type Term = u64;
pub(super) type LogIndex = u64;
pub(super) type BootId = u64;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Position {
    index: LogIndex,
    term: Term,
}
