//! On-demand measurement of the network paths between this agent and the others.
//!
//! A cluster-wide query starts the measurement on all agents at once. Each agent sends small and large datagrams to all
//! peers, and counts the datagrams that it receives. This reveals paths that work in only one direction or that drop
//! large packets.

use bytes::Bytes;
use quorate_protocol::codec::{decode, encode};
use quorate_protocol::events::{PAYLOAD_BYTES_MAX, PathsSeen, SeenFrom, SeenTo};
use quorate_raft::NodeId;
use quorate_transport::Endpoint;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::sleep;

/// First byte of a probe datagram. Gossip datagrams start with a small version number instead.
const PROBE: u8 = 0xe0;
/// Sizes of the small and large probes in bytes. The large one is the maximum size of a gossip datagram.
const SIZES: [usize; 2] = [32, 1150];
/// Number of probes of each size sent to every agent.
const ROUNDS: u32 = 5;
/// Delay between rounds of probes.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for incoming probes, including those of agents that received the query slightly later.
const ARRIVAL_WAIT: Duration = Duration::from_millis(500);
/// Maximum number of measurements whose probes are counted. A further measurement evicts the oldest one. Eviction is
/// needed because a probe may arrive after its measurement has ended. Such a probe creates an entry that nothing else
/// removes.
const MEASUREMENTS_MAX: usize = 16;

/// The id of each measurement, oldest first, with the numbers of small and large probes received from each sender.
type Counts = VecDeque<(u64, BTreeMap<NodeId, [u32; 2]>)>;

/// Sends and counts the probe datagrams of network path measurements.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct PathProber(Arc<Mutex<Counts>>);

impl PathProber {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the measurement `id`, and returns its counts by sender.
    fn take_counts(&self, id: u64) -> BTreeMap<NodeId, [u32; 2]> {
        let mut counts = self.counts();
        let index = counts.iter().position(|(other, _)| *other == id);
        index.and_then(|index| counts.remove(index)).map(|(_, by_sender)| by_sender).unwrap_or_default()
    }

    /// Counts `datagram` if it is a probe, and returns whether it is one.
    pub(in crate::server) fn handle_probe(&self, from: NodeId, datagram: &[u8]) -> bool {
        let [PROBE, probe @ ..] = datagram else { return false };
        let Some((size, id)) = probe.split_first() else { return true };
        let (size, id) = (usize::from(*size), id.first_chunk());
        let Some(id) = id.filter(|_| size < SIZES.len()) else { return true };
        let mut counts = self.counts();
        let id = u64::from_le_bytes(*id);
        if counts.iter().all(|(other, _)| *other != id) {
            if counts.len() == MEASUREMENTS_MAX {
                counts.pop_front();
            }
            counts.push_back((id, BTreeMap::new()));
        }
        if let Some((_, by_sender)) = counts.iter_mut().find(|(other, _)| *other == id) {
            by_sender.entry(from).or_default()[size] += 1;
        }
        true
    }

    /// Runs a measurement and returns the encoded result as the query response. `payload` contains the measurement id.
    pub(in crate::server) async fn measure(self, endpoint: Endpoint, payload: Vec<u8>) -> Option<Vec<u8>> {
        let id: u64 = decode(&payload, "measurement").ok()?;
        let mut peers = endpoint.peers();
        for _ in 0..ROUNDS {
            for peer in &peers {
                for (size, bytes) in SIZES.into_iter().enumerate() {
                    let mut datagram = vec![0; bytes];
                    datagram[0] = PROBE;
                    datagram[1] = size as u8;
                    datagram[2..10].copy_from_slice(&id.to_le_bytes());
                    // Ignore send errors: the peer sees them as packet loss.
                    let _ = endpoint.datagram(peer.node, Bytes::from(datagram));
                }
                // A leader may have a thousand peers, and its heartbeats must not wait for all their probes.
                tokio::task::coop::consume_budget().await;
            }
            sleep(ROUND_INTERVAL).await;
        }
        sleep(ARRIVAL_WAIT).await;
        // A connection that was closed meanwhile, perhaps as idle, has lost its probes on a working path.
        peers.retain(|peer| endpoint.rtt(peer.node).is_some());
        let received = self.take_counts(id);
        let share = |count: u32| f64::from(count.min(ROUNDS)) / f64::from(ROUNDS);
        let to = |peer: &quorate_transport::PeerInfo| {
            let rtt_ms = endpoint.rtt(peer.node).map(|rtt| rtt.as_secs_f64() * 1e3);
            SeenTo { name: peer.name.to_string(), rtt_ms }
        };
        let from = |peer: &quorate_transport::PeerInfo| {
            let [small, large] = received.get(&peer.node).copied().unwrap_or_default();
            SeenFrom { name: peer.name.to_string(), small: share(small), large: share(large) }
        };
        let result = PathsSeen { to: peers.iter().map(to).collect(), from: peers.iter().map(from).collect() };
        Some(encode_within_limit(result))
    }
}

/// Encodes `seen` as a query response. If it is too large, the incoming paths that work are omitted first.
fn encode_within_limit(mut seen: PathsSeen) -> Vec<u8> {
    if encode(&seen).len() > PAYLOAD_BYTES_MAX {
        seen.from.retain(|from| from.small.min(from.large) <= 0.0);
    }
    loop {
        let bytes = encode(&seen);
        if bytes.len() <= PAYLOAD_BYTES_MAX {
            return bytes;
        }
        seen.to.truncate(seen.to.len() * 7 / 8);
        seen.from.truncate(seen.to.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_probes_are_counted_by_size_and_gossip_is_ignored() {
        let paths = PathProber::default();
        let probe = |size: u8| [&[PROBE, size][..], &7_u64.to_le_bytes()].concat();
        assert!(!paths.handle_probe(NodeId::new(1).unwrap(), &[2, 0, 0]));
        for datagram in [probe(0), probe(0), probe(1), probe(9), vec![PROBE]] {
            assert!(paths.handle_probe(NodeId::new(1).unwrap(), &datagram));
        }
        assert_eq!(paths.take_counts(7), [(NodeId::new(1).unwrap(), [2, 1])].into());
    }

    #[test]
    fn late_probes_of_old_measurements_do_not_lock_out_new_ones() {
        let paths = PathProber::default();
        let probe = |id: u64| [&[PROBE, 0][..], &id.to_le_bytes()].concat();
        // The ids are not in order of age.
        (0..3 * MEASUREMENTS_MAX as u64)
            .rev()
            .for_each(|id| assert!(paths.handle_probe(NodeId::new(1).unwrap(), &probe(id))));
        assert_eq!(paths.counts().len(), MEASUREMENTS_MAX);
        assert_eq!(paths.take_counts(0), [(NodeId::new(1).unwrap(), [1, 0])].into());
    }

    #[test]
    fn response_for_a_thousand_peers_fits_and_keeps_broken_paths() {
        let to = |n: u32| SeenTo { name: format!("{n:040}"), rtt_ms: Some(0.5) };
        let from = |n: u32| SeenFrom { name: format!("{n:040}"), small: 1.0, large: f64::from(u8::from(n != 999)) };
        let seen = PathsSeen { to: (0..1_000).map(to).collect(), from: (0..1_000).map(from).collect() };
        let sent: PathsSeen = decode(&encode_within_limit(seen), "paths").unwrap();
        assert_eq!((sent.to.len(), sent.from), (1_000, vec![from(999)]));
    }
}
