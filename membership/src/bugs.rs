//! Deliberate bugs in the rules of membership, which the agent's simulator must catch.

/// A deliberate bug. `quorate_raft::mutants` describes each.
#[cfg(any(test, feature = "mutants"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Bug {
    GossipToRandomMembers,
    UnansweredDialIgnored,
    NoIndirectProbes,
    RelayedFailureAcceptedAtOnce,
    AllProbeTheSuspect,
    ContradictedRestartForgotten,
    DroppedMembersForgotten,
    DepartureAgeReset,
    OutdatedMembersSpread,
}

/// Evaluates to whether a [`Membership`](crate::Membership) has this deliberate bug.
macro_rules! bug {
    ($membership:expr, $bug:ident) => {{
        #[cfg(any(test, feature = "mutants"))]
        let is_injected = $membership.bug == Some(crate::bugs::Bug::$bug);
        #[cfg(not(any(test, feature = "mutants")))]
        let is_injected = false;
        is_injected
    }};
}
