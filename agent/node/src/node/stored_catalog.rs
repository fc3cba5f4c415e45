//! The content of an agent's catalog file: the catalog, and what only this disk knows about shards.

use crate::machine::catalog::Catalog;
use quorate_protocol::codec::{self, Malformed};
use quorate_raft::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The catalog as an agent stores it. The default is the content before the first catalog arrives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredCatalog {
    /// The id of the main log that the catalog belongs to.
    pub main_log: Option<[u8; 16]>,
    /// The newest catalog that this agent has accepted.
    pub catalog: Catalog,
    /// The seeds of the logs for which this disk has had a folder, oldest first. A second folder for such a log would
    /// have forgotten the votes of the first.
    pub created: Vec<u64>,
    /// The votes of the replicas that have moved away, by seed. An item permits one new folder for that log, and is
    /// removed before the folder opens.
    pub kept: BTreeMap<u64, KeptVote>,
    /// The index and term of the vote floors that replicas have inherited from `kept`, by seed. An item is removed when
    /// its replica reaches the floor, or really loses entries.
    pub inherited_floors: BTreeMap<u64, (u64, u64)>,
    /// The version of the newest readmission that has become an item of `kept`. Each permits only one new folder.
    pub readmitted_until: u64,
}

/// What remains of a replica that has moved away. A member that missed the move may still count this agent as a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptVote {
    pub(crate) term: u64,
    pub(crate) vote: Option<NodeId>,
    /// The index and term of the last entry that the replica may have acknowledged.
    pub(crate) last: (u64, u64),
}

#[derive(Serialize, Deserialize)]
struct Encoded {
    main_log: Option<[u8; 16]>,
    #[serde(with = "serde_bytes")]
    catalog: Vec<u8>,
    created: Vec<u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    kept: BTreeMap<u64, KeptVote>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    inherited_floors: BTreeMap<u64, (u64, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    readmitted_until: Option<u64>,
}

impl StoredCatalog {
    /// Encodes the content as MessagePack with field names.
    pub fn encode(&self) -> Vec<u8> {
        let Self { main_log, catalog, created, kept, inherited_floors, readmitted_until } = self.clone();
        let (catalog, readmitted_until) = (catalog.encode(), Some(readmitted_until).filter(|version| *version > 0));
        codec::encode_named(&Encoded { main_log, catalog, created, kept, inherited_floors, readmitted_until })
    }

    /// Decodes the content of the catalog file.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let Encoded { main_log, catalog, created, kept, inherited_floors, readmitted_until } =
            codec::decode(bytes, "catalog file")?;
        let (catalog, readmitted_until) = (Catalog::decode(&catalog)?, readmitted_until.unwrap_or(0));
        Ok(Self { main_log, catalog, created, kept, inherited_floors, readmitted_until })
    }
}
