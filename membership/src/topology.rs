//! The shape of a cluster whose connections are expensive: a full mesh while it is small, and hash rings above that.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Determines which members are connected to each other. All members must use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The maximum number of live members in a full mesh.
    pub mesh_max: usize,
    /// The size at which a shrinking cluster returns to a full mesh. The margin below `mesh_max` keeps a cluster near the
    /// limit from opening and closing its connections with every join.
    pub mesh_resume: usize,
    /// The number of rings. A member has two neighbours on each.
    pub rings: usize,
    /// Makes the order on the rings specific to one cluster.
    pub salt: u64,
}

impl Default for Topology {
    /// With four rings, one member in 256 loses all its neighbours when half of the cluster fails.
    fn default() -> Self {
        Self { mesh_max: 64, mesh_resume: 48, rings: 4, salt: 0 }
    }
}

impl Topology {
    /// Returns whether a cluster of `members` is too large for a mesh, given whether it was before.
    pub(crate) fn is_sparse(&self, members: usize, was_sparse: bool) -> bool {
        members > if was_sparse { self.mesh_resume } else { self.mesh_max }
    }

    /// Iterates over the successor and the predecessor of `node` on each ring of `members`. They may repeat.
    pub(crate) fn adjacent(&self, node: u64, members: &[u64]) -> impl Iterator<Item = u64> {
        (0..self.rings as u64).flat_map(move |ring| {
            let position = |of: u64| xxh3_64_with_seed(&of.to_le_bytes(), self.salt.wrapping_add(ring));
            let origin = position(node);
            let others = members.iter().filter(|other| **other != node);
            let distances = others.map(|other| (position(*other).wrapping_sub(origin), *other));
            [distances.clone().min(), distances.max()].into_iter().flatten().map(|(_, other)| other)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn switch_between_mesh_and_rings_has_hysteresis() {
        let mut is_sparse = false;
        let after = [64, 65, 64, 49, 48, 64, 65].map(|members| {
            is_sparse = Topology::default().is_sparse(members, is_sparse);
            is_sparse
        });
        assert_eq!(after, [false, true, true, true, false, false, true]);
    }

    #[test]
    fn neighbours_are_mutual_and_reach_a_thousand_members_in_few_hops() {
        let (topology, members) = (Topology::default(), (0..1000).collect::<Vec<u64>>());
        let all: Vec<Vec<u64>> = members.iter().map(|node| topology.adjacent(*node, &members).collect()).collect();
        assert!(members.iter().all(|node| all[*node as usize].iter().all(|other| all[*other as usize].contains(node))));
        let mut reached = BTreeSet::from([0]);
        for _ in 0..6 {
            reached.extend(reached.clone().iter().flat_map(|node| &all[*node as usize]));
        }
        assert_eq!(reached.len(), members.len());
    }
}
