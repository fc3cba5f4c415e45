//! Encoding of a gossip datagram: a packet of foca (the SWIM library), with member records piggybacked in the remaining
//! space.
//!
//! ```text
//! datagram  version u8 = 2 | foca length u16 | foca packet | record*        at most 1150 bytes in total
//! record    length u16 | record (see `record`)
//! ```
//!
//! A packet is fully decoded before foca sees it, so that invalid updates can be filtered out.

use crate::codec::PacketCodec;
use crate::entry::SwimState;
use crate::identity::Identity;
use crate::record::Record;
use crate::wire::{self, Malformed};
use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, State};

/// Maximum size of a gossip datagram in bytes: the payload of a 1200-byte QUIC packet with the longest connection ids.
/// The size is not configurable, because it must be the same on all members.
pub const PACKET_BYTES_MAX: usize = 1150;

const PREFIX_BYTES: usize = 1 + 2;

/// Maximum size of the part of a datagram that foca, the SWIM library, writes. The size must be constant, because foca
/// asserts that its buffer size never changes.
pub(crate) const FOCA_BYTES_MAX: usize = PACKET_BYTES_MAX - PREFIX_BYTES;

/// A decoded foca packet.
#[derive(Debug)]
pub(crate) struct FocaPacket {
    pub(crate) header: Header<Identity>,
    pub(crate) members: Vec<Member<Identity>>,
}

/// A decoded gossip datagram.
#[derive(Debug)]
pub(crate) struct Packet {
    pub(crate) foca: FocaPacket,
    pub(crate) records: Vec<Record>,
}

/// Starts a datagram with a foca packet. Add records with [`append`].
pub(crate) fn wrap(foca: &[u8]) -> Vec<u8> {
    let len = u16::try_from(foca.len()).expect("foca keeps its packet size");
    assert!(foca.len() <= FOCA_BYTES_MAX, "foca keeps its packet size");
    let mut out = Vec::with_capacity(PACKET_BYTES_MAX);
    out.put_u8(wire::VERSION);
    out.put_u16(len);
    out.put_slice(foca);
    out
}

/// Appends an encoded record if it fits, and returns whether it did.
pub(crate) fn append(packet: &mut Vec<u8>, record: &[u8]) -> bool {
    if packet.len() + 2 + record.len() > PACKET_BYTES_MAX {
        return false;
    }
    packet.put_u16(u16::try_from(record.len()).expect("shorter than a packet"));
    packet.put_slice(record);
    true
}

/// Decodes a complete datagram.
pub(crate) fn decode(mut bytes: &[u8]) -> wire::Result<Packet> {
    if bytes.len() > PACKET_BYTES_MAX {
        return Err(Malformed("datagram of more than 1150 bytes"));
    }
    wire::get_version(&mut bytes)?;
    let len = usize::from(bytes.try_get_u16()?);
    if bytes.len() < len {
        return Err(Malformed("ends early"));
    }
    let (foca, mut rest) = bytes.split_at(len);
    let foca = decode_foca(foca)?;
    let mut records = Vec::new();
    while !rest.is_empty() {
        let len = usize::from(rest.try_get_u16()?);
        if rest.len() < len {
            return Err(Malformed("ends early"));
        }
        let (mut record, after) = rest.split_at(len);
        records.push(Record::decode(&mut record)?);
        if !record.is_empty() {
            return Err(Malformed("bytes after a record"));
        }
        rest = after;
    }
    Ok(Packet { foca, records })
}

/// Returns the foca packet within a datagram that was already validated.
pub(crate) fn foca_bytes(datagram: &[u8]) -> &[u8] {
    match datagram {
        [_, high, low, rest @ ..] => rest.get(..usize::from(u16::from_be_bytes([*high, *low]))).unwrap_or(rest),
        _ => &[],
    }
}

fn decode_foca(mut bytes: &[u8]) -> wire::Result<FocaPacket> {
    let header = PacketCodec.decode_header(&mut bytes)?;
    let mut members = Vec::new();
    match header.message {
        // Correct peers never use the broadcast feature of foca, the SWIM library. Member records follow foca's packet
        // in the datagram instead.
        Message::Broadcast => return Err(Malformed("foca broadcasts are not part of this protocol")),
        Message::Announce | Message::TurnUndead => {}
        _ => {
            if bytes.has_remaining() {
                for _ in 0..bytes.try_get_u16()? {
                    members.push(PacketCodec.decode_member(&mut bytes)?);
                }
            }
        }
    }
    if bytes.has_remaining() {
        return Err(Malformed("bytes after the members"));
    }
    Ok(FocaPacket { header, members })
}

/// Adds an update to an outgoing packet. The update says that the recipient is suspected, so that the recipient
/// responds with a refutation. Returns `None` if the recipient is not suspect, or if the packet already has an update
/// about the recipient.
pub(crate) fn with_suspicion(foca: &[u8], seen: &SwimState) -> Option<Vec<u8>> {
    if seen.liveness != State::Suspect {
        return None;
    }
    let mut packet = decode_foca(foca).ok()?;
    if packet.members.iter().any(|member| *member.id() == seen.identity) {
        return None;
    }
    packet.members.insert(0, Member::new(seen.identity, seen.incarnation, State::Suspect));
    let mut bytes = packet.encode().ok()?;
    while bytes.len() > FOCA_BYTES_MAX {
        // Drop the last update to make space. That update is gossiped several times, so it loses only one transmission.
        // Push/pull also spreads it.
        packet.members.pop()?;
        bytes = packet.encode().ok()?;
    }
    Some(bytes)
}

