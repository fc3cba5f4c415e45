//! Saves and loads simulation plans as JSON.
//! A file with another format version or an unknown field is rejected, because running it would not reproduce the saved
//! plan.

use super::plan::Plan;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The format version. It changes when an existing plan would be interpreted differently.
const VERSION: u32 = 1;

#[derive(Serialize)]
struct PlanFile<'a> {
    version: u32,
    plan: &'a Plan,
}

/// A plan file with only the version parsed, so that the version can be checked first.
#[derive(Deserialize)]
struct RawPlanFile<'a> {
    version: u32,
    #[serde(borrow)]
    plan: &'a RawValue,
}

impl Plan {
    /// Serializes the plan as JSON.
    #[must_use]
    pub fn to_json(&self) -> String {
        let written = PlanFile { version: VERSION, plan: self };
        // A plan contains only numbers, strings and lists, so serialization cannot fail.
        serde_json::to_string(&written).map_or_else(|_| String::new(), |text| one_line_each(&text))
    }

    /// Parses and validates a plan saved by [`Plan::to_json`].
    ///
    /// # Errors
    /// Returns a one-sentence description of the problem and how to fix it.
    pub fn from_json(text: &str) -> Result<Self, String> {
        let read: RawPlanFile<'_> = serde_json::from_str(text).map_err(|e| format!("this is no saved plan: {e}"))?;
        if read.version != VERSION {
            let other = read.version;
            return Err(format!(
                "the plan has version {other}, and this program reads version {VERSION}; run it with the program that wrote it"
            ));
        }
        let plan: Self = serde_json::from_str(read.plan.get()).map_err(|e| format!("cannot parse the plan: {e}"))?;
        plan.validated()
    }

    /// Rejects a plan with an invalid number of agents or an agent index out of range.
    fn validated(mut self) -> Result<Self, String> {
        let n = self.agents.len();
        if n == 0 || n > AGENTS_MAX {
            return Err(format!("a plan must have 1 to {AGENTS_MAX} agents, but this one has {n}"));
        }
        let named = self.steps.iter_mut().flat_map(|step| step.action.agents_mut()).map(|agent| *agent).max();
        let joined = self.agents.iter().flat_map(|agent| agent.join.iter().copied()).max();
        if let Some(agent) = named.max(joined).filter(|agent| *agent >= n) {
            return Err(format!("the plan refers to agent {agent}, but has only agents 0 to {}", n - 1));
        }
        Ok(self)
    }
}

/// The maximum number of agents in a plan. Each needs a letter as its name.
const AGENTS_MAX: usize = 20;

/// Puts each step, agent and request on its own line, so that two plans can be diffed.
fn one_line_each(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + text.len() / 16);
    let mut depth = 0;
    for byte in text.chars() {
        match byte {
            '{' | '[' => {
                depth += 1;
                out.push(byte);
            }
            '}' | ']' => {
                depth -= 1;
                out.push(byte);
            }
            ',' if depth <= 5 => out.push_str(",\n"),
            _ => out.push(byte),
        }
    }
    out.push('\n');
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Faults;

    #[test]
    fn plan_round_trips_through_json() {
        for seed in 0..200 {
            let faults = [Faults::All, Faults::Topics, Faults::Access, Faults::Moves][seed as usize % 4];
            let plan = Plan::draw_with(seed, faults);
            let text = plan.to_json();
            assert_eq!(Plan::from_json(&text).as_ref(), Ok(&plan), "seed {seed}");
            for step in &plan.steps {
                let word = serde_json::to_string(&step.action).unwrap();
                assert!(
                    word.starts_with(&format!("\"{}\"", step.action.kind()))
                        || word.starts_with(&format!("{{\"{}\"", step.action.kind())),
                    "{word}"
                );
            }
        }
    }

    #[test]
    fn plan_with_wrong_version_unknown_field_or_bad_agent_is_rejected() {
        let good = Plan::draw(7).to_json();
        let refused = |text: &str| Plan::from_json(text).expect_err("it must be refused");
        assert!(refused(&good.replacen("\"version\":1", "\"version\":2", 1)).contains("version 2"));
        let unknown = refused(&good.replacen("\"seed\":7", "\"seed\":7,\"mood\":1", 1));
        assert!(unknown.contains("unknown field `mood`"), "{unknown}");
        assert!(refused("{}").contains("no saved plan"));
        let mut plan = Plan::draw(7);
        plan.agents[0].join = vec![99];
        assert!(refused(&plan.to_json()).contains("agent 99"));
    }
}
