//! Message storms: agents that keep responding to each other's messages in a loop, which only their own rate limits can
//! end.

use super::plan;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;

/// The number of events per second that counts as excessive for six agents.
const BUSY_EVENTS: u64 = 12_000;

/// A member's gossip is lost for minutes while its connections stay up. All others declare the member failed, and the
/// member refutes that with increasing backoff. Meanwhile the agents keep sending each other hints that the member is
/// alive. Each agent acts on such a hint at most once per second, so traffic does not spike.
#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn repeated_false_failure_detection_causes_no_message_storm() {
    for agents in [3, 6] {
        let mut low_latency = plan(agents);
        low_latency.knobs.delay_us_min = 20;
        low_latency.knobs.delay_us_max = 100;
        let mut w = World::new(low_latency);
        w.wait_converged(15 * SECOND);
        let mut busiest = 0;
        for round in 0..6 {
            let victim = round % agents;
            w.act(&Action::LoseGossip { agent: victim, for_us: 25 * SECOND });
            for _ in 0..30 {
                let before = w.events;
                w.run_to(w.at + SECOND);
                busiest = busiest.max(w.events - before);
                w.assert_no_violation();
            }
        }
        println!("{agents} agents: {busiest} events in the busiest second");
        assert!(busiest < BUSY_EVENTS, "{busiest} events in one second among {agents}");
        w.run_to(w.at + 60 * SECOND);
        w.wait_converged(30 * SECOND);
        w.run_to(w.at + 10 * MS);
    }
}
