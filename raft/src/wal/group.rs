//! Group commit: writes all queued batches in order, so that one sync makes them durable.
//!
//! This module reports how far the writes got. The caller decides when to retry, and how to handle a write that can
//! never succeed.

use super::batch::Batch;
use super::error::Error;
use super::queue::Queue;
use super::writer::Writer;
use crate::{HardState, PersistTicket};

/// The outcome of writing the queued batches.
#[derive(Debug, Default)]
pub struct Group {
    /// The batches that were written, in order. They are durable after the next [`Writer::sync`].
    pub written: Vec<(PersistTicket, Batch)>,
    /// The reason why the next batch was not written. That batch stays in the queue.
    pub held: Option<WriteBlocked>,
    /// The term and vote that were made durable without waiting for the blocked batch. The ticket identifies the queued
    /// write that contained them.
    pub ahead: Option<(PersistTicket, HardState)>,
}

/// The reason why a queued write was not performed.
#[derive(Debug)]
pub enum WriteBlocked {
    /// The disk is full. Nothing was written, and the write can be retried.
    NoSpace(Error),
    /// The write depends on a preceding entry that is unreadable. Nothing was written. The write can be retried once
    /// that entry is repaired.
    Unreadable(Error),
    /// The write is inconsistent with the log. Nothing was written, and no later write may be performed.
    Refused(Error),
    /// An I/O failure left the disk in an unknown state, which only recovery at the next startup can determine.
    Failed(Error),
}

impl WriteBlocked {
    fn new(error: Error) -> Self {
        match error {
            Error::Corrupt { entries: Some(_), .. } => Self::Unreadable(error),
            Error::Refused(_) | Error::RefusedEntry { .. } => Self::Refused(error),
            error if error.is_retriable() => Self::NoSpace(error),
            error => Self::Failed(error),
        }
    }

    /// Whether a retry of the write can succeed.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::NoSpace(_) | Self::Unreadable(_))
    }
}

impl Group {
    /// Returns the ticket of the last batch written. If there is one, a sync is due.
    #[must_use]
    pub fn newest(&self) -> Option<PersistTicket> {
        self.written.last().map(|(ticket, _)| *ticket)
    }

    /// Whether a written batch truncated the log, which may also have removed damaged ranges.
    #[must_use]
    pub fn has_truncated(&self) -> bool {
        self.written.iter().any(|(_, batch)| batch.truncate_from.is_some())
    }
}

impl Queue {
    /// Writes queued batches until one is blocked. If the blocked batch can be retried later, the latest queued term
    /// and vote are written now, without waiting for that batch.
    pub fn write_group(&mut self, writer: &mut Writer) -> Group {
        let mut group = Group::default();
        while let Some(written) = self.write_next(writer) {
            match written {
                Ok(written) => group.written.push(written),
                Err(error) => {
                    group.held = Some(WriteBlocked::new(error));
                    break;
                }
            }
        }
        if group.held.as_ref().is_some_and(WriteBlocked::may_pass) {
            match self.overtake(writer) {
                Ok(ahead) => group.ahead = ahead,
                Err(error) => group.held = Some(WriteBlocked::Failed(error)),
            }
        }
        group
    }
}
