//! The routes below `catalog` and `health`.

use super::call::Call;
use super::catalog::{Snapshot, Subject};
use super::filter::Filter;
use super::objects;
use super::reply::{Error, Reply};
use quorate_protocol::kv::STORE_DEFAULT;
use quorate_protocol::services::directory::{AgentEntry, Directory};
use quorate_protocol::services::registration::Registration;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Query {
    Nodes,
    Node,
    Services,
    Service,
    ServiceHealth,
    ServiceChecks,
    NodeChecks,
    ChecksInState,
}

impl Query {
    fn subject(self, call: &Call) -> Result<Subject, Error> {
        let service = || call.required_name("service name").map(str::to_ascii_lowercase);
        let node = || call.required_name("node name").map(str::to_ascii_lowercase);
        Ok(match self {
            Self::Nodes => Subject::Nodes,
            Self::Services => Subject::Services,
            Self::Node => Subject::NodeServices(node()?),
            Self::NodeChecks => Subject::NodeChecks(node()?),
            Self::Service => Subject::Service(service()?),
            Self::ServiceHealth => Subject::ServiceHealth(service()?),
            Self::ServiceChecks => Subject::ServiceChecks(service()?),
            Self::ChecksInState => call.required_name("check state").map(|_| Subject::Checks)?,
        })
    }

    /// Returns the items of one member, before the filter.
    fn items(self, agent: &AgentEntry, selects: &dyn Fn(&Registration) -> bool) -> Vec<Value> {
        let member = &agent.member;
        let instances = agent.instances().filter(|it| selects(it));
        let health = |instance: &Registration| {
            let checks = [sorted(objects::node_checks(agent)), sorted(objects::checks(member, instance))].concat();
            json!({"Node": objects::node(member), "Service": objects::service(&instance.description), "Checks": checks})
        };
        match self {
            Self::Nodes => vec![objects::node(member)],
            Self::Node => instances.map(|it| objects::service(&it.description)).collect(),
            Self::Services | Self::Service => {
                instances.map(|it| objects::catalog_service(member, &it.description)).collect()
            }
            Self::ServiceHealth => instances.map(|it| health(it)).collect(),
            Self::ServiceChecks => sorted(instances.flat_map(|it| objects::checks(member, it)).collect()),
            Self::NodeChecks | Self::ChecksInState => sorted(
                instances.flat_map(|it| objects::checks(member, it)).chain(objects::node_checks(agent)).collect(),
            ),
        }
    }

    fn selects_member(self, call: &Call, agent: &AgentEntry) -> bool {
        let has_meta = |pair: &String| {
            let (key, value) = pair.split_once(':').unwrap_or((pair, ""));
            agent.member.tags.get(key).is_some_and(|it| it == value)
        };
        let names_another =
            matches!(self, Self::Node | Self::NodeChecks) && !agent.member.name.eq_ignore_ascii_case(&call.name);
        !names_another && call.values("node-meta").iter().all(has_meta)
    }

    fn selects_instance(self, call: &Call, Registration { description, .. }: &Registration) -> bool {
        let is_named = description.name.eq_ignore_ascii_case(&call.name);
        let has_tag =
            |tag: &String| objects::tags(description).iter().any(|it| it.to_lowercase() == tag.to_lowercase());
        match self {
            Self::Service | Self::ServiceHealth => is_named && call.values("tag").iter().all(has_tag),
            Self::ServiceChecks => is_named,
            _ => true,
        }
    }

    fn result(self, call: &Call, agents: &[&AgentEntry], filter: &Filter, index: u64) -> Result<Value, Error> {
        let needs_passing = self == Self::ServiceHealth && call.switch("passing")?;
        let is_passing =
            |item: &Value| item["Checks"].as_array().into_iter().flatten().all(|it| it["Status"] == "passing");
        let state = Some(call.name.as_str()).filter(|state| self == Self::ChecksInState && *state != "any");
        let items = agents.iter().flat_map(|agent| self.items(agent, &|it| self.selects_instance(call, it)));
        let items = items.filter(|item| {
            filter.accepts(item)
                && (!needs_passing || is_passing(item))
                && state.is_none_or(|state| item["Status"] == state)
        });
        let items = items.map(|mut item| {
            add_indexes(&mut item, index);
            item
        });
        Ok(match (self, agents.first()) {
            (Self::Services, _) => tags_by_service(items),
            (Self::Node, None) => Value::Null,
            (Self::Node, Some(agent)) => {
                let mut node = objects::node(&agent.member);
                add_indexes(&mut node, index);
                json!({"Node": node, "Services": keyed_by("ID", items)})
            }
            _ => items.collect(),
        })
    }
}

