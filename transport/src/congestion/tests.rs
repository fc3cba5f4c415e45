//! Compares the bulk congestion controller with plain Cubic on simulated network paths.

use bytes::Bytes;
use quinn::{StreamId, TransportConfig};

use super::*;
use crate::simulated::{ConnectionPair, Path, SimulatedNetwork};
use crate::{Limits, tuning};

const MS: Duration = Duration::from_millis(1);

/// Returns a 100 Mb/s path with a 40 ms queue and WAN-like jitter.
fn path(round_trip: Duration) -> Path {
    Path { bytes_per_second: 12.5e6, queue_bytes: 500e3, delay: round_trip / 2, jitter: 2 * MS }
}

/// A stream that saturates the path, and heartbeats on a separate connection over the same path.
struct Transfer {
    network: SimulatedNetwork,
    bulk: (ConnectionPair, StreamId),
    heartbeats: (ConnectionPair, StreamId),
}

impl Transfer {
    fn start(path: Path, transport: Arc<TransportConfig>) -> Self {
        let peer = plain_cubic();
        let mut network = SimulatedNetwork::new(path, peer.clone());
        let [bulk, heartbeats] = [transport, peer].map(|transport| {
            let pair = network.connect(transport);
            (pair, network.open(pair, 0))
        });
        Self { network, bulk, heartbeats }
    }

    /// Runs the transfer. Returns its throughput in bytes per second and the p99 one-way latency of the heartbeats.
    fn run(&mut self, seconds: u64) -> (f64, Duration) {
        let Self { network, bulk: (bulk, bulk_stream), heartbeats: (heartbeats, heartbeat_stream) } = self;
        let (chunk, beat) = (Bytes::from(vec![7; 256 << 10]), Bytes::from_static(&[7; 64]));
        let end = network.now + Duration::from_secs(seconds);
        let (mut arrived, mut latencies, mut in_flight_since) = (0, Vec::new(), None);
        while network.now < end {
            while network.write(*bulk, 0, *bulk_stream, &chunk) > 0 {}
            let sent = *in_flight_since.get_or_insert_with(|| {
                assert_eq!(network.write(*heartbeats, 0, *heartbeat_stream, &beat), beat.len());
                network.now
            });
            network.step(end);
            arrived += network.read(*bulk, 1, *bulk_stream);
            if network.read(*heartbeats, 1, *heartbeat_stream) > 0 {
                latencies.push(network.now - sent);
                in_flight_since = None;
            }
        }
        latencies.sort();
        (arrived as f64 / seconds as f64, latencies[(latencies.len() - 1) * 99 / 100])
    }
}

/// Returns the transport settings of a bulk connection.
fn bulk() -> Arc<TransportConfig> {
    tuning::dialling_bulk(&Limits::default()).unwrap().remote
}

/// Returns transport settings with plain Cubic, which have the acknowledgements and the first window limit of a bulk connection.
fn plain_cubic() -> Arc<TransportConfig> {
    let mut config = Arc::into_inner(tuning::dialling_peer(&Limits::default()).unwrap().remote).unwrap();
    config.ack_frequency_config(Some(tuning::ack_frequency(true)));
    config.send_window(UNPROVEN_WINDOW_MAX);
    Arc::new(config)
}

/// Returns the bulk controller's throughput and heartbeat latency, each as a ratio to plain Cubic.
fn compare_with_cubic(path: Path, seconds: u64) -> (f64, f64) {
    let [bulk, cubic] = [bulk(), plain_cubic()].map(|transport| Transfer::start(path, transport).run(seconds));
    let ratios = (bulk.0 / cubic.0, bulk.1.as_secs_f64() / cubic.1.as_secs_f64());
    println!(
        "{:.0} MB/s, {:?}: bulk {:.1} MB/s, Cubic {:.1} MB/s ({:.2}); a heartbeat takes {:.1?} and {:.1?} ({:.2})",
        path.bytes_per_second / 1e6,
        path.delay * 2,
        bulk.0 / 1e6,
        cubic.0 / 1e6,
        ratios.0,
        bulk.1,
        cubic.1,
        ratios.1
    );
    ratios
}

#[test]
fn bulk_transfer_saturates_high_latency_path() {
    // The path with the 200 ms RTT is measured for longer, because Cubic needs ten seconds there to regain full speed
    // after an early packet loss.
    for (round_trip, seconds) in [(20, 5), (40, 5), (200, 30)] {
        let (speed, delay) = compare_with_cubic(path(round_trip * MS), seconds);
        assert!(speed >= 0.8 && delay <= 1.1);
    }
}

