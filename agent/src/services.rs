//! Service discovery: the services registered with each agent, with their addresses and health.
//!
//! Each agent announces only its own services and learns those of all other agents. No quorum is required.

pub use quorate_protocol::services::{
    ADDRESS_BYTES_MAX, CheckDefinition, CheckState, CheckStatus, Instances, REASON_BYTES_MAX, SERVICES_MAX, Service,
    ServiceDefinition, ServiceDetails, ServiceState, TAGS_BYTES_MAX, tags_bytes,
};
