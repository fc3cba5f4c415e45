//! The names of the zone `quorate.` and their records.
//!
//! | name | records |
//! |---|---|
//! | `quorate` | SOA, NS |
//! | `ns.quorate` | the address that was queried |
//! | `[TAG.]NAME.service.quorate`, `_NAME._tcp.service.quorate`, `_NAME._TAG.service.quorate` | addresses and SRV of healthy instances |
//! | `NAME.node.quorate` | the address of an agent |
//! | `0a000001.addr.quorate` | the address that the label spells; an SRV target |
//! | `HOST.host.quorate` | the addresses of the host name of a healthy instance; an SRV target |
//!
//! The domain of `--dns-domain` has the same names, also with the label of the datacenter in front of it.
//!
//! A name with other names below it exists even without records: resolvers take NXDOMAIN to deny the whole subtree (RFC 8020).

use super::directory::{Directory, usable};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{NS, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use quorate_protocol::services::registration::split_address;
use quorate_protocol::services::{Service, ServiceState};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

const ZONE: &str = "quorate";
/// No answer may be cached, because a service can fail at any moment.
const TTL: u32 = 0;
/// The SRV weight of every instance. HAProxy sends no traffic to weight 0.
const WEIGHT: u16 = 1;

/// The records for a name that exists. If `answers` is empty, the response is NODATA.
#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) answers: Vec<Record>,
    pub(super) additionals: Vec<Record>,
}

/// The records for a name, or the response code that explains their absence.
type LookupResult = Result<Records, ResponseCode>;

/// Returns the records of type `kind` for the name `owner`, for a query that arrived at the address `local`. The
/// records preserve the letter case of `owner`.
pub(super) async fn lookup(owner: &Name, kind: RecordType, local: IpAddr, directory: &Directory) -> LookupResult {
    // Compare raw labels, because the text form of a name decodes `xn--` labels and escapes other characters.
    let labels: Vec<String> = owner.iter().map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect();
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let zone = zone_of(owner, directory).ok_or(ResponseCode::Refused)?;
    let question = Question { owner, kind, directory, zone };
    let labels = match &labels[..labels.len() - zone.split('.').count()] {
        [last] if zone != ZONE && *last == directory.datacenter => return Ok(Records::default()),
        [labels @ .., last] if zone != ZONE && *last == directory.datacenter => labels,
        labels => labels,
    };
    let found = match labels {
        [] => Ok(question.apex(local)),
        ["ns"] => Ok(question.addresses(usable(local))),
        ["service" | "node" | "addr" | "host"] | ["_tcp", "service"] => Ok(Records::default()),
        [labels @ .., "service"] => question.service(labels).await,
        [.., tag] if zone != ZONE && tag.starts_with('_') => match labels {
            ["_tcp"] => Ok(Records::default()),
            _ => question.service(labels).await,
        },
        [name, "node"] => directory.node(name).await.map(|ip| question.addresses([ip])),
        [digits, "addr"] => Ok(question.addresses([parse_addr_label(digits).ok_or(ResponseCode::NXDomain)?])),
        [labels @ .., "host"] => question.host(&labels.join(".")).await,
        _ => Err(ResponseCode::NXDomain),
    };
    let is_dynamic = |last: &str| matches!(last, "service" | "node" | "host") || zone != ZONE && last.starts_with('_');
    match (found, labels.last()) {
        (Err(ResponseCode::NXDomain), Some(last)) if is_dynamic(last) && directory.is_isolated() => {
            Err(ResponseCode::ServFail)
        }
        (found, _) => found,
    }
}

/// Returns the zone to which `owner` belongs, if this agent serves it.
pub(super) fn zone_of<'a>(owner: &Name, directory: &'a Directory) -> Option<&'a str> {
    let mut zones = directory.domain.as_deref().into_iter().chain([ZONE]);
    zones.find(|zone| absolute(zone).is_some_and(|zone| zone.zone_of(owner)))
}

/// Returns the SOA record of the zone. Its timers are nominal, because the zone is never transferred.
pub(super) fn soa(zone: &str) -> Record {
    let soa = SOA::new(in_zone("ns", zone), in_zone("hostmaster", zone), 1, 3600, 600, 86400, TTL);
    Record::from_rdata(absolute(zone).unwrap_or_default(), TTL, RData::SOA(soa))
}

struct Question<'a> {
    owner: &'a Name,
    kind: RecordType,
    directory: &'a Directory,
    zone: &'a str,
}

