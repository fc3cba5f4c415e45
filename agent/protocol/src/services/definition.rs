//! The definition of a service, as used in the configuration, in requests and in `services.json`.

use super::check::{CheckDefinition, add_header};
use super::instance::check_name;
use super::registration::split_address;
use crate::duration::written;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// A service to register with `Client::add_service`. The agent validates it.
///
/// Without [`http`](Self::http), [`https`](Self::https) or [`ttl`](Self::ttl), the service is healthy while its
/// port accepts connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
#[must_use]
pub struct ServiceDefinition {
    #[doc(hidden)]
    pub name: String,
    #[serde(default)]
    #[doc(hidden)]
    pub address: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub http: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub https: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub command: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub ttl: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub every: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub timeout: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub failures: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub ca_file: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub server_name: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[doc(hidden)]
    pub headers: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[doc(hidden)]
    pub tags: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub id: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub labels: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[doc(hidden)]
    pub meta: BTreeMap<String, String>,
    /// If set, these replace the check of `address`.
    #[serde(default, alias = "check", skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub checks: Option<Vec<CheckDefinition>>,
    /// A JSON object with the fields that only Consul's clients read, such as `Weights`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[doc(hidden)]
    pub consul_fields: String,
}

impl ServiceDefinition {
    /// Defines the service `name` at `address`: `HOST:PORT`, or `:PORT` on the agent's machine. If no check
    /// needs the port, the address may also be `HOST`, or empty for the agent's machine.
    pub fn new(name: impl Into<String>, address: impl Into<String>) -> Self {
        Self { name: name.into(), address: address.into(), ..Self::default() }
    }

    /// Sets an HTTP check, which passes if `GET path` returns a status from 200 to 399.
    pub fn http(self, path: impl Into<String>) -> Self {
        Self { http: Some(path.into()), ..self }
    }

    /// Sets an HTTPS check, which works like [`http`](Self::http) over TLS.
    pub fn https(self, path: impl Into<String>) -> Self {
        Self { https: Some(path.into()), ..self }
    }

    /// Sets a TTL check: the service is healthy for `ttl` after each call to `Client::renew_service`.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(written(ttl)), ..self }
    }

    /// Sets the interval between checks. The default is 5 s.
    pub fn every(self, interval: Duration) -> Self {
        Self { every: Some(written(interval)), ..self }
    }

    /// Sets the timeout of one check. The default is 2 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(written(timeout)), ..self }
    }

    /// Sets the number of consecutive failed checks after which the service is marked as failing. The default is 2.
    pub fn failures(self, count: u32) -> Self {
        Self { failures: Some(count), ..self }
    }

    /// Makes an HTTPS check trust the certificates in this PEM file on the agent's machine, instead of the system's.
    pub fn ca_file(self, path: impl Into<PathBuf>) -> Self {
        Self { ca_file: Some(path.into()), ..self }
    }

    /// Sets the name that an HTTPS check expects in the certificate. The default is the host of the request.
    pub fn server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }

    /// Adds a header to the requests of an HTTP or HTTPS check. The values of a repeated name are joined with commas.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        add_header(&mut self.headers, name.into(), value.into());
        self
    }

    /// Adds a tag, which is visible to all members.
    pub fn tag(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.tags.insert(key.into(), value.into());
        self
    }

    /// Sets the id, which is unique within the agent. The default is `NAME@ADDRESS`.
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { id: Some(id.into()), ..self }
    }

    /// Adds a label: any text, which Consul's clients see as a tag.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.labels.push(label.into());
        self
    }

    /// Adds metadata. Unlike tags and labels, it selects nothing in DNS.
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.meta.insert(key.into(), value.into());
        self
    }

    /// Replaces the check of the service's address by `checks`, which must all pass. With none, the service is healthy
    /// while its agent runs.
    pub fn checks(self, checks: impl IntoIterator<Item = CheckDefinition>) -> Self {
        Self { checks: Some(checks.into_iter().collect()), ..self }
    }

    /// Returns whether the definition has a DNS label as its name, a port, and no id, labels, metadata or list of checks.
    #[doc(hidden)]
    #[must_use]
    pub fn is_basic(&self) -> bool {
        let has_details = !self.labels.is_empty() || !self.meta.is_empty() || !self.consul_fields.is_empty();
        let is_endpoint = check_name(&self.name).is_ok() && split_address(&self.address).1.is_some();
        self.id.is_none() && self.checks.is_none() && !has_details && is_endpoint
    }
}
