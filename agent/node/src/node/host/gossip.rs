//! Helpers with which the node's components use the gossip core.

use crate::node::options::Options;
use quorate_membership::{Error, Local, Membership, Mono, Now as GossipNow, Topology};
use quorate_protocol::cluster_size::MESH_MAX;
use quorate_raft::Now;

/// Converts a time to the type of the gossip core.
pub(super) fn time(now: Now) -> GossipNow {
    GossipNow { mono: Mono(now.mono.0), wall_us: now.wall.0 }
}

/// Creates a gossip core that knows no other members yet.
pub(crate) fn gossip_core(options: &Options, local: Local, cluster: &[u8; 16], now: Now) -> Result<Membership, Error> {
    let mut core = Membership::new(options.membership.clone(), local, options.seed ^ 0x676f_7373_6970, time(now))?;
    core.set_topology(Topology {
        mesh_max: MESH_MAX,
        salt: xxhash_rust::xxh3::xxh3_64(cluster),
        ..Topology::default()
    });
    #[cfg(any(test, feature = "mutants"))]
    inject_bug(&mut core);
    Ok(core)
}

#[cfg(any(test, feature = "mutants"))]
fn inject_bug(core: &mut Membership) {
    use quorate_membership::Bug;
    use quorate_raft::mutant;
    if mutant!(HintsFollowedAtOnce) {
        core.follow_all_hints();
    }
    let bugs = [
        (mutant!(GossipToRandomMembers), Bug::GossipToRandomMembers),
        (mutant!(UnansweredDialIgnored), Bug::UnansweredDialIgnored),
        (mutant!(NoIndirectProbes), Bug::NoIndirectProbes),
        (mutant!(RelayedFailureAcceptedAtOnce), Bug::RelayedFailureAcceptedAtOnce),
        (mutant!(AllProbeTheSuspect), Bug::AllProbeTheSuspect),
        (mutant!(ContradictedRestartForgotten), Bug::ContradictedRestartForgotten),
        (mutant!(DroppedMembersForgotten), Bug::DroppedMembersForgotten),
        (mutant!(DepartureAgeReset), Bug::DepartureAgeReset),
        (mutant!(OutdatedMembersSpread), Bug::OutdatedMembersSpread),
    ];
    core.bug = bugs.into_iter().find_map(|(is_chosen, bug)| is_chosen.then_some(bug));
}
