//! The setting `replace_urgent_after`, which shortens the wait for a dead voter if one more failure would stop the log.

use super::plan;
use super::voter_replacement::FOREVER_US;
use crate::node::{Reply, RequestBody};
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::{AutopilotRequest, AutopilotResponse, Failure, RequestKind, ResponseKind};

const KEY: &str = "replace_urgent_after";

impl World {
    /// Changes settings through the first agent, and returns the resulting value of `replace_urgent_after`.
    fn configure(&mut self, set: &[(&str, &str)]) -> Result<Option<String>, Failure> {
        let set = set.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let body =
            RequestBody::Ask(RequestKind::Autopilot { ask: AutopilotRequest::Config { set }, timeout_ms: 5_000 });
        let operation = self.send_body(None, 0, OperationKind::Autopilot, 5 * SECOND, body).expect("it is up");
        self.wait_for("the response", 6 * SECOND, |w| w.is_finished(operation));
        match self.outcome(operation).clone() {
            OperationOutcome::Answered(Ok(Reply::Answer(ResponseKind::Autopilot(response)))) => {
                let AutopilotResponse::Config { settings } = *response else { panic!("{response:?}") };
                Ok(settings.into_iter().find(|(key, _)| key == KEY).map(|(_, value)| value))
            }
            OperationOutcome::Answered(Err(failure)) => Err(failure),
            other => panic!("{other:?}"),
        }
    }

    /// Kills a voter other than the leader permanently, and returns it.
    fn kill_follower(&mut self) -> usize {
        let agent = self.followers_and_learners().0.into_iter().find(|m| self.machines[*m].is_up()).expect("one runs");
        self.act(&Action::Kill { agent, down_us: FOREVER_US });
        agent
    }

    #[track_caller]
    fn assert_votes_for(&mut self, agent: usize, seconds: u64) {
        self.run_to(self.at + seconds * SECOND);
        self.assert_no_violation();
        assert!(self.votes(agent));
    }

    fn explanation(&mut self, agent: usize) -> String {
        let members = self.autopilot_state().expect("the leader responds").members;
        members.into_iter().find(|member| member.name == self.machines[agent].name).expect("it is listed").why
    }
}

/// Of five voters, the first that dies leaves a margin. After the second, one is replaced, which restores the margin.
#[test]
fn replacement_is_urgent_only_while_no_further_failure_is_tolerated() {
    let mut w = World::formed(7);
    assert_eq!(w.configure(&[(KEY, "15s")]), Ok(Some("15s".into())));
    let first = w.kill_follower();
    w.assert_votes_for(first, 45);
    assert!(w.explanation(first).ends_with("is replaced after 10 min"), "{}", w.explanation(first));
    let second = w.kill_follower();
    w.wait_for("the first is replaced", 10 * SECOND, |w| !w.votes(first) && w.voters() == 5);
    assert!(w.autopilot_state().expect("the leader responds").decisions.iter().any(|it| it.what.contains(KEY)));
    w.assert_votes_for(second, 45);
}

/// The dead voter is the leader that stored the setting, so its successor must have it from the log.
#[test]
fn urgent_replacement_waits_for_a_stable_standby() {
    let mut four = plan(4);
    (four.agents[3].start_us, four.agents[3].join) = (60 * SECOND, vec![0, 1, 2]);
    let mut w = World::new(four);
    w.wait_for("three vote", 10 * SECOND, |w| w.voters() == 3);
    w.configure(&[(KEY, "15s")]).unwrap();
    let dead = w.leader().expect("one leads");
    w.act(&Action::Kill { agent: dead, down_us: FOREVER_US });
    w.run_to(65 * SECOND);
    let why = w.explanation(dead);
    assert!(why.contains("after 10 min; a ready standby can replace it after 15 s") && why.contains(KEY), "{why}");
    assert!(w.votes(dead));
    w.wait_for("the standby votes", 20 * SECOND, |w| w.votes(3) && !w.votes(dead));
}

#[test]
fn urgent_replacement_applies_only_while_replace_after_has_its_default() {
    let mut w = World::formed(4);
    assert_eq!(w.configure(&[(KEY, "15s"), ("replace_after", "9m")]), Ok(Some("15s".into())));
    let dead = w.kill_follower();
    w.assert_votes_for(dead, 45);
    assert!(w.explanation(dead).ends_with("is replaced after 9 min"), "{}", w.explanation(dead));
    assert_eq!(w.configure(&[("replace_after", "10m")]), Ok(Some("15s".into())));
    w.wait_for("it is replaced", 5 * SECOND, |w| !w.votes(dead));
}
