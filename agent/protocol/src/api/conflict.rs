//! The details of a failed precondition, including the current value.
//!
//! A conflict is transmitted as the message text of a [`Failure`](super::Failure). The wire format of that type has no
//! field for conflict details. Only this file formats and parses the message text. The parser must keep accepting the
//! messages that agents of 0.1.5 send.

use crate::limits::printable;
use std::fmt;

/// A failed precondition, with the log's actual value.
///
/// Control characters in names are escaped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Conflict {
    /// [`Expect::Next`](super::Expect::Next) failed.
    #[non_exhaustive]
    Next {
        /// The offset that the caller expected.
        expected: u64,
        /// The offset of the next record.
        current: u64,
    },
    /// [`Expect::NextIn`](super::Expect::NextIn) failed.
    #[non_exhaustive]
    NextIn {
        /// The stream's name.
        stream: String,
        /// The sequence number that the caller expected.
        expected: u64,
        /// The sequence number of the stream's next record.
        current: u64,
    },
    /// [`Expect::Untouched`](super::Expect::Untouched) failed, because the key may have been written to.
    #[non_exhaustive]
    Touched {
        /// The record key.
        key: String,
        /// The offset from which the precondition required the key to be unchanged.
        since: u64,
        /// The lowest `since` that would have been accepted, if the leader has reported it.
        current: Option<u64>,
    },
    /// [`Expect::Untouched`](super::Expect::Untouched) failed, because `since` is beyond the end of the log.
    #[non_exhaustive]
    BeyondEnd {
        /// The offset from which the precondition required the key to be unchanged.
        since: u64,
        /// The offset of the next record.
        current: u64,
    },
    /// The caller's offsets refer to one log, but the agent serves another. This happens, for example, after a restore
    /// from a backup.
    #[non_exhaustive]
    OtherLog {
        /// The id of the caller's log.
        expected: String,
        /// The id of the agent's log.
        current: String,
    },
    /// [`Expect::Held`](super::Expect::Held) failed.
    #[non_exhaustive]
    NotHeld {
        /// The lock's name.
        lock: String,
        /// The fencing token that the caller gave.
        token: u64,
    },
    /// The idempotency key belongs to an append with other streams or record keys, or to a write with other keys or
    /// operations. If it was used on another machine, other values are a conflict too.
    ReusedId,
}

const REUSED_ID: &str = "the id belongs to another write";
/// The message of [`Conflict::ReusedId`] for an append.
pub const REUSED_APPEND_ID: &str =
    "the id belongs to an append with other streams or record keys, or from another machine with other values";
/// The message of [`Conflict::ReusedId`] for a write of keys.
pub const REUSED_WRITE_ID: &str =
    "the id belongs to a write with other keys or operations, or from another machine with other values";
const OTHER_LOG_END: &str = ": it was restored, recovered or founded anew";

/// Constructors for the other internal crates.
#[doc(hidden)]
impl Conflict {
    pub fn next(expected: u64, current: u64) -> Self {
        Self::Next { expected, current }
    }

    pub fn next_in(stream: String, expected: u64, current: u64) -> Self {
        Self::NextIn { stream, expected, current }
    }

    pub fn touched(key: String, since: u64, current: Option<u64>) -> Self {
        Self::Touched { key, since, current }
    }

    pub fn beyond_end(since: u64, current: u64) -> Self {
        Self::BeyondEnd { since, current }
    }

    pub fn other_log(expected: String, current: String) -> Self {
        Self::OtherLog { expected, current }
    }

    pub fn not_held(lock: String, token: u64) -> Self {
        Self::NotHeld { lock, token }
    }
}

impl Conflict {
    /// Returns the log's current offset or sequence number. The precondition would have passed if the caller had given
    /// this value.
    #[must_use]
    pub fn current(&self) -> Option<u64> {
        match self {
            Self::Next { current, .. } | Self::NextIn { current, .. } | Self::BeyondEnd { current, .. } => {
                Some(*current)
            }
            Self::Touched { current, .. } => *current,
            Self::NotHeld { .. } | Self::OtherLog { .. } | Self::ReusedId => None,
        }
    }