pub(super) async fn serve(query: Query, call: &Call) -> Reply {
    let subject = query.subject(call)?;
    let filter = || call.filter(&|| query.items(&objects::example(), &|_| true).swap_remove(0));
    // A compiled filter may be large, so it is not kept while the query blocks.
    filter()?;
    let mut blocking = call.blocking("index")?;
    let (directory, index) = loop {
        let allows_stale = call.allows_stale()?;
        call.port.catalog.check_available(allows_stale).await?;
        if call.has("consistent") {
            // An agent that was paused still names its old leader. A linearizable read confirms it.
            Box::pin(call.caller.client.kv(STORE_DEFAULT).usage()).await?;
        }
        let Snapshot { directory, index, mut changes } = call.port.catalog.snapshot(&subject);
        let Some(delay) = blocking.delay(index) else { break (directory, index) };
        drop(directory);
        blocking.wait(delay, &mut changes, !allows_stale).await?;
    };
    let agents = directory.agents.values().map(|agent| &**agent);
    let mut agents = Vec::from_iter(agents.filter(|agent| query.selects_member(call, agent)));
    agents.sort_by_key(|agent| &agent.member.name);
    if let Some(origin) = call.text("near") {
        let distances = distances(call, &directory, origin).await?;
        agents.sort_by_key(|agent| distances.get(&agent.member.node).copied().unwrap_or(u64::MAX));
    }
    Ok(call.with_index(index, call.json(query.result(call, &agents, &filter()?, index)?)))
}

/// Returns the known round-trip times from the member `origin` in microseconds. An agent measures only its own.
async fn distances(call: &Call, directory: &Directory, origin: &str) -> Result<BTreeMap<u64, u64>, Error> {
    let named = directory.agents.values().find(|agent| agent.member.name == origin).map(|agent| agent.member.node);
    let origin = if origin == "_agent" { Some(directory.status.node) } else { named };
    let mut distances = BTreeMap::new();
    if origin == Some(directory.status.node) {
        let members = call.caller.client.member_listing().await?.items;
        distances.extend(members.iter().filter_map(|member| Some((member.id, 1 + (member.rtt_ms? * 1e3) as u64))));
    }
    distances.extend(origin.map(|node| (node, 0)));
    Ok(distances)
}

fn sorted(mut checks: Vec<Value>) -> Vec<Value> {
    checks.sort_by_cached_key(|check| text(&check["CheckID"]).to_lowercase());
    checks
}

/// Objects have no index of their own, so each gets that of its response.
fn add_indexes(item: &mut Value, index: u64) {
    match item {
        Value::Array(checks) => checks.iter_mut().for_each(|check| add_indexes(check, index)),
        Value::Object(parts) if parts.contains_key("Checks") => {
            parts.values_mut().for_each(|part| add_indexes(part, index))
        }
        _ => {
            objects::omit_kind(item);
            item["CreateIndex"] = 0.into();
            item["ModifyIndex"] = index.into();
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().into()
}

/// Returns an object that has each item under the value of its `field`.
pub(super) fn keyed_by(field: &str, items: impl Iterator<Item = Value>) -> Value {
    items.map(|item| (text(&item[field]), item)).collect()
}

fn tags_by_service(instances: impl Iterator<Item = Value>) -> Value {
    let mut services: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for instance in instances {
        let tags = instance["ServiceTags"].as_array().into_iter().flatten().map(text);
        services.entry(text(&instance["ServiceName"])).or_default().extend(tags);
    }
    json!(services)
}
