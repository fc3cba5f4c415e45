//! An instance with all its details, as its agent announces it.

use super::check::{CHECKS_MAX, CheckStatus, OUTPUT_BYTES_MAX};
use super::instance::{ADDRESS_BYTES_MAX, REASON_BYTES_MAX, ServiceState, TAGS_BYTES_MAX, tags_bytes};
use crate::limits::{Illegal, check_tags, shown};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The id and the name of the entry that has the checks and the maintenance of a whole agent.
pub const WHOLE_AGENT: &str = "";
/// The maximum length of a service's name, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// The limit on [`Description::bytes`], and on the ids, names and notes of an instance's checks.
pub const DESCRIPTION_BYTES_MAX: usize = 16 << 10;

/// The part of an instance that does not depend on its health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Description {
    pub id: String,
    pub name: String,
    /// The address as it was defined, where both the host and the port are optional.
    pub address: String,
    pub tags: BTreeMap<String, String>,
    pub labels: Vec<String>,
    pub meta: BTreeMap<String, String>,
    pub consul_fields: String,
    /// See [`ServiceDefinition::is_basic`](super::ServiceDefinition::is_basic). Lists show the details of other instances.
    pub is_basic: bool,
}

impl Description {
    /// Returns the size of the id, the tags, the labels and the metadata. An empty label counts as one byte.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let labels: usize = self.labels.iter().map(|label| label.len().max(1)).sum();
        self.id.len() + tags_bytes(&self.tags) + labels + tags_bytes(&self.meta) + self.consul_fields.len()
    }

    /// Returns the tags, and as many of the labels and metadata as fit into an event.
    pub(super) fn flat_tags(&self) -> BTreeMap<String, String> {
        let labels = self.labels.iter().map(|label| label.split_once('=').unwrap_or((label, "")));
        let meta = self.meta.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let mut tags = self.tags.clone();
        let mut free_bytes = TAGS_BYTES_MAX.saturating_sub(tags_bytes(&tags));
        for (key, value) in labels.chain(meta) {
            let tag = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            if tags_bytes(&tag) <= free_bytes && !tags.contains_key(key) && check_tags(&tag).is_ok() {
                free_bytes -= tags_bytes(&tag);
                tags.extend(tag);
            }
        }
        tags
    }
}

/// An agent's announcement of one of its instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// What was registered.
    pub description: Description,
    /// The latest result of each check.
    pub checks: Vec<CheckStatus>,
    /// The reason for the maintenance, if the instance is in it.
    pub maintenance: Option<String>,
    /// The health that results from the instance's checks and maintenance, and those of its agent. `None` if the
    /// instance was removed.
    pub state: Option<ServiceState>,
    /// When the state last changed, in microseconds since the Unix epoch.
    pub since: i64,
    /// The reason why the instance is unhealthy. Empty if it is healthy.
    pub reason: String,
}

impl Registration {
    /// Returns the announcement that the instance `id` was removed.
    #[must_use]
    pub fn tombstone(id: &str) -> Self {
        Self { description: Description { id: id.into(), ..Description::default() }, ..Self::default() }
    }

    /// Returns the id of the instance.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.description.id
    }

    /// Returns whether all fields are within their limits.
    #[must_use]
    pub fn is_legal(&self) -> bool {
        let Description { id, name, address, .. } = &self.description;
        let needs_name = self.state.is_some() && id != WHOLE_AGENT;
        let descriptions: usize = self.checks.iter().map(|it| it.id.len() + it.name.len() + it.notes.len()).sum();
        (check_service_name(name).is_ok() || name.is_empty() && !needs_name)
            && address.len() <= ADDRESS_BYTES_MAX
            && self.description.bytes().max(descriptions) <= DESCRIPTION_BYTES_MAX
            && self.checks.len() <= CHECKS_MAX
            && self.checks.iter().all(|check| check.output.len().max(check.kind.len()) <= OUTPUT_BYTES_MAX)
            && self.maintenance.iter().chain([&self.reason]).all(|reason| reason.len() <= REASON_BYTES_MAX)
    }

    /// Returns the approximate size of the announcement, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let Description { name, address, .. } = &self.description;
        let checks = self.checks.iter().map(|it| 32 + it.id.len() + it.name.len() + it.notes.len() + it.output.len());
        64 + name.len() + address.len() + self.description.bytes() + self.reason.len() + checks.sum::<usize>()
    }
}

/// Returns the instance that represents several with one agent, name and address: any healthy one, or else the first.
pub(super) fn representative<'a>(instances: impl IntoIterator<Item = &'a Registration>) -> Option<&'a Registration> {
    instances.into_iter().min_by_key(|it| it.state != Some(ServiceState::Healthy))
}

/// Returns the id of an instance that was defined without one.
#[must_use]
pub fn default_id(name: &str, address: &str) -> String {
    format!("{name}@{address}")
}

/// Returns the id of an instance's only check, if that was defined without one.
#[must_use]
pub fn default_check_id(instance: &str) -> String {
    format!("service:{instance}")
}

/// Splits an address into its host, without brackets, and its port.
#[must_use]
pub fn split_address(address: &str) -> (&str, Option<u16>) {
    let with_port = address.rsplit_once(':').filter(|_| address.parse::<IpAddr>().is_err());
    let with_port = with_port.and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
    let (host, port) = with_port.unwrap_or((address, None));
    (host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port)
}

/// Joins what [`split_address`] has split.
#[must_use]
pub fn join_address(host: &str, port: Option<u16>) -> String {
    match port {
        Some(port) if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
        Some(port) => format!("{host}:{port}"),
        None => host.to_owned(),
    }
}

/// Returns whether `host` means the address of the instance's agent.
#[must_use]
pub fn is_agent_host(host: &str) -> bool {
    host.is_empty() || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_unspecified())
}

/// Validates the name of a service.
///
/// # Errors
/// Returns the rule that the name violates.
pub fn check_service_name(name: &str) -> Result<(), Illegal> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    // Scripts use names as arguments and in paths.
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with(['.', '-']) {
        return Ok(());
    }
    let why = format!("use 1 to {NAME_BYTES_MAX} of the characters A-Z a-z 0-9 . _ -, and no . or - at the start");
    Err(Illegal { what: "service name", shown: shown(name), why })
}
