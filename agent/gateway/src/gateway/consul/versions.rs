//! The `CreateIndex` and `ModifyIndex` of each node, service and check.

use super::objects;
use quorate_protocol::services::directory::{AgentEntry, Directory, differences};
use quorate_protocol::services::registration::WHOLE_AGENT;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, Default)]
struct Version {
    created: u64,
    modified: u64,
}

impl Version {
    fn touch(&mut self, index: u64) {
        self.modified = index;
        if self.created == 0 {
            self.created = index;
        }
    }
}

/// The versions of an instance and its checks, or of a node and the checks of its whole agent.
#[derive(Clone, Debug, Default)]
struct Owner {
    own: Version,
    checks: BTreeMap<String, Version>,
}

impl Owner {
    /// Updates the versions of the checks. With `is_redefined`, the unchanged ones get a new index too.
    fn update_checks(&mut self, before: &[Value], checks: &[Value], is_redefined: bool, index: u64) {
        let mut known = std::mem::take(&mut self.checks);
        for check in checks {
            let id = text(check, "CheckID");
            let mut version = known.remove(id).unwrap_or_default();
            if is_redefined || !before.contains(check) {
                version.touch(index);
            }
            self.checks.insert(id.into(), version);
        }
    }
}

/// The owners of one member by the id of their instance, which is [`WHOLE_AGENT`] for the node.
type Owners = BTreeMap<String, Owner>;

/// The versions of all objects in a directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Versions(BTreeMap<u64, Arc<Owners>>);

impl Versions {
    /// Gives `index` to the objects that differ between two directories.
    pub(super) fn update(&mut self, old: &Directory, new: &Directory, index: u64) {
        self.0.retain(|node, _| new.agents.contains_key(node));
        for (node, agent) in &new.agents {
            let before = old.agents.get(node);
            if before != Some(agent) {
                update_agent(Arc::make_mut(self.0.entry(*node).or_default()), before, agent, index);
            }
        }
    }

    /// Adds the indexes to `item`, which describes the member `node`, or some of its instances and checks.
    pub(super) fn annotate(&self, node: u64, item: &mut Value) {
        match item {
            Value::Array(checks) => checks.iter_mut().for_each(|check| self.annotate(node, check)),
            Value::Object(parts) if parts.contains_key("Checks") => {
                parts.values_mut().for_each(|part| self.annotate(node, part))
            }
            _ => {
                let Version { created, modified } = self.version_of(node, item).unwrap_or_default();
                objects::omit_kind(item);
                item["CreateIndex"] = created.into();
                item["ModifyIndex"] = modified.into();
            }
        }
    }

    fn version_of(&self, node: u64, object: &Value) -> Option<Version> {
        // A node has neither field, and so yields the id of the whole agent.
        let instance = text(object, if object.get("Service").is_some() { "ID" } else { "ServiceID" });
        let owner = self.0.get(&node)?.get(instance)?;
        object["CheckID"].as_str().map_or(Some(owner.own), |check| owner.checks.get(check).copied())
    }
}

fn update_agent(owners: &mut Owners, old: Option<&Arc<AgentEntry>>, new: &Arc<AgentEntry>, index: u64) {
    let node = owners.entry(WHOLE_AGENT.into()).or_default();
    if old.is_none_or(|old| objects::node(&old.member, "") != objects::node(&new.member, "")) {
        node.own.touch(index);
    }
    let before = old.map(|it| objects::node_checks(it)).unwrap_or_default();
    node.update_checks(&before, &objects::node_checks(new), false, index);
    // Every check names its node.
    let old = old.filter(|old| old.member.name == new.member.name);
    for (before, instance) in differences(old, Some(new)) {
        match (before, instance) {
            (_, Some(instance)) if instance.id() != WHOLE_AGENT => {
                let owner = owners.entry(instance.id().into()).or_default();
                let is_redefined = objects::is_redefined(before, Some(instance));
                if is_redefined {
                    owner.own.touch(index);
                }
                // Traefik notices a moved instance only by a change in the list of checks.
                let before = before.map(|it| objects::checks(&new.member, it)).unwrap_or_default();
                owner.update_checks(&before, &objects::checks(&new.member, instance), is_redefined, index);
            }
            (Some(removed), None) if removed.id() != WHOLE_AGENT => drop(owners.remove(removed.id())),
            _ => {}
        }
    }
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}
