//! The fences that make the commits of a group's coordinator conditional.
//!
//! A commit is stored only if its fence exists and has the commit's epoch. Epochs are never reused, so deleting a fence
//! also refuses the commits in flight.

use super::cow_map::CowMap;
use super::sections::ExtraSection;
use quorate_protocol::codec;
use quorate_protocol::consumers::{CommitNote, FencedCommit};
use quorate_raft::mutant;
use serde::{Deserialize, Serialize};

/// The maximum number of fences: one for each consumer, and as many for groups that have not committed yet.
pub(super) const FENCES_MAX: usize = 32_768;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fence {
    /// The highest fencing token of a coordinator, and the counter of its last commit.
    pub(crate) token: u64,
    counter: u64,
    /// `None` after a native client has moved or opened the consumer.
    pub(crate) epoch: Option<u64>,
    /// Whether a coordinator has committed, which marks the consumer as the offset of a Kafka group.
    pub(crate) has_commit: bool,
}

/// How a commit relates to its fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Admitted,
    /// This commit or a later one of the same coordinator was stored.
    Superseded,
    /// A later coordinator has written its token.
    Deposed,
    /// The commit's epoch has ended.
    Revoked,
}

impl Fence {
    /// Decides what happens to `commit`. The leader asks before it writes the commit, and every member when it applies it.
    pub(crate) fn admission(self, commit: &FencedCommit) -> Admission {
        if mutant!(StaleCommitAccepted) && (commit.token, commit.counter) < (self.token, self.counter) {
            Admission::Admitted
        } else if commit.token < self.token {
            Admission::Deposed
        } else if commit.token == self.token && commit.counter <= self.counter {
            Admission::Superseded
        } else if (commit.token, Some(commit.epoch)) == (self.token, self.epoch) {
            Admission::Admitted
        } else {
            Admission::Revoked
        }
    }
}

/// The fences, by the id of their consumer. That consumer need not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommitFences {
    fences: CowMap<u128, Fence>,
    /// The note of each consumer's last commit, until a native client moves or opens the consumer.
    notes: CowMap<u128, Box<CommitNote>>,
}

impl CommitFences {
    /// Returns a fence. A missing one admits no commit.
    pub(crate) fn get(&self, id: u128) -> Fence {
        self.fences.get(&id).copied().unwrap_or_default()
    }

    pub(crate) fn note(&self, id: u128) -> Option<Box<CommitNote>> {
        self.notes.get(&id).cloned()
    }

    /// Begins `epoch` for the coordinator with `token`, unless that is deposed.
    pub(super) fn raise(&mut self, id: u128, token: u64, epoch: u64) {
        let before = self.get(id);
        assert!(before.epoch < Some(epoch), "an epoch is never reused, or an ended one would admit commits again");
        if token < before.token {
            return;
        }
        if self.fences.len() >= FENCES_MAX {
            self.evict();
        }
        // A coordinator that raises its own fence again must not readmit the commits that it has superseded.
        let counter = if token == before.token { before.counter } else { 0 };
        self.fences.set::<u128>(id, Fence { token, counter, epoch: Some(epoch), ..before });
        assert!(self.fences.len() <= FENCES_MAX, "at most half of the fences have a commit, so some can be evicted");
    }

    /// Deletes the older half of the fences without a commit. Their coordinators raise them again before the next
    /// commit. Deleting many at once spreads the cost of the search over many new fences.
    fn evict(&mut self) {
        let unused = self.fences.iter().filter(|(_, fence)| !fence.has_commit);
        let mut unused: Vec<_> = unused.map(|(id, fence)| (fence.epoch, *id)).collect();
        let half = unused.len() / 2;
        let (older, ..) = unused.select_nth_unstable(half);
        older.iter().for_each(|(_, id)| self.remove(*id));
    }

    /// Records `commit` if its fence admits it, and returns whether it does.
    pub(super) fn pass(&mut self, id: u128, commit: &FencedCommit) -> bool {
        let fence = self.fences.get_mut(&id).filter(|fence| fence.admission(commit) == Admission::Admitted);
        let Some(fence) = fence else { return false };
        let is_next = commit.token == fence.token && commit.counter > fence.counter;
        assert!(is_next || mutant!(StaleCommitAccepted), "commits are stored in the order of their coordinator");
        fence.token = commit.token;
        fence.counter = commit.counter;
        fence.has_commit = true;
        match &commit.note {
            Some(note) => self.notes.set::<u128>(id, note.clone()),
            None => drop(self.notes.remove(&id)),
        }
        true
    }

    /// Ends the epoch, because a native client has moved or opened the consumer. The token stays, so that a deposed
    /// coordinator cannot raise the fence again.
    pub(super) fn revoke(&mut self, id: u128) {
        if let Some(fence) = self.fences.get_mut(&id) {
            fence.epoch = None;
            self.notes.remove(&id);
        }
    }

    pub(super) fn remove(&mut self, id: u128) {
        self.fences.remove(&id);
        self.notes.remove(&id);
    }

    /// Keeps only the marks. The main log issues the tokens, and may be restored from an older backup than a shard.
    pub(super) fn invalidate_tokens(&mut self) {
        for (id, _) in std::mem::take(&mut self.fences).iter().filter(|(_, fence)| fence.has_commit) {
            self.fences.set::<u128>(*id, Fence { has_commit: true, ..Fence::default() });
        }
    }
}

/// An item is a consumer's id and its fence, as MessagePack with names.
impl ExtraSection<0x8010> for CommitFences {
    fn items(&self) -> usize {
        self.fences.len()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.fences.iter().try_for_each(|item| sink(&codec::encode_named(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        let (id, fence) = codec::decode(item, "fence of a consumer").ok()?;
        (self.fences.len() < FENCES_MAX).then(|| self.fences.set::<u128>(id, fence))
    }
}

/// An item is a MessagePack pair: a consumer's id, and the note of its last commit.
impl ExtraSection<0x8018> for CommitFences {
    fn items(&self) -> usize {
        self.notes.len()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.notes.iter().try_for_each(|item| sink(&codec::encode(&item)))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        let (id, note) = codec::decode(item, "note of a commit").ok()?;
        self.fences.get(&id).map(|_| self.notes.set::<u128>(id, note))
    }
}