/// Addresses an outgoing foca packet to another member.
pub(crate) fn readdress(mut foca: &[u8], to: Identity) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(foca.len());
    let mut header = PacketCodec.decode_header(&mut foca).ok()?;
    // The recipient ignores the address, and one of another family might not fit into a full packet.
    header.dst = Identity { compact_addr: header.dst.compact_addr, ..to };
    PacketCodec.encode_header(&header, &mut out).ok()?;
    out.put_slice(foca);
    Some(out)
}

/// Frees `bytes` bytes in an outgoing foca packet by removing updates, starting with alive updates. A removed update
/// loses one of its transmissions.
pub(crate) fn free_space(foca: &[u8], bytes: usize) -> Option<Vec<u8>> {
    let mut packet = decode_foca(foca).ok()?;
    let limit = FOCA_BYTES_MAX.checked_sub(bytes)?;
    // Updates are removed from the end, so move the alive updates there. The sort is stable, so alive updates keep
    // their order, and so do the other updates. Within each group, the update that foca placed last is removed first.
    packet.members.sort_by_key(|member| member.state() == State::Alive);
    let mut out = packet.encode().ok()?;
    while out.len() > limit {
        packet.members.pop()?;
        out = packet.encode().ok()?;
    }
    Some(out)
}

/// Removes the updates for which `is_withheld` returns `true` from an outgoing foca packet.
pub(crate) fn without_updates(foca: &[u8], is_withheld: impl Fn(&Member<Identity>) -> bool) -> Option<Vec<u8>> {
    let mut packet = decode_foca(foca).ok()?;
    let count = packet.members.len();
    packet.members.retain(|member| !is_withheld(member));
    packet.encode().ok().filter(|_| packet.members.len() < count)
}

/// Returns whether an outgoing datagram only carries gossip, and is not a probe or an ack. Such a datagram is not worth
/// sending to a peer that is not connected.
#[must_use]
pub fn is_pure_gossip(datagram: &[u8]) -> bool {
    own_header(foca_bytes(datagram)).is_some_and(|header| header.message == Message::Gossip)
}

/// Decodes the header of a packet that the local foca instance produced.
pub(crate) fn own_header(mut foca: &[u8]) -> Option<Header<Identity>> {
    PacketCodec.decode_header(&mut foca).ok()
}

impl FocaPacket {
    /// Encodes the packet, for example to pass it to foca after filtering.
    pub(crate) fn encode(&self) -> wire::Result<Vec<u8>> {
        let mut out = Vec::with_capacity(PACKET_BYTES_MAX);
        PacketCodec.encode_header(&self.header, &mut out)?;
        if !matches!(self.header.message, Message::Announce | Message::TurnUndead) {
            out.put_u16(u16::try_from(self.members.len()).map_err(|_| Malformed("too many members"))?);
            for member in &self.members {
                PacketCodec.encode_member(member, &mut out)?;
            }
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ProcessRun;

    fn identity(node: u64) -> Identity {
        Identity {
            node,
            run: ProcessRun { epoch: 1, boot: 1 },
            renewal: 0,
            compact_addr: crate::compact_addr::CompactAddr::V4([10, 0, 0, 1], 7373),
        }
    }

    /// To make space for a leave intent, alive updates are removed before suspect and down updates.
    #[test]
    fn freeing_packet_space_drops_alive_updates_first() {
        let header = Header { src: identity(1), src_incarnation: 0, dst: identity(2), message: Message::Gossip };
        let state = |n: u64| [State::Alive, State::Suspect, State::Down][(n % 3) as usize];
        let members: Vec<_> = (3..31).map(|n| Member::new(identity(n), 0, state(n))).collect();
        let count = |members: &[Member<Identity>], of: State| members.iter().filter(|m| m.state() == of).count();
        let full = FocaPacket { header, members }.encode().unwrap();
        assert!(full.len() <= FOCA_BYTES_MAX && full.len() + 38 > FOCA_BYTES_MAX, "{} bytes", full.len());
        let shorter = free_space(&full, 200).unwrap();
        assert!(shorter.len() + 200 <= FOCA_BYTES_MAX);
        let left = decode_foca(&shorter).unwrap().members;
        let all = decode_foca(&full).unwrap().members;
        assert_eq!(count(&left, State::Suspect), count(&all, State::Suspect));
        assert_eq!(count(&left, State::Down), count(&all, State::Down));
        assert!(count(&left, State::Alive) < count(&all, State::Alive));
        // A packet that already fits is only reordered. An impossible request returns `None`.
        assert_eq!(free_space(&shorter, 200).map(|bytes| bytes.len()), Some(shorter.len()));
        assert_eq!(free_space(&full, FOCA_BYTES_MAX), None);
    }
}
