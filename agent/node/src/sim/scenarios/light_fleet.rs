//! A fleet whose light agents come in waves, and vanish without notice.
//!
//! All periods have their real lengths. Between two waves, the clocks jump ahead.

use super::light_agents::{DAY, SERVERS, light_plan};
use crate::node::Gate;
use crate::sim::plan::SECOND;
use crate::sim::world::World;
use quorate_protocol::access::CredentialId;
use quorate_protocol::listing::Completeness;
use quorate_raft::NodeId;
use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::ops::Range;

/// The light agent that runs throughout. Unlike the servers, it has no registry.
const RESIDENT: usize = SERVERS;
const CERTIFICATE_LIFETIME: u64 = 30 * DAY;

/// What a wave has cost the whole cluster until all its agents were ready, for each of them.
#[derive(Clone, Copy, Debug)]
struct JoinCost {
    us: u64,
    messages: u64,
    bytes: u64,
}

struct Fleet {
    w: World,
    token: CredentialId,
    /// The machines of a wave.
    agents: Range<usize>,
    launched: usize,
}

impl Fleet {
    fn new(wave_size: usize) -> Self {
        let mut plan = light_plan(1 + wave_size);
        (plan.knobs.checkpoint_entries, plan.knobs.segment_bytes) = (5_000, 1 << 20);
        let (mut w, token) = World::servers_with_light_token(plan);
        w.launch(RESIDENT, token);
        w.wait_for("the resident is ready", 10 * SECOND, |w| is_ready(w, RESIDENT));
        Self { w, token, agents: RESIDENT + 1..RESIDENT + 1 + wave_size, launched: 0 }
    }

    /// Starts new machines, and waits until all are ready. Half of them reuse the names of the previous wave.
    fn launch_wave(&mut self) -> JoinCost {
        let w = &mut self.w;
        let totals = |w: &World| [w.at, w.counters.get("messages"), w.counters.get("message bytes")];
        let before = totals(w);
        for agent in self.agents.clone() {
            self.launched += 1;
            w.machines[agent].name =
                if agent.is_multiple_of(2) { format!("new-{}", self.launched) } else { format!("reused-{agent}") };
            w.launch(agent, self.token);
        }
        w.wait_for("the wave is ready", 60 * SECOND, |w| self.agents.clone().all(|agent| is_ready(w, agent)));
        let after = totals(w);
        let [us, messages, bytes] = std::array::from_fn(|at| (after[at] - before[at]) / self.agents.len() as u64);
        w.append_ok(self.agents.start);
        JoinCost { us, messages, bytes }
    }

    fn end_wave(&mut self) {
        for agent in self.agents.clone() {
            self.w.assert_stores_nothing(agent);
            self.w.vanish(agent);
        }
        let all_absent = |w: &mut World| self.agents.clone().all(|agent| w.is_recorded_as_absent(agent));
        self.w.wait_for("the wave is absent", 600 * SECOND, all_absent);
    }

    fn let_pass(&mut self, us: u64) {
        self.w.skip(us);
        // The jump may cause an election, and a new leader reserves the names of absent agents for 30 s.
        self.w.run_to(self.w.at + 35 * SECOND);
        self.w.append_ok(RESIDENT);
    }

    /// Asserts that besides the permanent agents, at most `registered` are in the registry and `valid` have keys that
    /// count against the limit.
    #[track_caller]
    fn assert_tables_within(&self, registered: usize, valid: usize) {
        let (registry, table) = (self.w.leader_registry().unwrap(), self.w.checker.access_table());
        // The further item is the feature level.
        let items = registry.facts().count() - (SERVERS + 2);
        assert!(items <= registered, "the registry has {items} items for {registered} agents");
        // The tokens of the light agents and of two servers are listed too.
        let rows = table.row_count(self.w.machines[0].wall(self.w.at).0 / SECOND as i64);
        assert!(rows <= SERVERS + 4 + valid, "{rows} rows count for {valid} valid keys");
        assert_eq!(table.revocations().count(), 0);
    }
}