impl Question<'_> {
    fn wants(&self, kind: RecordType) -> bool {
        self.kind == kind || self.kind == RecordType::ANY
    }

    fn wants_addresses(&self) -> bool {
        self.wants(RecordType::A) || self.wants(RecordType::AAAA)
    }

    fn answer(&self, data: RData) -> Record {
        Record::from_rdata(self.owner.clone(), TTL, data)
    }

    fn apex(&self, local: IpAddr) -> Records {
        let mut records = Records::default();
        if self.wants(RecordType::SOA) {
            records.answers.push(self.answer(soa(self.zone).data));
        }
        if self.wants(RecordType::NS) {
            records.answers.push(self.answer(RData::NS(NS(in_zone("ns", self.zone)))));
            records.additionals.extend(usable(local).map(|ip| address_record(&in_zone("ns", self.zone), ip)));
        }
        records
    }

    /// Returns one record for each distinct address that has the requested type.
    fn addresses(&self, addresses: impl IntoIterator<Item = IpAddr>) -> Records {
        let distinct: BTreeSet<IpAddr> = addresses.into_iter().collect();
        let records = distinct.into_iter().map(|ip| address_record(self.owner, ip));
        let answers = rotated(records.filter(|record| self.wants(record.record_type())).collect());
        Records { answers, additionals: Vec::new() }
    }

    /// Looks up a service name, given the `labels` in front of `service.quorate`.
    async fn service(&self, labels: &[&str]) -> LookupResult {
        let services = self.directory.services()?;
        let Some((last, front)) = labels.split_last() else { return Ok(Records::default()) };
        let (whole, front) = (labels.join("."), front.join("."));
        let (name, tag) = match (last.strip_prefix('_'), front.strip_prefix('_')) {
            // Both a tag and a name may contain dots. A tag takes precedence, even while its instances are failing.
            (None, _) if named(&services, last).iter().any(|it| has_tag(it, &front)) => (*last, Some(front.as_str())),
            (Some(tag), Some(name)) => (name, (tag != "tcp").then_some(tag)),
            _ => (whole.as_str(), None),
        };
        let selected = instances(named(&services, name)).filter(|(it, _)| tag.is_none_or(|tag| has_tag(it, tag)));
        let endpoints = Vec::from_iter(selected.map(|(_, endpoint)| endpoint));
        if !endpoints.is_empty() {
            return self.endpoints(&endpoints).await;
        }
        let has_name_below = |service: &Service| match last.strip_prefix('_') {
            Some(tag) => {
                (front.is_empty() || is_below(&service.name, &front)) && (tag == "tcp" || has_tag(service, tag))
            }
            None if service.name == *last => tag_names(service).any(|tag| is_below(&tag, &front)),
            None => is_below(&service.name, &whole),
        };
        exists_if(instances(services.iter().filter(|service| has_name_below(service))).next().is_some())
    }

    /// Looks up `HOST.host.quorate`. Only the hosts of services are resolved, so the agent is not an open resolver.
    async fn host(&self, name: &str) -> LookupResult {
        let services = self.directory.services()?;
        let mut is_parent = false;
        for (_, endpoint) in instances(&*services) {
            let Host::Name(host) = &endpoint.host else { continue };
            let host = host.trim_end_matches('.');
            if host == name {
                return if self.wants_addresses() { self.endpoints(&[endpoint]).await } else { Ok(Records::default()) };
            }
            is_parent |= is_below(host, name);
        }
        exists_if(is_parent)
    }

    async fn endpoints(&self, endpoints: &[Endpoint]) -> LookupResult {
        if !self.wants_addresses() && self.kind != RecordType::SRV {
            return Ok(Records::default());
        }
        let names: Vec<&str> = endpoints.iter().filter_map(|endpoint| endpoint.host.name()).collect();
        let resolved = self.directory.resolve(&names).await;
        let resolved: BTreeMap<&str, Vec<IpAddr>> = names.into_iter().zip(resolved).collect();
        let addresses_of = |endpoint: &Endpoint| match &endpoint.host {
            Host::Ip(ip) => vec![*ip],
            Host::Name(name) => resolved.get(name.as_str()).cloned().unwrap_or_default(),
        };
        let records = if self.kind == RecordType::SRV {
            self.srv(endpoints.iter().map(|endpoint| (endpoint, addresses_of(endpoint))))
        } else {
            self.addresses(endpoints.iter().flat_map(addresses_of))
        };
        // Return SERVFAIL rather than NODATA, because a host that failed to resolve may have records of the requested
        // type.
        if records.answers.is_empty() && resolved.values().any(Vec::is_empty) {
            return Err(ResponseCode::ServFail);
        }
        Ok(records)
    }

    /// Returns one SRV record per endpoint, with the targets' addresses as additional records.
    fn srv<'e>(&self, endpoints: impl Iterator<Item = (&'e Endpoint, Vec<IpAddr>)>) -> Records {
        let (mut targets, mut glue) = (BTreeSet::new(), BTreeSet::new());
        for (endpoint, addresses) in endpoints {
            let target = match &endpoint.host {
                Host::Ip(ip) => format!("{}.addr.{}", addr_label(*ip), self.zone),
                // This agent could not resolve the host name. Use the name itself as the SRV target, because the client
                // may be able to resolve it.
                Host::Name(host) if addresses.is_empty() => host.trim_end_matches('.').to_owned(),
                // Use an SRV target inside this agent's zone. A load balancer resolves the target through this agent,
                // and this agent refuses queries for other zones.
                Host::Name(host) => format!("{}.host.{}", host.trim_end_matches('.'), self.zone),
            };
            glue.extend(addresses.into_iter().map(|ip| (target.clone(), ip)));
            targets.insert((target, endpoint.port));
        }
        let answers = targets
            .iter()
            .filter_map(|(target, port)| Some(self.answer(RData::SRV(SRV::new(0, WEIGHT, *port, absolute(target)?)))));
        let additionals = glue.iter().filter_map(|(target, ip)| Some(address_record(&absolute(target)?, *ip)));
        Records { answers: rotated(answers.collect()), additionals: additionals.collect() }
    }
}

