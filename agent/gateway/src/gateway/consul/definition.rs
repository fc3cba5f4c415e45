//! Translates Consul's definitions of services and checks into native ones.

use super::duration;
use super::reply::Error;
use quorate_primitives::text;
use quorate_protocol::codec::base64;
use quorate_protocol::duration::DURATION_MAX;
use quorate_protocol::limits::shown;
use quorate_protocol::services::registration::{is_agent_host, join_address, split_address};
use quorate_protocol::services::{CheckDefinition, CheckState, ServiceDefinition};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use url::{Position, Url};

/// Consul's defaults, and the values to which it raises lower ones.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const REMOVE_AFTER_MIN: Duration = Duration::from_mins(1);

/// The features that are refused, each with the beginnings of its fields.
const UNSUPPORTED: [(&str, &[&str]); 8] = [
    ("Connect", &["connect", "proxy", "kind"]),
    ("namespaces and partitions", &["namespace", "partition"]),
    ("Docker checks", &["docker"]),
    ("script checks", &["args", "script", "shell"]),
    ("gRPC checks", &["grpc"]),
    ("alias checks", &["alias"]),
    ("checks with UDP, HTTP/2 or TLS without HTTP", &["udp", "h2ping", "tcpusetls"]),
    ("checks of the operating system's services", &["osservice"]),
];

/// The members of a JSON object that have not been read yet. Their names ignore case and underscores.
pub(super) struct Fields(BTreeMap<String, (String, Value)>);

/// Returns whether Go's clients send `value` for a field that is not set.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        // An empty object inside another one can be a request, as `SidecarService` is.
        Value::Object(members) => members
            .iter()
            .all(|(name, it)| is_unset(it) && !(it.is_object() && name.to_lowercase().starts_with("sidecar"))),
        _ => value.is_null() || *value == false || *value == 0 || *value == "",
    }
}

impl Fields {
    pub(super) fn parse(body: &[u8]) -> Result<Self, Error> {
        let failed = |why: String| Error::bad_request(format!("Request decode failed: {why}"));
        let json = text::decode(body).map_err(|error| failed(error.to_string()))?;
        Self::new(serde_json::from_str(&json).map_err(|error| failed(error.to_string()))?)
    }

    /// Fails if two spellings of a field have different values. The order in which they were sent is unknown here.
    fn new(object: Map<String, Value>) -> Result<Self, Error> {
        let mut fields = BTreeMap::<String, (String, Value)>::new();
        for (name, value) in object.into_iter().filter(|(_, value)| !value.is_null()) {
            let key = name.replace('_', "").to_lowercase();
            match fields.get(&key) {
                Some((_, other)) if *other == value || is_unset(&value) => {}
                Some((first, other)) if !is_unset(other) => {
                    let names = format!("{} and {}", shown(first), shown(&name));
                    return Err(Error::bad_request(format!("Request decode failed: {names} are one field; omit one")));
                }
                _ => drop(fields.insert(key, (name, value))),
            }
        }
        Ok(Self(fields))
    }

    /// Removes a field, and returns its value or the default.
    pub(super) fn take<T: DeserializeOwned + Default>(&mut self, key: &str) -> Result<T, Error> {
        let Some((name, value)) = self.0.remove(key) else { return Ok(T::default()) };
        // The decoder's message would repeat the value, which may be a secret.
        T::deserialize(value)
            .map_err(|_| Error::bad_request(format!("Request decode failed: {name} has the wrong type or range")))
    }

    pub(super) fn text(&mut self, key: &str) -> Result<Option<String>, Error> {
        Ok(Some(self.take::<String>(key)?).filter(|text| !text.is_empty()))
    }

    /// Returns a duration, which is a string or a number of nanoseconds, unless it is zero.
    fn duration(&mut self, key: &str) -> Result<Option<Duration>, Error> {
        let value: Value = self.take(key)?;
        match value.as_u64().map(Duration::from_nanos).or_else(|| duration::parse(value.as_str()?)) {
            Some(duration) => Ok(Some(duration.min(DURATION_MAX)).filter(|duration| !duration.is_zero())),
            None if is_unset(&value) => Ok(None),
            None => Err(Error::bad_request(format!("Request decode failed: write {key} as a duration, such as 10s"))),
        }
    }

