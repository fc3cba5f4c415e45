//! Validates the definition of one health check.

use hyper::Method;
use hyper::header::{HeaderName, HeaderValue};
use quorate_protocol::duration;
use quorate_protocol::limits::{printable, shown};
use quorate_protocol::services::consul_names::{GOSSIP_CHECK, NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use quorate_protocol::services::{ADDRESS_BYTES_MAX, CheckDefinition, tags_bytes};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;
use tokio_rustls::rustls::pki_types::ServerName;

/// Default interval between health checks.
pub(super) const INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
/// Minimum interval between health checks. More frequent checks would put noticeable load on the service.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Default timeout of a health check.
pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
/// Default number of consecutive failed checks after which a service counts as failing.
pub(super) const FAILURES_DEFAULT: u32 = 2;
/// Maximum total size of a check's HTTP headers, in bytes. Servers reject requests that are much larger.
const HEADERS_BYTES_MAX: usize = 8 << 10;
/// Maximum size of a check's URL and of its body, in bytes.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// A kind of health check for a service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Check {
    /// Passes if the service accepts a TCP connection.
    Tcp,
    /// Passes if a `GET` of this path returns a status from 200 to 399.
    Http(String),
    /// Passes if this shell command exits with status 0.
    Command(String),
    /// Like [`Http`](Self::Http), but over TLS.
    Https(String),
    /// Passes if a program has reported the service as healthy (renewed it) within this duration.
    Ttl(Duration),
}

impl Check {
    pub(super) fn command(command: &str) -> Result<Self, String> {
        if command.trim().is_empty() { Err("command: it is empty".into()) } else { Ok(Self::Command(command.into())) }
    }

    pub(super) fn ttl(ttl: &str) -> Result<Self, String> {
        span("ttl", ttl, INTERVAL_MIN).map(Self::Ttl)
    }

    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Http(_) | Self::Https(_) => "http",
            Self::Command(_) => "command",
            Self::Ttl(_) => "ttl",
        }
    }

    /// Returns whether the check connects to an address.
    pub(crate) fn connects(&self) -> bool {
        !matches!(self, Self::Command(_) | Self::Ttl(_))
    }
}

/// A valid check, with the parsed values of its definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "CheckDefinition", into = "CheckDefinition")]
pub(crate) struct HealthCheck {
    pub(crate) definition: CheckDefinition,
    /// `HOST:PORT` or `:PORT`, if the check connects to an address.
    pub(crate) address: String,
    pub(crate) check: Check,
    pub(crate) every: Duration,
    pub(crate) timeout: Duration,
    pub(crate) failures: u32,
    pub(crate) remove_after: Option<Duration>,
}

impl HealthCheck {
    /// Validates the options in `definition` for a check whose target is known.
    pub(super) fn new(definition: CheckDefinition, address: String, check: Check) -> Result<Self, String> {
        let parse = |key, text: &Option<String>, min| text.as_ref().map(|text| span(key, text, min)).transpose();
        let every = parse("every", &definition.every, INTERVAL_MIN)?.unwrap_or(INTERVAL_DEFAULT);
        let timeout = parse("timeout", &definition.timeout, Duration::from_millis(1))?.unwrap_or(TIMEOUT_DEFAULT);
        let remove_after = parse("remove_after", &definition.remove_after, INTERVAL_MIN)?;
        let failures = definition.failures.unwrap_or(FAILURES_DEFAULT);
        if failures == 0 {
            return Err("failures: at least one failure is needed".into());
        }
        check_request(&definition, &check)?;
        Ok(Self { definition, address, check, every, timeout, failures, remove_after })
    }

    pub(crate) fn id(&self) -> &str {
        &self.definition.id
    }

    pub(crate) fn method(&self) -> &str {
        self.definition.method.as_deref().unwrap_or("GET")
    }
}

impl TryFrom<CheckDefinition> for HealthCheck {
    type Error = String;

    fn try_from(definition: CheckDefinition) -> Result<Self, String> {
        check_id(&definition.id)?;
        if [GOSSIP_CHECK, NODE_MAINTENANCE].contains(&definition.id.as_str())
            || definition.id.starts_with(SERVICE_MAINTENANCE)
        {
            return Err(format!("id: {} is reserved", shown(&definition.id)));
        }
        let (address, check) = match (&definition.tcp, &definition.http, &definition.command, &definition.ttl) {
            (Some(address), None, None, None) => check_address(address).map(|()| (address.clone(), Check::Tcp))?,
            (None, Some(url), None, None) => parse_url(url)?,
            (None, None, Some(command), None) => (String::new(), Check::command(command)?),
            (None, None, None, Some(ttl)) => (String::new(), Check::ttl(ttl)?),
            _ => return Err("a check needs exactly one of tcp, http, command and ttl".into()),
        };
        Self::new(definition, address, check)
    }
}

impl From<HealthCheck> for CheckDefinition {
    fn from(check: HealthCheck) -> Self {
        check.definition
    }
}

