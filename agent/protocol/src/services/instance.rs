//! A service instance as clients list it.

use super::check::{CheckState, CheckStatus};
use crate::limits::{Illegal, check_dns_label};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of services per agent.
pub const SERVICES_MAX: usize = 4096;
/// The maximum length of a service address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 255;
/// The maximum total size of a service's tags, in bytes.
pub const TAGS_BYTES_MAX: usize = 1024;
/// The maximum length of a service's failure reason, in bytes.
pub const REASON_BYTES_MAX: usize = 200;

/// A service instance, as seen by any agent in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The service's name.
    pub name: String,
    /// The service's address: `HOST:PORT`, or `HOST` if it was defined without a port.
    pub address: String,
    /// The name of the agent with which the service is registered.
    pub agent: String,
    /// The service's health.
    pub state: ServiceState,
    /// The time at which the service entered this state, in microseconds since the Unix epoch, by its agent's
    /// clock.
    pub since: i64,
    /// The reason why the service is unhealthy. Empty if it is healthy.
    pub reason: String,
    /// The service's tags.
    pub tags: BTreeMap<String, String>,
    /// The id, labels, metadata and checks, if the instance was defined with one of them, or a check warns. Events lack
    /// them, and they are not serialized.
    #[serde(skip)]
    pub details: Option<Box<ServiceDetails>>,
}

impl Service {
    /// Describes the first check that warns, if the instance is healthy.
    #[doc(hidden)]
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let details = self.details.as_ref().filter(|_| self.state == ServiceState::Healthy)?;
        let check = details.checks.iter().find(|check| check.state == CheckState::Warning)?;
        Some(if check.output.is_empty() { format!("the check {} warns", check.id) } else { check.output.clone() })
    }
}

/// What an instance may have in addition to its name, address and tags.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ServiceDetails {
    /// The instance's id, which is unique within its agent.
    pub id: String,
    /// The instance's labels.
    pub labels: Vec<String>,
    /// The instance's metadata.
    pub meta: BTreeMap<String, String>,
    /// The results of the instance's checks, and of those checks of its agent that warn.
    pub checks: Vec<CheckStatus>,
}

/// The health of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ServiceState {
    /// The service has not been checked yet.
    #[default]
    Starting,
    /// The service passes its health check.
    Healthy,
    /// The service fails its health check or is in maintenance.
    Failing,
    /// The service's agent has failed, so the service's health is unknown.
    Lost,
}

impl ServiceState {
    /// Returns the state's name, such as `healthy` or `failing`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Failing => "failing",
            Self::Lost => "lost",
        }
    }
}

/// Returns the port if `address` refers to the agent's own machine, that is, if it is `:PORT`, `0.0.0.0:PORT` or
/// `[::]:PORT`.
pub fn own_port(address: &str) -> Option<u16> {
    match address.parse::<std::net::SocketAddr>() {
        Ok(address) => address.ip().to_canonical().is_unspecified().then_some(address.port()),
        Err(_) => address.strip_prefix(':')?.parse().ok(),
    }
}

/// Returns whether `HOST:PORT` is a loopback address or `localhost`.
pub fn is_loopback(address: &str) -> bool {
    match address.parse::<std::net::SocketAddr>() {
        Ok(address) => address.ip().to_canonical().is_loopback(),
        Err(_) => address.rsplit_once(':').is_some_and(|(host, _)| host.eq_ignore_ascii_case("localhost")),
    }
}

/// Returns the total size of the tags' keys and values, in bytes.
#[must_use]
pub fn tags_bytes(tags: &BTreeMap<String, String>) -> usize {
    tags.iter().map(|(key, value)| key.len() + value.len()).sum()
}

/// Validates that a service name is a DNS label.
///
/// # Errors
/// Returns the rule that the name violates.
pub(super) fn check_name(name: &str) -> Result<(), Illegal> {
    check_dns_label("service name", name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::NAME_BYTES_MAX;

    #[test]
    fn service_name_must_be_dns_label() {
        for name in ["web", "a", "web-2", &"n".repeat(NAME_BYTES_MAX)] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        for name in ["", "Web", "web.api", "-web", "web-", "web_1", &"n".repeat(NAME_BYTES_MAX + 1)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
