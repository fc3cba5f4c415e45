//! Joins consecutive batches of packets, so that a bulk transfer needs fewer system calls.
//!
//! quinn passes at most ten packets to the socket at a time. With Ethernet's packet size, segmentation offload (GSO)
//! takes four times as many, and most of the kernel's cost is for each call, at both ends.

use std::net::{IpAddr, SocketAddr};

use quinn::udp::{EcnCodepoint, Transmit};

/// The number of packets in the largest batch of quinn. After a smaller one, the connection has no more to send.
const FULL_BATCH_PACKETS: usize = 10;
/// The kernel's limit for the bytes of one call, less the headers of IPv6 and UDP.
const BYTES_MAX: usize = u16::MAX as usize - 48;

/// Packets of equal size to one destination that wait for more.
#[derive(Debug)]
pub(super) struct Run {
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
    packet_bytes: usize,
    contents: Vec<u8>,
    bytes_max: usize,
}

impl Run {
    /// Starts a run with `transmit`, if another batch is likely to follow and would fit. The socket can send
    /// `packets_max` packets in one call.
    pub(super) fn start(transmit: &Transmit<'_>, packets_max: usize) -> Option<Self> {
        let &Transmit { destination, ecn, contents, segment_size, src_ip } = transmit;
        let packet_bytes = segment_size.filter(|bytes| contents.len() == bytes * FULL_BATCH_PACKETS)?;
        let bytes_max = BYTES_MAX.min(packet_bytes * packets_max);
        if 2 * contents.len() > bytes_max {
            return None;
        }
        let mut run =
            Self { destination, ecn, src_ip, packet_bytes, contents: Vec::with_capacity(bytes_max), bytes_max };
        run.contents.extend_from_slice(contents);
        Some(run)
    }

    /// Adds `transmit` if it continues this run, and returns whether it did.
    pub(super) fn extend(&mut self, transmit: &Transmit<'_>) -> bool {
        let has_same_header =
            (transmit.destination, transmit.ecn, transmit.src_ip) == (self.destination, self.ecn, self.src_ip);
        // Only the last packet of a call may be shorter than the others.
        let has_same_size = match transmit.segment_size {
            Some(bytes) => bytes == self.packet_bytes,
            None => transmit.contents.len() <= self.packet_bytes,
        };
        let fits = self.contents.len().is_multiple_of(self.packet_bytes)
            && self.contents.len() + transmit.contents.len() <= self.bytes_max;
        let continues = has_same_header && has_same_size && fits;
        if continues {
            self.contents.extend_from_slice(transmit.contents);
        }
        continues
    }

    /// Returns whether another full batch is likely to follow, and would fit.
    pub(super) fn expects_more(&self) -> bool {
        let batch_bytes = self.packet_bytes * FULL_BATCH_PACKETS;
        self.contents.len().is_multiple_of(batch_bytes) && self.contents.len() + batch_bytes <= self.bytes_max
    }

    pub(super) fn len(&self) -> usize {
        self.contents.len()
    }

    pub(super) fn transmit(&self) -> Transmit<'_> {
        let &Self { destination, ecn, src_ip, packet_bytes, .. } = self;
        Transmit { destination, ecn, contents: &self.contents, segment_size: Some(packet_bytes), src_ip }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(port: u16, contents: &[u8], segment_size: Option<usize>) -> Transmit<'_> {
        Transmit { destination: ([127, 0, 0, 1], port).into(), ecn: None, contents, segment_size, src_ip: None }
    }

    #[test]
    fn only_a_full_batch_with_room_for_another_waits() {
        assert!(Run::start(&batch(1, &[0; 14_000], Some(1_400)), 64).is_some());
        assert!(Run::start(&batch(1, &[0; 13_999], Some(1_400)), 64).is_none());
        assert!(Run::start(&batch(1, &[0; 1_400], None), 64).is_none());
        assert!(Run::start(&batch(1, &[0; 64_000], Some(6_400)), 64).is_none());
        assert!(Run::start(&batch(1, &[0; 14_000], Some(1_400)), 1).is_none(), "without segmentation offload");
    }

    #[test]
    fn run_keeps_the_boundaries_and_the_destination_of_its_packets() {
        let full = [1; 14_000];
        let mut run = Run::start(&batch(1, &full, Some(1_400)), 64).unwrap();
        assert!(!run.extend(&batch(2, &full, Some(1_400))));
        assert!(!run.extend(&batch(1, &full, Some(1_000))));
        assert!(!run.extend(&batch(1, &[2; 1_401], None)));
        assert!(run.extend(&batch(1, &full, Some(1_400))) && run.expects_more());
        assert!(run.extend(&batch(1, &[2; 100], None)) && !run.expects_more());
        assert!(!run.extend(&batch(1, &[3; 100], None)), "a short packet must be the last");
        assert_eq!(run.transmit().contents, [&full[..], &full, &[2; 100]].concat());
    }

    #[test]
    fn run_stays_within_the_limits_of_one_call() {
        for (packet_bytes, batches) in [(1_452, 4), (1_200, 5), (500, 6)] {
            let contents = vec![0; packet_bytes * FULL_BATCH_PACKETS];
            let full = batch(1, &contents, Some(packet_bytes));
            let mut run = Run::start(&full, 64).unwrap();
            while run.expects_more() {
                assert!(run.extend(&full));
            }
            assert!(!run.extend(&full));
            assert_eq!(run.len(), contents.len() * batches);
        }
    }
}
