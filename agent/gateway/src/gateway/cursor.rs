//! Cursors: opaque strings with a position in each log that is read. Programs store them, so the format never changes.
//!
//! ```text
//! cursor   = tag [ "." stream ] 1*( "-" position )
//! tag      = 16 hex digits, the hash of the logs' ids
//! stream   = the name in hex, if one whole stream is read
//! position = offset [ "s" next sequence number ] [ "u" end of the range ] [ "f" consumer's fencing token ]
//!            [ "l" consumer's lease in milliseconds, unless it is the default ]
//!            [ "b" boundary of a compacted shard at the start of the reading ]
//!            [ "r" the same for a range, even if it starts at a stored offset ]
//! ```

use super::problem::{Problem, ProblemCode};
use futures_util::future::try_join_all;
use quorate_client::client::{Client, Item};
use quorate_protocol::limits::shown;
use std::fmt;
use std::str::FromStr;

/// Identifies a log, or the shards of a topic. A restore or recovery changes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogTag(u64);

impl LogTag {
    pub(super) fn of(log_ids: &[impl AsRef<str>]) -> Self {
        let joined: String = log_ids.iter().map(AsRef::as_ref).collect();
        Self(xxhash_rust::xxh3::xxh3_64(joined.as_bytes()))
    }

    /// Returns the tag of the logs that `clients` use now, and clients that use no others.
    pub(super) async fn bind(clients: &[Client]) -> Result<(Self, Vec<Client>), Problem> {
        let ids = try_join_all(clients.iter().map(Client::log_id)).await.map_err(Problem::of_read)?;
        Ok((Self::of(&ids), clients.iter().zip(&ids).map(|(client, id)| client.of_log(id)).collect()))
    }

    /// Fails unless this tag, which came in a cursor or an ETag, is `current`.
    pub(super) fn check(self, current: Self) -> Result<(), Problem> {
        if self == current {
            return Ok(());
        }
        let what = "the cursor or ETag is from another log: the log was restored, or this is another topic or shard";
        Err(Problem::new(ProblemCode::OtherLog, what, "its offsets may mean other records, so read again without it"))
    }
}

impl fmt::Display for LogTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for LogTag {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16).map(Self).ok_or(())
    }
}

/// A position in one log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The next offset to read.
    pub(super) next: u64,
    /// The sequence number of the stream's next record, if it is known. A higher one shows that records were deleted.
    pub(super) next_seq: Option<u64>,
    /// The offset before which reading ends.
    pub(super) until: Option<u64>,
    /// The fencing token of the consumer in this log.
    pub(super) fence: Option<u64>,
    /// The duration of the consumer's lease, unless it is the default.
    pub(super) lease_ms: Option<u64>,
    /// In a compacted shard, the boundary under which the reader has begun, unless that is 0.
    pub(super) boundary: Option<u64>,
    /// The boundary when a range was requested, unless that is 0.
    pub(super) range_boundary: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) tag: LogTag,
    /// The stream that the sequence numbers belong to.
    pub(super) stream: Option<String>,
    pub(super) positions: Vec<Position>,
}

impl Cursor {
    /// Creates a cursor at the offset `next` of one log.
    pub(super) fn at(tag: LogTag, next: u64) -> Self {
        Self { tag, stream: None, positions: vec![Position { next, ..Position::default() }] }
    }

    /// Moves the position in the log with the index `log` behind `item`.
    pub(super) fn pass(&mut self, log: usize, item: &Item) {
        let position = &mut self.positions[log];
        (position.next, position.next_seq) = (item.offset + 1, self.stream.as_ref().map(|_| item.stored.seq + 1));
    }

    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        Self::decode(text).ok_or_else(|| Problem::bad_cursor(format!("{} is not a cursor", shown(text))))
    }

    fn decode(text: &str) -> Option<Self> {
        let (head, positions) = text.split_once('-')?;
        let (tag, stream) = match head.split_once('.') {
            Some((tag, stream)) => (tag, Some(String::from_utf8(hex::decode(stream).ok()?).ok()?)),
            None => (head, None),
        };
        let position = |mut text: &str| {
            let mut suffix = |letter: char| match text.split_once(letter) {
                Some((rest, number)) => number.parse().ok().inspect(|_| text = rest).map(Some),
                None => Some(None),
            };
            let (range_boundary, boundary) = (suffix('r')?, suffix('b')?);
            let (lease_ms, fence, until, next_seq) = (suffix('l')?, suffix('f')?, suffix('u')?, suffix('s')?);
            Some(Position { next: text.parse().ok()?, next_seq, until, fence, lease_ms, boundary, range_boundary })
        };
        Some(Self {
            tag: tag.parse().ok()?,
            stream,
            positions: positions.split('-').map(position).collect::<Option<_>>()?,
        })
    }

    /// Fails unless the cursor is for `logs` logs with the tag `current`.
    pub(super) fn check(&self, current: LogTag, logs: usize) -> Result<(), Problem> {
        self.tag.check(current)?;
        match self.positions.len() == logs {
            true => Ok(()),
            false => Err(Problem::bad_cursor("the cursor is damaged")),
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tag.fmt(f)?;
        if let Some(stream) = &self.stream {
            write!(f, ".{}", hex::encode(stream))?;
        }
        for Position { next, next_seq, until, fence, lease_ms, boundary, range_boundary } in &self.positions {
            write!(f, "-{next}")?;
            for (letter, number) in
                [('s', next_seq), ('u', until), ('f', fence), ('l', lease_ms), ('b', boundary), ('r', range_boundary)]
            {
                number.map_or(Ok(()), |number| write!(f, "{letter}{number}"))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_cursors_keep_their_meaning() {
        let text = format!("{}.612f62-7s3f9-0u12-1f2l3000", LogTag::of(&["ab", "cd"]));
        let positions = vec![
            Position { next: 7, next_seq: Some(3), until: None, fence: Some(9), ..Position::default() },
            Position { until: Some(12), ..Position::default() },
            Position { next: 1, fence: Some(2), lease_ms: Some(3000), ..Position::default() },
        ];
        let cursor = Cursor { tag: LogTag(0x6497_a96f_53a8_9890), stream: Some("a/b".into()), positions };
        assert_eq!((Cursor::parse(&text).unwrap(), cursor.to_string()), (cursor, text));
    }

    #[test]
    fn any_text_is_refused_or_round_trips() {
        bolero::check!().with_type::<String>().for_each(|text| {
            for text in [text.clone(), format!("0123456789abcdef{text}"), format!("0123456789abcdef-{text}")] {
                if let Some(cursor) = Cursor::decode(&text) {
                    assert_eq!(Cursor::decode(&cursor.to_string()), Some(cursor));
                }
            }
        });
    }
}
