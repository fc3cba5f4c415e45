//! The index files that are being built. All readers of a log share them, so that an entry is indexed once.
//!
//! A reader that reaches the end of a draft borrows it for one step of its scan, during which it is running on a thread.
//! Other readers of the draft wait for that step, and never for the borrower's client.

use super::block::{BlockBuilder, CHUNK_BYTES, EntryRun};
use quorate_raft::LogIndex;
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// Maximum number of drafts that are not borrowed. Each takes up to 2% of the size of its entries.
const DRAFTS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Drafts {
    state: Mutex<State>,
    returned: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The least recently used draft comes first.
    available: VecDeque<BlockBuilder>,
    borrowed: Vec<Loan>,
}

/// The first entry of a borrowed draft, and its next entry when it was borrowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Loan(LogIndex, LogIndex);

/// What the drafts offer to a reader at one entry.
pub(super) enum Offer {
    /// A draft covers the entry, and these are its ranges.
    Runs(VecDeque<EntryRun>),
    /// The reader must extend this draft, and then [return](Drafts::put_back) it.
    Extend(BlockBuilder, Loan),
    /// An index file covers the entry by now.
    Stored,
}

impl Drafts {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds the draft for a reader of `stream` at the entry `at`. Blocks while another reader has borrowed it.
    pub(super) fn offer(&self, at: LogIndex, stream: &str, is_stored: impl Fn() -> bool) -> Offer {
        let is_borrowed = |state: &mut State| state.borrowed.iter().any(|loan| (loan.0..=loan.1).contains(&at));
        let mut state = self.returned.wait_while(self.state(), is_borrowed).unwrap_or_else(PoisonError::into_inner);
        if is_stored() {
            return Offer::Stored;
        }
        let found = state.available.iter().position(|draft| (draft.first..=draft.next()).contains(&at));
        let draft = found.and_then(|found| state.available.remove(found)).unwrap_or_else(|| BlockBuilder::new(at));
        if at < draft.next() {
            let runs = draft.runs(stream);
            state.available.push_back(draft);
            return Offer::Runs(runs);
        }
        let loan = Loan(draft.first, at);
        state.borrowed.push(loan);
        Offer::Extend(draft, loan)
    }

    /// Ends a loan. `draft` is `None` if it has become a file.
    pub(super) fn put_back(&self, loan: Loan, draft: Option<BlockBuilder>) {
        let mut state = self.state();
        state.borrowed.retain(|other| *other != loan);
        // Short reads at the end of the log must not displace the drafts of long ones.
        state.available.extend(draft.filter(|draft| draft.bytes >= CHUNK_BYTES));
        if state.available.len() > DRAFTS_MAX {
            state.available.pop_front();
        }
        self.returned.notify_all();
    }
}
