//! Service discovery: the services registered with each agent, with their addresses and health.
//!
//! Each agent announces only its own services and learns those of all other agents. No quorum is required.

mod check;
pub mod consul_names;
mod definition;
pub mod directory;
mod instance;
#[doc(hidden)]
pub mod outage;
pub mod registration;
mod request;

pub use check::{CHECKS_MAX, CheckDefinition, CheckState, CheckStatus, OUTPUT_BYTES_MAX};
pub use definition::ServiceDefinition;
pub use instance::*;
pub use request::{Instances, ServiceRequest};
