//! Decides when a member of a large cluster accepts that another has failed or recovered.
//!
//! Only a member's neighbours probe it. All others accept a reported failure once they have known of it, or of the
//! suspicion, for the minimum suspicion timeout. A live member refutes the report within that time.

use crate::entry::{Entry, SwimState};
use crate::failure_report::FailureReport;
use crate::identity::Identity;
use crate::member;
use crate::membership::Membership;
use crate::timers::TimerKind;
use crate::trust::{Credibility, is_implausible};
use crate::types::Mono;
use foca::{Member, State};

/// Returns the suspicion that corresponds to a report that the member with the state `known` is down.
pub(crate) fn as_suspicion(known: &SwimState, report: &SwimState) -> SwimState {
    // A leaving member announces its departure with incarnation zero.
    let floor = if known.identity == report.identity { known.incarnation } else { 0 };
    SwimState { identity: report.identity, incarnation: report.incarnation.max(floor), liveness: State::Suspect }
}

impl Membership {
    /// Decides how to treat a third party's report that a live member is down.
    pub(crate) fn credibility_of_failure(&self, entry: &Entry, known: &SwimState, report: &SwimState) -> Credibility {
        let is_leaving = entry.state == member::State::Leaving && report.identity == known.identity;
        let rank = |state: &SwimState| (state.identity.rank(), state.incarnation);
        if rank(report) < rank(known) && !is_leaving {
            return Credibility::Ignore;
        }
        let is_due = self.now.mono >= self.refutation_deadline(entry, &as_suspicion(known, report));
        if is_due || is_leaving && entry.has_direct_leave_intent() || bug!(self, RelayedFailureAcceptedAtOnce) {
            return Credibility::Accept;
        }
        Credibility::Suspect
    }

    fn refutation_deadline(&self, entry: &Entry, suspected: &SwimState) -> Mono {
        if entry.state == member::State::Leaving && entry.run() == Some(suspected.identity.run) {
            // Handlers wait for this, and the allowance for paused members is not needed after a leave intent.
            return entry.since.after(self.options.suspicion);
        }
        let heard_at = self.roster.suspected_at.get(&entry.node).filter(|_| entry.swim.as_ref() == Some(suspected));
        heard_at.unwrap_or(&self.now.mono).after(self.min_suspicion_timeout())
    }

    /// Stores a report of a failure until the member has had time to refute it. Returns the update to apply meanwhile.
    pub(crate) fn defer_failure(&mut self, report: &SwimState) -> Option<Member<Identity>> {
        let entry = self.roster.get(report.identity.node)?;
        let suspected = as_suspicion(&entry.swim?, report);
        let until = self.refutation_deadline(entry, &suspected);
        self.failure_reports.insert(entry.node, FailureReport { suspected, until });
        self.timers.set_at_latest(TimerKind::FailureReport, until);
        Some(suspected.into())
    }

    /// Lists a failed member as live again if `update` shows that it has refuted the failure.
    ///
    /// foca regards a failure as final, so the member would have to be dialled and asked to rejoin. After a partition,
    /// that would take a handshake for each member.
    pub(crate) fn revive_if_refuted(&mut self, update: &SwimState) {
        if !self.is_sparse() || update.liveness == State::Down {
            return;
        }
        let failed = self.roster.get(update.identity.node).filter(|entry| entry.state == member::State::Failed);
        if let Some(known) = failed.and_then(|entry| entry.swim)
            && known.identity == update.identity
            && known.incarnation < update.incarnation
            && !is_implausible(&known, update)
        {
            let effects = self.swim.replace(known.identity, (*update).into());
            self.apply_effects(effects);
        }
    }
}
