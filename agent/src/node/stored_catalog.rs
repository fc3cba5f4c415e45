//! The content of an agent's catalog file: the catalog, and what only this disk knows about shards.

use crate::codec::{self, Malformed};
use crate::machine::catalog::Catalog;
use serde::{Deserialize, Serialize};

/// The catalog as an agent stores it. The default is the content before the first catalog arrives.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredCatalog {
    /// The id of the main log that the catalog belongs to.
    pub(crate) main_log: Option<[u8; 16]>,
    pub(crate) catalog: Catalog,
    /// The seeds of the logs for which this disk has had a folder, oldest first. A second folder for such a log would
    /// have forgotten the votes of the first.
    pub(crate) created: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
struct Encoded {
    main_log: Option<[u8; 16]>,
    #[serde(with = "serde_bytes")]
    catalog: Vec<u8>,
    created: Vec<u64>,
}

impl StoredCatalog {
    /// Encodes the content as MessagePack with field names.
    #[cfg_attr(not(any(feature = "agent", feature = "sim", test)), expect(dead_code, reason = "only shells store it"))]
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Self { main_log, catalog, created } = self;
        codec::encode_named(&Encoded { main_log: *main_log, catalog: catalog.encode(), created: created.clone() })
    }

    #[cfg_attr(not(any(feature = "agent", feature = "sim", test)), expect(dead_code, reason = "only shells store it"))]
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let Encoded { main_log, catalog, created } = codec::decode(bytes, "catalog file")?;
        Ok(Self { main_log, catalog: Catalog::decode(&catalog)?, created })
    }
}
