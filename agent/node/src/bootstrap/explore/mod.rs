//! A model checker that enumerates every state of the bootstrap protocol for a few agents and a bounded number of
//! faults.
//!
//! It runs the production `Member` and `BootstrapPreconditions` and models only their environment. It has no clock: any
//! timeout may fire at any moment.
//!
//! # The model
//! Machines start in any order. A sent report may reach any machine at any later time, any number of times, in any
//! order, or never. A crash loses unsaved state. A wipe loses all state, and the machine returns with a new node id. An
//! agent either sees each peer's current state or does not see that peer at all ([`Visibility::True`]). Alternatively,
//! agents do not check their peers and may propose any three members at any moment ([`Visibility::Blind`]); the
//! invariant about shared initial members must hold even then.
//!
//! # Properties checked
//! - Safety: no two logs share an initial member. If agents check their peers before they sign, at most one log is
//!   created.
//! - Liveness: from a given state, without further faults, all agents end up in one log ([`Bounds::probe_every`]).
//!
//! # Two searches
//! [`explore_full`] represents the full model in its states, and terminates only with three machines and very few
//! faults. [`explore`] replaces many states with one that can simulate them all; `reduced_model` explains why this is
//! sound. `tests` compares the two searches.
//!
//! Sizes of complete searches, with any number of crashes. Agents see each other except in the blind rows, where rounds
//! are bounded:
//!
//! | machines | wipes | abort attempts | states | steps |
//! |---|---|---|---:|---:|
//! | 3 | 0 | 0 | 61 | 276 |
//! | 3 | 0 | 1 | 3,477 | 23,652 |
//! | 3 | 1 | 0 | 562 | 2,463 |
//! | 3 | 1 | 1 | 32,928 | 212,949 |
//! | 3 | 2 | 1 | 254,466 | 1,552,278 |
//! | 4 | 0 | 0 | 2,007 | 10,496 |
//! | 4 | 0 | 1 | 442,010 | 2,850,008 |
//! | 4 | 1 | 0 | 38,427 | 202,048 |
//! | 5 | 0 | 0 | 3,771 | 21,820 |
//! | 5 | 0 | 1 | 776,506 | 5,519,844 |
//! | 5 | 1, new id high | 0 | 74,442 | 439,191 |
//! | 5 | 1, new id low | 0 | 82,632 | 486,862 |
//! | 3, blind, 2 rounds | 1 | 1 | 103,540 | 374,073 |
//! | 4, blind, 3 rounds | 0 | 0 | 14,809 | 50,816 |
//! | 4, blind, 2 rounds | 0 | 1 | 1,198,862 | 5,597,388 |
//! | 4, blind, 2 rounds | 1 | 0 | 809,717 | 2,801,756 |
//! | 5, blind, 1 round | 0 | 0 | 57,617 | 270,420 |
//!
//! | file | contents |
//! |---|---|
//! | `bounds` | search limits and results |
//! | `machine` | machines, their views of each other, and the invariants |
//! | `liveness` | checks that a Raft group forms once faults stop |
//! | `full_model`, `full_search` | the full model, with breadth-first search and random walks |
//! | `sent_statements`, `reduction`, `cache`, `reduced_model`, `reduced_search` | the reduced model and its search |

mod bounds;
mod cache;
mod full_model;
mod liveness;
mod reduced_model;
mod reduced_search;
mod reduction;
mod sent_statements;

mod full_search;
mod machine;
#[cfg(test)]
mod tests;

pub use bounds::{Bounds, Explored, Visibility};
pub use full_search::{explore_full, find_violation, random_walks};
pub use reduced_search::explore;
