//! Reads ICMP "port unreachable" messages from a socket's error queue, and validates them.
//!
//! ICMP is not authenticated, but a message quotes the start of the packet that caused it. A message counts only if that
//! packet was recently sent to that address, so a forger must be able to see the traffic.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::errno::Errno;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};

use crate::socket::canonical;

/// The bytes that identify a packet. In a short-header packet they follow the flags, a connection id of eight bytes and
/// the packet number, and are always encrypted.
const SAMPLE: Range<usize> = 13..21;
/// The flag of handshake packets, in which the sample would be predictable.
const LONG_HEADER: u8 = 0x80;
/// The number of packets that are remembered. A newer packet replaces a random older one.
const SLOTS: usize = 1024;

/// Room for the error, and for the control messages that quinn has enabled. Their headers must be aligned.
#[repr(align(8))]
struct ControlBuffer([u8; 512]);

/// Keyed hashes of recently sent packets and their destinations.
pub(super) struct SentPackets {
    key: RandomState,
    slots: Box<[AtomicU64]>,
}

impl Default for SentPackets {
    fn default() -> Self {
        Self { key: RandomState::new(), slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl SentPackets {
    pub(super) fn record(&self, to: SocketAddr, packet: &[u8]) {
        if let Some((slot, hash)) = self.locate(to, packet) {
            slot.store(hash, Ordering::Relaxed);
        }
    }

    /// Returns whether `packet` was sent to `to`, and forgets it, so that a message cannot be replayed.
    fn take(&self, to: SocketAddr, packet: &[u8]) -> bool {
        self.locate(to, packet)
            .is_some_and(|(slot, hash)| slot.compare_exchange(hash, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok())
    }

    fn locate(&self, to: SocketAddr, packet: &[u8]) -> Option<(&AtomicU64, u64)> {
        let sample = packet.get(SAMPLE).filter(|_| packet[0] & LONG_HEADER == 0)?;
        let hash = self.key.hash_one((canonical(to), sample));
        Some((&self.slots[hash as usize % SLOTS], hash))
    }
}

/// Makes the kernel queue the ICMP messages for `socket`.
pub(super) fn enable(socket: &UdpSocket) -> io::Result<()> {
    if socket.local_addr()?.is_ipv6() {
        setsockopt(socket, sockopt::Ipv6RecvErr, &true)?;
    }
    // An IPv6 socket needs this for its IPv4 peers.
    Ok(setsockopt(socket, sockopt::Ipv4RecvErr, &true)?)
}

/// Reads one queued error. Returns the address if the error is a valid report of a closed port. Fails if the queue is
/// empty.
pub(super) fn read(socket: &UdpSocket, sent: &SentPackets) -> io::Result<Option<SocketAddr>> {
    let (mut quoted, mut control) = ([0; SAMPLE.end], ControlBuffer([0; 512]));
    let mut buffers = [IoSliceMut::new(&mut quoted)];
    let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
    let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut buffers, Some(&mut control.0), flags)?;
    let is_refusal = message.cmsgs().into_iter().flatten().any(|control| match control {
        ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
            error.ee_errno == Errno::ECONNREFUSED as u32
        }
        _ => false,
    });
    let to = message.address.and_then(|address| match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
        (Some(v4), _) => Some(SocketAddr::from(*v4)),
        (_, v6) => v6.map(|v6| SocketAddr::from(*v6)),
    });
    let length = message.bytes.min(SAMPLE.end);
    Ok(to.filter(|to| is_refusal && sent.take(*to, &quoted[..length])).map(canonical))
}

/// Returns whether `error` is one by which a send or a read announces an ICMP message about an earlier packet.
pub(super) fn may_have_caused(error: &io::Error) -> bool {
    use Errno as E;
    matches!(
        error.raw_os_error().map(Errno::from_raw),
        Some(
            E::ECONNREFUSED
                | E::EHOSTUNREACH
                | E::ENETUNREACH
                | E::EHOSTDOWN
                | E::ENONET
                | E::EMSGSIZE
                | E::EPROTO
                | E::ENOPROTOOPT
                | E::EOPNOTSUPP
                | E::EACCES
        )
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packet_that_was_sent_to_the_address_is_accepted_and_only_once() {
        let (leader, other) = ("10.0.0.1:7373".parse().unwrap(), "10.0.0.2:7373".parse().unwrap());
        let (sent, packet) = (SentPackets::default(), [0x41; 40]);
        let mut guessed = packet;
        guessed[SAMPLE.end - 1] ^= 1;
        sent.record(leader, &packet);
        assert!(!sent.take(leader, &guessed));
        assert!(!sent.take(leader, &packet[..SAMPLE.end - 1]));
        assert!(!sent.take(leader, &[]));
        assert!(!sent.take(other, &packet), "a peer knows the packets that it has received");
        assert!(sent.take("[::ffff:10.0.0.1]:7373".parse().unwrap(), &packet));
        assert!(!sent.take(leader, &packet));
    }

    #[test]
    fn handshake_packet_is_not_accepted() {
        let (sent, addr, packet) = (SentPackets::default(), "10.0.0.1:7373".parse().unwrap(), [0xc1; 40]);
        sent.record(addr, &packet);
        assert!(!sent.take(addr, &packet));
    }
}