/// A member that catches up from disk would otherwise fall further behind a leader that has 16 MiB in flight.
#[test]
fn bulk_transfer_carries_as_much_as_a_log_on_a_fast_long_path() {
    let path = Path { bytes_per_second: 120e6, queue_bytes: 8e6, ..path(200 * MS) };
    let mut transfer = Transfer::start(path, bulk());
    transfer.run(4);
    let (speed, _) = transfer.run(1);
    assert!(speed * 0.2 > f64::from(16 << 20), "{speed}");
}

/// Jitter as large as the path's RTT must not be mistaken for queueing delay.
#[test]
fn bulk_transfer_saturates_path_with_high_jitter() {
    for (round_trip, seconds) in [(20, 5), (40, 8), (200, 20)] {
        let (speed, delay) = compare_with_cubic(Path { jitter: round_trip * MS, ..path(round_trip * MS) }, seconds);
        assert!(speed >= 0.8 && delay <= 1.1);
    }
}

/// The router's buffer is larger than the stream's flow control window. The buffer therefore never drops packets, but
/// the queue in it delays all traffic.
#[test]
fn bulk_controller_reduces_heartbeat_latency_under_bufferbloat() {
    let path = Path { bytes_per_second: 25e6, queue_bytes: 8e6, ..path(40 * MS) };
    let (speed, delay) = compare_with_cubic(path, 10);
    assert!(speed >= 0.8 && delay <= 0.9);
}

/// On a gigabit LAN, plain Cubic fills the switch's buffer and heartbeats wait in it.
#[test]
fn bulk_controller_reduces_heartbeat_latency_on_lan() {
    let path = Path { bytes_per_second: 125e6, queue_bytes: 2e6, delay: MS / 10, jitter: MS / 50 };
    let (speed, delay) = compare_with_cubic(path, 2);
    assert!(speed >= 0.8 && delay <= 0.3);
}

/// After a route change, the base RTT is permanently higher, which must not be mistaken for a queue.
#[test]
fn bulk_throughput_recovers_after_path_rtt_increases() {
    for queue_bytes in [500e3, 4e6] {
        let path = Path { bytes_per_second: 25e6, queue_bytes, jitter: MS / 2, ..path(5 * MS) };
        let mut transfer = Transfer::start(path, bulk());
        let (before, _) = transfer.run(3);
        transfer.network.path.delay += 10 * MS;
        let (meanwhile, _) = transfer.run(2);
        let (after, beat) = transfer.run(3);
        println!(
            "{:.1} MB/s; 20 ms longer: {:.1}, then {:.1} and a heartbeat in {beat:.1?}",
            before / 1e6,
            meanwhile / 1e6,
            after / 1e6
        );
        // The path's one-way delay without queueing is 13 ms.
        assert!(after >= 0.8 * before && beat <= 30 * MS);
    }
}

/// A client that starts to saturate a link of 10 Mb/s must not cost the heartbeats on it an election timeout.
#[test]
fn short_queue_controller_delays_heartbeats_less_than_cubic_from_the_start() {
    let path = Path { bytes_per_second: 1.25e6, queue_bytes: 90e3, delay: MS, jitter: Duration::ZERO };
    let short_queue =
        tuning::dialling_rpc_with_short_queue(&Limits::default(), tuning::RpcOrigin::Client).unwrap().remote;
    let [short, cubic] = [short_queue, plain_cubic()].map(|transport| Transfer::start(path, transport).run(2));
    println!("{short:?} and {cubic:?}");
    assert!(short.0 >= 0.85 * cubic.0 && short.1 <= 70 * MS && cubic.1 > short.1, "{short:?} and {cubic:?}");
}

#[test]
fn lost_small_packets_reduce_the_window_once_they_add_up_to_a_full_one() {
    let factory = Arc::new(YieldingCubicFactory { initial_window: 100_000, yields: false, bytes_per_second: u64::MAX });
    let now = Instant::now();
    let is_reduced_by = |losses: &[u64], is_persistent| {
        let mut controller = Arc::clone(&factory).build(now, 1_452);
        losses.iter().for_each(|bytes| controller.on_congestion_event(now, now, is_persistent, *bytes));
        controller.window() < 100_000
    };
    assert!(!is_reduced_by(&[400, 400], false));
    assert!(is_reduced_by(&[400, 400, 400], false));
    assert!(is_reduced_by(&[1_452], false));
    assert!(is_reduced_by(&[400], true));
    assert!(is_reduced_by(&[0], false), "an explicit congestion notification");
}
