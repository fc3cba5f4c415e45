//! The vote floor: the last log position that a node may have acknowledged before its disk lost entries. Until the
//! node's log reaches the floor again, the node does not lead, and votes only for candidates whose log reaches the
//! floor.

use crate::{PersistTicket, Position};

/// The last log position that this node may have acknowledged before its disk lost entries. The node votes as if its
/// log reached this position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteFloor {
    pub(crate) at: Position,
    /// The write that clears the vote floor on disk. The field is set once the durable log has reached the floor's
    /// position, `at`.
    pub(crate) cleared_by: Option<PersistTicket>,
    /// Whether the floor only remains from a log that was deleted on purpose, so that the disk has lost nothing.
    pub(crate) is_inherited: bool,
}

impl VoteFloor {
    /// Creates a floor at `at` that is not being cleared.
    pub(crate) fn active(at: Position) -> Self {
        Self { at, cleared_by: None, is_inherited: false }
    }
}
