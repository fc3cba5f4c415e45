//! Reports about this agent and its Raft group, for other parts of the process, operators and `quorate doctor`.
//!
//! This module makes no decisions.

mod addresses;
mod cluster_notices;
mod cluster_tables;
mod diagnostics;
mod keys;
mod lags;
mod leaderless;
mod log_problems;
mod members;
mod overview;
mod parts;
mod pins;
mod problems;
mod published;
mod signing_key;
mod silence;
mod status;
mod topics;

pub(crate) use cluster_notices::ClusterNotices;
pub(crate) use diagnostics::diagnostics;
pub(crate) use lags::largest_lags;
pub(crate) use log_problems::LogProblems;
pub(crate) use members::members;
pub(crate) use overview::overview;
pub(crate) use parts::ReportSources;
pub(crate) use problems::is_permanently_removed;
pub(crate) use published::Publisher;
pub(crate) use status::status;
pub(crate) use topics::{cut_list, routes, topics, unknown_topic};