/// Returns whether `agent` is registered, and serves its clients with complete lists.
fn is_ready(w: &World, agent: usize) -> bool {
    let node = w.machines[agent].process.as_ref().map(|process| &process.node);
    node.is_some_and(|node| node.completeness() == Completeness::Complete && node.access_table().is_some())
        && w.is_registered_as_light(agent)
}

/// Runs `waves` waves that are `period` apart, and then lets all their certificates expire. Returns the fleet, and the node
/// ids of the first wave.
fn run_waves(waves: u64, wave_size: usize, period: u64) -> (Fleet, Vec<NodeId>) {
    let mut fleet = Fleet::new(wave_size);
    let first = fleet.launch_wave();
    let first_nodes: Vec<NodeId> = fleet.agents.clone().map(|agent| fleet.w.machines[agent].node).collect();
    let within = |time: u64| time.div_ceil(period) as usize * wave_size;
    println!("wave 1: {first:?}");
    let mut costs = Vec::new();
    for wave in 2..=waves {
        fleet.end_wave();
        fleet.let_pass(period);
        fleet.assert_tables_within(within(DAY) - wave_size, within(CERTIFICATE_LIFETIME));
        fleet.w.skips_access_tables = wave > 5;
        let cost = fleet.launch_wave();
        println!("wave {wave}: {cost:?}");
        costs.push(cost);
    }
    fleet.end_wave();
    fleet.let_pass(CERTIFICATE_LIFETIME + DAY);
    fleet.assert_tables_within(0, 0);
    for agent in 0..=RESIDENT {
        assert_eq!(fleet.w.problems_of(agent), "");
        let gate = &fleet.w.machines[agent].process.as_ref().unwrap().gate;
        let is_unknown = |node: &NodeId| gate.question(*node) == Gate::default().question(*node);
        assert!(first_nodes.iter().all(is_unknown), "agent {agent} keeps the starts of vanished agents");
    }
    fleet.w.assert_stores_nothing(RESIDENT);
    // In any wave, an agent may miss a comparison of lists, and wait for its timeout. So take the median of the last five.
    let mut latest = costs.split_off(costs.len() - 5);
    latest.sort_by_key(|cost| cost.us);
    let last = latest[2];
    let is_cheap = last.us <= 2 * first.us && last.messages <= 2 * first.messages && last.bytes <= 2 * first.bytes;
    assert!(is_cheap, "a join of the last waves costs {last:?}, and one of the first {first:?}");
    (fleet, first_nodes)
}

#[test]
fn waves_of_light_agents_fill_no_table() {
    run_waves(50, 4, DAY * 9 / 10);
}

/// Collects those of the `wanted` numbers that a `Debug` implementation writes.
struct Mentions {
    wanted: BTreeSet<String>,
    found: BTreeSet<String>,
}

impl Write for Mentions {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        self.found.extend(self.wanted.get(piece).cloned());
        Ok(())
    }
}

#[test]
#[ignore = "takes many minutes; run by .ci/release-check"]
fn twenty_thousand_light_agents_come_and_vanish_over_a_year() {
    let (fleet, first_nodes) = run_waves(400, 50, 365 * DAY / 400);
    // Every table has had the time or the rows to evict the first wave. The resident shows that the search finds ids.
    let resident = format!("{:x}", fleet.w.machines[RESIDENT].node.get());
    for (agent, machine) in fleet.w.machines[..=RESIDENT].iter().enumerate() {
        // A `NodeId` is written in hexadecimal, and an id in the gossip core in decimal.
        let forms = |node: &NodeId| [format!("{:x}", node.get()), node.get().to_string()];
        let wanted = first_nodes.iter().flat_map(forms).chain([resident.clone()]).collect();
        let mut mentions = Mentions { wanted, found: BTreeSet::new() };
        write!(mentions, "{:?}", machine.process.as_ref().unwrap().node).unwrap();
        assert_eq!(mentions.found, [resident.clone()].into(), "the state of agent {agent}");
    }
}