    /// Parses the output of `Display`. A stream name or key may contain any text, so the fields that follow one are
    /// parsed from the end of the message.
    #[doc(hidden)]
    pub fn decode(text: &str) -> Option<Self> {
        if let Some(rest) = text.strip_prefix("the next record gets offset ") {
            if let Some((current, expected)) = rest.split_once(", not ") {
                return Some(Self::Next { expected: expected.parse().ok()?, current: current.parse().ok()? });
            }
            let (current, since) = rest.split_once(", so nobody has read up to ")?;
            return Some(Self::BeyondEnd { since: since.parse().ok()?, current: current.parse().ok()? });
        }
        if let Some(rest) = text.strip_prefix("the next record of the stream ") {
            let (stream, numbers) = rest.rsplit_once(" gets the number ")?;
            let (current, expected) = numbers.split_once(", not ")?;
            let (expected, current) = (expected.parse().ok()?, current.parse().ok()?);
            return Some(Self::NextIn { stream: stream.into(), expected, current });
        }
        if let Some(rest) = text.strip_prefix("the key ") {
            let (key, offsets) = rest.rsplit_once(" may have been written to since offset ")?;
            let (since, current) = match offsets.split_once(", but not since offset ") {
                Some((since, current)) => (since, Some(current.parse().ok()?)),
                None => (offsets, None),
            };
            return Some(Self::Touched { key: key.into(), since: since.parse().ok()?, current });
        }
        if let Some(rest) = text.strip_prefix("the lock ") {
            let (lock, token) = rest.rsplit_once(" is not held with the token ")?;
            return Some(Self::NotHeld { lock: lock.into(), token: token.parse().ok()? });
        }
        if [REUSED_ID, REUSED_APPEND_ID, REUSED_WRITE_ID].contains(&text) {
            return Some(Self::ReusedId);
        }
        let ids = text.strip_prefix("the agent has the log ")?.strip_suffix(OTHER_LOG_END)?;
        let (current, expected) = ids.split_once(", not ")?;
        Some(Self::OtherLog { expected: expected.into(), current: current.into() })
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Next { expected, current } => write!(f, "the next record gets offset {current}, not {expected}"),
            Self::NextIn { stream, expected, current } => {
                let stream = printable(stream);
                write!(f, "the next record of the stream {stream} gets the number {current}, not {expected}")
            }
            Self::Touched { key, since, current } => {
                write!(f, "the key {} may have been written to since offset {since}", printable(key))?;
                current.map_or(Ok(()), |current| write!(f, ", but not since offset {current}"))
            }
            Self::BeyondEnd { since, current } => {
                write!(f, "the next record gets offset {current}, so nobody has read up to {since}")
            }
            Self::NotHeld { lock, token } => {
                write!(f, "the lock {} is not held with the token {token}", printable(lock))
            }
            Self::ReusedId => f.write_str(REUSED_ID),
            Self::OtherLog { expected, current } => {
                write!(f, "the agent has the log {}, not {}{OTHER_LOG_END}", printable(current), printable(expected))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflict_messages_of_released_agents_round_trip_unchanged() {
        for (text, conflict) in [
            ("the next record gets offset 1, not 7", Conflict::Next { expected: 7, current: 1 }),
            (
                "the next record of the stream a/b gets the number 2, not 1",
                Conflict::NextIn { stream: "a/b".into(), expected: 1, current: 2 },
            ),
            (
                "the key k may have been written to since offset 3",
                Conflict::Touched { key: "k".into(), since: 3, current: None },
            ),
            ("the next record gets offset 4, so nobody has read up to 9", Conflict::BeyondEnd { since: 9, current: 4 }),
        ] {
            assert_eq!(conflict.to_string(), text);
            assert_eq!(Conflict::decode(text), Some(conflict));
        }
        assert_eq!(Conflict::decode("another client has taken over the consumer"), None);
    }

    #[test]
    fn key_containing_message_text_does_not_corrupt_decoded_conflict() {
        for current in [None, Some(8)] {
            let key = "k may have been written to since offset 1, but not since offset 2".into();
            let conflict = Conflict::Touched { key, since: 5, current };
            assert_eq!(Conflict::decode(&conflict.to_string()), Some(conflict));
        }
    }
}