/// The host and port at which a service instance accepts connections.
struct Endpoint {
    host: Host,
    port: u16,
}

enum Host {
    Ip(IpAddr),
    /// A host name in lower case.
    Name(String),
}

impl Host {
    fn name(&self) -> Option<&str> {
        match self {
            Self::Ip(_) => None,
            Self::Name(name) => Some(name),
        }
    }
}

impl Endpoint {
    fn parse(address: &str) -> Option<Self> {
        if let Ok(address) = address.parse::<SocketAddr>() {
            return Some(Self { host: Host::Ip(usable(address.ip())?), port: address.port() });
        }
        let (host, port) = split_address(address);
        let host = match host.parse() {
            Ok(ip) => Host::Ip(usable(ip)?),
            Err(_) if host.is_empty() => return None,
            Err(_) => Host::Name(host.to_ascii_lowercase()),
        };
        Some(Self { host, port: port.unwrap_or(0) })
    }
}

/// Returns the instances of the service `name`. The list is sorted by name.
fn named<'a>(all: &'a [Service], name: &str) -> &'a [Service] {
    &all[all.partition_point(|it| it.name.as_str() < name)..all.partition_point(|it| it.name.as_str() <= name)]
}

/// Returns the instances that DNS shows: those that are healthy and have a usable address.
fn instances<'a>(services: impl IntoIterator<Item = &'a Service>) -> impl Iterator<Item = (&'a Service, Endpoint)> {
    let healthy = services.into_iter().filter(|service| service.state == ServiceState::Healthy);
    healthy.filter_map(|service| Some((service, Endpoint::parse(&service.address)?)))
}

/// Returns the names that select `service` by a tag, in lower case: each key, each value, each `key=value`, and
/// each label.
fn tag_names(service: &Service) -> impl Iterator<Item = String> {
    let names = service.tags.iter().flat_map(|(key, value)| [key.clone(), value.clone(), format!("{key}={value}")]);
    let labels = service.details.iter().flat_map(|details| details.labels.clone());
    names.chain(labels).map(|name| name.to_ascii_lowercase())
}

fn has_tag(service: &Service, tag: &str) -> bool {
    !tag.is_empty() && tag_names(service).any(|name| name == tag)
}

/// Returns whether the dotted `name` is a subdomain of `parent`.
fn is_below(name: &str, parent: &str) -> bool {
    name.strip_suffix(parent).is_some_and(|front| front.ends_with('.'))
}

/// Returns the result for a name without records of its own: NODATA if there are names below it, otherwise NXDOMAIN.
fn exists_if(has_names_below: bool) -> LookupResult {
    has_names_below.then(Records::default).ok_or(ResponseCode::NXDomain)
}

/// Rotates the records by a random amount, to balance the load from clients that use only the first one.
fn rotated(mut records: Vec<Record>) -> Vec<Record> {
    if records.len() > 1 {
        let first = getrandom::u32().map_or(0, |random| random as usize % records.len());
        records.rotate_left(first);
    }
    records
}

fn address_record(owner: &Name, ip: IpAddr) -> Record {
    let data = match ip {
        IpAddr::V4(ip) => RData::A(ip.into()),
        IpAddr::V6(ip) => RData::AAAA(ip.into()),
    };
    Record::from_rdata(owner.clone(), TTL, data)
}

fn in_zone(label: &str, zone: &str) -> Name {
    absolute(&format!("{label}.{zone}")).unwrap_or_default()
}

/// Parses a dotted name. Returns `None` if the name or one of its labels is too long.
fn absolute(name: &str) -> Option<Name> {
    Name::from_labels(name.split('.').map(str::as_bytes)).ok()
}

/// Encodes an IP address as one DNS label of hexadecimal digits.
fn addr_label(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => hex::encode(ip.octets()),
        IpAddr::V6(ip) => hex::encode(ip.octets()),
    }
}

fn parse_addr_label(digits: &str) -> Option<IpAddr> {
    let bytes = hex::decode(digits).ok()?;
    let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
    usable(v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok()?)
}
