//! Busy shards on agents that are short of CPU time write larger entries, and keep their leaders.

use super::cluster_with_topic;
use crate::sim::plan::{MS, SECOND};
use crate::sim::world::World;

const ROUNDS: usize = 40;
/// The appends to each shard in each round.
const APPENDS: usize = 4;

/// Loads 24 shards of agents that are throttled and report `delay_us`. Returns the number of entries that they have
/// written, and whether every append has succeeded under the first leaders.
fn load_while_throttled(delay_us: u64) -> (usize, bool) {
    let (mut w, shards) = cluster_with_topic(3, 24);
    let leaders: Vec<_> = shards.iter().map(|shard| w.shard_leader(*shard)).collect();
    let entries =
        |w: &World| shards.iter().map(|shard| w.machines[0].shards[shard].log.durable.log.len()).sum::<usize>();
    let (before, mut appends) = (entries(&w), Vec::new());
    w.report_overload(delay_us);
    for _ in 0..ROUNDS {
        for (shard, leader) in shards.iter().zip(&leaders) {
            appends.extend((0..APPENDS).map(|_| w.begin_shard_append(leader.unwrap().0, *shard, "", 256).unwrap()));
        }
        w.throttle(100 * MS);
    }
    w.report_overload(0);
    w.wait_for("all appends end", 30 * SECOND, |w| appends.iter().all(|append| w.is_finished(*append)));
    let has_same_leaders = shards.iter().map(|shard| w.shard_leader(*shard)).eq(leaders);
    (entries(&w) - before, has_same_leaders && appends.iter().all(|append| w.outcome(*append).label() == "ok"))
}

#[test]
fn overload_makes_entries_larger_and_causes_no_election() {
    let ((unaware, _), (aware, is_undisturbed)) = (load_while_throttled(0), load_while_throttled(400 * MS));
    println!("{aware} entries, and {unaware} if the agents do not know of the overload");
    assert!(is_undisturbed);
    assert!(aware * 2 < unaware);
}
