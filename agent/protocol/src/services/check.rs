//! Health checks as objects of their own: their definitions and their results.

use crate::duration::written;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Not;
use std::path::PathBuf;
use std::time::Duration;

/// The maximum number of checks of one instance, and of those of a whole agent.
pub const CHECKS_MAX: usize = 64;
/// The maximum length of a check's output, in bytes. Longer output is truncated.
pub const OUTPUT_BYTES_MAX: usize = 512;

/// A health check with its own target. The agent validates it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
#[must_use]
pub struct CheckDefinition {
    #[serde(skip_serializing_if = "String::is_empty")]
    #[doc(hidden)]
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    #[doc(hidden)]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    #[doc(hidden)]
    pub notes: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub tcp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub http: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub command: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub every: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub timeout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub failures: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub successes: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub initial: Option<CheckState>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub remove_after: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub method: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    #[doc(hidden)]
    pub body: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[doc(hidden)]
    pub headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub ca_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub server_name: Option<String>,
    #[serde(skip_serializing_if = "Not::not")]
    #[doc(hidden)]
    pub follow_redirects: bool,
    /// Whether the check behaves like Consul's: only 2xx passes, 429 warns, the first result counts at once, a failure is
    /// not retried before the next interval, and `Host` and redirects follow the URL.
    #[serde(skip_serializing_if = "Not::not")]
    #[doc(hidden)]
    pub consul_rules: bool,
    /// Whether the check may connect only to other programs on the agent's machine.
    #[serde(skip_serializing_if = "Not::not")]
    #[doc(hidden)]
    pub local_only: bool,
    /// The team that has registered the check. It is empty for a check from below feature level 13.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[doc(hidden)]
    pub owner: String,
}

impl CheckDefinition {
    /// Passes while `address` accepts connections: `HOST:PORT`, or `:PORT` on the agent's machine.
    pub fn tcp(address: impl Into<String>) -> Self {
        Self { tcp: Some(address.into()), ..Self::default() }
    }

    /// Passes if a `GET` of `url` returns a status from 200 to 399. A URL without a host, such as `http://:8080/health`,
    /// refers to the agent's machine.
    pub fn http(url: impl Into<String>) -> Self {
        Self { http: Some(url.into()), ..Self::default() }
    }

    /// Keeps the state that a program has reported for `ttl`, and then fails.
    pub fn ttl(ttl: Duration) -> Self {
        Self { ttl: Some(written(ttl)), ..Self::default() }
    }

    /// Sets the id, which is unique within the agent. The default is `service:INSTANCE`, followed by `:NUMBER` if the
    /// instance has several checks.
    pub fn id(self, id: impl Into<String>) -> Self {
        Self { id: id.into(), ..self }
    }

    /// Sets the interval between checks. The default is 5 s.
    pub fn every(self, interval: Duration) -> Self {
        Self { every: Some(written(interval)), ..self }
    }

    /// Sets the timeout of one check. The default is 2 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(written(timeout)), ..self }
    }

    /// Sets the number of consecutive failures after which the check is failing. The default is 2.
    pub fn failures(self, count: u32) -> Self {
        Self { failures: Some(count), ..self }
    }

    /// Makes the agent remove the instance once this check has been failing for `duration`.
    pub fn remove_after(self, duration: Duration) -> Self {
        Self { remove_after: Some(written(duration)), ..self }
    }

    /// Adds a header to the requests of an HTTP check. The values of a repeated name are joined with commas.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        add_header(&mut self.headers, name.into(), value.into());
        self
    }

    /// Makes an HTTPS check trust the certificates in this PEM file on the agent's machine, instead of the system's.
    pub fn ca_file(self, path: impl Into<PathBuf>) -> Self {
        Self { ca_file: Some(path.into()), ..self }
    }

    /// Sets the name that an HTTPS check expects in the certificate. The default is the host of the request.
    pub fn server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }
}

pub(super) fn add_header(headers: &mut BTreeMap<String, String>, name: String, value: String) {
    match headers.iter_mut().find(|(existing, _)| existing.eq_ignore_ascii_case(&name)) {
        Some((_, values)) => *values = format!("{values}, {value}"),
        None => drop(headers.insert(name, value)),
    }
}

/// The state of a check, from the best to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CheckState {
    /// The check passes.
    Passing,
    /// The service reports a problem, but counts as healthy.
    Warning,
    /// The check has no result yet.
    #[default]
    Starting,
    /// The check fails.
    Failing,
}

/// The latest result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckStatus {
    /// The check's id, which is unique within its agent.
    pub id: String,
    /// A name for display, or empty.
    pub name: String,
    /// A description for operators, or empty.
    pub notes: String,
    /// `tcp`, `http`, `command` or `ttl`.
    pub kind: String,
    /// The check's state.
    pub state: CheckState,
    /// Why the check does not pass, or the text of the last report to a TTL check.
    pub output: String,
}
