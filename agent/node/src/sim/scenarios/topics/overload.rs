//! Busy shards on agents that are short of CPU time write larger entries, and keep their leaders.

use super::cluster_with_topic;
use crate::sim::plan::{MS, SECOND};
use crate::sim::world::World;

const ROUNDS: usize = 40;
/// The appends to each shard in each round.
const APPENDS: usize = 6;

#[test]
fn overload_makes_entries_larger_and_causes_no_election() {
    let (mut w, shards) = cluster_with_topic(3, 24);
    let leaders: Vec<_> = shards.iter().map(|shard| w.shard_leader(*shard).unwrap()).collect();
    let entries =
        |w: &World| shards.iter().map(|shard| w.machines[0].shards[shard].log.durable.log.len()).sum::<usize>();
    let (before, mut appends) = (entries(&w), Vec::new());
    w.report_overload(400 * MS);
    for _ in 0..ROUNDS {
        for (shard, (leader, _)) in shards.iter().zip(&leaders) {
            appends.extend((0..APPENDS).map(|_| w.begin_shard_append(*leader, *shard, "", 256).unwrap()));
        }
        w.throttle(200 * MS);
    }
    w.report_overload(0);
    w.wait_for("all appends end", 5 * SECOND, |w| appends.iter().all(|append| w.is_finished(*append)));
    assert!(appends.iter().all(|append| w.outcome(*append).label() == "ok"));
    assert_eq!(shards.iter().map(|shard| w.shard_leader(*shard).unwrap()).collect::<Vec<_>>(), leaders);
    let entries = entries(&w) - before;
    assert!(entries * 2 < appends.len(), "{entries} entries for {} appends", appends.len());
}
