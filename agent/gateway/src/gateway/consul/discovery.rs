//! The routes below `catalog` and `health`.

use super::call::Call;
use super::catalog::{Snapshot, Subject};
use super::filter::Filter;
use super::objects;
use super::reply::{Error, Reply};
use super::versions::Versions;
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
            Self::Node => match (node()?, find_node(&call.port.catalog.current(), &call.name)) {
                (_, Some(agent)) => Subject::NodeServices(agent.member.name.to_ascii_lowercase()),
                // It may appear by its name or by its id.
                (_, None) => Subject::Nodes,
            },
            Self::NodeChecks => Subject::NodeChecks(node()?),
            Self::Service => Subject::Service(service()?),
            Self::ServiceHealth => Subject::ServiceHealth(service()?),
            Self::ServiceChecks => Subject::ServiceChecks(service()?),
            Self::ChecksInState => call.required_name("check state").map(|_| Subject::Checks)?,
        })
    }

    /// Returns the items of one member, before the filter.
    fn items(self, agent: &AgentEntry, datacenter: &str, selects: &dyn Fn(&Registration) -> bool) -> Vec<Value> {
        let member = &agent.member;
        let instances = agent.instances().filter(|it| selects(it));
        let health = |instance: &Registration| {
            let checks = [sorted(objects::node_checks(agent)), sorted(objects::checks(member, instance))].concat();
            json!({"Node": objects::node(member, datacenter), "Service": objects::service(&instance.description, datacenter), "Checks": checks})
        };
        match self {
            Self::Nodes => vec![objects::node(member, datacenter)],
            Self::Node => instances.map(|it| objects::service(&it.description, datacenter)).collect(),
            Self::Services | Self::Service => {
                instances.map(|it| objects::catalog_service(member, &it.description, datacenter)).collect()
            }
            Self::ServiceHealth => instances.map(|it| health(it)).collect(),
            Self::ServiceChecks => sorted(instances.flat_map(|it| objects::checks(member, it)).collect()),
            Self::NodeChecks | Self::ChecksInState => sorted(
                instances.flat_map(|it| objects::checks(member, it)).chain(objects::node_checks(agent)).collect(),
            ),
        }
    }

    /// Returns the members that the request selects, sorted by name.
    fn members<'a>(self, call: &Call, directory: &'a Directory) -> Vec<&'a AgentEntry> {
        let meta = Vec::from_iter(call.values("node-meta").iter().map(|it| it.split_once(':').unwrap_or((it, ""))));
        let has_meta = |agent: &&AgentEntry| {
            meta.iter().all(|(key, value)| agent.member.tags.get(*key).is_some_and(|it| it == value))
        };
        let all = directory.agents.values().map(|agent| &**agent);
        let mut agents = match self {
            Self::Node => Vec::from_iter(find_node(directory, &call.name)),
            Self::NodeChecks => all.filter(|agent| agent.member.name.eq_ignore_ascii_case(&call.name)).collect(),
            _ => all.filter(has_meta).collect(),
        };
        agents.sort_by_key(|agent| &agent.member.name);
        agents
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

    fn result(self, call: &Call, agents: &[&AgentEntry], filter: &Filter, versions: &Versions) -> Result<Value, Error> {
        let needs_passing = self == Self::ServiceHealth && call.switch("passing")?;
        let is_passing =
            |item: &Value| item["Checks"].as_array().into_iter().flatten().all(|it| it["Status"] == "passing");
        let state = Some(call.name.as_str()).filter(|state| self == Self::ChecksInState && *state != "any");
        let is_selected = |item: &Value| {
            filter.accepts(item)
                && (!needs_passing || is_passing(item))
                && state.is_none_or(|state| item["Status"] == state)
        };
        let datacenter = &call.port.datacenter;
        let items = agents.iter().flat_map(|agent| {
            let mut items = self.items(agent, datacenter, &|it| self.selects_instance(call, it));
            items.retain(is_selected);
            items.iter_mut().for_each(|item| versions.annotate(agent.member.node, item));
            items
        });
        Ok(match (self, agents.first()) {
            (Self::Services, _) => tags_by_service(items),
            (Self::Node, None) => Value::Null,
            (Self::Node, Some(agent)) => {
                let mut node = objects::node(&agent.member, datacenter);
                versions.annotate(agent.member.node, &mut node);
                json!({"Node": node, "Services": keyed_by("ID", items)})
            }
            _ => items.collect(),
        })
    }
}

pub(super) async fn serve(query: Query, call: &Call) -> Reply {
    query.subject(call)?;
    let filter = || call.filter(&|| query.items(&objects::example(), "", &|_| true).swap_remove(0));
    // A compiled filter may be large, so it is not kept while the query blocks.
    filter()?;
    let mut blocking = call.blocking("index")?;
    let (directory, versions, index) = loop {
        let allows_stale = call.allows_stale()?;
        call.port.catalog.check_available(allows_stale).await?;
        if call.has("consistent") {
            // An agent that was paused still names its old leader. A linearizable read confirms it.
            Box::pin(call.caller.client.kv(STORE_DEFAULT).usage()).await?;
        }
        let subject = query.subject(call)?;
        let Snapshot { directory, versions, index, mut changes } = call.port.catalog.snapshot(&subject);
        if query.subject(call)? != subject {
            continue;
        }
        let Some(delay) = blocking.delay(index) else { break (directory, versions, index) };
        drop((directory, versions));
        blocking.wait(delay, &mut changes, !allows_stale).await?;
    };
    let mut agents = query.members(call, &directory);
    if let Some(origin) = call.text("near") {
        let distances = distances(call, &directory, origin).await?;
        agents.sort_by_key(|agent| distances.get(&agent.member.node).copied().unwrap_or(u64::MAX));
    }
    Ok(call.with_index(index, call.json(query.result(call, &agents, &filter()?, &versions)?)))
}

/// Returns the member called `wanted`, or else the only one whose id begins with it.
fn find_node<'a>(directory: &'a Directory, wanted: &str) -> Option<&'a AgentEntry> {
    let all = || directory.agents.values().map(|agent| &**agent);
    let prefix = Some(wanted.to_ascii_lowercase()).filter(|prefix| prefix.len() >= 2);
    all().find(|agent| agent.member.name.eq_ignore_ascii_case(wanted)).or_else(|| {
        let prefix = prefix?;
        let mut matches = all().filter(|agent| objects::node_id(&agent.member).starts_with(&prefix));
        matches.next().filter(|_| matches.next().is_none())
    })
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
