//! Configuration of local services and their health checks. They are set with `[[service]]` in the file or `--service`
//! on the command line.

use super::checks::{
    Check, FAILURES_DEFAULT, HealthCheck, INTERVAL_DEFAULT, TIMEOUT_DEFAULT, check_address, check_id, is_path,
    suggested_url, with_default_port,
};
use quorate_protocol::limits::{check_tags, shown};
use quorate_protocol::quotes::unquoted;
use quorate_protocol::services::registration::{
    DESCRIPTION_BYTES_MAX, Description, WHOLE_AGENT, check_service_name, default_check_id, default_id, join_address,
    split_address,
};
use quorate_protocol::services::{CHECKS_MAX, CheckDefinition, ServiceDefinition, TAGS_BYTES_MAX, tags_bytes};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// The maximum number of labels, and of keys of metadata. The Consul port repeats the labels in each check.
const LABELS_MAX: usize = 512;

/// A local service that this agent health-checks.
///
/// For an id, labels, metadata or several checks, convert a [`ServiceDefinition`].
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
    id: Option<String>,
    labels: Vec<String>,
    meta: BTreeMap<String, String>,
    consul_fields: String,
    /// If set, these replace the check that the public fields describe.
    checks: Option<Vec<HealthCheck>>,
}

impl CheckedService {
    /// Returns the entry that has the checks of the whole agent.
    pub(crate) fn of_agent(checks: Vec<HealthCheck>) -> Self {
        Self {
            name: WHOLE_AGENT.into(),
            address: String::new(),
            check: Check::Tcp,
            every: INTERVAL_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
            failures: FAILURES_DEFAULT,
            tags: BTreeMap::new(),
            headers: BTreeMap::new(),
            ca_file: None,
            server_name: None,
            id: Some(WHOLE_AGENT.into()),
            labels: Vec::new(),
            meta: BTreeMap::new(),
            consul_fields: String::new(),
            checks: Some(checks),
        }
    }

    pub(crate) fn id(&self) -> String {
        self.id.clone().unwrap_or_else(|| default_id(&self.name, &self.address))
    }

    pub(crate) fn description(&self) -> Description {
        let definition = ServiceDefinition::from(self.clone());
        let is_basic = definition.is_basic();
        let ServiceDefinition { name, address, tags, labels, meta, consul_fields, .. } = definition;
        Description { id: self.id(), name, address, tags, labels, meta, consul_fields, is_basic }
    }

    pub(crate) fn health_checks(&self) -> Vec<HealthCheck> {
        self.checks.clone().unwrap_or_else(|| vec![self.single_check()])
    }

    /// Returns the check that the public fields describe.
    fn single_check(&self) -> HealthCheck {
        let Self { address, check, every, timeout, failures, headers, ca_file, server_name, .. } = self.clone();
        let target = match &check {
            Check::Tcp => CheckDefinition::tcp(&address),
            Check::Http(path) => CheckDefinition::http(format!("http://{address}{path}")),
            Check::Https(path) => CheckDefinition::http(format!("https://{address}{path}")),
            Check::Ttl(ttl) => CheckDefinition::ttl(*ttl),
            Check::Command(line) => {
                let mut target = CheckDefinition::default();
                target.command = Some(line.clone());
                target
            }
        };
        let mut definition = target.id(default_check_id(&self.id())).every(every).timeout(timeout).failures(failures);
        definition.headers = headers;
        definition.ca_file = ca_file;
        definition.server_name = server_name;
        HealthCheck { definition, address, check, every, timeout, failures, remove_after: None }
    }

    /// Replaces all checks, unless they are invalid together.
    pub(crate) fn with_checks(self, checks: Vec<CheckDefinition>) -> Result<Self, String> {
        let bytes: usize = checks.iter().map(|it| it.id.len() + it.name.len() + it.notes.len()).sum();
        if checks.len() > CHECKS_MAX || bytes > DESCRIPTION_BYTES_MAX {
            return Err(format!(
                "checks: the limits are {CHECKS_MAX}, and {DESCRIPTION_BYTES_MAX} bytes of ids, names and notes"
            ));
        }
        let mut ids = BTreeSet::new();
        if let Some(repeated) = checks.iter().find(|check| !ids.insert(&check.id)) {
            return Err(format!("checks: the id {} is given twice", shown(&repeated.id)));
        }
        let checks = checks.into_iter().map(HealthCheck::try_from).collect::<Result<_, _>>()?;
        let Self { name, address, tags, id, labels, meta, consul_fields, .. } = self;
        Ok(Self { name, address, tags, id, labels, meta, consul_fields, ..Self::of_agent(checks) })
    }

    fn check_description(&self) -> Result<(), String> {
        self.id.as_deref().map_or(Ok(()), check_id)?;
        check_tags(&self.tags).map_err(|error| format!("tags: {error}"))?;
        if tags_bytes(&self.tags) > TAGS_BYTES_MAX {
            return Err(format!("tags: a service may have at most {TAGS_BYTES_MAX} bytes of them"));
        }
        if self.labels.len().max(self.meta.len()) > LABELS_MAX {
            return Err(format!("a service has at most {LABELS_MAX} labels, and as many keys of metadata"));
        }
        if self.description().bytes().max(default_check_id(&self.id()).len()) > DESCRIPTION_BYTES_MAX {
            return Err(format!(
                "the id, tags, labels and metadata have at most {DESCRIPTION_BYTES_MAX} bytes together"
            ));
        }
        Ok(())
    }
}

