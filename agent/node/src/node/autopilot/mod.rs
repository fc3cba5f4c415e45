//! The autopilot: the leader moves the Raft configuration towards the desired state, one step at a time.
//!
//! On every tick the autopilot re-evaluates gossip, the member registry, the configuration and replication progress,
//! and proposes at most one valid step. Only a committed entry changes the voters. A step is taken only if a majority
//! of the new voters has responded within an election timeout.

mod absences;
mod decisions;
mod explain;
mod feature_level;
mod growth;
mod observe;
mod overrides;
mod rebalance;
mod registration;
mod removal;
mod replacement;
mod stability_reports;
mod step;

pub(crate) use step::Step;

pub(crate) use observe::on_unreachable_report;

use super::context::{Context, ReplicaSignal, Transfer};
use super::group::Group;
use super::io::Level;
use crate::machine::registry::Command;
use crate::node::host::Host;
use absences::AbsenceRecorder;
use decisions::Decisions;
use observe::Observer;
use quorate_protocol::api::{AutopilotRequest, AutopilotResponse, Failure};
use quorate_raft::{Mono, NodeId, Now, Outcome, mutant};
use stability_reports::StabilityReporter;
use std::collections::BTreeSet;
use std::time::Duration;

/// Delay before the next step after a step was rejected.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval between attempts to transfer leadership to a voter with a newer version.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Decides the leader's changes to the Raft configuration and the member registry, and records those decisions.
#[derive(Debug, Default)]
pub(crate) struct Autopilot {
    observer: Observer,
    reporter: StabilityReporter,
    decisions: Decisions,
    plan: Plan,
}

/// The autopilot's state for the current term as leader.
#[derive(Debug, Default)]
struct Plan {
    step: Option<PendingStep>,
    not_before: Mono,
    /// The learners chosen for promotion, and the time at which that choice last changed.
    growth: Option<(BTreeSet<NodeId>, Mono)>,
    /// The member that is to be removed, and the time at which this leader learned of the removal.
    leaving: Option<(NodeId, Mono)>,
    /// The time at which a voter was last removed without a replacement. It is measured on the clock of the member
    /// health tracker (`host.liveness`).
    removed: Option<Duration>,
    transfer_at: Mono,
    absences: AbsenceRecorder,
    repetitions: registration::Repetitions,
}

/// A step that has been proposed and has no outcome yet.
#[derive(Debug)]
struct PendingStep {
    ticket: u64,
    description: String,
    /// The sequence number of the step's entry in `Decisions`.
    number: u64,
}

