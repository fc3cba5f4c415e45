//! Presents the agents that have a Kafka port as brokers.

use super::codec::response::{Broker, Replicas};
use quorate_client::client::{Member, new_nonce};
use quorate_protocol::address::host_and_port;
use quorate_protocol::api::brokers::preferred_id;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The tag in which an agent publishes the address of its Kafka port.
pub const TAG: &str = "quorate.kafka";
/// The maximum length of a DNS name.
const HOST_BYTES_MAX: usize = 253;

#[derive(Clone, Default)]
pub(super) struct Ids {
    pub(super) assigned: BTreeMap<String, i32>,
}

impl Ids {
    fn of(&self, agent: &str) -> i32 {
        self.assigned.get(agent).copied().unwrap_or_else(|| preferred_id(agent))
    }
}

pub(super) struct Brokers {
    ids: Ids,
    /// The brokers by id, each with the name of its agent.
    by_id: BTreeMap<i32, (String, Broker)>,
    /// Varies the choice among them while this agent may be cut off. Otherwise it is zero, so all agents choose alike.
    salt: u64,
}

impl Brokers {
    /// Selects the members that are alive, are not drained and have a valid tag.
    ///
    /// An agent without a leader may be the one that is cut off, and clients forget the brokers that it does not list.
    /// So it also lists those that seem to have failed, and sends clients to each in turn.
    pub(super) fn among(members: &[Member], ids: Ids) -> Self {
        let has_leader = has_leader(members);
        let is_serving = |it: &&Member| !it.draining && (it.state == "alive" || !has_leader && it.state != "left");
        let mut serving: Vec<&Member> = members.iter().filter(is_serving).collect();
        serving.sort_by_key(|member| &member.name);
        let mut brokers = BTreeMap::new();
        for (member, broker) in serving.into_iter().filter_map(|member| Some((member, broker_of(member, &ids)?))) {
            brokers.entry(broker.id).or_insert_with(|| (member.name.clone(), broker));
        }
        Self { ids, by_id: brokers, salt: if has_leader { 0 } else { new_nonce().unwrap_or(0) } }
    }

    pub(super) fn named(&self, name: &str) -> Option<&Broker> {
        self.by_id.get(&self.ids.of(name)).filter(|(agent, _)| agent == name).map(|(_, broker)| broker)
    }

    /// Returns the id of the broker for the log `shard`: its leader, if that is one.
    pub(super) fn for_log(&self, shard: u32, leader: Option<&str>) -> Option<i32> {
        leader.and_then(|leader| self.named(leader)).or_else(|| self.choose(shard.into())).map(|broker| broker.id)
    }

    /// Chooses the broker for `key` by rendezvous hashing.
    pub(super) fn choose(&self, key: u64) -> Option<&Broker> {
        self.by_id
            .values()
            .map(|(_, broker)| broker)
            .max_by_key(|broker| xxh3_64_with_seed(&broker.id.to_le_bytes(), key ^ self.salt))
    }

    /// Lists a log's voters, given with whether each is in sync. Clients expect `leader` to be the first replica, so
    /// if that broker is no voter, it replaces one.
    pub(super) fn replicas<'a>(&self, leader: Option<i32>, of: impl IntoIterator<Item = (&'a str, bool)>) -> Replicas {
        let mut all = Vec::from_iter(of.into_iter().map(|(agent, is_in_sync)| (self.ids.of(agent), is_in_sync)));
        if let Some(leader) = leader {
            let replaced = all.iter().copied().min_by_key(|&(id, is_in_sync)| (id != leader, !is_in_sync));
            all.retain(|replica| Some(*replica) != replaced);
            all.insert(0, (leader, true));
        }
        let in_sync = all.iter().filter_map(|&(id, is_in_sync)| is_in_sync.then_some(id)).collect();
        Replicas { leader, all: all.into_iter().map(|(id, _)| id).collect(), in_sync }
    }

    pub(super) fn into_list(self) -> Vec<Broker> {
        self.by_id.into_values().map(|(_, broker)| broker).collect()
    }
}

pub(super) fn has_leader(members: &[Member]) -> bool {
    members.iter().any(|member| member.raft == "leader" && member.state == "alive")
}

/// Parses the member's tag. A port that listens on all interfaces is reached at the member's own IP address.
fn broker_of(member: &Member, ids: &Ids) -> Option<Broker> {
    let (host, port) = member.tags.get(TAG).filter(|addr| host_and_port(addr).is_ok())?.rsplit_once(':')?;
    let mut host = host.trim_matches(['[', ']']).to_owned();
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        host = member.addr.parse::<SocketAddr>().ok()?.ip().to_canonical().to_string();
    }
    (host.len() <= HOST_BYTES_MAX).then_some(Broker { id: ids.of(&member.name), host, port: port.parse().ok()? })
}

#[cfg(test)]
mod tests;
