//! Delivers the events of each originating agent in the order in which it sent them, even if the network reorders them.

use crate::node::broadcast_message::BroadcastItem;
use quorate_raft::{Mono, NodeId, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long an event waits for missing earlier events.
const WAIT_FOR: Duration = Duration::from_secs(2);
/// Maximum total size of the buffered events, in bytes. Beyond that, all are delivered immediately.
const BYTES_MAX: usize = 4 << 20;

/// Buffers events that arrived before an earlier event of the same origin.
#[derive(Debug, Default)]
pub(super) struct ReorderBuffer {
    early: BTreeMap<(NodeId, u64), OriginQueue>,
    bytes: usize,
}

/// The buffered events of one origin.
#[derive(Debug, Default)]
struct OriginQueue {
    /// The next sequence number to deliver. All lower ones have been delivered or skipped.
    next: u64,
    /// The buffered events with their arrival times, by sequence number.
    waiting: BTreeMap<u64, (Mono, BroadcastItem)>,
}

impl ReorderBuffer {
    /// Adds a newly received event, and returns the events that can now be delivered. `complete` is the lowest sequence
    /// number that is still missing from the same origin.
    pub(super) fn push(&mut self, now: Mono, item: BroadcastItem, complete: u64) -> Vec<BroadcastItem> {
        let origin = item.origin();
        if (item.seq < complete && !self.early.contains_key(&origin)) || mutant!(EventsOvertake) {
            return vec![item];
        }
        self.bytes += item.bytes();
        self.early.entry(origin).or_default().waiting.insert(item.seq, (now, item));
        let mut delivered = self.skip_before(origin, complete);
        if self.bytes > BYTES_MAX {
            delivered.extend(self.release_overdue(|_| true));
        }
        delivered
    }

    /// Stops waiting for the events of `origin` below `next`, and returns the events that can now be delivered.
    pub(super) fn skip_before(&mut self, origin: (NodeId, u64), next: u64) -> Vec<BroadcastItem> {
        let Some(early) = self.early.get_mut(&origin) else { return Vec::new() };
        let delivered = early.release(next);
        if early.waiting.is_empty() && early.next <= next {
            self.early.remove(&origin);
        }
        self.bytes -= delivered.iter().map(BroadcastItem::bytes).sum::<usize>();
        delivered
    }

    /// Returns whether any buffered event arrived at or before `at`.
    pub(super) fn waits_since(&self, at: Mono) -> bool {
        self.early.values().flat_map(|early| early.waiting.values()).any(|(arrived, _)| *arrived <= at)
    }

    /// Removes and returns the events that have waited for `WAIT_FOR`.
    pub(super) fn overdue(&mut self, now: Mono) -> Vec<BroadcastItem> {
        self.release_overdue(|arrived| now.since(arrived) >= WAIT_FOR)
    }

    fn release_overdue(&mut self, is_overdue: impl Fn(Mono) -> bool) -> Vec<BroadcastItem> {
        let mut delivered = Vec::new();
        for early in self.early.values_mut() {
            let last = early.waiting.iter().rev().find(|(_, (arrived, _))| is_overdue(*arrived)).map(|(seq, _)| *seq);
            if let Some(last) = last {
                delivered.extend(early.release(last + 1));
            }
        }
        self.bytes -= delivered.iter().map(BroadcastItem::bytes).sum::<usize>();
        delivered
    }

    /// Drops the queue of each event origin for which `is_known` returns `false`, unless the queue still has buffered
    /// events.
    pub(super) fn retain(&mut self, is_known: impl Fn(&(NodeId, u64)) -> bool) {
        self.early.retain(|origin, early| !early.waiting.is_empty() || is_known(origin));
    }
}

impl OriginQueue {
    /// Stops waiting for events with a sequence number below `complete`. Returns all buffered events up to the next
    /// gap.
    fn release(&mut self, complete: u64) -> Vec<BroadcastItem> {
        self.next = self.next.max(complete);
        let mut delivered = Vec::new();
        while let Some(first) = self.waiting.first_entry()
            && *first.key() <= self.next
        {
            let (seq, (_, item)) = first.remove_entry();
            self.next = self.next.max(seq + 1);
            delivered.push(item);
        }
        delivered
    }
}

#[cfg(test)]
mod tests {
    use super::super::seen::SeenSet;
    use super::*;
    use crate::id_for_tests::node_id;
    use crate::node::broadcast_message::BroadcastKind;

    fn item(seq: u64, payload: usize) -> BroadcastItem {
        let (name, payload, kind) = (String::new(), vec![0; payload], BroadcastKind::Event { coalesce: false });
        BroadcastItem { node: node_id(1), boot: 1, seq, oldest: 0, ltime: seq, name, payload, kind }
    }

    /// A test receiver that returns the sequence numbers delivered after each arrival.
    struct Listener {
        seen: SeenSet,
        order: ReorderBuffer,
    }

    impl Listener {
        fn new() -> Self {
            Self { seen: SeenSet::default(), order: ReorderBuffer::default() }
        }

        fn receive(&mut self, at: u64, seq: u64) -> Vec<u64> {
            assert!(self.seen.insert(seq));
            numbers(&self.order.push(Mono(at), item(seq, 0), self.seen.next()))
        }
    }

    fn numbers(delivered: &[BroadcastItem]) -> Vec<u64> {
        delivered.iter().map(|item| item.seq).collect()
    }

    fn after(wait: Duration) -> Mono {
        Mono(0).after(wait)
    }

    #[test]
    fn out_of_order_event_waits_for_predecessor() {
        let mut listener = Listener::new();
        let delivered: Vec<Vec<u64>> = [0, 2, 3, 1, 4, 6, 5].map(|seq| listener.receive(0, seq)).into();
        assert_eq!(delivered, [vec![0], vec![], vec![], vec![1, 2, 3], vec![4], vec![], vec![5, 6]]);
        assert!(listener.order.early.is_empty() && listener.order.bytes == 0);
    }

    #[test]
    fn missing_event_delays_delivery_only_until_timeout() {
        let mut listener = Listener::new();
        assert!(listener.receive(0, 1).is_empty());
        assert!(listener.order.overdue(Mono(0)).is_empty());
        assert!(listener.order.waits_since(Mono(0)));
        assert_eq!(numbers(&listener.order.overdue(after(WAIT_FOR))), [1]);
        assert!(!listener.order.waits_since(after(WAIT_FOR)));
        let later = after(WAIT_FOR).0;
        assert_eq!(listener.receive(later, 2), [2], "the gap no longer delays delivery");
        assert!(listener.receive(later, 4).is_empty(), "the next one does");
        assert_eq!(listener.receive(later, 0), [0], "a late broadcast is still delivered");
        assert_eq!(listener.receive(later, 3), [3, 4]);
        assert!(listener.order.early.is_empty() && listener.order.bytes == 0);
    }

    #[test]
    fn reorder_buffer_size_is_bounded() {
        let mut order = ReorderBuffer::default();
        let count = BYTES_MAX / 60_000 + 2;
        let delivered: Vec<BroadcastItem> =
            (1..count as u64).flat_map(|seq| order.push(Mono(0), item(seq, 60_000), 0)).collect();
        assert!(!delivered.is_empty() && delivered.is_sorted_by_key(|item| item.seq));
        assert!(order.bytes <= BYTES_MAX);
    }
}
