//! Light agents store nothing, and are dropped if they stay away.

use super::plan;
use crate::machine::registry::Registry;
use crate::node::level::FEATURE_LEVEL;
use crate::sim::access_files;
use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, MS, Plan, SECOND};
use crate::sim::world::World;
use quorate_protocol::access::{AccessRequest, CredentialId, NewClusterToken};
use quorate_protocol::api::Member;
use quorate_protocol::listing::Completeness;

pub(super) const SERVERS: usize = 3;
pub(super) const HOUR: u64 = 3_600 * SECOND;
pub(super) const DAY: u64 = 24 * HOUR;
const FOREVER: u64 = 1_000 * DAY;

/// Returns a plan for the servers, and for `light` further agents in other zones that join through any server.
pub(super) fn light_plan(light: usize) -> Plan {
    let mut plan = plan(SERVERS + light);
    for (at, agent) in plan.agents.iter_mut().enumerate() {
        agent.zone = Some(if at < SERVERS { "servers".into() } else { format!("zone-{at}") });
        if at >= SERVERS {
            agent.join = (0..SERVERS).collect();
        }
    }
    plan
}

/// Returns a world in which the agents after the servers have `--light`.
fn with_flags(plan: Plan) -> World {
    let mut w = World::new(plan);
    w.machines[SERVERS..].iter_mut().for_each(|machine| machine.is_light = true);
    w
}

impl World {
    /// Returns a world with an own authority whose servers have formed a cluster, and a light token. The other agents
    /// wait for [`Self::launch`].
    pub(super) fn servers_with_light_token(mut plan: Plan) -> (Self, CredentialId) {
        (plan.knobs.access_us, plan.knobs.cert_ttl_secs) = (20 * MS, 30 * DAY / SECOND);
        let mut w = World::new(plan);
        w.use_real_sizes();
        w.clients_run = false;
        w.machines[SERVERS..].iter_mut().for_each(|machine| machine.retired = true);
        w.wait_converged(60 * SECOND);
        let token = CredentialId([7; 32]);
        w.checker.on_token_requested(token, u32::MAX);
        let added =
            w.send_access_request(AccessRequest::AddClusterToken(NewClusterToken { id: token, is_light: true }));
        w.wait_for_response(added).unwrap();
        (w, token)
    }

    /// Starts a new machine in the place of `agent`, which joins with `token`.
    pub(super) fn launch(&mut self, agent: usize, token: CredentialId) {
        let join = std::mem::take(&mut self.machines[agent].join);
        self.empty_disk(agent);
        let machine = &mut self.machines[agent];
        (machine.join, machine.identity.token) = (join, Some(token));
        (machine.retired, machine.is_light) = (false, true);
    }

    /// Ends the machine of `agent` without notice.
    pub(super) fn vanish(&mut self, agent: usize) {
        self.end_process(agent);
        self.machines[agent].disk.kill();
        self.machines[agent].retired = true;
    }

    pub(super) fn leader_registry(&self) -> Option<&Registry> {
        Some(self.machines[self.leader()?].process.as_ref()?.node.registry())
    }

    pub(super) fn is_registered_as_light(&self, agent: usize) -> bool {
        self.leader_registry().is_some_and(|registry| registry.is_light(self.machines[agent].node))
    }

    pub(super) fn is_recorded_as_absent(&self, agent: usize) -> bool {
        self.leader_registry().is_some_and(|registry| registry.absences.get(self.machines[agent].node).is_some())
    }

    #[track_caller]
    fn wait_light_registered(&mut self) {
        let mut agents = SERVERS..self.machines.len();
        self.wait_for("all light agents are registered", 30 * SECOND, |w| {
            w.voters() == SERVERS && agents.clone().all(|agent| w.is_registered_as_light(agent))
        });
        assert!(agents.all(|agent| self.machines[agent].is_up()));
    }

    #[track_caller]
    pub(super) fn assert_stores_nothing(&self, agent: usize) {
        let machine = &self.machines[agent];
        assert!(machine.main.durable.log.is_empty(), "{} has the log", machine.name);
        assert!(machine.shards.is_empty(), "{} has a shard", machine.name);
        assert!(access_files::load_keys(&machine.disk).is_empty(), "{} has the signing key", machine.name);
    }

    fn members_at(&self, agent: usize) -> Vec<Member> {
        let machine = &self.machines[agent];
        machine.process.as_ref().unwrap().node.member_report(machine.clock(self.at)).0
    }

    fn was_ever_in_group(&self, agent: usize) -> bool {
        self.checker.configurations().any(|group| group.is_member(self.machines[agent].node))
    }
}

