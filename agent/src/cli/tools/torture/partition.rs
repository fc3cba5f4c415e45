//! Computes which links a partition cuts and which links a network degradation affects.
//!
//! The caller resolves "the leader" to an agent when the fault is injected.

use super::link::LinkPolicy;
use super::plan::PartitionKind;

/// The faults to apply to some links, as (sender, receiver, policy). Senders and receivers are agent indexes, and the
/// index after the last agent represents all clients.
pub(super) type Overlay = Vec<(usize, usize, LinkPolicy)>;

/// Returns the links that a partition cuts. `target` is the agent to isolate, for the kinds of partition that have one.
/// Clients can still reach every agent, because the test checks how agents respond during a partition.
pub(super) fn cut(cut: PartitionKind, target: usize, nodes: usize) -> Overlay {
    let is_cut = |&(from, to): &(usize, usize)| match cut {
        PartitionKind::Halves(half) => (from < half) != (to < half),
        PartitionKind::Isolate(_) | PartitionKind::Flap(..) => from == target || to == target,
        PartitionKind::Bridge(bridge) => {
            let side = |agent: usize| (agent + nodes - bridge) % nodes <= nodes / 2;
            from != bridge && to != bridge && side(from) != side(to)
        }
        PartitionKind::Mute(_) => from == target,
        PartitionKind::Deaf(_) => to == target,
    };
    let policy = match cut {
        PartitionKind::Flap(_, flap_ms) => LinkPolicy { flap_ms, ..LinkPolicy::default() },
        _ => LinkPolicy { cut: true, ..LinkPolicy::default() },
    };
    links(nodes).filter(is_cut).map(|(from, to)| (from, to, policy)).collect()
}

/// Returns the sender and the receiver of each link between `ends` parties.
fn links(ends: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..ends).flat_map(move |from| (0..ends).map(move |to| (from, to))).filter(|(from, to)| from != to)
}

/// Applies `policy` in both directions to the links of agent `of`. If `of` is `None`, applies it to all links,
/// including those of clients.
pub(super) fn degrade(policy: LinkPolicy, of: Option<usize>, nodes: usize) -> Overlay {
    let affected = links(nodes + 1).filter(|(from, to)| of.is_none_or(|of| *from == of || *to == of));
    affected.map(|(from, to)| (from, to, policy)).collect()
}

/// Combines the link faults of all `overlays` into one policy per link, indexed by sender and then by receiver.
pub(super) fn combine<'a>(overlays: impl Iterator<Item = &'a Overlay>, nodes: usize) -> Vec<Vec<LinkPolicy>> {
    let mut all = vec![vec![LinkPolicy::default(); nodes + 1]; nodes + 1];
    for (from, to, policy) in overlays.flatten() {
        all[*from][*to] = all[*from][*to].and(*policy);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tools::torture::plan::FaultTarget;

    fn links(of: PartitionKind, target: usize, nodes: usize) -> Vec<(usize, usize)> {
        cut(of, target, nodes).into_iter().map(|(from, to, _)| (from, to)).collect()
    }

    #[test]
    fn each_partition_kind_cuts_expected_links() {
        assert_eq!(links(PartitionKind::Halves(1), 0, 3), [(0, 1), (0, 2), (1, 0), (2, 0)]);
        assert_eq!(links(PartitionKind::Isolate(FaultTarget::Leader), 2, 3), [(0, 2), (1, 2), (2, 0), (2, 1)]);
        assert_eq!(links(PartitionKind::Mute(FaultTarget::Nth(1)), 1, 3), [(1, 0), (1, 2)]);
        assert_eq!(links(PartitionKind::Deaf(FaultTarget::Nth(1)), 1, 3), [(0, 1), (2, 1)]);
        assert_eq!(links(PartitionKind::Flap(FaultTarget::Leader, 9), 0, 3).len(), 4);
        assert!(
            cut(PartitionKind::Flap(FaultTarget::Leader, 9), 0, 3)
                .iter()
                .all(|(.., policy)| policy.flap_ms == 9 && !policy.cut)
        );
        // A bridge partition splits the other agents into two sides, which can both still reach the bridge agent. Each
        // side has one agent in a cluster of three, and two in a cluster of five.
        assert_eq!(links(PartitionKind::Bridge(0), 0, 3), [(1, 2), (2, 1)]);
        let five = links(PartitionKind::Bridge(3), 0, 5);
        assert_eq!(five.len(), 8);
        assert!(five.iter().all(|(from, to)| *from != 3 && *to != 3));
    }

    #[test]
    fn network_degradation_applies_to_all_links_or_one_agent() {
        let lossy = LinkPolicy { loss: 10, ..LinkPolicy::default() };
        assert_eq!(degrade(lossy, None, 3).len(), 12);
        let at_one: Vec<_> = degrade(lossy, Some(1), 3).into_iter().map(|(from, to, _)| (from, to)).collect();
        assert_eq!(at_one, [(0, 1), (1, 0), (1, 2), (1, 3), (2, 1), (3, 1)]);
        let all = combine([&degrade(lossy, Some(1), 3), &cut(PartitionKind::Halves(1), 0, 3)].into_iter(), 3);
        assert!(all[0][1].cut && all[0][1].loss == 10 && !all[1][2].cut && all[0][3] == LinkPolicy::default());
    }
}
