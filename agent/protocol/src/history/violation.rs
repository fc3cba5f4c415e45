//! The anomalies that the checkers of keys and locks report.

use std::collections::BTreeMap;

/// Maximum number of violations stored with a description. All violations are counted.
const DESCRIPTIONS_MAX: usize = 100;

/// A kind of violation of the guarantees of keys or locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// An acknowledged write is not at its revision.
    WriteLost,
    /// A write was applied twice.
    WriteDoubled,
    /// A write was applied although it was refused or never sent.
    WriteUnexpected,
    /// A write is ordered before an operation that had completed when the write began.
    WriteOutOfOrder,
    /// A conditional write succeeded although its condition was false, or the reverse.
    WrongCondition,
    /// A read or a conflict reported a state that the key did not have at that time.
    StaleRead,
    /// The changes that a watch reported differ from those in the log.
    WatchDiffers,
    /// An agent's keys differ from what the log implies.
    StoreDiffers,
    /// A fencing token is not larger than that of an earlier holder.
    TokenOrder,
    /// Two clients held a lock at the same time.
    TwoHolders,
    /// A write was applied with the token of a lock that was no longer held.
    NotFenced,
}

impl Violation {
    /// Returns the machine-readable name of this kind.
    pub fn code(self) -> &'static str {
        match self {
            Self::WriteLost => "key_write_lost",
            Self::WriteDoubled => "key_write_doubled",
            Self::WriteUnexpected => "key_write_unexpected",
            Self::WriteOutOfOrder => "key_write_out_of_order",
            Self::WrongCondition => "key_wrong_condition",
            Self::StaleRead => "key_stale_read",
            Self::WatchDiffers => "watch_differs",
            Self::StoreDiffers => "store_differs",
            Self::TokenOrder => "token_order",
            Self::TwoHolders => "two_holders",
            Self::NotFenced => "not_fenced",
        }
    }
}

/// The violations that a check has found.
#[derive(Clone, Debug, Default)]
pub struct Violations {
    /// One sentence for each of the first violations.
    pub descriptions: Vec<String>,
    pub by_kind: BTreeMap<Violation, u64>,
}

impl Violations {
    pub(super) fn add(&mut self, kind: Violation, what: String) {
        *self.by_kind.entry(kind).or_default() += 1;
        if self.descriptions.len() < DESCRIPTIONS_MAX {
            self.descriptions.push(format!("{}: {what}", kind.code()));
        }
    }
}
