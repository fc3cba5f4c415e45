//! The routes that describe this agent, its instances and its peers. They work without a leader.

use super::call::Call;
use super::catalog::{Snapshot, Subject};
use super::discovery::keyed_by;
use super::objects;
use super::reply::{Error, Reply};
use axum::http::StatusCode;
use quorate_client::client::Member;
use quorate_protocol::services::directory::{AgentEntry, Directory};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;

/// The version of Consul whose API the port follows. Nomad refuses older ones.
const API_VERSION: &str = "1.8.0";

#[derive(Clone, Copy, Debug)]
pub(super) enum Report {
    Agent,
    Members,
    Leader,
    Peers,
    Datacenters,
    Services,
    Service,
    Checks,
}

pub(super) async fn serve(report: Report, call: &Call) -> Reply {
    let directory = await_own_entry(call).await;
    let own = own_entry(&directory)?;
    let datacenter = call.port.datacenter.as_str();
    let address_of = |node: u64| Some(directory.agents.get(&node)?.member.addr.to_string());
    let leader = directory.status.leader.and_then(address_of).unwrap_or_default();
    let members = async || call.caller.client.member_listing().await.map(|listing| listing.items);
    Ok(call.json(match report {
        Report::Agent => {
            describe(own, &leader, datacenter, members().await?.iter().find(|member| member.id == own.member.node))
        }
        Report::Members if call.text("filter").is_some() => {
            return Err(Error::unsupported("a filter of members", "filter catalog/nodes"));
        }
        Report::Members if call.switch("wan")? => {
            let servers = members().await?.into_iter().filter(is_server);
            servers.map(|it| member(&Member { name: format!("{}.{datacenter}", it.name), ..it }, datacenter)).collect()
        }
        Report::Members => members().await?.iter().map(|it| member(it, datacenter)).collect(),
        Report::Leader => leader.into(),
        Report::Peers => {
            let voters = members().await?.into_iter().filter(is_server);
            voters.map(|voter| address_of(voter.id).unwrap_or(voter.addr)).collect()
        }
        Report::Datacenters => json!([datacenter]),
        Report::Services => filtered(call, own, "ID", &|agent| {
            agent.instances().map(|it| objects::service(&it.description, datacenter)).collect()
        })?,
        Report::Checks => filtered(call, own, "CheckID", &|agent| {
            agent.registrations.iter().flat_map(|it| objects::checks(&agent.member, it)).collect()
        })?,
        Report::Service => return instance(call).await,
    }))
}

/// Waits briefly until the directory lists this agent.
pub(super) async fn await_own_entry(call: &Call) -> Arc<Directory> {
    call.port.catalog.wait_for(&|directory| own_entry(directory).is_ok()).await.unwrap_or_default()
}

pub(super) fn own_entry(directory: &Directory) -> Result<&AgentEntry, Error> {
    let own = directory.agents.get(&directory.status.node);
    own.map(|own| &**own).ok_or_else(|| Error::unavailable("this agent is starting or leaving; retry later"))
}

fn filtered(
    call: &Call,
    own: &AgentEntry,
    key: &str,
    items: &dyn Fn(&AgentEntry) -> Vec<Value>,
) -> Result<Value, Error> {
    let filter = call.filter(&|| items(&objects::example()).swap_remove(0))?;
    let mut items = items(own);
    items.retain(|item| filter.accepts(item));
    items.iter_mut().for_each(objects::omit_kind);
    Ok(keyed_by(key, items.into_iter()))
}

/// Describes one instance. This route blocks on a hash of its result.
async fn instance(call: &Call) -> Reply {
    let id = call.required_name("service ID")?;
    let mut blocking = call.blocking("hash")?;
    loop {
        let Snapshot { directory, mut changes, .. } = call.port.catalog.snapshot(&Subject::Services);
        let found = own_entry(&directory)?
            .get(id)
            .ok_or_else(|| Error::new(StatusCode::NOT_FOUND, format!("unknown service ID: {id}")))?;
        let mut object = objects::service(&found.description, &call.port.datacenter);
        objects::omit_kind(&mut object);
        let hash = xxhash_rust::xxh3::xxh3_64(object.to_string().as_bytes());
        let Some(delay) = blocking.delay(hash) else {
            object["ContentHash"] = hash.to_string().into();
            let mut response = call.json(object);
            response.headers_mut().insert("x-consul-contenthash", hash.into());
            return Ok(response);
        };
        blocking.wait(delay, &mut changes, false).await?;
    }
}

fn is_server(member: &Member) -> bool {
    matches!(member.raft.as_str(), "leader" | "voter")
}

fn describe(own: &AgentEntry, leader: &str, datacenter: &str, listed: Option<&Member>) -> Value {
    json!({
        "Config": {
            "Datacenter": datacenter,
            "NodeName": own.member.name,
            "NodeID": objects::node_id(&own.member),
            "Server": listed.is_some_and(is_server),
            "Version": API_VERSION,
            "Revision": "quorate",
            "QuorateVersion": env!("CARGO_PKG_VERSION"),
        },
        "DebugConfig": {"ConnectEnabled": false, "GRPCPort": -1},
        "Coord": null,
        "Member": listed.map(|it| member(it, datacenter)),
        "Meta": own.member.tags,
        "Stats": {"consul": {"leader_addr": leader}},
        "xDS": null,
    })
}

fn member(member: &Member, datacenter: &str) -> Value {
    let addr = member.addr.parse::<SocketAddr>().ok();
    let status = match member.state.as_str() {
        "alive" | "suspect" => 1,
        "leaving" => 2,
        "left" => 3,
        _ => 4,
    };
    let role = if is_server(member) { "consul" } else { "node" };
    json!({
        "Name": member.name,
        "Addr": addr.map(|addr| addr.ip().to_string()).unwrap_or_default(),
        "Port": addr.map_or(0, |addr| addr.port()),
        "Status": status,
        "Tags": {"role": role, "dc": datacenter, "vsn": "2", "build": format!("{API_VERSION}:quorate-{}", member.version)},
    })
}
