//! Checkpoint markers: configuration entries that leave the membership unchanged and mark a point at which the log can
//! be trimmed.
//!
//! A marker repeats the current Raft configuration. It also repeats the settings from the bootstrap entry, which are
//! stored nowhere else. A trimmed log can therefore start with a marker. Every member takes a checkpoint after applying
//! a marker.
//!
//! The Raft core treats a marker as an ordinary configuration entry and ignores the extra fields. So do releases at
//! feature level 2 (an older cluster-wide format version). A marker is accepted even when the disk is full.

use quorate_protocol::codec::{self, Malformed};
use quorate_protocol::retention::Policy;
use quorate_raft::{Configuration, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum payload size of a checkpoint marker, an entry at which the log can be trimmed. This is the largest
/// payload that a leader sends to a member whose disk is full.
pub const PAYLOAD_BYTES_MAX: usize = 3 << 10;
const VERSION: u32 = 1;

/// The fields that a checkpoint marker carries in addition to the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckpointMarker {
    /// The format version.
    pub v: u32,
    /// The maximum size of a record value in this log, fixed at bootstrap.
    pub record_bytes_max: u64,
    /// The total time during which the log had a leader, in microseconds. Leases expire by this clock.
    pub running_us: u64,
    /// The new first readable offset, if it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first: Option<u64>,
    /// The timestamp up to which records have been deleted by age, if it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aged_us: Option<i64>,
    /// The new retention policy, if it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<Policy>,
}

/// The encoded form of a checkpoint marker: the Raft configuration fields that older releases read, plus one extra key
/// for the marker's own fields.
#[derive(Serialize)]
struct MarkerPayload<'a> {
    voters: &'a BTreeSet<NodeId>,
    outgoing: &'a BTreeSet<NodeId>,
    learners: &'a BTreeSet<NodeId>,
    milestone: &'a CheckpointMarker,
}

#[derive(Deserialize)]
struct DecodedPayload {
    milestone: Option<CheckpointMarker>,
}

impl CheckpointMarker {
    /// Creates a marker that leaves the retention state unchanged.
    #[must_use]
    pub fn new(record_bytes_max: u64, lease_clock_us: u64) -> Self {
        Self { v: VERSION, record_bytes_max, running_us: lease_clock_us, first: None, aged_us: None, keep: None }
    }

    /// Encodes the marker and `configuration` as an entry payload.
    #[must_use]
    pub fn encode(&self, configuration: &Configuration) -> Vec<u8> {
        let Configuration { voters, outgoing, learners } = configuration;
        codec::encode_named(&MarkerPayload { voters, outgoing, learners, milestone: self })
    }

    /// Decodes the marker from the payload of a configuration entry. Returns `None` for an ordinary membership change.
    ///
    /// # Errors
    /// Fails if the payload is malformed or was written by a newer release.
    pub fn of(payload: &[u8]) -> Result<Option<Self>, Malformed> {
        if !is_marker(payload) {
            return Ok(None);
        }
        let read: DecodedPayload = codec::decode(payload, "milestone")?;
        match read.milestone {
            Some(marker) if marker.v != VERSION => Err(Malformed("checkpoint marker from a newer version")),
            marker => Ok(marker),
        }
    }
}

/// Returns whether the payload of a configuration entry is a checkpoint marker. Markers are MessagePack maps, while
/// other configurations are arrays. Older releases decode both forms alike.
#[must_use]
pub fn is_marker(payload: &[u8]) -> bool {
    payload.first().is_some_and(|first| first & 0xf0 == 0x80)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group() -> Configuration {
        let node = |n| NodeId::new(n).unwrap();
        Configuration { voters: [node(1), node(2)].into(), learners: [node(3)].into(), ..Configuration::default() }
    }

    #[test]
    fn checkpoint_marker_decodes_as_plain_configuration() {
        let marker = CheckpointMarker {
            first: Some(7),
            aged_us: Some(-3),
            keep: Some(Policy::new(None, Some(5), None)),
            ..CheckpointMarker::new(1, 2)
        };
        let payload = marker.encode(&group());
        assert_eq!(codec::decode::<Configuration>(&payload, "configuration").unwrap(), group());
        assert_eq!(CheckpointMarker::of(&payload).unwrap(), Some(marker));
        assert_eq!(CheckpointMarker::of(&codec::encode(&group())).unwrap(), None);
    }

    /// A checkpoint marker is an entry at which the log can be trimmed. Even with the largest Raft group and all
    /// optional fields, a marker is small enough to be sent to a member whose disk is full.
    #[test]
    fn largest_checkpoint_marker_fits_payload_limit() {
        let nodes = |from: u64| (from..from + 32).map(|n| NodeId::new(u64::MAX - n).unwrap()).collect();
        let group = Configuration { voters: nodes(0), learners: nodes(100), ..Configuration::default() };
        let keep = Some(Policy::new(Some(u64::MAX), Some(u64::MAX), Some(u64::MAX)));
        let most = CheckpointMarker {
            first: Some(u64::MAX),
            aged_us: Some(i64::MIN),
            keep,
            ..CheckpointMarker::new(u64::MAX, u64::MAX)
        };
        assert!(most.encode(&group).len() <= PAYLOAD_BYTES_MAX);
    }

    #[test]
    fn checkpoint_marker_from_newer_version_is_rejected() {
        #[derive(Serialize)]
        struct Later {
            voters: BTreeSet<NodeId>,
            milestone: std::collections::BTreeMap<&'static str, u64>,
        }
        for more in [
            [("v", 2), ("record_bytes_max", 1), ("running_us", 1), ("first", 1)],
            [("v", 1), ("record_bytes_max", 1), ("running_us", 1), ("then", 1)],
        ] {
            let payload = codec::encode_named(&Later { voters: group().voters, milestone: more.into() });
            assert!(CheckpointMarker::of(&payload).is_err());
        }
    }
}
