//! The rule that refuses copies of a data directory: refuse on proof of a fork, and let the log choose the branch.
//!
//! An agent asks each caller whether some known starts of its node, the *references*, were its own. A directory that was
//! never copied denies none of them, and has the highest count of starts.

use super::denied::Denied;
use super::starts::{Rank, Start, Starts};
use quorate_raft::mutant;
use serde::{Deserialize, Serialize};

/// The maximum number of refused starts of one node. Each copy needs one, and all must fit into a handshake frame.
const REFUSED_MAX: usize = 128;

/// What an agent knows about the starts of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct References {
    /// The newest registration in this agent's log.
    pub(crate) registered: Option<Rank>,
    /// The last start that this agent has admitted.
    pub(crate) admitted: Option<Reference>,
    /// Starts that have lost against another process of the node, oldest first.
    pub(crate) refused: Vec<Start>,
}

/// A start, and the rank of its directory if that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) start: Start,
    pub(crate) rank: Option<Rank>,
}

/// What a caller says about its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The caller's current start.
    pub start: Start,
    pub(crate) rank: Option<Rank>,
    /// Each start of the question, and whether it was the caller's, if the caller knows.
    owned: Vec<(Start, Option<bool>)>,
    /// Whether the caller has run beside another holder of its name.
    pub(crate) is_namesake: bool,
    /// Whether the caller runs as a light agent.
    #[serde(default)]
    pub(crate) is_light: bool,
}

impl Answer {
    /// Returns what is known about a caller that cannot be asked.
    pub(crate) fn unknown(start: Start) -> Self {
        Self { start, rank: None, owned: Vec::new(), is_namesake: false, is_light: false }
    }

    /// Answers for the directory with these `starts`.
    pub(crate) fn to(references: &References, starts: &Starts, is_namesake: bool) -> Self {
        let refused = references.refused.iter().copied().take(REFUSED_MAX);
        let asked = references.both().map(|reference| reference.start).chain(refused);
        let owned = asked.map(|start| (start, starts.owns(start))).collect();
        Self { start: starts.current(), rank: starts.rank(), owned, is_namesake, is_light: false }
    }

    fn owns(&self, start: Start) -> Option<bool> {
        if start == self.start || self.rank.is_some_and(|rank| rank.start == start) {
            return Some(true);
        }
        self.owned.iter().find(|(asked, _)| *asked == start)?.1
    }

    fn covers(&self, start: Start) -> bool {
        self.owns(start).is_some() || self.owned.iter().any(|(asked, _)| *asked == start)
    }
}

impl References {
    fn both(&self) -> impl Iterator<Item = Reference> {
        let registered = self.registered.map(|rank| Reference { start: rank.start, rank: Some(rank) });
        registered.into_iter().chain(self.admitted)
    }

    /// Returns the caller's rank: the highest of its own, and those of the references that it owns.
    pub(crate) fn rank_of(&self, caller: &Answer) -> Option<Rank> {
        let owned = self.both().filter(|reference| caller.owns(reference.start) == Some(true));
        let ranks = owned.filter_map(|reference| reference.rank).chain(caller.rank);
        let valid = ranks.filter(|rank| self.registered.is_none_or(|registered| rank.applies_to(registered.log)));
        valid.reduce(|best, next| {
            let is_other_log = next != Rank::LOWEST && !best.applies_to(next.log);
            // Of two registrations of an earlier start, only the first counts.
            let is_first = best.is_after(next) && !best.outranks(next, caller.start);
            if is_other_log || is_first || next.outranks(best, caller.start) { next } else { best }
        })
    }

    fn is_outranked(&self, reference: Reference, caller: &Answer) -> bool {
        self.rank_of(caller).zip(reference.rank).is_some_and(|(own, other)| own.outranks(other, caller.start))
    }

