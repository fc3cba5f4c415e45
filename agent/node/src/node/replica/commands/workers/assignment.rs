//! Assigns the shards of a topic to workers. All leaders that know the same workers compute the same assignment.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Returns the worker of each shard, by the shard's index in its topic. All are `None` if there are no workers.
///
/// This is rendezvous hashing with bounded loads. The pairs of a worker and a shard are visited in the order of their
/// hashes, which does not depend on the other workers, so few shards move when a worker joins or leaves.
pub(super) fn assign(workers: &[u64], shards: u32) -> Vec<Option<u64>> {
    let mut assigned = vec![None; shards as usize];
    let Some(share) = assigned.len().checked_div(workers.len()) else { return assigned };
    // The number of workers that may still get one shard more than `share`.
    let mut extras = assigned.len() % workers.len();
    let mut pairs = Vec::with_capacity(workers.len() * assigned.len());
    for (index, worker) in workers.iter().enumerate() {
        pairs.extend((0..shards).map(|shard| (xxh3_64_with_seed(&shard.to_le_bytes(), *worker), shard, index)));
    }
    pairs.sort_unstable();
    let mut counts = vec![0; workers.len()];
    for (_, shard, index) in pairs {
        let (slot, count) = (&mut assigned[shard as usize], &mut counts[index]);
        if slot.is_none() && (*count < share || *count == share && extras > 0) {
            extras -= usize::from(*count == share);
            *count += 1;
            *slot = Some(workers[index]);
        }
    }
    assigned
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workers(count: usize, seed: u64) -> Vec<u64> {
        (0..count as u64).map(|i| xxh3_64_with_seed(&i.to_le_bytes(), seed)).collect()
    }

    #[test]
    fn every_shard_is_assigned_and_counts_differ_by_one_at_most() {
        for shards in [1, 2, 7, 12, 13, 128] {
            for count in [1, 2, 3, 4, 5, 11, 12, 13, 127, 128] {
                let workers = workers(count, shards.into());
                let assigned = assign(&workers, shards);
                let counts: Vec<usize> =
                    workers.iter().map(|worker| assigned.iter().filter(|it| **it == Some(*worker)).count()).collect();
                assert_eq!(counts.iter().sum::<usize>(), shards as usize);
                assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
            }
        }
        assert_eq!(assign(&[], 2), [None, None]);
    }

    #[test]
    fn assignment_does_not_depend_on_order_of_workers() {
        let mut workers = workers(5, 1);
        let assigned = assign(&workers, 12);
        workers.reverse();
        assert_eq!(assign(&workers, 12), assigned);
    }

    /// A fourth worker must get three of twelve shards. A new random assignment would move nine.
    #[test]
    fn join_moves_few_shards() {
        let moved = |seed| {
            let workers = workers(4, seed);
            assign(&workers[..3], 12).into_iter().zip(assign(&workers, 12)).filter(|(old, new)| old != new).count()
        };
        let total: usize = (0..1_000).map(moved).sum();
        assert!((3_000..4_000).contains(&total), "{total} moves in 1,000 joins");
    }
}