/// Returns the address in `url`, and the check that requests it. Errors omit the URL, which may contain a secret.
pub(crate) fn parse_url(url: &str) -> Result<(String, Check), String> {
    let (rest, port, kind): (_, _, fn(String) -> Check) = match url.split_once("://") {
        Some(("http", rest)) => (rest, 80, Check::Http),
        Some(("https", rest)) => (rest, 443, Check::Https),
        _ => return Err(format!("http: write it as a URL, such as {}", suggested_url("http", url))),
    };
    let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path));
    if host.contains('@') || !is_path(&path) || url.len() > REQUEST_BYTES_MAX {
        return Err(format!("http: a URL has no user, no spaces and at most {REQUEST_BYTES_MAX} bytes of ASCII"));
    }
    let address = with_default_port(host, port);
    check_address(&address).map(|()| (address, kind(path)))
}

/// Returns a URL with the host, the port and the path of `text`. It lacks the user and the query, which may be secret.
pub(super) fn suggested_url(scheme: &str, text: &str) -> String {
    let (given, rest) = text.split_once("://").unwrap_or((scheme, text));
    let scheme = ["http", "https"].into_iter().find(|it| given.eq_ignore_ascii_case(it)).unwrap_or(scheme);
    let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?..."));
    // A password may contain a slash.
    let rest = rest.rsplit_once('@').filter(|_| !rest.starts_with('/')).map_or(rest, |(_, after)| after);
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = if host.is_empty() { ":PORT" } else { host };
    printable(&format!("{scheme}://{host}{path}{query}"))
}

pub(super) fn with_default_port(host: &str, port: u16) -> String {
    if !host.contains(':') || host.ends_with(']') { format!("{host}:{port}") } else { host.into() }
}

/// Validates the id of an instance or a check.
pub(super) fn check_id(id: &str) -> Result<(), String> {
    if id.is_empty() || id.contains(char::is_control) {
        return Err("id: it must not be empty, or have control characters".into());
    }
    Ok(())
}

/// Validates the options that only an HTTP or HTTPS check has.
fn check_request(definition: &CheckDefinition, check: &Check) -> Result<(), String> {
    let CheckDefinition { headers, method, body, ca_file, server_name, .. } = definition;
    let is_http = matches!(check, Check::Http(_) | Check::Https(_));
    if !headers.is_empty() && !is_http {
        return Err("headers: only an HTTP or HTTPS check sends them".into());
    }
    if (method.is_some() || !body.is_empty()) && !is_http {
        return Err("only an HTTP or HTTPS check has a method or a body".into());
    }
    check_headers(headers)?;
    if let Some(method) = method.as_ref().filter(|method| Method::from_str(method).is_err() || method.len() > 32) {
        return Err(format!("method: {} is not a method of HTTP", shown(method)));
    }
    if body.len() > REQUEST_BYTES_MAX {
        return Err(format!("body: a check may send at most {REQUEST_BYTES_MAX} bytes"));
    }
    if (ca_file.is_some() || server_name.is_some()) && !matches!(check, Check::Https(_)) {
        return Err("only an HTTPS check uses a CA file or a server name".into());
    }
    if let Some(name) = server_name.as_ref().filter(|name| ServerName::try_from(name.as_str()).is_err()) {
        return Err(format!("server_name: {} is neither a host name nor an IP address", shown(name)));
    }
    Ok(())
}

fn span(key: &str, text: &str, min: Duration) -> Result<Duration, String> {
    match duration::parse(text) {
        Ok(span) if span < min => Err(format!("{key}: at least {} is needed", duration::written(min))),
        read => read.map_err(|error| format!("{key}: {error}")),
    }
}

/// Validates the HTTP headers of a check. Errors never include a header value, which may be a secret.
fn check_headers(headers: &BTreeMap<String, String>) -> Result<(), String> {
    if tags_bytes(headers) > HEADERS_BYTES_MAX {
        return Err(format!("headers: a check may have at most {HEADERS_BYTES_MAX} bytes of them"));
    }
    headers.iter().try_for_each(|(name, value)| {
        HeaderName::from_str(name).map_err(|_| format!("headers: {} is not the name of a header", shown(name)))?;
        HeaderValue::from_str(value)
            .map(drop)
            .map_err(|_| format!("headers: the value of {name} has a control character"))
    })
}

/// Validates a service address. `:PORT` refers to this machine.
pub(super) fn check_address(address: &str) -> Result<(), String> {
    let port = address.strip_prefix(':');
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    match port {
        Some(port) if is_port(port) => Ok(()),
        Some(_) => Err(format!("address: {} has no valid port", shown(address))),
        None if is_port(address) => Err(format!("address: write the port as :{address}")),
        None if address.len() > ADDRESS_BYTES_MAX => Err("address: it is too long".into()),
        None => super::host_and_port(address).map_err(|why| format!("address: {why}")),
    }
}

pub(super) fn is_path(text: &str) -> bool {
    text.starts_with('/') && text.bytes().all(|b| b.is_ascii_graphic())
}
