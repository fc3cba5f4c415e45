//! Presents the agents that have a Kafka port as brokers.

use super::codec::response::Broker;
use crate::config::host_and_port;
use quorate_client::client::{Member, new_nonce};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The tag in which an agent publishes the address of its Kafka port.
pub(crate) const TAG: &str = "quorate.kafka";
/// The maximum length of a DNS name.
const HOST_BYTES_MAX: usize = 253;

pub(super) struct Brokers {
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
    pub(super) fn among(members: &[Member]) -> Self {
        let has_leader = members.iter().any(|member| member.raft == "leader" && member.state == "alive");
        let is_serving = |it: &&Member| !it.draining && (it.state == "alive" || !has_leader && it.state != "left");
        let mut serving: Vec<&Member> = members.iter().filter(is_serving).collect();
        serving.sort_by_key(|member| &member.name);
        let mut brokers = BTreeMap::new();
        for (member, broker) in serving.into_iter().filter_map(|member| Some((member, broker_of(member)?))) {
            brokers.entry(broker.id).or_insert_with(|| (member.name.clone(), broker));
        }
        Self { by_id: brokers, salt: if has_leader { 0 } else { new_nonce().unwrap_or(0) } }
    }

    pub(super) fn named(&self, name: &str) -> Option<&Broker> {
        self.by_id.get(&id_of(name)).filter(|(agent, _)| agent == name).map(|(_, broker)| broker)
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

    pub(super) fn into_list(self) -> Vec<Broker> {
        self.by_id.into_values().map(|(_, broker)| broker).collect()
    }
}

fn id_of(name: &str) -> i32 {
    (xxh3_64(name.as_bytes()) >> 33) as i32
}

/// Parses the member's tag. A port that listens on all interfaces is reached at the member's own IP address.
fn broker_of(member: &Member) -> Option<Broker> {
    let (host, port) = member.tags.get(TAG).filter(|addr| host_and_port(addr).is_ok())?.rsplit_once(':')?;
    let mut host = host.trim_matches(['[', ']']).to_owned();
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        host = member.addr.parse::<SocketAddr>().ok()?.ip().to_canonical().to_string();
    }
    (host.len() <= HOST_BYTES_MAX).then_some(Broker { id: id_of(&member.name), host, port: port.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, state: &str, tag: &str) -> Member {
        Member {
            name: name.into(),
            id: 1,
            addr: "10.0.0.7:7373".into(),
            state: state.into(),
            raft: "voter".into(),
            lag: None,
            rtt_ms: None,
            version: String::new(),
            tags: [(TAG.into(), tag.into())].into(),
            draining: false,
            pinned: None,
        }
    }

    #[test]
    fn agent_without_a_leader_sends_clients_to_all_members() {
        let members = [member("own", "alive", "a:1"), member("other", "failed", "b:1"), member("gone", "left", "c:1")];
        let chosen: std::collections::BTreeSet<_> =
            (0..64).map(|_| Brokers::among(&members).for_log(0, None)).collect();
        assert_eq!(chosen, [Some(id_of("own")), Some(id_of("other"))].into());
    }

    #[test]
    fn brokers_are_the_alive_and_undrained_members_with_a_valid_tag() {
        let brokers = Brokers::among(&[
            Member { raft: "leader".into(), ..member("named", "alive", "kafka.example.com:9092") },
            member("everywhere", "alive", "[::]:9093"),
            member("six", "alive", "[::1]:9094"),
            member("invalid", "alive", "yes"),
            member("failed", "failed", "10.0.0.8:9092"),
            Member { draining: true, ..member("drained", "alive", "10.0.0.9:9092") },
        ]);
        let leader = brokers.named("six").unwrap().id;
        assert_eq!(brokers.for_log(1, Some("six")), Some(leader));
        let chosen: std::collections::BTreeSet<_> =
            (0..64).map(|shard| brokers.for_log(shard, Some("failed"))).collect();
        assert_eq!(chosen.len(), 3, "logs whose leader is no broker are spread over all brokers");
        let mut addrs: Vec<_> = brokers.into_list().into_iter().map(|it| format!("{} {}", it.host, it.port)).collect();
        addrs.sort();
        assert_eq!(addrs, ["10.0.0.7 9093", "::1 9094", "kafka.example.com 9092"]);
    }
}
