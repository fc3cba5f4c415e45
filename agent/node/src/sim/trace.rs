//! The trace log of a run. All lines are hashed, and the last ones are retained.
//!
//! Tracing has no effect on the simulation.

use std::collections::VecDeque;
use std::fmt::{self, Write};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of most recent lines that are retained.
const TAIL_LINES: usize = 400;

/// The trace of one run.
#[derive(Debug, Default)]
pub(super) struct Trace {
    hash: u64,
    lines: u64,
    tail: VecDeque<String>,
    all: Option<Vec<String>>,
}

impl Trace {
    /// Retains all lines instead of only the last ones.
    pub(super) fn keep_all(&mut self) {
        self.all.get_or_insert_default();
    }

    /// Appends a line with the timestamp `at`.
    pub(super) fn line(&mut self, at: u64, what: fmt::Arguments<'_>) {
        let mut line =
            if self.tail.len() >= TAIL_LINES { self.tail.pop_front().unwrap_or_default() } else { String::new() };
        line.clear();
        // Writing to a string cannot fail.
        let _ = write!(line, "{:>5}.{:06} {what}", at / 1_000_000, at % 1_000_000);
        self.hash = xxh3_64_with_seed(line.as_bytes(), self.hash);
        self.lines += 1;
        if let Some(all) = &mut self.all {
            all.push(line.clone());
        }
        self.tail.push_back(line);
    }

    /// Returns the hash of all lines so far.
    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the number of lines so far.
    pub(super) fn lines(&self) -> u64 {
        self.lines
    }

    /// Iterates over the most recent lines.
    pub(super) fn tail(&self) -> impl Iterator<Item = &str> {
        self.tail.iter().map(String::as_str)
    }

    /// Returns all lines if they were retained, otherwise the most recent ones.
    pub(super) fn into_lines(self) -> Vec<String> {
        self.all.unwrap_or_else(|| self.tail.into())
    }
}
