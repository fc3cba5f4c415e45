//! An agent inside your own program.
//!
//! [`Agent::from_config`] starts a member of a cluster, and [`Agent::dev`] starts an agent without configuration.

pub use quorate_server::server::{Agent, Error, Events, ServiceLists};
pub use quorate_transport::{BindError, KeyError};
