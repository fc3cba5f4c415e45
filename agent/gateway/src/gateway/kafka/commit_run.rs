//! Collects the consecutive commits of a member while they wait for their turn, so that they share one write.
//!
//! Clients do not limit their asynchronous commits, and their heartbeats wait behind them on the same connection.

use super::codec::request::{ByTopic, Committed, Head, Sender};
use crate::gateway::quota::Permit;
use std::sync::{Mutex, PoisonError};

/// The maximum number of commits that share a write.
const COMMITS_MAX: usize = 1024;

/// The offsets of a request, with its head and its memory.
pub(super) type Commit = (ByTopic<Committed>, (Head, Option<Permit>));

pub(super) struct CommitRun {
    pub(super) group: String,
    pub(super) sender: Sender,
    /// Empty once the run is being served.
    commits: Mutex<Vec<Commit>>,
}

impl CommitRun {
    pub(super) fn new(group: String, sender: Sender, first: Commit) -> Self {
        Self { group, sender, commits: Mutex::new(vec![first]) }
    }

    /// Adds a commit, or returns it if it must begin another run.
    pub(super) fn add(&self, group: &str, sender: &Sender, commit: Commit) -> Option<Commit> {
        let mut commits = self.commits.lock().unwrap_or_else(PoisonError::into_inner);
        if !(1..COMMITS_MAX).contains(&commits.len()) || self.group != group || self.sender != *sender {
            return Some(commit);
        }
        commits.push(commit);
        None
    }

    /// Ends the run, and returns its commits.
    pub(super) fn take(&self) -> Vec<Commit> {
        std::mem::take(&mut self.commits.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
