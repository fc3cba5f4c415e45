//! Stores the catalog of topics and shards in two copies, `DATA/catalog` and `DATA/catalog.copy`.
//!
//! A save atomically replaces one copy and then the other, before the node acts on the new catalog. A single damaged
//! copy therefore loses nothing.
//!
//! # Layout of each copy, version 1 (little-endian)
//!
//! | at | bytes | field |
//! |---:|---:|---|
//! | 0 | 8 | magic `QUORCATL` |
//! | 8 | 4 | version, 1 |
//! | 12 | 8 | generation: incremented with each save; the intact copy with the higher one is used |
//! | 20 | n | the content, as encoded by `StoredCatalog` |
//! | 20 + n | 4 | CRC32C of all preceding bytes; at the end in every version |

use super::archive::{CATALOG, CATALOG_COPY};
use super::files;
use crate::server::error::Error;
use quorate_node::node::{CatalogFile, StoredCatalog};
use quorate_protocol::log;
use std::path::{Path, PathBuf};

const MAGIC: [u8; 8] = *b"QUORCATL";
const VERSION: u32 = 1;
const NAMES: [&str; 2] = [CATALOG, CATALOG_COPY];
/// Read limit for a copy: many times the size of the largest catalog.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The reason why a copy cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::server) enum Unusable {
    #[error("the file is missing")]
    Missing,
    #[error("{0}")]
    Damaged(String),
    #[error("it has version {0}, which this program cannot read")]
    Newer(u32),
}

/// An intact copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) struct CatalogCopy {
    pub(in crate::server) generation: u64,
    pub(in crate::server) content: StoredCatalog,
}

fn encode(generation: u64, content: &StoredCatalog) -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &VERSION.to_le_bytes(), &generation.to_le_bytes(), &content.encode()].concat();
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Result<CatalogCopy, Unusable> {
    let damaged = |what: &str| Unusable::Damaged(what.into());
    let too_short = || damaged("the file is too short");
    let (covered, crc) = bytes.split_last_chunk().ok_or_else(too_short)?;
    let rest = covered.strip_prefix(&MAGIC).ok_or_else(|| damaged("it does not begin like a catalog file"))?;
    if u32::from_le_bytes(*crc) != crc32c::crc32c(covered) {
        return Err(damaged("the checksum does not match"));
    }
    let (version, rest) = rest.split_first_chunk().ok_or_else(too_short)?;
    if u32::from_le_bytes(*version) != VERSION {
        return Err(Unusable::Newer(u32::from_le_bytes(*version)));
    }
    let (generation, content) = rest.split_first_chunk().ok_or_else(too_short)?;
    let content = StoredCatalog::decode(content).map_err(|error| damaged(&error.to_string()))?;
    Ok(CatalogCopy { generation: u64::from_le_bytes(*generation), content })
}

/// Reads both copies in the data directory `data`, and returns each with its file name. Changes nothing.
pub(in crate::server) fn read_copies(data: &Path) -> [(&'static str, Result<CatalogCopy, Unusable>); 2] {
    NAMES.map(|name| (name, read_copy(&data.join(name))))
}

/// Reads the copy in the file `path`.
pub(in crate::server) fn read_copy(path: &Path) -> Result<CatalogCopy, Unusable> {
    match files::read_up_to(path, FILE_BYTES_MAX) {
        Ok(bytes) => bytes.map_or(Err(Unusable::Missing), |bytes| decode(&bytes)),
        Err(error) => {
            let [what, _] = error.what_and_next();
            Err(Unusable::Damaged(what))
        }
    }
}

/// Returns the newer of the intact copies.
pub(in crate::server) fn newest<'a>(copies: &'a [(&str, Result<CatalogCopy, Unusable>)]) -> Option<&'a CatalogCopy> {
    copies.iter().filter_map(|(_, copy)| copy.as_ref().ok()).max_by_key(|copy| copy.generation)
}

