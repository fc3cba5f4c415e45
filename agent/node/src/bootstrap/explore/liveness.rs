//! The liveness check: once faults stop, all agents must end up in one log.
//!
//! During the check, no report is lost or delayed and all peers are visible.

use super::super::report::Report;
use super::super::view::BootstrapPreconditions;
use super::bounds::Visibility;
use super::machine::{Logs, Machine, describe, joinable_logs, may_join, peer_view, restart, safety_violation, save};
use std::sync::Arc;

/// Maximum number of all-to-all report exchanges in one check.
const ROUNDS_MAX: usize = 60;
/// Every machine's abort timeout fires once in this many rounds.
const ABORT_INTERVAL_ROUNDS: usize = 10;

/// Runs all machines without faults until they share one log. If they never do, returns an error that explains why.
pub(super) fn check_liveness(machines: &[Arc<Machine>], logs: &Logs) -> Result<(), String> {
    let mut run = FaultFreeRun { machines: machines.to_vec(), logs: logs.clone() };
    for at in 0..run.machines.len() {
        let member = restart(&run.machines[at].member);
        run.persist(at, member);
    }
    for round in 0..ROUNDS_MAX {
        let existing = joinable_logs(&run.machines);
        if existing.len() == 1 && run.machines.iter().all(|m| m.member.log().is_some()) {
            return Ok(());
        }
        for at in 0..run.machines.len() {
            run.step(at, round % ABORT_INTERVAL_ROUNDS == ABORT_INTERVAL_ROUNDS - 1);
        }
        if let Some(broken) = safety_violation(&run.logs, Visibility::True) {
            return Err(broken);
        }
    }
    let picture: Vec<String> = run.machines.iter().map(|m| describe(&m.member)).collect();
    Err(format!("nothing formed: {}", picture.join(", ")))
}

struct FaultFreeRun {
    machines: Vec<Arc<Machine>>,
    logs: Logs,
}

impl FaultFreeRun {
    fn persist(&mut self, at: usize, mut member: super::super::member::Member) {
        save(&mut member);
        if let Some(proposal) = member.founds().cloned() {
            self.logs.insert(proposal.id(), proposal.founders().iter().map(|member| member.node).collect());
            member.joined(proposal.id());
            save(&mut member);
        }
        self.machines[at] = Arc::new(Machine::new(member, true));
    }

    /// Runs one machine for one round: it handles all peers' reports, then joins, proposes or starts an abort.
    fn step(&mut self, at: usize, abort_timed_out: bool) {
        let mut member = self.machines[at].member.clone();
        let (view, reports) = peer_view(&self.machines, at, 0);
        for (from, peer) in &reports {
            let proposal_id = peer.report.bootstrap_vote.as_ref().map(|(p, _)| p.id());
            let preconditions = BootstrapPreconditions { member: &member, scene: &view, reports: &reports };
            let may_sign = proposal_id.is_some_and(|id| preconditions.may_found(Some(&id)));
            let response = member.hear(*from, &peer.report, may_sign);
            save(&mut member);
            let sender = self.machines.iter().position(|m| m.node() == *from);
            if let (Some(rejection), Some(sender), Some(report)) = (response.never, sender, member.report()) {
                let mut sender_member = self.machines[sender].member.clone();
                sender_member.hear(
                    member.me().node,
                    &Report { never: Some(rejection), bootstrap_vote: None, ..report },
                    false,
                );
                self.persist(sender, sender_member);
            }
        }
        let log = joinable_logs(&self.machines).first().copied();
        if let Some(log) = log.filter(|_| may_join(&member)) {
            member.joined(log);
        }
        let (view, reports) = peer_view(&self.machines, at, 0);
        if let Some((members, floor)) =
            (BootstrapPreconditions { member: &member, scene: &view, reports: &reports }).founders()
        {
            member.propose(members, floor);
        }
        if abort_timed_out {
            member.call_off();
        }
        self.persist(at, member);
    }
}
