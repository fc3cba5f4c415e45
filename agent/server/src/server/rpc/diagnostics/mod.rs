//! Adds data that the node itself cannot know to status and diagnostic responses: network measurements, and the reports
//! of other agents.

mod access;
pub mod facts;
mod foreign_token;
pub(in crate::server) mod leader_status;
pub(in crate::server) mod path_probe;
pub(in crate::server) mod port_tables;