/// Writes the catalog file of a locked data directory.
#[derive(Debug)]
pub(in crate::server) struct CatalogStore {
    data: PathBuf,
    generation: u64,
    /// Whether the main log has the mark that a catalog was stored.
    is_marked: bool,
}

impl CatalogStore {
    /// Reads the catalog, and repairs a copy that is damaged or older than the other. `is_marked` says whether the main
    /// log has the mark that a catalog was stored.
    ///
    /// # Errors
    /// Fails only if a newer version wrote the file.
    pub(in crate::server) fn open(data: &Path, is_marked: bool) -> Result<(Self, CatalogFile), Error> {
        let copies = read_copies(data);
        for (name, copy) in &copies {
            if let Err(newer @ Unusable::Newer(_)) = copy {
                let what = format!("cannot be used ({newer})");
                return Err(Error::Foreign { path: data.join(name), what, next: "install the version that wrote it" });
            }
        }
        let store = Self { data: data.into(), generation: 0, is_marked };
        let Some(newest) = newest(&copies) else {
            if !is_marked && copies.iter().all(|(_, copy)| *copy == Err(Unusable::Missing)) {
                return Ok((store, CatalogFile::Absent));
            }
            for (name, why) in copies.iter().filter_map(|(name, copy)| Some((name, copy.as_ref().err()?))) {
                log::error!("cannot use {} ({why}); the shards wait for the catalog", data.join(name).display());
            }
            return Ok((store, CatalogFile::Lost));
        };
        // The node acts on the newer copy. If that copy were damaged later, the older one would undo the change.
        for (name, copy) in copies.iter().filter(|(_, copy)| copy.as_ref() != Ok(newest)) {
            match (files::write(data, name, &encode(newest.generation, &newest.content)), copy) {
                (Err(error), _) => log::warn!("cannot repair a copy of the catalog: {error}"),
                (Ok(()), Err(why)) => {
                    log::warn!("{} was damaged and has been repaired: {why}", data.join(name).display());
                }
                (Ok(()), Ok(_)) => {}
            }
        }
        Ok((Self { generation: newest.generation, ..store }, CatalogFile::Found(newest.content.clone())))
    }

    /// Durably replaces the catalog. `mark` must durably mark the main log, and is called if the log has no mark yet.
    pub(in crate::server) fn save(
        &mut self,
        content: &StoredCatalog,
        mark: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !self.is_marked {
            // A mark without a file would look like a lost catalog after a crash. A catalog without a mark would let an
            // older version ignore the shards. An empty catalog has neither problem.
            if self.generation == 0 {
                self.write(&StoredCatalog::default())?;
            }
            mark()?;
            self.is_marked = true;
        }
        self.write(content)
    }

