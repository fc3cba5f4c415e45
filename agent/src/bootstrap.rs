//! The bootstrap protocol: agents started with `--expect N` agree to create exactly one log.
//!
//! [`quorate_node::bootstrap`] has the details.

#[cfg(feature = "sim")]
pub use quorate_node::bootstrap::SymbolicKeys;
pub use quorate_node::bootstrap::{
    Ballot, BootstrapPreconditions, BootstrapVote, Bootstrapper, EXPECT_MAX, InitialMember, Input, Keys, Member,
    MemberStatements, NoKeys, Options, Output, PeerReport, PeerView, Proposal, ProposalId, PublicKey, Record, Report,
    ReportResponse, Signature, Statement, StatementSet, Status, Verdict, Vote, is_expectable,
};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    BootstrapPreconditions as Sight, BootstrapVote as Pledge, Bootstrapper as Pact, InitialMember as Founder,
    MemberStatements as Said, PeerReport as Heard, PeerView as Scene, ReportResponse as Answer, Statement as Word,
    StatementSet as Words,
};

#[cfg(feature = "sim")]
pub mod explore {
    //! A model checker that enumerates every state of the bootstrap protocol for a few agents and a bounded number of
    //! faults.
    //!
    //! [`quorate_node::bootstrap::explore`] has the details.

    pub use quorate_node::bootstrap::explore::{
        Bounds, Explored, Visibility, explore, explore_full, find_violation, random_walks,
    };

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::{
        Visibility as Looking, explore_full as explore_plain, find_violation as hunt, random_walks as wander,
    };
}
