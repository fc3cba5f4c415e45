//! Deterministic simulator: runs the production `Node` and log of several agents on a virtual clock, network and disk,
//! all derived from one seed. It replaces the server (I/O layer) and makes no decisions for an agent.
//!
//! [`quorate_node::sim`] has the details.

pub use quorate_node::sim::{
    Action, AgentPlan, Asked, BootstrapOutcome, Call, Campaign, ConsumerPlan, Counters, FAULTS, Faults, Invariant,
    Knobs, MoveFault, MovePhase, MoveVictim, Plan, Report, Role, Shrunk, Step, Totals, Violation, campaign, run,
    run_bootstrap, shrink,
};

// The names of earlier releases.
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use self::mutation as bite;
#[doc(hidden)]
pub use self::{BootstrapOutcome as Founded, run_bootstrap as founding};

#[cfg(feature = "mutants")]
pub mod mutation {
    //! Mutation testing: checks whether the simulator catches a deliberate bug, and with which invariant.
    //!
    //! This module has no checks of its own. It generates and runs plans as usual, with one bug enabled for the thread.

    pub use quorate_node::sim::mutation::{Harness, MutantOutcome, harness, hunt, run_mutant};

    // The names of earlier releases.
    #[doc(hidden)]
    pub use self::{MutantOutcome as Bite, run_mutant as bite};
}