    /// Fails if a field is set that was not read.
    fn finish(mut self) -> Result<(), Error> {
        // Some clients repeat the request's token in its body.
        let is_default_scope =
            |key: &str, value: &Value| ["namespace", "partition"].contains(&key) && *value == "default";
        self.0.retain(|key, (_, value)| !is_unset(value) && key != "token" && !is_default_scope(key, value));
        let is_used = |prefix: &&str| self.0.keys().any(|key| key.starts_with(prefix));
        if let Some((feature, _)) = UNSUPPORTED.iter().find(|(_, prefixes)| prefixes.iter().any(is_used)) {
            return Err(Error::unsupported(feature, "register a plain service, with HTTP, TCP or TTL checks"));
        }
        let unknown = self.0.into_values().next();
        unknown.map_or(Ok(()), |(name, _)| Err(Error::unsupported(format!("the field {}", shown(&name)), "omit it")))
    }
}

/// The fields that mean nothing to Quorate, but that clients expect back. Nomad would otherwise register again.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct EchoedFields {
    /// Set only if the native address has another form.
    address: Option<String>,
    tagged_addresses: Option<BTreeMap<String, TaggedAddress>>,
    weights: Option<Weights>,
    enable_tag_override: bool,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct TaggedAddress {
    address: String,
    port: u16,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u16,
    warning: u16,
}

impl EchoedFields {
    fn take(fields: &mut Fields, host: &str, port: u16) -> Result<Self, Error> {
        let mut tagged = BTreeMap::new();
        if let Ok(ip) = host.parse::<IpAddr>() {
            let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
            tagged.extend(
                ["lan", "wan"].map(|net| (format!("{net}_{family}"), TaggedAddress { address: host.into(), port })),
            );
        }
        for (tag, object) in fields.take::<BTreeMap<String, Map<String, Value>>>("taggedaddresses")? {
            let mut object = Fields::new(object)?;
            tagged.insert(tag, TaggedAddress { address: object.take("address")?, port: object.take("port")? });
        }
        let weights = match fields.take::<Option<Map<String, Value>>>("weights")?.map(Fields::new).transpose()? {
            Some(mut object) => Some(Weights { passing: object.take("passing")?, warning: object.take("warning")? }),
            None => None,
        };
        if weights.as_ref().is_some_and(|weights| weights.passing == 0) {
            return Err(Error::bad_request("Invalid Weights: Passing must be at least 1"));
        }
        Ok(Self {
            address: (split_address(host).0 != host).then(|| host.into()),
            tagged_addresses: Some(tagged).filter(|tagged| !tagged.is_empty()),
            weights,
            enable_tag_override: fields.take("enabletagoverride")?,
        })
    }
}

pub(super) fn service(mut fields: Fields) -> Result<ServiceDefinition, Error> {
    let name = fields.text("name")?.ok_or_else(|| Error::bad_request("Missing service name"))?;
    let id = fields.text("id")?.unwrap_or_else(|| name.clone());
    let host: String = fields.take("address")?;
    let port: u16 = fields.take("port")?;
    let (bare_host, own_port) = split_address(&host);
    if own_port.is_some() || !host.is_empty() && is_agent_host(bare_host) {
        return Err(Error::bad_request(
            "Invalid service address: give a host without a port, or none for this machine",
        ));
    }
    let mut service = ServiceDefinition::new(name, join_address(bare_host, (port > 0).then_some(port))).id(id);
    service.labels = fields.take("tags")?;
    let meta: BTreeMap<String, Option<String>> = fields.take("meta")?;
    service.meta = meta.into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect();
    let echoed = EchoedFields::take(&mut fields, &host, port)?;
    if echoed != EchoedFields::default() {
        service.consul_fields = serde_json::to_string(&echoed).unwrap_or_default();
    }
    let single =
        Some(check_fields(fields.take("check")?)?).filter(|check| !check.0.values().all(|(_, it)| is_unset(it)));
    let listed = fields.take::<Vec<_>>("checks")?.into_iter().map(check_fields);
    let checks = single.into_iter().map(Ok).chain(listed).map(|it| check(it?)).collect::<Result<Vec<_>, _>>()?;
    fields.finish().map(|()| service.checks(checks))
}

/// Reads a check inside a service. Some clients name that service in it, which Consul ignores too.
fn check_fields(object: Map<String, Value>) -> Result<Fields, Error> {
    let mut fields = Fields::new(object)?;
    fields.take::<Value>("serviceid").map(|_| fields)
}

