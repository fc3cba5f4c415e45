//! A member record: the metadata that a member publishes about itself, piggybacked on foca's updates.
//!
//! ```text
//! node u64 | epoch u64 | boot u64 | lamport u64 | intent u8 (0 stays, 1 leaves) | address | name | version | tags
//! name, version: length u8, bytes;  tags: see `tag_store`
//! ```
//!
//! Liveness is tracked by foca, not by records. Records are not signed, so one that did not arrive on its member's own
//! connection is unverified. A member refutes a forged record by publishing one with a later Lamport time.

use crate::compact_addr::CompactAddr;
use crate::member::{is_name, is_version};
use crate::tag_store::TagUpdate;
use crate::text::Text;
use crate::types::ProcessRun;
use crate::wire::{self, Malformed};
use bytes::{Buf, BufMut};

/// Lamport times from this value on are rejected, so that a malicious peer cannot exhaust the clock's range.
pub(crate) const LAMPORT_LIMIT: u64 = 1 << 62;
/// Lamport times received from peers never advance the local clock beyond this value. The upper half of the valid range
/// stays available for a member's own updates.
pub(crate) const LAMPORT_WITNESSED_MAX: u64 = 1 << 61;
/// Limits how far a gossiped record's Lamport time may be ahead of the last record that came directly from the member.
/// A larger jump is implausible: the limit corresponds to a million updates per second for half a year.
pub(crate) const RECORD_JUMP_MAX: u64 = 1 << 44;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Record {
    pub(crate) node: u64,
    pub(crate) run: ProcessRun,
    /// The Lamport time, which orders the records that a member publishes between two restarts.
    pub(crate) lamport: u64,
    /// Whether the member has announced that it is leaving. This distinguishes a member that left from one that failed.
    pub(crate) leaving: bool,
    pub(crate) compact_addr: CompactAddr,
    pub(crate) name: Text,
    pub(crate) version: Text,
    /// The tag version that this record announces. The stored tags may be older or newer.
    pub(crate) tags: TagUpdate,
}

impl Record {
    /// Returns the key that orders two records of one node. A record from after a restart wins. Ties are broken by
    /// Lamport time, then by tag version.
    pub(crate) fn rank(&self) -> (ProcessRun, u64, u64) {
        (self.run, self.lamport, self.tags.version)
    }

    /// Returns whether both records agree on `leaving`, address, name and version, and the member did not restart
    /// between them.
    pub(crate) fn same_metadata(&self, other: &Self) -> bool {
        (self.run, self.leaving, self.compact_addr) == (other.run, other.leaving, other.compact_addr)
            && (&self.name, &self.version) == (&other.name, &other.version)
    }

    /// Returns whether `other` has the same Lamport time, metadata and tags as this record. If so, `other` needs no
    /// refutation.
    pub(crate) fn matches(&self, other: &Self) -> bool {
        let same_tags = (other.tags.version, other.tags.hash) == (self.tags.version, self.tags.hash);
        self.lamport == other.lamport && self.same_metadata(other) && same_tags
    }

    pub(crate) fn encode_metadata(&self, buf: &mut impl BufMut) {
        // Write the fixed fields in one call, since this is the hot path when encoding a large table.
        let mut fixed = [0; 33];
        let (words, _) = fixed.as_chunks_mut::<8>();
        for (part, word) in [self.node, self.run.epoch, self.run.boot, self.lamport].iter().zip(words) {
            *word = part.to_be_bytes();
        }
        fixed[32] = u8::from(self.leaving);
        buf.put_slice(&fixed);
        wire::put_addr(buf, self.compact_addr);
        wire::put_text(buf, &self.name);
        wire::put_text(buf, &self.version);
    }

    pub(crate) fn encode(&self, buf: &mut impl BufMut) {
        self.encode_metadata(buf);
        self.tags.encode(buf);
    }

    /// Encodes the record, but with `tags` instead of its own tag update.
    pub(crate) fn encode_with_tags(&self, tags: &TagUpdate, buf: &mut impl BufMut) {
        self.encode_metadata(buf);
        tags.encode(buf);
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        self.encode(&mut out);
        out
    }

    /// Decodes and validates one record, leaving any following bytes in `buf`.
    pub(crate) fn decode(buf: &mut impl Buf) -> wire::Result<Self> {
        let node = wire::get_node(buf)?;
        let run = ProcessRun { epoch: buf.try_get_u64()?, boot: buf.try_get_u64()? };
        let lamport = buf.try_get_u64()?;
        if lamport >= LAMPORT_LIMIT {
            return Err(Malformed("Lamport time exceeds the limit"));
        }
        let leaving = match buf.try_get_u8()? {
            0 => false,
            1 => true,
            _ => return Err(Malformed("unknown intent")),
        };
        let compact_addr = wire::get_addr(buf)?;
        let name = wire::get_text(buf)?;
        if !is_name(&name) {
            return Err(Malformed("illegal name"));
        }
        let version = wire::get_text(buf)?;
        if !is_version(&version) {
            return Err(Malformed("illegal version"));
        }
        let tags = TagUpdate::decode(buf, lamport)?;
        Ok(Self { node, run, lamport, leaving, compact_addr, name: name.into(), version: version.into(), tags })
    }
}