#[test]
fn light_agents_get_no_log_or_shard_even_while_a_server_is_dead() {
    let mut plan = light_plan(4);
    (plan.knobs.replace_after_us, plan.knobs.stabilization_us) = (3 * SECOND, SECOND);
    let mut w = with_flags(plan);
    w.wait_light_registered();
    w.request(3, OperationKind::CreateTopic { topic: 0, shards: 4, replicas: 5, nonce: 1 }).unwrap();
    let dead = w.followers_and_learners().0[0];
    w.act(&Action::Kill { agent: dead, down_us: FOREVER });
    w.run_to(w.at + 60 * SECOND);
    w.append_ok(4);
    for kind in
        [OperationKind::Promote { agent: 3, even: true }, OperationKind::Remove { agent: dead, successor: Some(3) }]
    {
        assert!(w.request(4, kind).unwrap_err().what.contains("d is a light agent"));
    }
    let holders = &w.checker.catalog().holders;
    for agent in SERVERS..w.machines.len() {
        w.assert_stores_nothing(agent);
        assert!(!w.was_ever_in_group(agent) && !holders.contains_key(&w.machines[agent].node));
    }
    for agent in [w.leader().unwrap(), 5] {
        let light = w.members_at(agent).into_iter().filter(Member::is_light).map(|member| member.name);
        assert_eq!(Vec::from_iter(light), ["d", "e", "f", "g"]);
    }
}

#[test]
fn agent_with_a_light_key_is_light_without_the_flag() {
    let (mut w, token) = World::servers_with_light_token(light_plan(2));
    for agent in [3, 4] {
        w.launch(agent, token);
        w.machines[agent].is_light = false;
    }
    w.wait_light_registered();
    w.run_to(w.at + 20 * SECOND);
    for agent in [3, 4] {
        w.assert_stores_nothing(agent);
        assert!(!w.was_ever_in_group(agent));
        assert_eq!(w.status(agent).unwrap().problems, [""; 0]);
        assert_eq!(w.members_at(agent).iter().filter(|member| member.is_light()).count(), 2);
    }
}

#[test]
fn absent_light_agent_is_dropped_after_a_day_and_may_return() {
    let (mut w, token) = World::servers_with_light_token(light_plan(1));
    let before = w.leader_registry().unwrap().facts().count();
    w.launch(3, token);
    w.wait_light_registered();
    let (key, _) = w.machines[3].identity.certified.unwrap();
    let expires = |w: &World| {
        let table = w.checker.access_table();
        table.has_expired(table.credential(&key).expect("the key is listed"), i64::MAX)
    };
    w.vanish(3);
    w.wait_for("it is absent", 60 * SECOND, |w| w.is_recorded_as_absent(3));
    assert!((0..SERVERS).all(|server| w.problems_of(server).is_empty()));
    w.skip(DAY - HOUR);
    w.run_to(w.at + 10 * SECOND);
    assert!(w.is_registered_as_light(3) && !expires(&w));
    w.skip(HOUR);
    w.run_to(w.at + 10 * SECOND);
    assert!(!w.is_registered_as_light(3) && expires(&w));
    assert_eq!(w.leader_registry().unwrap().facts().count(), before);

    w.machines[3].retired = false;
    w.start(3);
    w.wait_light_registered();
    w.append_ok(3);
    assert!(!expires(&w));
}

/// The dead agents do not answer requests for indirect probes, which worsens the servers' gossip health scores.
#[test]
fn servers_report_no_problem_while_many_light_agents_vanish_at_once() {
    let mut w = with_flags(light_plan(20));
    w.clients_run = false;
    w.wait_light_registered();
    w.run_to(w.at + 10 * SECOND);
    let mut light = SERVERS..w.machines.len();
    light.clone().for_each(|agent| w.vanish(agent));
    for _ in 0..120 {
        w.run_to(w.at + SECOND);
        (0..SERVERS).for_each(|server| assert_eq!(w.problems_of(server), ""));
    }
    assert!(light.all(|agent| w.is_recorded_as_absent(agent)));
}

#[test]
fn restarted_light_agents_report_that_no_server_answers() {
    let mut w = with_flags(light_plan(2));
    w.wait_light_registered();
    (0..SERVERS).for_each(|server| w.act(&Action::Kill { agent: server, down_us: FOREVER }));
    w.act(&Action::Kill { agent: 3, down_us: SECOND });
    w.wait_for("it says why it waits", 60 * SECOND, |w| {
        w.machines[3].is_up() && w.problems_of(3).contains("the agent waits for a server")
    });
}

#[test]
fn reused_name_of_light_agents_is_listed_once() {
    let (mut w, token) = World::servers_with_light_token(light_plan(1));
    for _ in 0..3 {
        w.launch(3, token);
        w.wait_for("it is registered", 90 * SECOND, |w| w.is_registered_as_light(3));
        w.vanish(3);
        w.wait_for("it is absent", 60 * SECOND, |w| w.is_recorded_as_absent(3));
    }
    assert_eq!(w.members_at(w.leader().unwrap()).iter().filter(|it| it.name == "d").count(), 1);
}

