//! Shrinks a failing plan to a shorter one that violates the same invariant.
//!
//! Shrinking uses delta debugging and is deterministic. It only removes parts of the plan and reruns the remainder.

use super::{AgentPlan, Call, Invariant, Plan};

/// The maximum number of simulation runs for shrinking one plan. The shortest failing plan found by then is considered
/// short enough.
const RUNS_MAX: usize = 4_000;

/// The result of shrinking a plan.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The shortest plan found.
    pub plan: Plan,
    /// The invariant that both this plan and the original violate; `None` if the original did not fail.
    pub invariant: Option<Invariant>,
    /// The number of plans that were run.
    pub runs: usize,
}

/// Searches for the shortest plan that violates the same invariant as `plan`. `check` runs a plan and returns the
/// invariant that it violates.
pub fn shrink(plan: Plan, mut check: impl FnMut(&Plan) -> Option<Invariant>) -> Shrunk {
    let invariant = check(&plan);
    let mut search = Search { best: plan, invariant, runs: 1, check };
    if invariant.is_some() {
        loop {
            let before = search.best.clone();
            search.steps();
            search.script();
            search.agents();
            search.time();
            if search.best == before || search.runs >= RUNS_MAX {
                break;
            }
        }
    }
    Shrunk { plan: search.best, invariant, runs: search.runs }
}

struct Search<J> {
    best: Plan,
    invariant: Option<Invariant>,
    runs: usize,
    check: J,
}

impl<J: FnMut(&Plan) -> Option<Invariant>> Search<J> {
    /// Runs `plan` and adopts it if it violates the same invariant. Returns whether it was adopted.
    fn try_adopt(&mut self, plan: Plan) -> bool {
        if self.runs >= RUNS_MAX || plan == self.best {
            return false;
        }
        self.runs += 1;
        let same = (self.check)(&plan) == self.invariant;
        if same {
            self.best = plan;
        }
        same
    }

    /// Removes chunks of a list, largest first, until no single element can be removed.
    fn shrink_list<T: Clone>(&mut self, list: impl Fn(&Plan) -> Vec<T>, put: impl Fn(&mut Plan, Vec<T>)) {
        let mut chunk_len = list(&self.best).len();
        while chunk_len > 0 {
            let mut from = 0;
            while from < list(&self.best).len() {
                let mut left = list(&self.best);
                left.drain(from..(from + chunk_len).min(left.len()));
                let mut candidate = self.best.clone();
                put(&mut candidate, left);
                if !self.try_adopt(candidate) {
                    from += chunk_len;
                }
            }
            chunk_len /= 2;
        }
    }

    fn steps(&mut self) {
        self.shrink_list(|plan| plan.steps.clone(), |plan, steps| plan.steps = steps);
    }

    fn script(&mut self) {
        self.shrink_list(|plan| plan.consumers.clone(), |plan, consumers| plan.consumers = consumers);
        self.shrink_list(
            |plan| {
                let calls = |(client, calls): (usize, &Vec<Call>)| {
                    calls.iter().cloned().map(move |c| (client, c)).collect::<Vec<_>>()
                };
                plan.script.iter().enumerate().flat_map(calls).collect::<Vec<(usize, Call)>>()
            },
            |plan, calls| {
                plan.script.iter_mut().for_each(Vec::clear);
                for (client, call) in calls {
                    plan.script[client].push(call);
                }
            },
        );
        let mut candidate = self.best.clone();
        candidate.script.retain(|calls| !calls.is_empty());
        self.try_adopt(candidate);
    }

    /// Tries to remove each agent, starting with the last.
    fn agents(&mut self) {
        for removed in (0..self.best.agents.len()).rev() {
            // Keep at least one bootstrapping agent. Without one, the plan could violate the same invariant for an
            // unrelated reason.
            let bootstraps = |(at, agent): (usize, &AgentPlan)| at != removed && agent.bootstrap && !agent.foreign;
            if self.best.agents.iter().enumerate().any(bootstraps) {
                self.try_adopt(without_agent(&self.best, removed));
            }
        }
    }

    /// Tries to end the fault phase earlier.
    fn time(&mut self) {
        for _ in 0..8 {
            let starts = self.best.agents.iter().map(|agent| agent.start_us);
            let last = self.best.steps.iter().map(|step| step.at_us).chain(starts).max().unwrap_or(0);
            let mut candidate = self.best.clone();
            candidate.calm_at_us = last + (self.best.calm_at_us - last.min(self.best.calm_at_us)) / 2;
            if !self.try_adopt(candidate) {
                return;
            }
        }
    }
}

/// Returns the plan without agent `removed`, with the later agents renumbered.
fn without_agent(plan: &Plan, removed: usize) -> Plan {
    let mut candidate = plan.clone();
    let renumber = |agent: usize| if agent > removed { agent - 1 } else { agent };
    candidate.agents.remove(removed);
    for agent in &mut candidate.agents {
        agent.join.retain(|join| *join != removed);
        agent.join.iter_mut().for_each(|join| *join = renumber(*join));
    }
    candidate.steps.retain(|step| step.action.agent() != Some(removed));
    for step in &mut candidate.steps {
        if let super::Action::Halves { left } = &mut step.action {
            left.retain(|agent| *agent != removed);
        }
        for agent in step.action.agents_mut() {
            *agent = renumber(*agent).min(candidate.agents.len() - 1);
        }
    }
    for call in candidate.script.iter_mut().flatten() {
        call.agent = renumber(call.agent).min(candidate.agents.len() - 1);
    }
    for consumer in &mut candidate.consumers {
        consumer.agent = renumber(consumer.agent).min(candidate.agents.len() - 1);
    }
    candidate
}

#[cfg(test)]
mod tests {
    use super::super::{Action, Step};
    use super::*;

    /// Only two steps and one agent are needed for the failure, so only those remain.
    #[test]
    fn shrinking_removes_irrelevant_steps_agents_and_clients() {
        let mut plan = Plan::draw(11);
        plan.steps.retain(|step| !matches!(step.action, Action::IsolateLeader | Action::Ring));
        plan.steps.insert(plan.steps.len() / 3, Step { at_us: 5_000_000, action: Action::IsolateLeader });
        plan.steps.push(Step { at_us: 6_000_000, action: Action::Ring });
        let matters = |plan: &Plan| {
            let has = |action: Action| plan.steps.iter().any(|step| step.action == action);
            let breaks = has(Action::IsolateLeader) && has(Action::Ring);
            breaks.then_some(if plan.agents.is_empty() { Invariant::OneVote } else { Invariant::OneLeader })
        };
        let shrunk = shrink(plan, matters);
        assert_eq!(shrunk.invariant, Some(Invariant::OneLeader));
        assert_eq!(shrunk.plan.steps.len(), 2);
        assert_eq!((shrunk.plan.agents.len(), shrunk.plan.script.len(), shrunk.plan.consumers.len()), (1, 0, 0));
        assert!(shrunk.runs < 1_000, "{} runs", shrunk.runs);
    }

    /// A shortened plan that violates another invariant shows a different bug, so the shrinker must not adopt it.
    #[test]
    fn shrinking_rejects_plan_that_violates_different_invariant() {
        let mut plan = Plan::draw(11);
        plan.steps = vec![Step { at_us: 0, action: Action::Ring }, Step { at_us: 1, action: Action::IsolateLeader }];
        let shrunk =
            shrink(plan, |plan| Some(if plan.steps.len() == 2 { Invariant::OneVote } else { Invariant::Serves }));
        assert_eq!((shrunk.plan.steps.len(), shrunk.invariant), (2, Some(Invariant::OneVote)));
    }
}