impl TryFrom<ServiceDefinition> for CheckedService {
    type Error = String;

    fn try_from(definition: ServiceDefinition) -> Result<Self, String> {
        check_service_name(&definition.name).map_err(|error| error.to_string())?;
        let check = parse_check(&definition)?;
        let ServiceDefinition {
            name,
            address,
            every,
            timeout,
            failures,
            ca_file,
            server_name,
            headers,
            tags,
            id,
            labels,
            meta,
            checks,
            consul_fields,
            ..
        } = definition;
        if checks.is_none() && check.connects() || !is_host(&address) {
            check_address(&address)?;
        }
        let mut options = CheckDefinition::default();
        options.every = every;
        options.timeout = timeout;
        options.failures = failures;
        options.ca_file = ca_file;
        options.server_name = server_name;
        options.headers = headers;
        if checks.is_some() && (check != Check::Tcp || options != CheckDefinition::default()) {
            return Err(
                "a service with a list of checks has options such as http, ttl and every only in that list".into()
            );
        }
        let HealthCheck { definition, address, check, every, timeout, failures, .. } =
            HealthCheck::new(options, address, check)?;
        let CheckDefinition { headers, ca_file, server_name, .. } = definition;
        let service = Self {
            name,
            address,
            check,
            every,
            timeout,
            failures,
            tags,
            headers,
            ca_file,
            server_name,
            id,
            labels,
            meta,
            consul_fields,
            checks: None,
        };
        service.check_description()?;
        let Some(mut checks) = checks else { return Ok(service) };
        let prefix = default_check_id(&service.id());
        let is_single = checks.len() == 1;
        for (number, check) in (1..=CHECKS_MAX).zip(&mut checks).filter(|(_, check)| check.id.is_empty()) {
            check.id = if is_single { prefix.clone() } else { format!("{prefix}:{number}") };
        }
        service.with_checks(checks)
    }
}

/// Returns whether `address` is empty, or a valid host without a port.
fn is_host(address: &str) -> bool {
    let (host, port) = split_address(address);
    port.is_none() && host.parse::<u32>().is_err() && check_address(&join_address(host, Some(1))).is_ok()
}

fn parse_check(definition: &ServiceDefinition) -> Result<Check, String> {
    let path = |key: &str, path: &String| if is_path(path) { Ok(path.clone()) } else { Err(path_hint(key, path)) };
    match (&definition.http, &definition.https, &definition.command, &definition.ttl) {
        (None, None, None, None) => Ok(Check::Tcp),
        (Some(http), None, None, None) => path("http", http).map(Check::Http),
        (None, Some(https), None, None) => path("https", https).map(Check::Https),
        (None, None, Some(command), None) => Check::command(command),
        (None, None, None, Some(ttl)) => Check::ttl(ttl),
        _ => Err("a service has only one check: http, https, command or ttl".into()),
    }
}

/// Explains how to write `text`, which is no valid value of `key`, without a change of what is checked.
fn path_hint(key: &str, text: &str) -> String {
    if text.split('/').next().is_some_and(|first| first.contains(':')) {
        let url = suggested_url(key, text);
        return format!("{key}: a URL is no path; put it into a section [[service.check]], as http = \"{url}\"");
    }
    match format!("/{text}") {
        path if !text.starts_with('/') && is_path(&path) => {
            format!("{key}: {} is no path; write it as {path}", shown(text))
        }
        _ => format!(
            "{key}: {} is no path; begin it with /, and percent-encode spaces and other characters",
            shown(text)
        ),
    }
}

impl From<CheckedService> for ServiceDefinition {
    fn from(service: CheckedService) -> Self {
        let mut definition = Self::new(service.name, service.address);
        definition.tags = service.tags;
        definition.id = service.id;
        definition.labels = service.labels;
        definition.meta = service.meta;
        definition.consul_fields = service.consul_fields;
        if let Some(checks) = service.checks {
            return definition.checks(checks.into_iter().map(Into::into));
        }
        definition.ca_file = service.ca_file;
        definition.server_name = service.server_name;
        definition.headers = service.headers;
        definition = definition.every(service.every).timeout(service.timeout).failures(service.failures);
        match service.check {
            Check::Tcp => definition,
            Check::Http(path) => definition.http(path),
            Check::Https(path) => definition.https(path),
            Check::Ttl(ttl) => definition.ttl(ttl),
            Check::Command(command) => {
                definition.command = Some(command);
                definition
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
    let definition =
        ServiceDefinition::new(name, url.map_or(address.into(), |(_, port)| with_default_port(address, port)));
    Ok(match (secure, path) {
        (Some(_), path) => definition.https(path.unwrap_or("/")),
        (None, Some(path)) => definition.http(path),
        (None, None) => definition,
    })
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
            ("w/b=:8080", "service name"),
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
            ("http = \"ready\"", "no path; write it as /ready"),
            ("http = \"http://localhost:8081/ready\"", "[[service.check]], as http = \"http://localhost:8081/ready\""),
            ("https = \":8081/ready\"", "as http = \"https://:8081/ready\""),
            ("[[check]]\nhttp = \"me:se/cret@db:8081/ready?key=secret\"", "such as http://db:8081/ready?..."),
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