    fn write(&mut self, content: &StoredCatalog) -> Result<(), Error> {
        self.generation = self.generation.saturating_add(1);
        let bytes = encode(self.generation, content);
        NAMES.iter().try_for_each(|name| files::write(&self.data, name, &bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_node::machine::catalog::{Catalog, Content, Holder, Phase, Shard, Topic};
    use quorate_protocol::topics::TopicOptions;
    use quorate_raft::NodeId;
    use std::assert_matches;
    use std::fs;
    use std::time::Duration;

    fn content(seed: u64) -> StoredCatalog {
        StoredCatalog { main_log: Some([1; 16]), created: vec![seed], ..StoredCatalog::default() }
    }

    fn load(data: &Path, is_marked: bool) -> CatalogFile {
        CatalogStore::open(data, is_marked).unwrap().1
    }

    #[test]
    fn empty_catalog_is_durable_before_the_main_log_is_marked() {
        let data = tempfile::tempdir().unwrap();
        let (mut store, file) = CatalogStore::open(data.path(), false).unwrap();
        assert_matches!(file, CatalogFile::Absent);
        assert_matches!(load(data.path(), true), CatalogFile::Lost);
        store.save(&content(1), || Err(Error::Stopped("crash".into()))).unwrap_err();
        assert_matches!(load(data.path(), true), CatalogFile::Found(found) if found == StoredCatalog::default());
        store.save(&content(1), || Ok(())).unwrap();
        store.save(&content(2), || panic!("the log is marked")).unwrap();
        assert_matches!(load(data.path(), true), CatalogFile::Found(found) if found == content(2));
    }

    #[test]
    fn newer_intact_copy_is_used_and_repairs_the_other() {
        let (old, new) = (encode(1, &content(1)), encode(2, &content(2)));
        for other in [&old[..], &new[1..], &[]] {
            for names in [NAMES, [CATALOG_COPY, CATALOG]] {
                let data = tempfile::tempdir().unwrap();
                fs::write(data.path().join(names[0]), &new).unwrap();
                fs::write(data.path().join(names[1]), other).unwrap();
                assert_matches!(load(data.path(), true), CatalogFile::Found(found) if found == content(2));
                assert_eq!(fs::read(data.path().join(names[1])).unwrap(), new);
            }
        }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let good = encode(7, &content(1));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_matches!(decode(&bad), Err(Unusable::Damaged(_)), "bit {bit}");
        }
    }

    /// The checksum is computed after the mutation, so that the input reaches the decoders behind it.
    #[test]
    fn fuzzed_copy_round_trips_or_is_rejected() {
        let seconds = std::env::var("QUORATE_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
        let time = seconds.map_or(Duration::from_millis(500), Duration::from_secs);
        let example = encode(7, &StoredCatalog { catalog: catalog_with_one_topic(), ..content(1) });
        assert!(decode(&example).is_ok());
        bolero::check!().with_test_time(time).with_type::<(Vec<(u16, u8)>, u16)>().for_each(|(edits, cut)| {
            let len = example.len() - 4;
            let mut bytes = example[..len].to_vec();
            edits.iter().take(4).for_each(|(at, value)| bytes[usize::from(*at) % len] = *value);
            bytes.truncate(if cut % 3 == 0 { usize::from(*cut) % len } else { len });
            let _ = decode(&bytes);
            bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
            if let Ok(copy) = decode(&bytes) {
                assert_eq!(decode(&encode(copy.generation, &copy.content)), Ok(copy));
            }
        });
    }

    fn catalog_with_one_topic() -> Catalog {
        let options = TopicOptions::new(1);
        let topic = Topic {
            first_shard: 1,
            options,
            nonce: [3; 16],
            record_bytes_max: 9,
            phase: Phase::Ready,
            alias: None,
            kafka: Default::default(),
            kafka_config: Default::default(),
        };
        let shard = Shard {
            log_id: [4; 16],
            initial_members: [(NodeId::new(7).unwrap(), "a1".into())].into(),
            target: vec![NodeId::new(7).unwrap()],
            holders: [NodeId::new(7).unwrap()].into(),
            ..Shard::default()
        };
        let content = Content {
            version: 5,
            level: 8,
            last_shard: 1,
            topics: [("orders".into(), topic)].into(),
            shards: [(1, shard)].into(),
            holders: [(NodeId::new(7).unwrap(), Holder { name: "a1".into(), is_draining: false, is_gone: false })]
                .into(),
            ..Content::default()
        };
        Catalog::decode(&quorate_protocol::codec::encode_named(&content)).unwrap()
    }

    #[test]
    fn copy_of_a_newer_version_is_never_overwritten() {
        let data = tempfile::tempdir().unwrap();
        let mut newer = [&MAGIC[..], &2_u32.to_le_bytes()].concat();
        newer.extend(crc32c::crc32c(&newer).to_le_bytes());
        fs::write(data.path().join(CATALOG), encode(1, &content(1))).unwrap();
        fs::write(data.path().join(CATALOG_COPY), &newer).unwrap();
        assert_matches!(CatalogStore::open(data.path(), true), Err(Error::Foreign { .. }));
        assert_eq!(fs::read(data.path().join(CATALOG_COPY)).unwrap(), newer);
    }
}
