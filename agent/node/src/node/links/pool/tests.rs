//! Tests the limits of the connection pool. `sim::scenarios::large_clusters` tests it in whole agents.

use super::*;
use crate::id_for_tests::node_id;

const MS: u64 = 1_000;
const S: u64 = 1_000_000;

#[test]
fn unreachable_member_is_dialed_with_exponential_backoff() {
    let mut pool = ConnectionPool::default();
    let (mut dialled, mut at) = (Vec::new(), 0);
    while at < 200 * S {
        if pool.start_dial(node_id(7), Mono(at), false) {
            dialled.push(at / S);
            pool.failed(node_id(7), Mono(at));
        }
        at += 100 * MS;
    }
    assert_eq!(dialled, [0, 1, 3, 7, 15, 31, 61, 91, 121, 151, 181], "1 s, doubled up to 30 s");
    // An incoming connection from the member clears its backoff.
    pool.up(node_id(7), Mono(at));
    pool.down(node_id(7));
    assert!(pool.start_dial(node_id(7), Mono(at), false));
}

#[test]
fn dials_are_rate_limited_with_reserve_for_probes() {
    let mut pool = ConnectionPool::default();
    let mut dial = |node: NodeId, is_update_only| {
        let dialled = pool.start_dial(node, Mono(0), is_update_only);
        if dialled {
            pool.up(node, Mono(0));
        }
        dialled
    };
    assert_eq!((1..=100).filter(|node| dial(node_id(*node), true)).count(), 16);
    assert_eq!((101..=200).filter(|node| dial(node_id(*node), false)).count(), 16);
    assert_eq!(
        [60, 63].map(|ms| pool.start_dial(node_id(999), Mono(ms * MS), false)),
        [false, true],
        "sixteen a second"
    );
}

#[test]
fn messages_queued_for_pending_dial_are_bounded_and_expire() {
    let flushed_at = |at| {
        let mut pool = ConnectionPool::default();
        for i in 0..=9 {
            let now = u64::from(i) * 50 * MS;
            assert_eq!(pool.start_dial(node_id(7), Mono(now), false), i == 0);
            pool.enqueue(node_id(7), OutgoingMessage::Datagram(vec![i]), Mono(now + 500 * MS));
        }
        pool.up(node_id(7), Mono(at))
    };
    assert_eq!(flushed_at(450 * MS).len(), QUEUED_MAX);
    assert_eq!(flushed_at(700 * MS), [4, 5, 6, 7, 8, 9].map(|i| OutgoingMessage::Datagram(vec![i])));
}

#[test]
fn pool_closes_least_recently_used_connections_but_never_pinned_ones() {
    let mut pool = ConnectionPool::default();
    for node in 1..=30 {
        pool.up(node_id(node), Mono((node - 1) * MS));
    }
    assert_eq!(pool.take_unwanted(Mono(S), |_| false), [], "too new to be evicted");
    pool.mark_used(node_id(1), Mono(6 * S));
    let mut close = |at| pool.take_unwanted(Mono(at), |node| node == node_id(3));
    assert_eq!(close(6 * S), [2, 4, 5, 6, 7, 8, 9, 10].map(node_id), "a few at a time");
    assert_eq!(close(7 * S), [11, 12, 13, 14, 15].map(node_id));
    assert_eq!(close(29 * S), []);
    assert_eq!([close(31 * S), close(31 * S)].concat(), Vec::from_iter((16..=30).map(node_id)));
    assert_eq!(close(36 * S), [node_id(1)]);
}
