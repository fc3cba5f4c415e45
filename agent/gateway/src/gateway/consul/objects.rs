//! Members, instances and checks in Consul's JSON.

use super::filter::ANY_KEY;
use quorate_protocol::services::consul_names::{GOSSIP_CHECK, NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use quorate_protocol::services::directory::{AgentEntry, DirectoryMember};
use quorate_protocol::services::registration::{Description, Registration, WHOLE_AGENT, is_agent_host, split_address};
use quorate_protocol::services::{CheckState, CheckStatus};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// Returns a node id in the form of a UUID. It begins with the random id, because tools show and accept its start.
pub(super) fn node_id(member: &DirectoryMember) -> String {
    let id = format!("{:016x}{:016x}", member.node, xxhash_rust::xxh3::xxh3_64(&member.node.to_be_bytes()));
    [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-")
}

pub(super) fn node(member: &DirectoryMember, datacenter: &str) -> Value {
    let ip = member.addr.ip();
    let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
    json!({
        "ID": node_id(member),
        "Node": member.name,
        "Address": ip,
        "Datacenter": datacenter,
        "TaggedAddresses": {"lan": ip, "wan": ip, format!("lan_{family}"): ip, format!("wan_{family}"): ip},
        "Meta": member.tags,
    })
}

/// Returns the labels, and the native tags as `KEY=VALUE`.
pub(super) fn tags(description: &Description) -> Vec<String> {
    let native = description.tags.iter().map(|(key, value)| format!("{key}={value}"));
    description.labels.iter().cloned().chain(native).collect()
}

pub(super) fn service(description: &Description, datacenter: &str) -> Value {
    let (host, port) = split_address(&description.address);
    let mut object = json!({
        "ID": description.id,
        "Service": description.name,
        "Kind": "",
        "Tags": tags(description),
        "Meta": BTreeMap::from_iter(description.tags.iter().chain(&description.meta)),
        "Address": if is_agent_host(host) { "" } else { host },
        "Port": port.unwrap_or(0),
        "Weights": {"Passing": 1, "Warning": 1},
        "EnableTagOverride": false,
        "Datacenter": datacenter,
    });
    // A native client can store any text here, so only well-formed fields are shown.
    let stored = serde_json::from_str::<super::definition::EchoedFields>(&description.consul_fields);
    if let (Some(object), Ok(Value::Object(fields))) = (object.as_object_mut(), stored.and_then(serde_json::to_value)) {
        object.extend(fields.into_iter().filter(|(_, value)| !value.is_null()));
    }
    object
}

/// Returns whether Consul's clients see a difference between two definitions. A spelled-out default makes none.
pub(super) fn is_redefined(old: Option<&Arc<Registration>>, new: Option<&Arc<Registration>>) -> bool {
    let [old, new] = [old, new].map(|it| it.map(|it| &it.description));
    old != new && old.map(|it| service(it, "")) != new.map(|it| service(it, ""))
}

/// Removes the empty `Kind` of a service, which filters can select but responses lack.
pub(super) fn omit_kind(item: &mut Value) {
    item.as_object_mut().map(|fields| fields.remove("Kind"));
}

/// Returns an item of `catalog/service`, which has the fields of the node and the instance side by side.
pub(super) fn catalog_service(member: &DirectoryMember, description: &Description, datacenter: &str) -> Value {
    let fields = |object| if let Value::Object(fields) = object { fields } else { Map::new() };
    let of_node =
        fields(node(member, datacenter)).into_iter().map(|(key, value)| (key.replace("Meta", "NodeMeta"), value));
    let of_service = fields(service(description, datacenter)).into_iter().filter(|(key, _)| key != "Datacenter");
    let of_service = of_service.map(|(key, value)| (format!("Service{}", key.replace("Service", "Name")), value));
    of_node.chain(of_service).collect()
}

/// Returns the checks of an instance or of a whole agent, and one more for its maintenance.
pub(super) fn checks(member: &DirectoryMember, registration: &Registration) -> Vec<Value> {
    let maintenance = registration.maintenance.clone().map(|notes| {
        let (id, name) = match registration.id() {
            WHOLE_AGENT => (NODE_MAINTENANCE.into(), "Node Maintenance Mode"),
            id => (format!("{SERVICE_MAINTENANCE}{id}"), "Service Maintenance Mode"),
        };
        let kind = "maintenance".into();
        CheckStatus { id, name: name.into(), notes, kind, state: CheckState::Failing, output: String::new() }
    });
    maintenance.iter().chain(&registration.checks).map(|it| check(member, &registration.description, it)).collect()
}

/// Returns the checks that concern all instances of a member.
pub(super) fn node_checks(agent: &AgentEntry) -> Vec<Value> {
    let (state, output) = match agent.member.failed_at {
        None => (CheckState::Passing, "Agent alive and reachable"),
        Some(_) => (CheckState::Failing, "Agent not live or unreachable"),
    };
    let name = "Serf Health Status".into();
    let gossip = CheckStatus { id: GOSSIP_CHECK.into(), name, state, output: output.into(), ..Default::default() };
    let mut all = agent.get(WHOLE_AGENT).map(|it| checks(&agent.member, it)).unwrap_or_default();
    all.push(check(&agent.member, &Description::default(), &gossip));
    all
}

fn check(member: &DirectoryMember, owner: &Description, check: &CheckStatus) -> Value {
    let status = match check.state {
        CheckState::Passing => "passing",
        CheckState::Warning => "warning",
        _ => "critical",
    };
    let name = match check.name.as_str() {
        "" if owner.id == WHOLE_AGENT => check.id.clone(),
        "" => format!("Service '{}' check", owner.name),
        name => name.into(),
    };
    json!({
        "Node": member.name,
        "CheckID": check.id,
        "Name": name,
        "Status": status,
        "Notes": check.notes,
        "Output": check.output,
        "ServiceID": owner.id,
        "ServiceName": owner.name,
        "ServiceTags": tags(owner),
        "Type": check.kind.replace("command", "script"),
        "Definition": {},
    })
}

/// Returns a member with one instance, whose objects have every field that a filter may select.
pub(super) fn example() -> AgentEntry {
    let any = BTreeMap::from([(ANY_KEY.into(), String::new())]);
    let member = DirectoryMember {
        node: 0,
        name: String::new(),
        addr: (Ipv4Addr::LOCALHOST, 0).into(),
        tags: any.clone(),
        epoch: 0,
        failed_at: None,
        is_failure_confirmed: false,
    };
    let consul_fields = json!({"TaggedAddresses": {ANY_KEY: {}}}).to_string();
    let description = Description { id: "example".into(), meta: any, consul_fields, ..Description::default() };
    let registration = Registration { description, checks: vec![CheckStatus::default()], ..Registration::default() };
    AgentEntry { member: member.into(), registrations: vec![registration.into()] }
}
