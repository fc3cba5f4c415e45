//! Configuration of local services and their health checks. They are set with `[[service]]` in the file or `--service`
//! on the command line.

use super::paths::unquoted;
use hyper::header::{HeaderName, HeaderValue};
use quorate_protocol::limits::{check_tags, shown};
use quorate_protocol::services::{ADDRESS_BYTES_MAX, ServiceDefinition, TAGS_BYTES_MAX, check_name, tags_bytes};
use quorate_protocol::{duration, fields};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// Default interval between health checks.
const INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
/// Minimum interval between health checks. More frequent checks would put noticeable load on the service.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Default timeout of a health check.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
/// Default number of consecutive failed checks after which a service counts as failing.
const FAILURES_DEFAULT: u32 = 2;
/// Maximum total size of a check's HTTP headers, in bytes. Servers reject requests that are much larger.
const HEADERS_BYTES_MAX: usize = 8 << 10;

/// A local service that this agent health-checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "ServiceDefinition", into = "ServiceDefinition")]
#[non_exhaustive]
pub struct CheckedService {
    /// The service name.
    pub name: String,
    /// The service's address: `HOST:PORT`, or `:PORT` for this machine.
    pub address: String,
    /// The kind of health check.
    pub check: Check,
    /// The interval between checks.
    pub every: Duration,
    /// The timeout of one check.
    pub timeout: Duration,
    /// The number of consecutive failed checks after which the service counts as failing.
    pub failures: u32,
    /// Key-value labels that are announced with the service.
    pub tags: BTreeMap<String, String>,
    /// The request headers of an HTTP or HTTPS check.
    pub headers: BTreeMap<String, String>,
    /// The PEM file with the certificates that an HTTPS check trusts; by default those of the system.
    pub ca_file: Option<PathBuf>,
    /// The name that an HTTPS check expects in the certificate; by default the host of the request.
    pub server_name: Option<String>,
}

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

impl TryFrom<ServiceDefinition> for CheckedService {
    type Error = String;

    fn try_from(definition: ServiceDefinition) -> Result<Self, String> {
        check_name(&definition.name).map_err(|error| error.to_string())?;
        check_address(&definition.address)?;
        let check = parse_check(&definition)?;
        let ServiceDefinition { name, address, every, timeout, failures, ca_file, server_name, headers, tags, .. } =
            definition;
        let every = every.map_or(Ok(INTERVAL_DEFAULT), |text| span("every", &text, INTERVAL_MIN))?;
        let timeout = timeout.map_or(Ok(TIMEOUT_DEFAULT), |text| span("timeout", &text, Duration::from_millis(1)))?;
        let failures = failures.unwrap_or(FAILURES_DEFAULT);
        if failures == 0 {
            return Err("failures: at least one failure is needed".into());
        }
        check_tags(&tags).map_err(|error| format!("tags: {error}"))?;
        if tags_bytes(&tags) > TAGS_BYTES_MAX {
            return Err(format!("tags: a service may have at most {TAGS_BYTES_MAX} bytes of them"));
        }
        if !headers.is_empty() && !matches!(check, Check::Http(_) | Check::Https(_)) {
            return Err("headers: only an HTTP or HTTPS check sends them".into());
        }
        check_headers(&headers)?;
        if (ca_file.is_some() || server_name.is_some()) && !matches!(check, Check::Https(_)) {
            return Err("only an HTTPS check uses a CA file or a server name".into());
        }
        let is_name = |name: &&String| tokio_rustls::rustls::pki_types::ServerName::try_from(name.as_str()).is_ok();
        if let Some(name) = server_name.as_ref().filter(|name| !is_name(name)) {
            return Err(format!("server_name: {} is neither a host name nor an IP address", shown(name)));
        }
        Ok(Self { name, address, check, every, timeout, failures, tags, headers, ca_file, server_name })
    }
}

fn span(key: &str, text: &str, min: Duration) -> Result<Duration, String> {
    match duration::parse(text) {
        Ok(span) if span < min => Err(format!("{key}: at least {} is needed", duration::written(min))),
        read => read.map_err(|error| format!("{key}: {error}")),
    }
}

