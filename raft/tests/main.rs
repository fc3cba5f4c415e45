//! Scenario tests and randomized tests of the Raft core, in one binary.
//!
//! Scenario ids (`E1`, `R8`, `M7`) refer to the acceptance scenarios from a study of Raft implementations, listed in
//! `scenarios.md`. Section numbers (`§3.4`) refer to Ongaro's dissertation.

mod actions;
mod boots;
mod checker;
mod cluster;
mod compaction;
mod damage;
mod disk_full;
mod election;
mod flow;
mod golden;
mod hostile;
mod machine;
mod membership;
mod paper;
mod reads;
mod replication;
mod restart;
mod scenarios;
mod schedules;
mod slow;
mod smoke;
mod status;
mod transfer;
