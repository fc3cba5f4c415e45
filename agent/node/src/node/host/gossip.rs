//! Helpers with which the node's components use the gossip core.

use crate::node::options::Options;
use quorate_membership::{Error, Local, Membership, Mono, Now as GossipNow};
use quorate_raft::Now;

/// Converts a time to the type of the gossip core.
pub(super) fn time(now: Now) -> GossipNow {
    GossipNow { mono: Mono(now.mono.0), wall_us: now.wall.0 }
}

/// Creates a gossip core that knows no other members yet.
pub(crate) fn gossip_core(options: &Options, local: Local, seed: u64, now: Now) -> Result<Membership, Error> {
    let core = Membership::new(options.membership.clone(), local, seed, time(now))?;
    #[cfg(any(test, feature = "mutants"))]
    let core = {
        let mut core = core;
        if quorate_raft::mutant!(HintsFollowedAtOnce) {
            core.follow_all_hints();
        }
        core
    };
    Ok(core)
}