fn parse_check(definition: &ServiceDefinition) -> Result<Check, String> {
    let path = |key: &str, path: &String| match is_path(path) {
        true => Ok(path.clone()),
        false => Err(format!("{key}: {} is no path; write it as /health", shown(path))),
    };
    match (&definition.http, &definition.https, &definition.command, &definition.ttl) {
        (None, None, None, None) => Ok(Check::Tcp),
        (Some(http), None, None, None) => path("http", http).map(Check::Http),
        (None, Some(https), None, None) => path("https", https).map(Check::Https),
        (None, None, Some(command), None) if command.trim().is_empty() => Err("command: it is empty".into()),
        (None, None, Some(command), None) => Ok(Check::Command(command.clone())),
        (None, None, None, Some(ttl)) => span("ttl", ttl, INTERVAL_MIN).map(Check::Ttl),
        _ => Err("a service has only one check: http, https, command or ttl".into()),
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

impl From<CheckedService> for ServiceDefinition {
    fn from(service: CheckedService) -> Self {
        let CheckedService { name, address, check, every, timeout, failures, tags, headers, ca_file, server_name } =
            service;
        let plain = Self::new(name, address).into();
        let definition = fields::ServiceDefinition { ca_file, server_name, headers, tags, ..plain }.build();
        let definition = definition.every(every).timeout(timeout).failures(failures);
        match check {
            Check::Tcp => definition,
            Check::Http(path) => definition.http(path),
            Check::Https(path) => definition.https(path),
            Check::Ttl(ttl) => definition.ttl(ttl),
            Check::Command(command) => {
                fields::ServiceDefinition { command: Some(command), ..definition.into() }.build()
            }
        }
    }
}

/// Parses `NAME=:PORT` or `NAME=HOST:PORT`. A trailing path selects an HTTP check, and a leading `https://` an HTTPS
/// check.
impl FromStr for CheckedService {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        split_service(unquoted(text).trim())?.try_into()
    }
}

/// Splits `NAME=ADDRESS` into its parts, without validating them.
pub fn split_service(text: &str) -> Result<ServiceDefinition, String> {
    let Some((name, target)) = text.split_once('=') else {
        return Err("write it as NAME=:PORT, such as web=:8080, or web=:8080/health to check it with HTTP".into());
    };
    let secure = target.strip_prefix("https://");
    let url = secure.map(|rest| (rest, 443)).or(target.strip_prefix("http://").map(|rest| (rest, 80)));
    let target = url.map_or(target, |(rest, _)| rest);
    let (address, path) = match target.find('/') {
        // A slash that follows a colon belongs to an unsupported URL scheme such as `ftp://`, not to a path. Such an
        // address is rejected later, when it is validated.
        Some(at) if !target[..at].ends_with(':') => (&target[..at], Some(&target[at..])),
        _ => (target, None),
    };
    let default_port = url.filter(|_| !address.contains(':') || address.ends_with(']')).map(|(_, port)| port);
    let definition =
        ServiceDefinition::new(name, default_port.map_or(address.into(), |port| format!("{address}:{port}")));
    Ok(match (secure, path) {
        (Some(_), path) => definition.https(path.unwrap_or("/")),
        (None, Some(path)) => definition.http(path),
        (None, None) => definition,
    })
}

/// Validates a service address. `:PORT` refers to this machine.
fn check_address(address: &str) -> Result<(), String> {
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

fn is_path(text: &str) -> bool {
    text.starts_with('/') && text.bytes().all(|b| b.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_flag_parses_name_address_and_check() {
        for (text, name, address, check) in [
            ("web=:8080", "web", ":8080", Check::Tcp),
            ("web=:8080/health?deep=1", "web", ":8080", Check::Http("/health?deep=1".into())),
            ("web=http://10.0.0.7:80/", "web", "10.0.0.7:80", Check::Http("/".into())),
            ("web=https://:8443", "web", ":8443", Check::Https("/".into())),
            ("web=https://shop.example/up", "web", "shop.example:443", Check::Https("/up".into())),
            ("db=db.local:5432", "db", "db.local:5432", Check::Tcp),
            ("\"db=[::1]:5432\"", "db", "[::1]:5432", Check::Tcp),
        ] {
            let read: CheckedService = text.parse().unwrap();
            assert_eq!((read.name.as_str(), read.address.as_str(), &read.check), (name, address, &check), "{text}");
            assert_eq!(
                (read.every, read.timeout, read.failures),
                (INTERVAL_DEFAULT, TIMEOUT_DEFAULT, FAILURES_DEFAULT)
            );
        }
    }

    #[test]
    fn malformed_service_flag_is_rejected_with_reason() {
        for (text, why) in [
            ("web", "web=:8080"),
            ("Web=:8080", "service name"),
            ("web=8080", "write the port as :8080"),
            ("web=:http", "no valid port"),
            ("web=:0", "no valid port"),
            ("web=localhost", "no port"),
            ("web=ftp://h:21/", "URL"),
        ] {
            let message = text.parse::<CheckedService>().unwrap_err();
            assert!(message.contains(why), "{text}: {message}");
        }
    }

    #[test]
    fn service_table_is_validated_and_round_trips() {
        let read =
            |text: &str| toml::from_str::<CheckedService>(&format!("name = \"db\"\naddress = \":5432\"\n{text}"));
        let service =
            read("command = \"pg_isready\"\nevery = \"10s\"\nfailures = 3\ntags = { role = \"main\" }").unwrap();
        assert_eq!((service.check.clone(), service.failures), (Check::Command("pg_isready".into()), 3));
        assert_eq!(toml::from_str::<CheckedService>(&toml::to_string(&service).unwrap()).unwrap(), service);
        for (text, why) in [
            ("every = \"1ms\"", "every: at least 100ms"),
            ("timeout = \"0s\"", "timeout"),
            ("failures = 0", "failures"),
            ("http = \"health\"", "no path"),
            ("http = \"/\"\ncommand = \"x\"", "only one check"),
            ("https = \"/\"\nttl = \"5s\"", "only one check"),
            ("ttl = \"0s\"", "ttl"),
            ("headers = { a = \"b\" }", "only an HTTP"),
            ("http = \"/\"\nheaders = { a = \"b\\r\\nc: d\" }", "control character"),
            ("http = \"/\"\nca_file = \"ca.pem\"", "only an HTTPS"),
            ("https = \"/\"\nserver_name = \"a b\"", "server_name"),
            ("port = 5432", "unknown field"),
        ] {
            let message = read(text).unwrap_err().to_string();
            assert!(message.contains(why), "{text}: {message}");
        }
    }
}