    /// Decides whether the caller's data directory is the one that this agent knows, or one that the log has preferred.
    pub(crate) fn check(&self, caller: &Answer) -> Result<(), Denied> {
        if mutant!(StaleBootAccepted) {
            return Ok(());
        }
        for Reference { start, rank } in self.both().filter(|reference| !self.is_outranked(*reference, caller)) {
            if caller.start.epoch < start.epoch {
                return Err(Denied::Stale { got: caller.start.epoch, known: start.epoch });
            }
            let is_denied = rank.is_some() && caller.owns(start) == Some(false) && !mutant!(CloneAdmittedByCount);
            if is_denied || (caller.start.epoch == start.epoch && caller.start != start) {
                return Err(Denied::Copy { epoch: start.epoch });
            }
        }
        let registered_epoch = self.rank_of(caller).map_or(0, |rank| rank.start.epoch);
        let mut unchosen = self.refused.iter().filter(|start| start.epoch > registered_epoch);
        match unchosen.find(|start| caller.owns(**start) == Some(true)) {
            Some(start) => Err(Denied::Duplicate { epoch: start.epoch }),
            None => Ok(()),
        }
    }

    /// Returns whether the caller was asked about each reference that could refuse it. They may have changed since.
    pub(crate) fn are_covered_by(&self, caller: &Answer) -> bool {
        self.both().all(|it| it.rank.is_none() || caller.covers(it.start) || self.is_outranked(it, caller))
    }

    /// Records a caller that has passed the check.
    pub(crate) fn admit(&mut self, caller: &Answer) {
        let rank = self.rank_of(caller);
        if let Some(loser) = self.overruled_by(caller) {
            self.refuse(loser);
        }
        self.refused.retain(|start| caller.owns(*start) != Some(true));
        self.admitted = Some(Reference { start: caller.start, rank });
    }

    /// Returns the last admitted start, if the caller is on another branch and outranks it.
    pub(crate) fn overruled_by(&self, caller: &Answer) -> Option<Start> {
        let admitted = self.admitted?;
        (caller.owns(admitted.start) == Some(false) && self.is_outranked(admitted, caller)).then_some(admitted.start)
    }

    /// Refuses each directory that owns `start`, until the log registers that start or a later one of the directory.
    pub(crate) fn refuse(&mut self, start: Start) {
        if self.refused.contains(&start) || mutant!(RefusedStartForgotten) {
            return;
        }
        if self.refused.len() >= REFUSED_MAX {
            self.refused.remove(0);
        }
        self.refused.push(start);
    }

    /// Records a registration, unless a later one is known.
    pub(crate) fn register(&mut self, rank: Rank) {
        self.forget_other_logs(rank.log);
        if self.registered.is_some_and(|known| !rank.is_after(known)) {
            return;
        }
        self.registered = Some(rank);
        if let Some(admitted) = &mut self.admitted
            && admitted.start == rank.start
            && admitted.rank.is_none_or(|known| rank.is_after(known))
        {
            admitted.rank = Some(rank);
        }
    }

    /// Records a start of which only the count can be compared, if that count is the highest.
    pub(crate) fn observe(&mut self, start: Start) {
        if start.epoch > self.newest().map_or(0, |known| known.epoch) && !self.refused.contains(&start) {
            self.admitted = Some(Reference { start, rank: None });
        }
    }

    /// Reduces what another log has decided to a count of starts, because no registration in `log` could overrule it.
    pub(crate) fn forget_other_logs(&mut self, log: u64) {
        if self.both().filter_map(|reference| reference.rank).any(|rank| !rank.applies_to(log)) {
            let admitted = self.newest().map(|start| Reference { start, rank: None });
            let registered = self.registered.filter(|rank| rank.applies_to(log));
            *self = Self { registered, admitted, refused: Vec::new() };
        }
    }

    pub(crate) fn has_rank(&self) -> bool {
        self.both().any(|reference| reference.rank.is_some())
    }

    /// Returns the start that is most likely the node's current one.
    pub(crate) fn newest(&self) -> Option<Start> {
        let Some((registered, admitted)) = self.registered.zip(self.admitted) else {
            return self.both().next().map(|reference| reference.start);
        };
        let is_preferred = admitted.rank.is_some_and(|rank| rank.is_after(registered));
        Some(if is_preferred || admitted.start.epoch > registered.start.epoch {
            admitted.start
        } else {
            registered.start
        })
    }
}

#[cfg(test)]
mod tests;