impl Autopilot {
    /// Runs one tick. Every agent updates its observations, and the plan is reset when leadership changes.
    pub(crate) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        self.observer.tick(host, cx, now);
        self.reporter.tick(host, cx);
        if cx.track_leadership_start(host, now) {
            self.plan = Plan::default();
        }
    }

    /// Repeats this agent's counts of failures to `node`, which may have missed them.
    pub(crate) fn connection_changed(&mut self, node: NodeId) {
        self.reporter.repeat_to(node);
    }

    /// Returns whether this agent may propose a change to the Raft group now.
    pub(crate) fn can_change_group(&self, cx: &Context, now: Now) -> bool {
        let skips_checks = mutant!(ChangeBeforeOwnTerm);
        let is_ready = cx.raft.is_leader() && (cx.is_established_leader() || skips_checks);
        let is_busy = self.plan.step.is_some() && !mutant!(TwoChanges);
        // Wait until the log is fully applied, so that no decision is based on a stale member registry.
        if !is_ready || is_busy || now.mono < self.plan.not_before || !(cx.is_applied() || skips_checks) {
            return false;
        }
        let is_committed = cx.raft.configuration_index() <= cx.raft.committed();
        let is_settled = is_committed || mutant!(TwoChanges) || skips_checks;
        is_settled && cx.raft.configuration().outgoing.is_empty() && !cx.leading.is_transferring
    }

    /// Returns the autopilot's next step and the ticket that identifies its proposal. `requested` is a registry command
    /// from an operator or a leaving agent, and takes priority over the autopilot's own rules.
    pub(crate) fn next(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        requested: Option<(Command, String)>,
    ) -> Option<(u64, Step)> {
        let mut refused = None;
        let decided = {
            let group = Group::new(host, cx, now);
            let decided = match requested {
                Some((command, why)) => Some((rule_of(&command), Step::Registry(command, why))),
                None => self.plan.decide(&group, &mut refused),
            };
            match decided {
                Some((rule, step)) => {
                    let (inputs, about) = explain::decision_inputs(&group, &step);
                    Ok((rule, step, inputs, about))
                }
                None => Err(rebalance::newer_majority(&group)),
            }
        };
        if let Some((refused, all)) = refused {
            registration::report_rejections(cx, now.mono, refused, all);
        }
        match decided {
            Ok((rule, step, inputs, about)) => {
                if let Step::Registry(command, _) = &step
                    && let Some(registration) = command.registration()
                {
                    cx.leading.disputed.remove(&registration.node);
                }
                let (ticket, description) = (cx.token(), step.why().to_owned());
                cx.note(Level::Info, description.clone());
                let number = self.decisions.record(now, (rule, description.clone()), inputs, about);
                self.plan.step = Some(PendingStep { ticket, description, number });
                Some((ticket, step))
            }
            Err(Some(newer)) if now.mono >= self.plan.transfer_at => {
                self.plan.transfer_at = now.mono.after(TRANSFER_RETRY_INTERVAL);
                cx.signal(ReplicaSignal::TransferToOneOf(newer, Transfer::Upgrade));
                None
            }
            Err(_) => None,
        }
    }

    /// Records the outcome of the pending autopilot step. Returns `false` if `ticket` is not that step's ticket.
    pub(crate) fn on_outcome(&mut self, cx: &mut Context, now: Now, ticket: u64, outcome: Outcome) -> bool {
        let Some(PendingStep { description, number, .. }) = self.plan.step.take_if(|step| step.ticket == ticket) else {
            return false;
        };
        let outcome = match outcome {
            Outcome::Committed { .. } => {
                cx.request_tick(now);
                "done".to_owned()
            }
            Outcome::Rejected(why) => {
                self.plan.not_before = now.mono.after(RETRY_DELAY);
                if cx.raft.is_leader() {
                    cx.note(Level::Info, format!("{description}: postponed ({why:?})"));
                }
                format!("postponed ({why:?})")
            }
            Outcome::Lost => "not known, because this agent lost leadership".to_owned(),
        };
        self.decisions.set_outcome(number, outcome);
        true
    }

    /// Answers an operator's request for the autopilot's state or for an explanation. Changes to settings are handled
    /// by `operations`.
    pub(crate) fn answer(
        &self,
        host: &Host,
        cx: &Context,
        now: Now,
        request: &AutopilotRequest,
    ) -> Result<AutopilotResponse, Failure> {
        let group = Group::new(host, cx, now);
        match request {
            AutopilotRequest::Explain { name } => {
                explain::explain_member(&group, &self.decisions, name).map(AutopilotResponse::Explained)
            }
            AutopilotRequest::State | AutopilotRequest::Config { .. } => {
                let step = self.plan.step.as_ref().map(|step| step.description.clone());
                Ok(AutopilotResponse::State(explain::state(&group, &self.decisions, step)))
            }
        }
    }
}

/// The name of an autopilot rule, such as `growth`, as shown to operators in the decision history.
type Rule = &'static str;

fn rule_of(command: &Command) -> Rule {
    match command {
        Command::Depart { .. } | Command::Forget { .. } => "removal",
        Command::Configure(_) | Command::ConfigureUrgent { .. } => "settings",
        Command::Catalog(_) | Command::Kafka(_) => "topics",
        Command::Access(_) => "access",
        _ => "wish",
    }
}

impl Plan {
    /// Returns the step of the first rule that proposes one. The order defines the priority: the minimum feature level,
    /// requested changes, repairs, and improvements.
    fn decide(
        &mut self,
        group: &Group<'_>,
        refused: &mut Option<(registration::Rejections, bool)>,
    ) -> Option<(Rule, Step)> {
        self.absences.observe_level(group.state.registry.level());
        if !group.has_min_level() && !mutant!(RulesPrecedeRaise) {
            return Some(("level", feature_level::raise(group)?));
        }
        if group.host.is_founding(&group.state.access) && !mutant!(MembersChangeWhileFounding) {
            return None;
        }
        if let Some(step) = removal::removal(group, &mut self.leaving) {
            return Some(("removal", step));
        }
        let (step, not_admitted) = registration::registration(group, &mut self.repetitions);
        *refused = Some((not_admitted, step.is_none()));
        if let Some(step) = step {
            return Some(("registration", step));
        }
        let step = None
            .or_else(|| Some(("supersede", removal::superseded(group)?)))
            .or_else(|| Some(("wish", overrides::operator_change(group)?)))
            .or_else(|| Some(("replacement", replacement::replacement(group)?)))
            .or_else(|| Some(("level", feature_level::raise(group)?)))
            .or_else(|| Some(("learner", growth::learners(group)?)))
            .or_else(|| Some(("growth", growth::voters(group, &mut self.growth)?)))
            .or_else(|| Some(("upgrade", rebalance::upgrade(group)?)))
            .or_else(|| Some(("zone", rebalance::zones(group)?)));
        step.or_else(|| Some(("shrink", replacement::shrink(group, &mut self.removed)?)))
            .or_else(|| Some(("absence", self.absences.step(group)?)))
    }
}