pub(super) fn check(mut fields: Fields) -> Result<CheckDefinition, Error> {
    let mut check = http_options(&mut fields)?;
    check.consul_rules = true;
    check.id = fields.text("id")?.or(fields.text("checkid")?).unwrap_or_default();
    check.name = fields.take("name")?;
    check.notes = fields.take("notes")?;
    check.tcp = fields.text("tcp")?;
    check.ttl = fields.duration("ttl")?.and_then(|ttl| CheckDefinition::ttl(ttl).ttl);
    check.initial =
        fields.text("status")?.map(|status| state(&status)).transpose()?.filter(|it| *it != CheckState::Failing);
    check.successes = fields.take("successbeforepassing")?;
    let failures = fields.take::<u32>("failuresbeforecritical")?.max(1);
    if ![0, failures].contains(&fields.take("failuresbeforewarning")?) {
        return Err(Error::unsupported("FailuresBeforeWarning", "use only FailuresBeforeCritical"));
    }
    if let Some(duration) = fields.duration("deregistercriticalserviceafter")? {
        check = check.remove_after(duration.max(REMOVE_AFTER_MIN));
    }
    let interval = fields.duration("interval")?;
    let timeout = fields.duration("timeout")?.unwrap_or(TIMEOUT_DEFAULT);
    // The output never has the body of a response.
    fields.take::<Value>("outputmaxsize")?;
    fields.finish()?;
    match (interval, &check.ttl) {
        (Some(interval), None) => Ok(check.every(interval.max(INTERVAL_MIN)).timeout(timeout).failures(failures)),
        (None, Some(_)) => Ok(check),
        _ => Err(Error::bad_request("Invalid check: give either TTL, or Interval with HTTP or TCP")),
    }
}

/// Reads the options of an HTTP check. Clients also send them for other checks, where they have no meaning.
fn http_options(fields: &mut Fields) -> Result<CheckDefinition, Error> {
    let mut check = CheckDefinition::default();
    for (name, values) in fields.take::<BTreeMap<String, Vec<String>>>("header")? {
        check = values.into_iter().fold(check, |check, value| check.header(&name, value));
    }
    check.method = fields.text("method")?;
    check.body = fields.take("body")?;
    check.follow_redirects = !fields.take::<bool>("disableredirects")?;
    let server_name = fields.text("tlsservername")?;
    let skips_verification: bool = fields.take("tlsskipverify")?;
    let Some(mut address) = fields.text("http")? else { return Ok(CheckDefinition::default()) };
    if let Some(url) = Url::parse(&address).ok().filter(Url::has_host) {
        if !url.username().is_empty() && !check.headers.keys().any(|name| name.eq_ignore_ascii_case("authorization")) {
            let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let credentials = Vec::from_iter(percent_encoding::percent_decode_str(&credentials));
            check = check.header("Authorization", format!("Basic {}", base64(&credentials)));
        }
        // The parser drops a default port, but the header Host has the authority as it was written.
        let authority = address.split_once("://").and_then(|(_, rest)| rest.split(['/', '?', '#']).next());
        let default_port = url.port_or_known_default().filter(|_| url.port().is_none()).map(|port| format!(":{port}"));
        let default_port =
            default_port.filter(|port| authority.is_some_and(|it| it.ends_with(port))).unwrap_or_default();
        let (host, path) =
            (&url[Position::BeforeHost..Position::AfterPort], &url[Position::BeforePath..Position::AfterQuery]);
        address = format!("{}://{host}{default_port}{path}", url.scheme());
    }
    if address.starts_with("https:") {
        if skips_verification {
            return Err(Error::unsupported(
                "TLSSkipVerify",
                "add the service's authority to the agent's SSL_CERT_FILE",
            ));
        }
        check.server_name = server_name;
    }
    check.http = Some(address);
    Ok(check)
}

pub(super) fn state(status: &str) -> Result<CheckState, Error> {
    match status {
        "passing" => Ok(CheckState::Passing),
        "warning" => Ok(CheckState::Warning),
        "critical" => Ok(CheckState::Failing),
        _ => {
            Err(Error::bad_request(format!("Invalid check status {}; use passing, warning or critical", shown(status))))
        }
    }
}