#[test]
fn sole_server_has_complete_lists_without_its_light_agents() {
    let mut w = World::new(plan(3));
    w.machines[1..].iter_mut().for_each(|machine| machine.is_light = true);
    w.wait_for("both are registered", 10 * SECOND, |w| (1..3).all(|agent| w.is_registered_as_light(agent)));
    w.run_to(w.at + 5 * SECOND);
    (1..3).for_each(|agent| w.vanish(agent));
    w.wait_for("both are absent", 120 * SECOND, |w| (1..3).all(|agent| w.is_recorded_as_absent(agent)));
    w.run_to(w.at + 10 * SECOND);
    assert_eq!(w.machines[0].process.as_ref().unwrap().node.completeness(), Completeness::Complete);
    assert_eq!(w.problems_of(0), "");
}

#[test]
fn light_agent_does_not_take_the_name_of_a_dead_voter() {
    let mut w = World::formed(3);
    let agent = w.followers_and_learners().0[0];
    w.lose_disk(agent);
    w.machines[agent].is_light = true;
    w.start(agent);
    w.run_to(w.at + 60 * SECOND);
    assert!(w.problems_of(agent).contains("it is a light agent, but the member"), "{}", w.problems_of(agent));
    assert!(!w.is_registered_as_light(agent) && !w.was_ever_in_group(agent));
}

#[test]
fn light_agent_becomes_a_learner_once_it_restarts_without_the_flag() {
    let mut w = with_flags(light_plan(1));
    w.wait_light_registered();
    w.machines[3].is_light = false;
    w.act(&Action::Kill { agent: 3, down_us: SECOND });
    w.wait_for("it has the log", 10 * SECOND, |w| !w.machines[3].main.durable.log.is_empty());
    assert!(!w.is_registered_as_light(3) && !w.members_at(0).iter().any(Member::is_light));
}

/// The leader adds an ordinary agent as a learner, which restarts with `--light` before it has received an entry.
#[test]
fn learner_without_entries_stores_none_once_it_is_light() {
    let mut plan = light_plan(1);
    plan.agents[3].start_us = 10 * SECOND;
    let mut w = World::new(plan);
    w.run_to(10 * SECOND);
    let leader = w.leader().unwrap();
    while w.leader_registry().unwrap().node(w.machines[3].node).is_none() {
        assert!(w.at < 20 * SECOND, "it is not registered");
        w.run_to(w.at + MS / 10);
    }
    w.act(&Action::Cut { from: leader, to: 3 });
    w.wait_for("it is added", SECOND, |w| w.was_ever_in_group(3));
    w.machines[3].is_light = true;
    w.act(&Action::Kill { agent: 3, down_us: SECOND });
    w.act(&Action::Heal);
    w.run_to(w.at + 20 * SECOND);
    w.assert_no_violation();
    w.assert_stores_nothing(3);
    assert!(w.problems_of(w.leader().unwrap()).contains("run `quorate remove d`"));
}

/// Returns a world whose light agent runs an older version than the servers will.
fn with_older_light_agent() -> World {
    let mut plan = light_plan(1);
    plan.knobs.replace_after_us = 60 * SECOND;
    let mut w = with_flags(plan);
    w.wait_for("the light agent is registered", 60 * SECOND, |w| w.is_registered_as_light(SERVERS));
    (0..SERVERS).for_each(|server| w.upgrade_to(server, "9.0.0", FEATURE_LEVEL + 1));
    assert_eq!(w.level(), FEATURE_LEVEL);
    w
}

#[test]
fn light_agent_refuses_a_server_that_lacks_the_feature_level() {
    let mut w = with_older_light_agent();
    w.upgrade_to(SERVERS, "9.0.0", FEATURE_LEVEL + 1);
    w.wait_for("the level is raised", 10 * SECOND, |w| w.level() == FEATURE_LEVEL + 1);
    w.run_to(w.at + 3 * SECOND);
    let late = (0..SERVERS).find(|server| w.leader() != Some(*server)).unwrap();
    w.upgrade_to(late, "1.0.0", FEATURE_LEVEL);
    w.run_to(w.at + 30 * SECOND);
    let id = w.machines[late].node.get();
    let listed = w.members_at(SERVERS).into_iter().find(|member| member.id == id).unwrap();
    assert_ne!(listed.state, "alive");
}

#[test]
fn older_light_agent_holds_the_feature_level_while_it_restarts_but_not_for_ever() {
    let mut w = with_older_light_agent();
    w.act(&Action::Kill { agent: SERVERS, down_us: 15 * SECOND });
    w.run_to(w.at + 30 * SECOND);
    assert_eq!(w.level(), FEATURE_LEVEL);
    w.append_ok(SERVERS);
    w.vanish(SERVERS);
    w.wait_for("the level is raised", 120 * SECOND, |w| w.level() == FEATURE_LEVEL + 1);
}
